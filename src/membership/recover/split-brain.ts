import { dirname } from "node:path";
import { UserError } from "../../errors.ts";
import { clock } from "../../host/clock.ts";
import { BACKUPS, type Host, type Writer } from "../../host/host.ts";
import { COPY_DATABASE, DATABASE } from "../../host/pve-database.ts";
import { orFail, poll } from "../../host/run.ts";
import type { Plan, Step } from "../../host/step.ts";
import { must as mustWrite, replacePveFile } from "../../pve/files/config-files.ts";
import { parseMembers, parsePvecmStatus } from "../../pve/membership.ts";
import { counted } from "../import/format.ts";
import { HA_UNITS, stopHa } from "../leave/standalone.ts";
import { makeBackups } from "../rollback/backups.ts";
import { endUnits } from "../rollback/restore.ts";
import { readSideFiles, type Salvage, salvage } from "./compare-sides.ts";
import { type Side, type SideMember, sideName, speaker, YIELDS_TO } from "./facts.ts";
import { forceQuorum } from "./force-quorum.ts";
import SWAP_DATABASE from "./swap-database.sh" with { type: "text" };

const CONF = "/etc/corosync/corosync.conf";

/** What is to become of a split. */
interface Choice {
  readonly living: Side;
  readonly yielding: readonly Side[];
  /** Of each yielding side, in the same order. */
  readonly saved: readonly Salvage[];
  /** The folder for the state before, on each host. */
  readonly copies: string;
}

/**
 * Brings the yielding sides back under the files of the living one. First their corosync is off, so that nothing is
 * decided by who meets whom; then what they changed goes over; then they start with the living side's database. It can
 * be cut off anywhere and begun again. Source: docs/facts/proxmox.md#after-a-split.
 */
export function planSplit({ living, yielding, saved, copies }: Choice): Plan {
  const members = yielding.flatMap((side) => side.members);
  const names = yielding.map(sideName).join(" and ");
  const back = saved.flatMap((one) => one.back.map(({ path }) => path));
  return {
    command: `recover --keep ${speaker(living).facts.name}`,
    title: `Plan: keep the configuration of ${sideName(living)}, discard that of ${names}`,
    steps: [
      copyOf(living.members.slice(0, 1), copies),
      stopCorosync(members, living, copies),
      copyOf(members, copies),
      ...(living.quorate ? [] : [forceQuorum(living)]),
      putBack(yielding, living, copies, back),
      takeOver(members, living, copies),
      startCorosync(members, living),
    ],
    losses: saved.flatMap(({ aside, undeleted }) => [
      ...aside.map(({ path, why }) => `Not merged, but kept in the backup: ${path} (${why}).`),
      ...undeleted.map(({ path }) => `${path} was deleted on the discarded side, and will reappear.`),
    ]),
  };
}

function stopCorosync(members: readonly SideMember[], living: Side, copies: string): Step {
  const names = members.map(({ facts }) => facts.name).join(" and ");
  return {
    name: "stop",
    title: `stop corosync on ${names}; guests keep running`,
    usually: "usually 3 s, or up to 60 s with HA",
    check: async () => false,
    do: async () => {
      await Promise.all(
        members.map(({ shell, facts }) => {
          const undo = `systemctl unmask corosync; systemctl start corosync; rm ${YIELDS_TO}`;
          return shell.change({ what: `stop corosync on ${facts.name}`, undo }, async (writer) => {
            await assertApart(writer, living);
            await writer.write(YIELDS_TO, `${speaker(living).facts.name} ${copies}\n`, 0o600);
            await stopHa(writer);
            await endUnits(writer, ["corosync"]);
            // pve-cluster wants corosync: it would start it, also after a power cut.
            await must(writer, ["systemctl", "mask", "corosync"]);
            await must(writer, ["sync", "--file-system", "/etc/systemd/system"]);
          });
        }),
      );
      return "stopped";
    },
  };
}

/** Between the plan and somebody's yes they may have met: then one side has won already. */
async function assertApart(writer: Writer, living: Side): Promise<void> {
  const { stdout } = await writer.run(["corosync-quorumtool", "-siH"], { timeoutMs: 10_000 });
  const present = parsePvecmStatus(stdout)?.presentIds ?? [];
  if (!living.members.some(({ facts }) => present.includes(facts.id))) return;
  throw new UserError("E_CLUSTER_CHANGED", "the two sides reconnected after the plan was made", {
    likely: "the network between them works again, and the side with more writes has overwritten the other",
    fix: "if changes are missing, see tailmox help recovery",
  });
}

