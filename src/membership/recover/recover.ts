/**
 * `tailmox recover` handles two situations, which it tells apart by the partitions that it can log in to:
 *
 * - One partition without quorum. Once the user has confirmed that the other nodes are off, it gets quorum
 *   (src/quorum/splits/force-quorum.ts).
 * - Several partitions that have changed /etc/pve separately, which is a split brain. The user chooses the side to keep,
 *   and split-brain.ts makes the others adopt its files.
 *
 * Source: docs/dev/facts/proxmox.md#after-a-split.
 */

import type { Cluster } from "../../cluster/cluster.ts";
import type { Inspection } from "../../cluster/inspection/inspect.ts";
import type { Partition } from "../../cluster/inspection/partitions.ts";
import { assertNotShutOut } from "../../cluster/inspection/votes.ts";
import { resolveNode } from "../../cluster/names.ts";
import { fencingDanger } from "../../cluster/votes.ts";
import { UserError } from "../../errors.ts";
import { alignColumns, utcTime } from "../../format.ts";
import { backupPath, type Host } from "../../host/host.ts";
import type { Plan } from "../../host/step.ts";
import { applySteps } from "../../host/step.ts";
import type { Consent } from "../../host/ui.ts";
import { agreed, type Ui } from "../../host/ui.ts";
import { holdServicePart } from "../../parts/holds.ts";
import { partSteps } from "../../parts/steps.ts";
import { findNode, noCluster } from "../../pve/membership.ts";
import { type Absence, awaitListing, formatAbsence, probeMissingNodes } from "../../quorum/splits/absence.ts";
import {
  assertOff,
  forceQuorum,
  formatNames,
  lanFallbackWarnings,
  missingPrimary,
  primaryRisks,
  primaryWarnings,
  silentQdeviceWarnings,
} from "../../quorum/splits/force-quorum.ts";
import { backupStep } from "../shared-steps.ts";
import { changesOf, type SideChange, wins } from "./compare-sides.ts";
import { countOwnGuests, firstName, hasRemoved, readSides, runningTwice, type Side } from "./facts.ts";
import { previewMerge } from "./merge-sides.ts";
import { assertNoSharedDiskInUse, formatReversals, type Reversal, readReversals } from "./reversals.ts";
import { isReconnected, planSplitBrain } from "./split-brain.ts";

interface RecoverOptions extends Consent {
  /** A node of the side to keep after a split brain. */
  readonly keep: string | undefined;
  readonly acceptRisks: readonly ("alone" | "alive" | "second-start")[];
}

/** The `result` of `tailmox recover --json`. */
export interface RecoverResult {
  readonly outcome: "recovered" | "dry run";
  readonly cluster: string;
  /** The nodes whose configuration applies now. */
  readonly living: readonly string[];
  /** The nodes of the discarded sides. There are none if only quorum was restored. */
  readonly yielding: readonly string[];
  /** Whether corosync has reconnected all sides. */
  readonly joined: boolean;
  /** The files that were merged from the discarded sides. `aside` lists those with a conflict. */
  readonly putBack: readonly string[];
  readonly aside: readonly { readonly path: string; readonly why: string }[];
  /** The backup directory on each node that was changed. */
  readonly copies: string;
}

/** Restores quorum, or resolves a split brain. A second run resumes an interrupted one. */
export async function recoverCluster(
  cluster: Cluster,
  options: RecoverOptions,
  ui: Ui,
): Promise<RecoverResult> {
  const { here } = cluster;
  const phase = ui.progress.phase("Cluster", "checking all nodes");
  // The timeout is long so that a slow node is not mistaken for a failed one. ssh gives up on those after 5 s.
  const inspection = await cluster.inspect({ withinMs: 45_000 });
  if (!inspection) throw noCluster(here.name);
  const { facts } = inspection;
  const sides = await readSides(inspection);
  const [own] = sides;
  if (!own) throw new Error("this host is on no side");
  const keep = reachedNode(
    options.keep && (await resolveNode(here, options.keep, facts.members)),
    inspection,
  );
  if (sides.length > 1) {
    phase.warn(
      `"${facts.name}" is split into ${sides.length} partitions: ${sides.map(formatNames).join(" / ")}`,
    );
    return resolveSplitBrain(here, sides, { ...options, keep }, ui, facts.name);
  }
  const missing = facts.members.filter(({ name }) => !own.names.includes(name)).map(({ name }) => name);
  if (own.interrupted) throw notReached(own.interrupted.keep);
  if (own.quorate) phase.ok(`"${facts.name}" has quorum with ${formatNames(own)}`);
  if (own.quorate || own.votes === 0) throw nothingToRecover(facts.name, own, missing);
  phase.warn(`"${facts.name}" has no quorum with only ${formatNames(own)}`);
  return restoreQuorum(cluster, inspection, own, options, ui);
}

