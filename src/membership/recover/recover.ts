import { UserError } from "../../errors.ts";
import { alignColumns } from "../../format.ts";
import { assertNotShutOut } from "../../health/checks/votes.ts";
import { clock } from "../../host/clock.ts";
import { BACKUPS, type Gate, type Host } from "../../host/host.ts";
import { applySteps } from "../../host/step.ts";
import { agreed, type Ui } from "../../host/ui.ts";
import { type Inspection, inspectCluster } from "../../pve/inspect.ts";
import { noCluster } from "../../pve/membership.ts";
import { sameName } from "../../pve/types.ts";
import { changesOf, type SideChange, salvage, wins } from "./compare-sides.ts";
import { hasRemoved, ownGuests, readSides, runningTwice, type Side, sideName, speaker } from "./facts.ts";
import { assertOff, formatAbsence, planAlone, probeMissingNodes } from "./force-quorum.ts";
import { hears, planSplit, unfinished } from "./split-brain.ts";

/** What --yes does not cover. */
const RECOVER_RISKS = ["alone", "alive"] as const;

interface RecoverOptions {
  /** A member of the side that is to live. */
  readonly keep: string | undefined;
  readonly acceptRisks: readonly (typeof RECOVER_RISKS)[number][];
  readonly yes: boolean;
  readonly dryRun: boolean;
}

/** The `result` of `tailmox recover --json`. */
export interface RecoverResult {
  readonly outcome: "recovered" | "dry run";
  readonly cluster: string;
  /** The members that decide now. */
  readonly living: readonly string[];
  /** Those that took over their /etc/pve; none where they are off. */
  readonly yielding: readonly string[];
  /** Whether corosync joins all of them. */
  readonly joined: boolean;
  /** Files of the yielding side that were put back, and those that stay in its copy. */
  readonly putBack: readonly string[];
  readonly aside: readonly { readonly path: string; readonly why: string }[];
  /** The folder with the state before, on each host that was changed. */
  readonly copies: string;
}

type RecoverUi = Ui & { readonly gate: Gate };

/**
 * Brings a cluster back that has no quorum, or is split in two that both wrote. Run again it goes on where it stopped.
 * Source: docs/facts/proxmox.md#after-a-split.
 */
export async function recoverCluster(
  here: Host,
  options: RecoverOptions,
  ui: RecoverUi,
): Promise<RecoverResult> {
  const phase = ui.progress.phase("Cluster", "checking all nodes");
  // A member that is only slow must not be taken for one that is off; ssh gives those up after 5 s.
  const seen = await inspectCluster(here, { withinMs: 45_000 });
  if (!seen) throw noCluster(here.name);
  const { facts } = seen;
  const sides = await readSides(seen);
  const [own] = sides;
  if (!own) throw new Error("this host is on no side");
  const keep = keptMember(options.keep, seen);
  if (sides.length > 1) {
    phase.warn(
      `"${facts.name}" is split into ${sides.length} partitions: ${sides.map(sideName).join(" / ")}`,
    );
    return joinSides(here, sides, { ...options, keep }, ui, facts.name);
  }
  const missing = facts.members.filter(({ name }) => !own.names.includes(name)).map(({ name }) => name);
  const begun = unfinished(own.members);
  if (begun) throw notReached(begun.keep);
  if (own.quorate) phase.ok(`"${facts.name}" has quorum with ${sideName(own)}`);
  if (own.quorate || own.votes === 0) throw nothingToRecover(facts.name, own, missing);
  phase.warn(`"${facts.name}" has no quorum with only ${sideName(own)}`);
  return goOnAlone(here, seen, own, options, ui);
}

async function goOnAlone(
  here: Host,
  { facts }: Inspection,
  own: Side,
  options: RecoverOptions,
  ui: RecoverUi,
): Promise<RecoverResult> {
  const phase = ui.progress.phase("Missing", "checking whether the missing nodes are running");
  const missing = await probeMissingNodes(here, facts, own);
  phase.warn(missing.map(formatAbsence).join("; "));
  if (!options.acceptRisks.includes("alive")) assertNotShutOut(facts);
  if (!options.dryRun) await assertOff(own, missing, options, ui);
  const copies = newFolder();
  const plan = planAlone(own, missing, copies);
  const result = {
    cluster: facts.name,
    living: own.names,
    yielding: [],
    joined: false,
    putBack: [],
    aside: [],
    copies,
  };
  if (!(await agreed(plan, options, ui))) return { outcome: "dry run", ...result };
  await applySteps(here, plan.steps, ui.progress);
  return { outcome: "recovered", ...result };
}