/** A second run finds the copy of the first: what gives way has had its corosync off since. */
function copyOf(members: readonly SideMember[], copies: string): Step {
  return {
    name: "backup",
    title: `back up /etc/pve on ${members.map(({ facts }) => facts.name).join(" and ")} to ${copies}`,
    usually: "usually 2 s",
    check: async () => false,
    do: async () => {
      await Promise.all(
        members.map(({ shell }) =>
          shell.change({ what: `back up /etc/pve to ${copies}`, undo: `rm -r ${copies}` }, async (writer) => {
            // The last file of a copy that is whole.
            if (!(await writer.list(copies)).includes("digests")) await makeBackups(writer, copies);
          }),
        ),
      );
      return "saved";
    },
  };
}

function putBack(yielding: readonly Side[], living: Side, copies: string, paths: readonly string[]): Step {
  const few = `${paths.slice(0, 3).join(", ")}${paths.length > 3 ? ` and ${paths.length - 3} more` : ""}`;
  return {
    name: "merge",
    title:
      paths.length === 0
        ? "merge changes from the discarded side (there are none to merge)"
        : `merge the files that changed only on the discarded side: ${few}`,
    usually: "usually 1 s",
    check: async () => false,
    do: async () => {
      let count = 0;
      for (const side of yielding) count += await putBackOf(side, living, copies);
      return `${counted(count, "file")} merged`;
    },
  };
}

/** By what the databases say now: what an earlier run has put back is the same on both sides. */
async function putBackOf(side: Side, living: Side, copies: string): Promise<number> {
  const { shell: from } = speaker(side);
  const { shell: to } = speaker(living);
  const [theirs, ours] = await Promise.all([
    readSideFiles(from, side.files.ids),
    readSideFiles(to, living.files.ids),
  ]);
  const { back, aside } = salvage(theirs, ours, side.names);
  if (aside.length > 0) {
    await from.change(
      { what: `save ${counted(aside.length, "file")} in ${copies}/aside`, undo: "nothing" },
      async (writer) => {
        await must(writer, ["install", "-d", "-m", "0700", `${copies}/aside`]);
        const paths = aside.map(({ path }) => `./${path}`);
        await must(writer, [
          "tar",
          "-x",
          "-C",
          `${copies}/aside`,
          "-f",
          `${copies}/etc-pve.tar`,
          "--",
          ...paths,
        ]);
      },
    );
  }
  if (back.length === 0) return 0;
  const undo = `restore the files from ${copies}/etc-pve.tar`;
  await to.change(
    { what: `merge ${counted(back.length, "file")} from ${sideName(side)}`, undo },
    async (writer) => {
      for (const { path } of back) {
        const text = await from.text(`/etc/pve/${path}`);
        if (text === undefined) continue;
        await mustWrite(writer, ["mkdir", "-p", `/etc/pve/${path.split("/").slice(0, -1).join("/")}`]);
        await replacePveFile(writer, `/etc/pve/${path}`, text);
      }
    },
  );
  return back.length;
}

/** A copy of the living side's database: so it has its guests at once, and loses to no older one. */
function takeOver(members: readonly SideMember[], living: Side, copies: string): Step {
  const { shell: source, facts } = speaker(living);
  const names = members.map((member) => member.facts.name).join(" and ");
  return {
    name: "replace",
    title: `replace /etc/pve on ${names} with that of ${facts.name}`,
    usually: "usually 5 s",
    check: async () => false,
    do: async (_, doing) => {
      const { database, version } = await exportDatabase(source, copies);
      const conf = await source.text(CONF);
      for (const { shell, facts: member } of members) {
        doing(member.name);
        const undo = `restore ${copies}/config.db; see tailmox help recovery`;
        await shell.change({ what: `replace ${DATABASE} on ${member.name}`, undo }, async (writer) => {
          if (conf !== undefined && (await writer.text(CONF)) !== conf) await writer.write(CONF, conf, 0o644);
          await swapDatabase(writer, database, version);
        });
      }
      return `version ${version}`;
    },
  };
}

