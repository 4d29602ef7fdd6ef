/**
 * Resolves a split brain by making the discarded sides adopt the files of the kept side:
 *
 * 1. Back up the kept side's /etc/pve.
 * 2. Stop and mask corosync on the discarded nodes, and write YIELDS_TO there. From then on, the sides cannot reconnect
 *    and let pmxcfs choose a winner, not even after a power failure.
 * 3. Back up /etc/pve on the discarded nodes.
 * 4. Give the kept side quorum if it has none, and merge the changes of the discarded sides (merge-sides.ts).
 * 5. Replace the database on the discarded nodes with that of the kept side.
 * 6. Start corosync there, and delete YIELDS_TO. HA follows once the sides have reconnected.
 *
 * Each step can be repeated. A second run reads the choice and the backup directory from YIELDS_TO, and starts again at
 * step 1. Source: docs/dev/facts/proxmox.md#after-a-split.
 */

import type { PartitionNode } from "../../cluster/inspection/partitions.ts";
import { UserError } from "../../errors.ts";
import { counted } from "../../format.ts";
import type { Argv, Host, Writer } from "../../host/host.ts";
import { COPY_DATABASE, DATABASE } from "../../host/pve-database.ts";
import { runOrThrow, waitFor } from "../../host/run.ts";
import type { Plan, Step } from "../../host/step.ts";
import { runTransient } from "../../host/transient.ts";
import { stopUnit } from "../../host/unit.ts";
import { makeBackups } from "../../pve/backups.ts";
import { LOCAL_CONF } from "../../pve/corosync/files.ts";
import { readQuorum, resumeQdevice } from "../../pve/corosync/runtime.ts";
import { forceQuorum, formatNames } from "../../quorum/splits/force-quorum.ts";
import { keepCopy } from "../../quorum/splits/periods.ts";
import { noteRecovery } from "../../quorum/splits/receipts.ts";
import { HA_UNITS, stopHa } from "../leave/standalone.ts";
import { tryReadMembers } from "../own-cluster.ts";
import { endUnits } from "../rollback/restore.ts";
import { firstName, type Side, YIELDS_TO } from "./facts.ts";
import { mergeSides, type SidesMerge } from "./merge-sides.ts";
import { formatReversals, type Reversal, recordReversals } from "./reversals.ts";
import START_HA from "./start-ha.sh" with { type: "text" };
import SWAP_DATABASE from "./swap-database.sh" with { type: "text" };

/** The side to keep, and what happens to the others. */
interface Resolution {
  readonly kept: Side;
  readonly discarded: readonly Side[];
  readonly merge: SidesMerge;
  /** The failovers that keeping this side reverses. */
  readonly reversals: readonly Reversal[];
  /** The directory for the backups on each node. */
  readonly backupDir: string;
}

export function planSplitBrain({ kept, discarded, merge, reversals, backupDir }: Resolution): Plan {
  const members = discarded.flatMap((side) => side.members);
  const names = discarded.map(formatNames).join(" and ");
  return {
    command: `recover --keep ${firstName(kept)}`,
    title: `Plan: keep the configuration of ${formatNames(kept)}, discard that of ${names}`,
    steps: [
      backUp(kept.members.slice(0, 1), backupDir),
      stopCorosync(members, kept, backupDir),
      backUp(members, backupDir),
      ...(kept.quorate ? [] : [forceQuorum(kept)]),
      mergeChanges(discarded, kept, backupDir, merge, reversals),
      replaceDatabases(members, kept, backupDir),
      startCorosync(discarded, kept),
    ],
    losses: [
      ...formatReversals(kept, reversals),
      ...merge.conflicts.map(({ path, why }) => `Conflict in ${path}: ${why}. Both versions are saved.`),
      ...merge.warnings,
    ],
  };
}

function stopCorosync(members: readonly PartitionNode[], kept: Side, backupDir: string): Step {
  const names = members.map(({ facts }) => facts.name).join(" and ");
  return {
    name: "stop",
    title: `stop corosync on ${names}; guests keep running`,
    usually: "usually 3 s, or up to 60 s with HA",
    do: async () => {
      await Promise.all(
        members.map(async ({ shell, facts, quorum }) => {
          if (quorum?.quorate) await keepCopy(shell);
          const undo = `systemctl unmask corosync; systemctl start corosync; rm ${YIELDS_TO}`;
          return shell.change({ what: `stop corosync on ${facts.name}`, undo }, async (writer) => {
            await assertStillSplit(writer, kept);
            await writer.write(YIELDS_TO, `${firstName(kept)} ${backupDir}\n`, 0o600);
            await stopHa(writer);
            await endUnits(writer, ["corosync"]);
            // pve-cluster wants corosync, and would start it again, also after a power failure.
            await runOrThrow(writer, ["systemctl", "mask", "corosync"], failed);
            await runOrThrow(writer, ["sync", "--file-system", "/etc/systemd/system"], failed);
          });
        }),
      );
      return "stopped";
    },
  };
}