async function joinSides(
  here: Host,
  sides: readonly Side[],
  options: RecoverOptions,
  ui: RecoverUi,
  cluster: string,
): Promise<RecoverResult> {
  const begun = unfinished(sides.flatMap(({ members }) => members));
  const changes = sides.map((side) => changesOfSide(side, sides));
  ui.progress.note("", ...sideLines(sides, changes), "");
  const winner = sides.reduce((best, side) => (wins(side.files, best.files) ? side : best));
  const losers = sides.filter((side, index) => side !== winner && (changes[index]?.length ?? 0) > 0);
  if (losers.length === 0 && !begun) throw nothingToChoose(winner, sides);
  const keep = options.keep ?? begun?.keep ?? (await askWhich(sides, winner, losers, options, ui));
  const living = sides.find(({ names }) => names.includes(keep));
  if (!living) throw notReached(keep);
  const yielding = sides.filter((side) => side !== living);
  await assertCanYield(living, yielding);
  const saved = yielding.map((side) => salvage(side.files, living.files, side.names));
  const copies = begun?.copies ?? newFolder();
  const plan = planSplit({ living, yielding, saved, copies });
  const members = yielding.flatMap((side) => side.members);
  const result = {
    cluster,
    living: living.names,
    yielding: yielding.flatMap(({ names }) => names),
    putBack: saved.flatMap(({ back }) => back.map(({ path }) => path)),
    aside: saved.flatMap(({ aside }) => aside.map(({ path, why }) => ({ path, why }))),
    copies,
  };
  if (!(await agreed(plan, options, ui))) return { outcome: "dry run", joined: false, ...result };
  await applySteps(here, plan.steps, ui.progress);
  return { outcome: "recovered", joined: await hears(speaker(living).shell, members), ...result };
}

/** Since it went its own way, against any of the others. */
function changesOfSide(side: Side, sides: readonly Side[]): SideChange[] {
  const all = sides
    .filter((other) => other !== side)
    .flatMap((other) => changesOf(side.files, other.files, side.names));
  return [...new Map(all.map((change) => [change.path, change])).values()];
}

function sideLines(sides: readonly Side[], changes: readonly (readonly SideChange[])[]): string[] {
  const rows = sides.map((side, index) => {
    const running = side.members.flatMap((member) => member.running).length;
    const own = changes[index] ?? [];
    const last = Math.max(0, ...own.map(({ mtime }) => mtime));
    return [
      `  ${sideName(side)}`,
      String(side.votes),
      side.quorate ? "yes" : "no",
      `${running} of ${ownGuests(side)}`,
      String(side.files.version),
      `${own.length}${last === 0 ? "" : `, last ${new Date(last * 1000).toISOString().slice(0, 16).replace("T", " ")}`}`,
    ];
  });
  const head = ["", "votes", "quorate", "guests running", "version", "own changes (UTC)"];
  const names = sides.flatMap((side, index) => {
    const own = changes[index] ?? [];
    const shown = own.slice(0, MOST_SHOWN).map(({ path, how }) => `    ${how.padEnd(8)} ${path}`);
    const more = own.length > MOST_SHOWN ? [`    and ${own.length - MOST_SHOWN} more`] : [];
    return own.length === 0 ? [] : ["", `  Only on ${sideName(side)}:`, ...shown, ...more];
  });
  return [...alignColumns([head, ...rows]), ...names];
}

const MOST_SHOWN = 12;

async function askWhich(
  sides: readonly Side[],
  winner: Side,
  losers: readonly Side[],
  { dryRun }: RecoverOptions,
  { ask, progress }: RecoverUi,
): Promise<string> {
  const lost = losers.map(sideName).join(" and ");
  progress.note(
    `If the sides reconnected now, the configuration of ${sideName(winner)} would win because it has more writes${lost === "" ? "" : `, and the changes made on ${lost} would be lost`}.`,
  );
  const names = sides.map((side) => speaker(side).facts.name);
  const chosen = dryRun ? undefined : await ask?.choose("Which side do you want to keep?", names);
  if (chosen !== undefined) return chosen;
  throw new UserError("E_NOT_AGREED", "no side was chosen to keep; nothing was changed", {
    likely:
      ask && !dryRun
        ? "the question was not answered"
        : "tailmox cannot ask during a dry run or without a terminal",
    fix: `name a node of the side to keep: tailmox recover --keep ${names.join(", or --keep ")}`,
  });
}