/** As text on its way, since it is none. There are keys in it: it is never an argument, and in no log. */
async function exportDatabase(source: Host, copies: string): Promise<{ database: string; version: string }> {
  const file = `${copies}/for-the-others.db`;
  return source.change(
    { what: "export the database for the other nodes", undo: `rm ${file}` },
    async (writer) => {
      await must(writer, [...COPY_DATABASE, file]);
      const { stdout: version } = await must(writer, ["sqlite3", file, CHECK]);
      const { stdout: database } = await must(writer, ["sh", "-c", PACK, "tailmox", file]);
      await must(writer, ["rm", "-f", "--", file]);
      return { database, version: version.trim().replace(/^ok\n/, "") };
    },
  );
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
  const { stdout } = await must(writer, ["sqlite3", ready, CHECK]);
  if (exitCode !== 0 || stdout.trim() !== `ok\n${version}`) throw failed("transferring the database", stderr);
  // In a unit of its own: without /etc/pve root's keys are gone, and nobody could log in to go on.
  const unit = ["systemd-run", "--wait", "--quiet", "--collect", "--unit=tailmox-take-over"] as const;
  await must(writer, [...unit, "sh", "-c", SWAP_DATABASE, "tailmox", ready, DATABASE]);
  const mounted = await poll(30_000, 300, async () => {
    const text = await writer.text("/etc/pve/.members").catch(() => undefined);
    return parseMembers(text ?? "") ? true : undefined;
  });
  if (!mounted) throw failed("systemctl start pve-cluster", "/etc/pve was not mounted within 30 s");
}

function startCorosync(members: readonly SideMember[], living: Side): Step {
  const names = members.map(({ facts }) => facts.name).join(" and ");
  return {
    name: "start",
    title: `start corosync on ${names}`,
    usually: "usually 10 s",
    check: async () => false,
    do: async (_, doing) => {
      await Promise.all(
        members.map(({ shell, facts }) =>
          shell.change({ what: `start corosync on ${facts.name}`, undo: "nothing" }, async (writer) => {
            await must(writer, ["systemctl", "unmask", "corosync"]);
            // Before corosync: a run that ends after that has nothing left to do. Some are not there on all releases.
            for (const unit of HA_UNITS)
              await writer.run(["systemctl", "start", unit], { timeoutMs: 60_000 });
            await writer.run(["systemctl", "reset-failed", "corosync"], { timeoutMs: 20_000 });
            await must(writer, ["systemctl", "start", "corosync"]);
            await writer.remove(YIELDS_TO);
          }),
        ),
      );
      doing(`waiting for ${names} to reconnect to ${speaker(living).facts.name}`);
      return (await untilJoined(members, living)) ? "reconnected" : "not connected yet";
    },
  };
}

async function untilJoined(members: readonly SideMember[], living: Side): Promise<boolean> {
  const { shell } = speaker(living);
  const joined = await poll(45_000, 500, async () => ((await hears(shell, members)) ? true : undefined));
  return joined === true;
}

export async function hears(shell: Host, members: readonly SideMember[]): Promise<boolean> {
  const { stdout } = await shell.run(["corosync-quorumtool", "-siH"], { timeoutMs: 10_000 });
  const status = parsePvecmStatus(stdout);
  return (status?.quorate && members.every(({ facts }) => status.presentIds.includes(facts.id))) ?? false;
}

/** The side that a run had chosen before it was cut off, and its folder. */
export function unfinished(members: readonly SideMember[]): { keep: string; copies: string } | undefined {
  for (const { yieldsTo, facts } of members) {
    const [, keep, folder, day] =
      /^([\w-]+) (\S+\/recover-(\d{4}-\d\d-\d\d)T[\w-]+)$/.exec(yieldsTo ?? "") ?? [];
    if (keep === undefined || folder === undefined || day === undefined) continue;
    // An old note is of another split: with its folder there would be no copy of this one.
    const isRecent = clock.now() - Date.parse(day) < 2 * 86_400_000;
    const isOwn = dirname(folder) === BACKUPS;
    if (isRecent && isOwn && facts.units.get("corosync") !== "active") return { keep, copies: folder };
  }
  return undefined;
}

const must = orFail(failed);

function failed(what: string, likely: string): UserError {
  return new UserError("E_RECOVER", `the recovery is not finished: ${what} failed`, {
    likely: likely.trim() || "no error message was printed",
    fix: "run tailmox recover on this node again to resume. Nothing is lost; tailmox help recovery explains the backups",
  });
}