/** If the sides have reconnected while the user was reading the plan, one of them has already won. */
async function assertStillSplit(writer: Writer, kept: Side): Promise<void> {
  const present = (await readQuorum(writer))?.presentIds ?? [];
  if (!kept.members.some(({ facts }) => present.includes(facts.id))) return;
  throw new UserError("E_CLUSTER_CHANGED", "the two sides reconnected after the plan was made", {
    likely: "the network between them works again, and the side with more writes has overwritten the other",
    fix: "if changes are missing, see tailmox help recovery",
  });
}

/** A second run keeps the backup of the first, because the discarded nodes may have a new database by then. */
function backUp(members: readonly PartitionNode[], backupDir: string): Step {
  return {
    name: "backup",
    title: `back up /etc/pve on ${members.map(({ facts }) => facts.name).join(" and ")} to ${backupDir}`,
    usually: "usually 2 s",
    do: async () => {
      const change = { what: `back up /etc/pve to ${backupDir}`, undo: `rm -r ${backupDir}` };
      const save = async (writer: Writer) => {
        // This is the last file that a backup gets, so it marks a complete one.
        if (!(await writer.list(backupDir)).includes("digests")) await makeBackups(writer, backupDir);
      };
      await Promise.all(members.map(({ shell }) => shell.change(change, save)));
      return "saved";
    },
  };
}

function mergeChanges(
  discarded: readonly Side[],
  kept: Side,
  backupDir: string,
  { merged: paths, conflicts }: SidesMerge,
  reversals: readonly Reversal[],
): Step {
  const few = `${paths.slice(0, 3).join(", ")}${paths.length > 3 ? ` and ${paths.length - 3} more` : ""}`;
  return {
    name: "merge",
    title:
      paths.length === 0
        ? "merge changes from the discarded side (there are none to merge)"
        : `merge the changes of the discarded side into ${few}`,
    usually: "usually 1 s",
    do: async () => {
      for (const side of discarded) await setAside(side, conflicts, backupDir);
      const count = await mergeSides(discarded, kept);
      await recordReversals(discarded, kept, reversals);
      return `${counted(count, "file")} merged`;
    },
  };
}

/** Unpacks a side's own versions of the files in conflict from its backup. */
async function setAside(
  { members: [{ shell }] }: Side,
  conflicts: SidesMerge["conflicts"],
  backupDir: string,
): Promise<void> {
  const inBackup = (await shell.text(`${backupDir}/digests`)) ?? "";
  const paths = conflicts
    .filter(({ path }) => inBackup.includes(`/etc/pve/${path}\n`))
    .map(({ path }) => `./${path}`);
  if (paths.length === 0) return;
  const change = { what: `save ${counted(paths.length, "file")} in ${backupDir}/aside`, undo: "nothing" };
  await shell.change(change, async (writer) => {
    await runOrThrow(writer, ["install", "-d", "-m", "0700", `${backupDir}/aside`], failed);
    const tar: Argv = ["tar", "-x", "-C", `${backupDir}/aside`, "-f", `${backupDir}/etc-pve.tar`];
    await runOrThrow(writer, [...tar, "--", ...paths], failed);
  });
}

/**
 * With a copy of the kept side's database, the discarded nodes have their guests at once, and cannot win with old
 * files.
 */
function replaceDatabases(members: readonly PartitionNode[], kept: Side, backupDir: string): Step {
  const [{ shell: source, facts }] = kept.members;
  const names = members.map((node) => node.facts.name).join(" and ");
  return {
    name: "replace",
    title: `replace /etc/pve on ${names} with that of ${facts.name}`,
    usually: "usually 5 s",
    do: async (_, onProgress) => {
      const { database, version } = await exportDatabase(source, backupDir);
      const conf = await source.text(LOCAL_CONF);
      for (const { shell, facts: node } of members) {
        onProgress(node.name);
        const undo = `restore ${backupDir}/config.db; see tailmox help recovery`;
        await shell.change({ what: `replace ${DATABASE} on ${node.name}`, undo }, async (writer) => {
          if (conf !== undefined && (await writer.text(LOCAL_CONF)) !== conf)
            await writer.write(LOCAL_CONF, conf, 0o644);
          await swapDatabase(writer, database, version);
        });
      }
      // Both sides now have the marks of the open periods, so later changes need new ones in case the split goes on.
      await Promise.all([...kept.members, ...members].map(({ shell }) => keepCopy(shell, "anew")));
      await noteRecovery(source);
      return `version ${version}`;
    },
  };
}