async function restoreQuorum(
  cluster: Cluster,
  { facts }: Inspection,
  own: Side,
  options: RecoverOptions,
  ui: Ui,
): Promise<RecoverResult> {
  const { here } = cluster;
  const phase = ui.progress.phase("Missing", "checking whether the missing nodes are running");
  const probed = await probeMissingNodes(here, facts, own);
  phase.warn(probed.map(formatAbsence).join("; ") || "only the QDevice's vote is missing");
  if (!options.acceptRisks.includes("alive")) assertNotShutOut(facts);
  const missing = await awaitListing(here, probed, options, ui.progress);
  if (!options.dryRun) await assertOff(own, missing, options, ui);
  const backupDir = backupPath("recover");
  const forced = planForcedQuorum(own, missing, backupDir);
  // The missing nodes may return with a database that replaces this one, so the copies must be kept from the start.
  const protection =
    missing.length > 0
      ? await partSteps(
          holdServicePart,
          own.members.map(({ shell }) => shell),
        )
      : [];
  const primary = missingPrimary(own);
  const ofHa = (primary ? await cluster.guests.list(primary) : []).filter(({ ha }) => ha !== undefined);
  const risks = primaryRisks(own, ofHa, options.acceptRisks);
  const plan = { ...forced, steps: [...protection, ...forced.steps], risks };
  const result = {
    cluster: facts.name,
    living: own.names,
    yielding: [],
    joined: false,
    putBack: [],
    aside: [],
    copies: backupDir,
  };
  if (!(await agreed(plan, options, ui))) return { outcome: "dry run", ...result };
  await applySteps(here, plan.steps, ui.progress);
  return { outcome: "recovered", ...result };
}

export function planForcedQuorum(
  side: Partition,
  missing: readonly Pick<Absence, "name">[],
  backupDir: string,
): Plan {
  const names = missing.map(({ name }) => name).join(" and ");
  const usesHa = side.members[0].facts.usesHa;
  const danger = fencingDanger(side.names.map((name) => ({ name, votes: 1, online: true })));
  const plan = {
    command: "recover",
    title: `Plan: restore quorum on ${formatNames(side)} without ${names || "the QDevice"}`,
    steps: [backupStep(backupDir), forceQuorum(side)],
  };
  if (missing.length === 0) return { ...plan, losses: silentQdeviceWarnings(side) };
  return {
    ...plan,
    losses: [
      `${names} must be powered off, not just unreachable. Otherwise guests could run twice.`,
      "This only restores quorum. This node's own guests do not need that: tailmox guest start VMID. " +
        "To start a failed node's guests from their replicas, use tailmox failover NODE. " +
        "Use tailmox remove NODE only if the node will never return, because removal is permanent.",
      ...silentQdeviceWarnings(side),
      ...primaryWarnings(side),
      ...lanFallbackWarnings(missing),
      ...(usesHa
        ? [`After about 3 min, HA restarts the HA-managed guests of ${names} on the remaining nodes.`]
        : []),
      ...(usesHa && danger ? [`!! HA is in use, and without ${names}, ${danger}.`] : []),
    ],
  };
}

