/** Finds the guests about whose node two sides of a split disagree, and decides which instance continues. */

import type { Cluster } from "../cluster/cluster.ts";
import { parseState } from "../host/state-file.ts";
import { unix } from "../host/unix-text.ts";
import { type PveFiles, readPveFile } from "../pve/files/pve-files.ts";
import { configPath, findSetup, type GuestSetup, setupOf } from "../pve/guests/guest.ts";
import { isSameGuest } from "../pve/guests/identity.ts";
import { isSameApartFromMeta } from "../pve/guests/uid.ts";
import { listRunning } from "../pve/membership.ts";
import type { ClusterConfig } from "../pve/nodes.ts";
import { keyPattern } from "../pve/traits/config-keys.ts";
import { isLater, knows, readDecision, replacing } from "../quorum/splits/decisions.ts";
import { DECISIONS_STATE, type Decision } from "../state/records/decisions.ts";
import { failoversIn, readFailovers } from "../state/records/failover-file.ts";
import { FAILOVERS_FILE } from "../state/records/failover-format.ts";
import { dueStart, isOpen } from "../state/records/failovers.ts";
import { driver } from "../storage/disks.ts";
import { withoutThin } from "../storage-tools/volume-names.ts";
import { hasConflict } from "./conflicts.ts";
import { withoutTaskLock } from "./guest-config.ts";
import { mergeFile, mergeMovedGuest } from "./merge-file.ts";
import { type DiscardedChanges, guestOf, guestPaths } from "./paths.ts";

/** A guest as one state of /etc/pve has it. */
export interface Instance extends GuestSetup {
  /** Relative to /etc/pve. */
  readonly path: string;
  readonly text: string;
  readonly decision: Decision | undefined;
}

export interface Dispute {
  /** The guest before and after the discarded changes, and now, unless it has been deleted. */
  readonly base: Instance;
  readonly lost: Instance;
  readonly current: Instance | undefined;
  readonly lostWins: boolean;
}

/** `done` are the paths that another node has put back. `planned` collects the guests of several merges in a preview. */
export async function findDisputes(
  cluster: Cluster,
  changes: DiscardedChanges,
  done: ReadonlySet<string>,
  planned = new Map<string, Instance>(),
) {
  const config = await cluster.config();
  const stored = (await cluster.state(DECISIONS_STATE).read())?.decisions ?? [];
  const before = instancesIn(config, changes.base);
  const disputes: Dispute[] = [];
  const decisions: Decision[] = [];
  for (const lost of instancesIn(config, changes.lost).values()) {
    const { id, home, decision } = lost;
    const base = before.get(id);
    const isUntouched =
      base?.home === home && isSameApartFromMeta(base.text, lost.text) && knows(base.decision, decision);
    if (isUntouched || done.has(lost.path) || (await hasConflict(cluster.here, id))) continue;
    const present = stored.find(({ guest }) => guest === id);
    const current = planned.get(id) ?? (await readInstance(config, id, present));
    const hasMoved = base !== undefined && (base.home !== home || (current?.home ?? home) !== home);
    const lostWins =
      !hasMoved || (config.members.has(home) && (await wins(cluster, changes, { base, lost, current })));
    if (hasMoved ? lostWins : !base && !current) planned.set(id, lost);
    if (hasMoved) disputes.push({ base, lost, current, lostWins });
    if (decision && !knows(present, decision))
      decisions.push(lostWins || !present ? decision : replacing(present, decision));
  }
  // A failover that loses has paused its jobs, which protects its data until that has been saved.
  const unmoved = disputes
    .filter(
      ({ base, lost, lostWins }) =>
        !lostWins && base.home !== lost.home && knows(base.decision, lost.decision),
    )
    .map(({ lost }) => lost.id);
  return { disputes, decisions, unmoved };
}

/** Whether the guest continues on the node that it had on the discarded side. */
async function wins(
  cluster: Cluster,
  changes: DiscardedChanges,
  { base, lost, current }: Omit<Dispute, "lostWins">,
) {
  const { nodes } = changes;
  // A failover that was cut short before the guest moved has not produced a history that could continue.
  const hasActed = lost.home !== base.home || nodes.includes(lost.home);
  const own = hasActed && !knows(base.decision, lost.decision) ? lost.decision : undefined;
  // A guest that the owner deleted in knowledge of this failover stays deleted.
  if (!current) return own === undefined || !knows(await readDecision(cluster.here, lost.id), own);
  const isPending = (await readFailovers(cluster.here, lost.id)).some(
    (one) =>
      dueStart(one) && one.fromNode === current.home && one.serviceNode === current.decision?.madeOn.node,
  );
  // An undo that could not reach this side has asked for the guest as this side has it.
  const isWithdrawn =
    current.decision?.isWithdrawal &&
    (!own || (nodes.includes(current.home) && !knows(current.decision, own)));
  const other = isWithdrawn || (isPending && !knows(current.decision, own)) ? undefined : current.decision;
  if (own) return isLater(cluster, own, other);
  // Any other move holds only against a side that has left the guest where it was.
  if (!knows(lost.decision, other) || current.home !== base.home) return false;
  if (nodes.includes(base.home)) return true;
  // `tailmox failover` leaves the guests of HA to HA, and only records them.
  const { records } = failoversIn(changes.lost.get(relative(FAILOVERS_FILE)));
  if (
    records.some(
      (one) => one.guest === lost.id && one.fromNode === base.home && isOpen(one) && one.cause === "failover",
    )
  )
    return mayHaveDisks(cluster, lost);
  // This was no migration: HA or the owner has taken the guest from the other side, perhaps without its disks. The
  // configuration follows only if that leaves every instance as it is.
  return (await runs(cluster, lost)) && !(await runs(cluster, current));
}