/** Throws where a guest would be left running without its configuration, or a host is no member any more. */
async function assertCanYield(living: Side, yielding: readonly Side[]): Promise<void> {
  for (const side of yielding) {
    const [twice] = runningTwice(living, side);
    if (twice) {
      const [, there] = twice.on;
      throw new UserError("E_RUNS_TWICE", `guest ${twice.id} is running on both ${twice.on.join(" and ")}`, {
        likely:
          "it was started on one side while it was running on the other, and each instance has written to its own disk since",
        fix: `check which instance you need. If it is the one on ${twice.on[0]}, run on ${there}: qm shutdown ${twice.id} (for a container: pct shutdown ${twice.id}), then run tailmox recover again. Otherwise shut it down on ${twice.on[0]} and keep the other side`,
      });
    }
    const removed = await Promise.all(side.names.map((name) => hasRemoved(living, name)));
    const gone = side.names.find((_, index) => removed[index]);
    if (gone === undefined) continue;
    throw new UserError(
      "E_RECOVER_REMOVED",
      `${gone} has been removed from the cluster on ${sideName(living)}`,
      {
        likely: "someone assumed that it had failed permanently, and ran pvecm delnode or tailmox remove",
        fix: `on ${gone}, run tailmox leave --accept-risk no-contact, then tailmox up, which rejoins and imports its guests`,
      },
    );
  }
}

/** The member that was named, as the cluster writes it. */
function keptMember(wanted: string | undefined, { facts, shells }: Inspection): string | undefined {
  if (wanted === undefined) return undefined;
  const member = facts.members.find(({ name, address }) => sameName(name, wanted) || address === wanted);
  if (!member) {
    throw new UserError("E_NO_SUCH_NODE", `"${facts.name}" has no node named ${wanted}`, {
      likely: `its nodes are ${facts.members.map(({ name }) => name).join(", ")}`,
      fix: "use one of these names",
    });
  }
  if (!shells.has(member.name)) throw notReached(member.name);
  return member.name;
}

function newFolder(): string {
  return `${BACKUPS}/recover-${new Date(clock.now()).toISOString().replace(/[:.]/g, "-")}`;
}

function notReached(name: string): UserError {
  return new UserError("E_MEMBER_UNREACHED", `cannot log in to ${name} to inspect its side of the cluster`, {
    likely: "it is powered off or unreachable; tailmox must reach both sides before it discards one",
    fix: "restore SSH between the sides while corosync stays disconnected, or follow the manual steps in tailmox help recovery",
  });
}

function nothingToRecover(cluster: string, own: Side, missing: readonly string[]): UserError {
  const away = missing.join(" and ");
  if (own.votes === 0) {
    return new UserError("E_NOTHING_TO_RECOVER", `corosync is not running on ${sideName(own)}`, {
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
        fix: "if changes are missing after a split brain, see tailmox help recovery",
      },
    );
  }
  return new UserError(
    "E_NOTHING_TO_RECOVER",
    `there is nothing to recover: the cluster has quorum without ${away}`,
    {
      likely: `no response from ${away}; a node that returns receives the changes made in the meantime`,
      fix:
        `to start the guests of ${missing[0]} from their replicas, run on this node: tailmox failover ${missing[0]}. ` +
        `Only if it will never return, remove it permanently: tailmox remove ${missing[0]} (guests whose disks exist only there are lost). ` +
        "If it is running with a quorum of its own (split brain), see tailmox help recovery",
    },
  );
}

function nothingToChoose(winner: Side, sides: readonly Side[]): UserError {
  const others = sides.filter((side) => side !== winner);
  const names = others.map(sideName).join(" and ");
  return new UserError(
    "E_NOTHING_TO_RECOVER",
    `no side has to be discarded: nothing was changed separately on ${names}`,
    {
      likely: "corosync cannot connect the sides, or is not running; nothing is lost when they reconnect",
      fix: `on this node, run tailmox doctor, and test the network with tailmox check ${speaker(others[0] ?? winner).facts.name}`,
    },
  );
}