async function resolveSplitBrain(
  here: Host,
  sides: readonly Side[],
  options: RecoverOptions,
  ui: Ui,
  clusterName: string,
): Promise<RecoverResult> {
  const interrupted = sides.find((side) => side.interrupted)?.interrupted;
  const changes = sides.map((side) => changesOfSide(side, sides));
  ui.progress.note("", ...sideLines(sides, changes), "");
  const winner = sides.reduce((best, side) => (wins(side.files, best.files) ? side : best));
  const losers = sides.filter((side, index) => side !== winner && (changes[index]?.length ?? 0) > 0);
  if (losers.length === 0 && !interrupted) throw nothingToChoose(winner, sides);
  const reversals = await readReversals(sides);
  const keep =
    options.keep ?? interrupted?.keep ?? (await askSideToKeep(reversals, winner, losers, options, ui));
  const kept = sides.find(({ names }) => names.includes(keep));
  if (!kept) throw notReached(keep);
  const discarded = sides.filter((side) => side !== kept);
  await assertCanDiscard(kept, discarded);
  await assertNoSharedDiskInUse(discarded, reversals.get(kept) ?? []);
  const merge = await previewMerge(discarded, kept);
  const backupDir = interrupted?.backupDir ?? backupPath("recover");
  const plan = planSplitBrain({
    kept,
    discarded,
    merge,
    reversals: reversals.get(kept) ?? [],
    backupDir,
  });
  const result = {
    cluster: clusterName,
    living: kept.names,
    yielding: discarded.flatMap(({ names }) => names),
    putBack: merge.merged,
    aside: merge.conflicts,
    copies: backupDir,
  };
  if (!(await agreed(plan, options, ui))) return { outcome: "dry run", joined: false, ...result };
  await applySteps(here, plan.steps, ui.progress);
  return { outcome: "recovered", joined: await isReconnected(kept, discarded), ...result };
}

/** Returns the files that a side has changed since it lost contact with any of the others. */
function changesOfSide(side: Side, sides: readonly Side[]): SideChange[] {
  const all = sides
    .filter((other) => other !== side)
    .flatMap((other) => changesOf(side.files, other.files, side.names));
  return [...new Map(all.map((change) => [change.path, change])).values()];
}

function sideLines(sides: readonly Side[], changes: readonly (readonly SideChange[])[]): string[] {
  const rows = sides.map((side, index) => {
    const running = side.members.flatMap((node) => node.running).length;
    const own = changes[index] ?? [];
    const last = Math.max(0, ...own.map(({ mtime }) => mtime));
    return [
      `  ${formatNames(side)}`,
      String(side.votes),
      side.quorate ? "yes" : "no",
      `${running} of ${countOwnGuests(side)}`,
      String(side.files.version),
      `${own.length}${last === 0 ? "" : `, last ${utcTime(last * 1000)}`}`,
    ];
  });
  const head = ["", "votes", "quorate", "guests running", "version", "own changes (UTC)"];
  const names = sides.flatMap((side, index) => {
    const own = changes[index] ?? [];
    const shown = own.slice(0, MOST_SHOWN).map(({ path, how }) => `    ${how.padEnd(8)} ${path}`);
    const more = own.length > MOST_SHOWN ? [`    and ${own.length - MOST_SHOWN} more`] : [];
    return own.length === 0 ? [] : ["", `  Only on ${formatNames(side)}:`, ...shown, ...more];
  });
  return [...alignColumns([head, ...rows]), ...names];
}

const MOST_SHOWN = 12;

async function askSideToKeep(
  reversals: ReadonlyMap<Side, readonly Reversal[]>,
  winner: Side,
  losers: readonly Side[],
  { dryRun }: RecoverOptions,
  { ask, progress }: Ui,
): Promise<string> {
  const lost = losers.map(formatNames).join(" and ");
  progress.note(
    `If the sides reconnected now, the configuration of ${formatNames(winner)} would win because it has more writes${lost === "" ? "" : `, and the changes made on ${lost} would be lost unless tailmox has copies of them`}.`,
    ...[...reversals].flatMap(([side, reversed]) => formatReversals(side, reversed)),
  );
  const sides = [...reversals].sort(([, one], [, other]) => one.length - other.length);
  const names = sides.map(([side]) => firstName(side));
  const harmless = sides.filter(([, reversed]) => reversed.length === 0).map(([side]) => firstName(side));
  const chosen = dryRun ? undefined : await ask?.choose("Which side do you want to keep?", names);
  if (chosen !== undefined) return chosen;
  throw new UserError("E_NOT_AGREED", "no side was chosen to keep; nothing was changed", {
    likely:
      ask && !dryRun
        ? "the question was not answered"
        : "tailmox cannot ask during a dry run or without a terminal",
    fix: `name a node of the side to keep: tailmox recover --keep ${harmless.join(", or --keep ") || "NODE"}`,
  });
}