/** HA also recovers a guest on a node that has no replica of it. */
async function mayHaveDisks(cluster: Cluster, { home, disks }: Instance): Promise<boolean> {
  // HA cannot have used a replica on LVM-thin.
  const names = withoutThin(disks.flatMap(({ dataset }) => dataset ?? []));
  if (names.length === 0) return disks.every(({ isShared }) => isShared);
  if (!(await cluster.isOnline(home))) return true;
  const found = await driver.read(await cluster.node(home), names);
  return names.some((name) => found.has(name) || !found.has(name.slice(0, name.lastIndexOf("/"))));
}

export async function runs(cluster: Cluster, { id, home }: Instance): Promise<boolean> {
  return (await cluster.isOnline(home)) && (await listRunning(await cluster.node(home))).includes(id);
}

const relative = (path: string) => path.slice("/etc/pve/".length);

function instancesIn({ storages }: ClusterConfig, files: PveFiles): Map<string, Instance> {
  const { decisions = [] } = parseState(DECISIONS_STATE, files.get(relative(DECISIONS_STATE.path))) ?? {};
  const all = [...guestPaths(files.keys())].map(([id, path]) => {
    const text = files.get(path) ?? "";
    const tool = path.includes("/lxc/") ? "pct" : "qm";
    const setup = setupOf({ id, tool, home: guestOf(path)?.node ?? "", ha: undefined }, text, storages);
    return [id, { ...setup, path, text, decision: decisions.find(({ guest }) => guest === id) }] as const;
  });
  return new Map(all);
}

async function readInstance(config: ClusterConfig, id: string, decision: Decision | undefined) {
  const setup = await findSetup(config, id);
  if (!setup) return undefined;
  const path = configPath(setup, setup.home);
  const text = await readPveFile(config.here, path);
  if (text === undefined) throw new Error(`${setup.title} is changing nodes`);
  return { ...setup, path: relative(path), text, decision };
}

/** The instance that continues, its configuration unless that stays as it is, and the version to save as a conflict. */
export function resolveDispute({ base, lost, current, lostWins }: Dispute) {
  const [winner, other] = lostWins && current?.home !== lost.home ? [lost, current] : [current, lost];
  const { text = winner?.text, hasConflict = true } = winner ? mergeConfigs(base, winner, other) : {};
  const why = winner
    ? `the guest continues on ${winner.home}, where some of these changes do not apply`
    : "the guest has been deleted";
  const isUnchanged = current && winner === current && text === withoutTaskLock(current.text, base.text);
  return {
    winner,
    text: isUnchanged ? undefined : text,
    conflict:
      hasConflict && other ? { nodes: [other.home], path: other.path, text: other.text, why } : undefined,
  };
}

/** These name the hardware of one node. */
const NODE_BOUND = unix(new RegExp(`^(?:${keyPattern("nodeBound")}):.*\\n`, "gm"));

/** The winner's configuration with the other side's changes, and whether some of them do not fit. */
function mergeConfigs(base: Instance, winner: Instance, other: Instance | undefined) {
  const text = withoutTaskLock(winner.text, base.text);
  if (!other || isSameApartFromMeta(withoutTaskLock(other.text, base.text), base.text))
    return { text, hasConflict: false };
  // One side has deleted the guest and given its VMID to another one, whose disks and addresses must not get into this one.
  if (isOtherGuest(winner, other)) return { text, hasConflict: true };
  if (other.home === winner.home) return mergeFile(winner.path, base.text, other.text, text);
  // A failover adjusts the configuration to its own target.
  if (!knows(base.decision, other.decision))
    return { text, hasConflict: !isSameApartFromMeta(other.text, text) };
  const portable = (one: Instance) => one.text.replace(NODE_BOUND, "");
  const merged = mergeMovedGuest(winner.path, portable(base), portable(other), text);
  const hasOtherHardware = !Bun.deepEquals(base.text.match(NODE_BOUND), other.text.match(NODE_BOUND));
  return { text: merged.text, hasConflict: merged.hasConflict || hasOtherHardware };
}

/** Only a UUID or a MAC address counts, because one side may have renamed the guest. */
function isOtherGuest(one: Instance, other: Instance): boolean {
  const nameless = ({ settings }: Instance) => ({ settings: new Map(settings).set("name", "") });
  return one.tool !== other.tool || !isSameGuest(nameless(one), nameless(other));
}