/** The database travels as base64. It contains keys, so it is never passed as an argument and never logged. */
function exportDatabase(source: Host, backupDir: string): Promise<{ database: string; version: string }> {
  const file = `${backupDir}/for-the-others.db`;
  const change = { what: "export the database for the other nodes", undo: `rm ${file}` };
  return source.change(change, async (writer) => {
    await runOrThrow(writer, [...COPY_DATABASE, file], failed);
    const { stdout: version } = await runOrThrow(writer, ["sqlite3", file, CHECK], failed);
    const { stdout: database } = await runOrThrow(writer, ["sh", "-c", PACK, "tailmox", file], failed);
    await runOrThrow(writer, ["rm", "-f", "--", file], failed);
    return { database, version: version.trim().replace(/^ok\n/, "") };
  });
}

const CHECK = "pragma integrity_check; select version from tree where inode = 0";
const PACK = 'umask 077; gzip -c "$1" > "$1.gz" && base64 "$1.gz"; e=$?; rm -f "$1.gz"; exit $e';
const UNPACK = 'umask 077; base64 -d | gzip -dc > "$1" && sync "$1"';

async function swapDatabase(writer: Writer, database: string, version: string): Promise<void> {
  const ready = `${DATABASE}.living`;
  const { exitCode, stderr } = await writer.run(["sh", "-c", UNPACK, "tailmox", ready], {
    timeoutMs: 300_000,
    input: database,
  });
  const { stdout } = await runOrThrow(writer, ["sqlite3", ready, CHECK], failed);
  if (exitCode !== 0 || stdout.trim() !== `ok\n${version}`) throw failed("transferring the database", stderr);
  // This runs as a unit because root's authorized keys are gone while /etc/pve is unmounted. If it were interrupted,
  // nobody could log in to finish it.
  await runTransient(writer, ["sh", "-c", SWAP_DATABASE, "tailmox", ready, DATABASE], {
    unit: "tailmox-replace-config",
    mode: "wait",
    timeoutMs: 120_000,
    failure: failed,
  });
  const mounted = await waitFor(30_000, 300, async () => (await tryReadMembers(writer)) !== undefined);
  if (!mounted) throw failed("systemctl start pve-cluster", "/etc/pve was not mounted within 30 s");
}

function startCorosync(discarded: readonly Side[], kept: Side): Step {
  const members = discarded.flatMap((side) => side.members);
  const names = members.map(({ facts }) => facts.name).join(" and ");
  const usesHa = [...kept.members, ...members].some(({ facts }) => facts.usesHa);
  return {
    name: "start",
    title: `start corosync on ${names}${usesHa ? ", and HA once the sides have reconnected" : ""}`,
    usually: "usually 10 s",
    do: async (_, onProgress) => {
      await Promise.all(
        members.map(({ shell, facts }) =>
          shell.change({ what: `start corosync on ${facts.name}`, undo: "nothing" }, async (writer) => {
            await runOrThrow(writer, ["systemctl", "unmask", "corosync"], failed);
            // This comes first, because a run that is interrupted once corosync is up will not be resumed.
            await (usesHa ? startHaOnceReconnected(writer, kept) : startHa(writer));
            await writer.run(["systemctl", "reset-failed", "corosync"], { timeoutMs: 20_000 });
            await runOrThrow(writer, ["systemctl", "start", "corosync"], failed);
            await resumeQdevice(writer);
            await writer.remove(YIELDS_TO);
          }),
        ),
      );
      onProgress(`waiting for ${names} to reconnect to ${firstName(kept)}`);
      const hasJoined = await waitFor(45_000, 500, () => isReconnected(kept, discarded));
      return hasJoined ? "reconnected" : { warning: "not connected yet" };
    },
  };
}

/** Failures are ignored, because not every release has all of these units. */
async function startHa(writer: Writer): Promise<void> {
  for (const unit of HA_UNITS) await writer.run(["systemctl", "start", unit], { timeoutMs: 60_000 });
}

/** A discarded side may still have a quorum of its own, with which HA would recover the kept side's guests. */
async function startHaOnceReconnected(writer: Writer, kept: Side): Promise<void> {
  const unit = "tailmox-start-ha.service";
  const ids = kept.members.map(({ facts }) => facts.id).join("|");
  await stopUnit(writer, unit);
  await runTransient(writer, ["sh", "-c", START_HA, "tailmox", ids, ...HA_UNITS], {
    unit,
    description: "tailmox: starts HA once the sides of a split have reconnected",
    failure: failed,
  });
}

/** Whether the kept side has quorum, and sees all nodes of the discarded sides. */
export async function isReconnected(kept: Side, discarded: readonly Side[]): Promise<boolean> {
  const quorum = await readQuorum(kept.members[0].shell);
  const ids = discarded.flatMap(({ members }) => members.map(({ facts }) => facts.id));
  return quorum?.quorate === true && ids.every((id) => quorum.presentIds.includes(id));
}

function failed(what: string, likely: string): UserError {
  return new UserError("E_RECOVER", `the recovery is not finished: ${what} failed`, {
    likely: likely.trim() || "no error message was printed",
    fix: "run tailmox recover on this node again to resume. Nothing is lost; tailmox help recovery explains the backups",
  });
}