/** Throws if a guest would be left running without its configuration, or if the kept side has removed a node. */
async function assertCanDiscard(kept: Side, discarded: readonly Side[]): Promise<void> {
  for (const side of discarded) {
    const [twice] = runningTwice(kept, side);
    if (twice) {
      const [, there] = twice.on;
      throw new UserError("E_RUNS_TWICE", `guest ${twice.id} is running on both ${twice.on.join(" and ")}`, {
        likely:
          "it was started on one side while it was running on the other, and each instance has written to its own disk since",
        fix: `check which instance you need. If it is the one on ${twice.on[0]}, run on ${there}: qm shutdown ${twice.id} (for a container: pct shutdown ${twice.id}), then run tailmox recover again. Otherwise shut it down on ${twice.on[0]} and keep the other side`,
      });
    }
    const removed = await Promise.all(side.names.map((name) => hasRemoved(kept, name)));
    const gone = side.names.find((_, index) => removed[index]);
    if (gone === undefined) continue;
    throw new UserError(
      "E_RECOVER_REMOVED",
      `${gone} has been removed from the cluster on ${formatNames(kept)}`,
      {
        likely: "someone assumed that it had failed permanently, and ran pvecm delnode or tailmox remove",
        fix: `on ${gone}, run tailmox leave --accept-risk no-contact, then tailmox up, which rejoins and imports its guests`,
      },
    );
  }
}

/** Throws E_NO_SUCH_NODE or E_MEMBER_UNREACHED. */
function reachedNode(wanted: string | undefined, { facts, shells }: Inspection): string | undefined {
  if (wanted === undefined) return undefined;
  const node = findNode(facts, wanted);
  if (!shells.has(node.name)) throw notReached(node.name);
  return node.name;
}

function notReached(name: string): UserError {
  return new UserError("E_MEMBER_UNREACHED", `cannot log in to ${name} to inspect its side of the cluster`, {
    likely: "it is powered off or unreachable; tailmox must reach both sides before it discards one",
    fix: "restore SSH between the sides while corosync stays disconnected, or follow the manual steps in tailmox help recovery",
  });
}

function nothingToRecover(cluster: string, own: Side, missing: readonly string[]): UserError {
  const offline = missing.join(" and ");
  if (own.votes === 0) {
    return new UserError("E_NOTHING_TO_RECOVER", `corosync is not running on ${formatNames(own)}`, {
      likely: "it crashed or was stopped; this is not a split brain",
      fix: "on this node, run tailmox doctor --fix",
    });
  }
  if (missing.length === 0) {
    return new UserError(
      "E_NOTHING_TO_RECOVER",
      `there is nothing to recover: "${cluster}" has quorum, and all nodes are online`,
      {
        likely: "the cluster recovered by itself",
        fix: "if changes are missing after a split brain, run tailmox doctor, and see tailmox help recovery",
      },
    );
  }
  return new UserError(
    "E_NOTHING_TO_RECOVER",
    `there is nothing to recover: the cluster has quorum without ${offline}`,
    {
      likely: `no response from ${offline}; a node that returns receives the changes made in the meantime`,
      fix:
        `to start the guests of ${missing[0]} from their replicas, run on this node: tailmox failover ${missing[0]}. ` +
        `Only if it will never return, remove it permanently: tailmox remove ${missing[0]} (guests whose disks exist only there are lost). ` +
        "If it is running with a quorum of its own (split brain), see tailmox help recovery",
    },
  );
}

function nothingToChoose(winner: Side, sides: readonly Side[]): UserError {
  const others = sides.filter((side) => side !== winner);
  const names = others.map(formatNames).join(" and ");
  return new UserError(
    "E_NOTHING_TO_RECOVER",
    `no side has to be discarded: nothing was changed separately on ${names}`,
    {
      likely: "corosync cannot connect the sides, or is not running; nothing is lost when they reconnect",
      fix: `on this node, run tailmox doctor, and test the network with tailmox check ${firstName(others[0] ?? winner)}`,
    },
  );
}
