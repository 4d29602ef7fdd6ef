/**
 * A decision is the owner's choice of the data that a guest continues from. It names the decisions that it replaces, so
 * two of them are ordered without a clock whenever the second was made in knowledge of the first. It outlives /etc/pve in
 * the copies of periods.ts.
 */

import { randomUUID } from "node:crypto";
import type { Cluster } from "../../cluster/cluster.ts";
import { formatGuests } from "../../format.ts";
import { clock } from "../../host/clock.ts";
import type { Reader } from "../../host/host.ts";
import { readState } from "../../host/state-file.ts";
import { unix } from "../../host/unix-text.ts";
import { DECISIONS_STATE, type Decision } from "../../state/records/decisions.ts";
import { BOOT_ID } from "../../state/records/join-guard.ts";

/** Records that these guests continue from the data on these nodes. Call it before their configurations move. */
export async function recordDecisions(
  cluster: Cluster,
  chosen: readonly (Pick<Decision, "guest" | "node"> &
    Partial<Pick<Decision, "replaces" | "isWithdrawal">>)[],
): Promise<void> {
  if (chosen.length === 0) return;
  const madeOn = { node: await cluster.ownName(), ...(await readClocks(cluster.here)) };
  const id = randomUUID().slice(0, 13);
  await storeDecisions(
    cluster,
    chosen.map(({ guest, node, replaces = [], isWithdrawal }) => ({
      guest,
      node,
      id,
      replaces,
      madeOn,
      ...(isWithdrawal && { isWithdrawal }),
    })),
  );
}

/** A node would have to miss this many failovers of one guest to bring back a decision that has been forgotten. */
const MOST_REPLACED = 30;

/** Each of these replaces the decision that is stored for its guest. */
export async function storeDecisions(cluster: Cluster, latest: readonly Decision[]): Promise<void> {
  if (latest.length === 0) return;
  const what = `record the decision about ${formatGuests(latest.map(({ guest }) => guest))}`;
  await cluster.state(DECISIONS_STATE).update({ what, undo: "nothing" }, (current) => {
    const all = new Map(current?.decisions.map((one) => [one.guest, one]));
    for (const one of latest) all.set(one.guest, replacing(one, all.get(one.guest)));
    return { decisions: [...all.values()] };
  });
}

/** The last decision about a guest, as one node's /etc/pve has it. */
export async function readDecision(node: Reader, guest: string): Promise<Decision | undefined> {
  return (await readState(node, DECISIONS_STATE))?.decisions.find((one) => one.guest === guest);
}

export function replacing(latest: Decision, other: Decision | undefined): Decision {
  if (!other || knows(latest, other)) return latest;
  const replaces = [...new Set([other.id, ...latest.replaces, ...other.replaces])];
  return { ...latest, replaces: replaces.slice(0, MOST_REPLACED) };
}

/** Whether `one` is `other`, or was made in knowledge of it. */
export function knows(one: Decision | undefined, other: Decision | undefined): boolean {
  return other === undefined || one?.id === other.id || one?.replaces.includes(other.id) === true;
}

/**
 * Whether `one` was made after `other`. If neither knew of the other, each node says how long ago it made its decision.
 * That does not depend on the nodes agreeing about the time.
 */
export async function isLater(
  cluster: Cluster,
  one: Decision,
  other: Decision | undefined,
): Promise<boolean> {
  if (knows(other, one)) return false;
  if (!other || knows(one, other)) return true;
  const [ownMs, otherMs] = await Promise.all([ageOf(cluster, one), ageOf(cluster, other)]);
  return ownMs < otherMs;
}

async function ageOf(cluster: Cluster, { madeOn }: Decision): Promise<number> {
  if (!(await cluster.isOnline(madeOn.node))) return clock.now() - madeOn.timeMs;
  const now = await readClocks(await cluster.node(madeOn.node));
  if (now.boot === madeOn.boot && now.uptimeMs >= madeOn.uptimeMs) return now.uptimeMs - madeOn.uptimeMs;
  // Only its own clock knows how long the node was off.
  return Math.max(now.uptimeMs, now.timeMs - madeOn.timeMs);
}

async function readClocks(node: Reader) {
  const paths = [BOOT_ID, "/proc/uptime", "/proc/stat"];
  const [boot = "", uptime = "", stat = ""] = await Promise.all(paths.map((path) => node.text(path)));
  const uptimeMs = Math.round(1000 * Number.parseFloat(uptime)) || 0;
  const bootedMs = 1000 * Number(unix(/^btime (\d+)$/m).exec(stat)?.[1]);
  return { boot: boot.trim(), uptimeMs, timeMs: bootedMs + uptimeMs || clock.now() };
}
