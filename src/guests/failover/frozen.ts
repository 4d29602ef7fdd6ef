import { UserError } from "../../errors.ts";
import { formatGuests } from "../../format.ts";
import { waitFor } from "../../host/run.ts";
import type { Cluster } from "../../model/cluster.ts";
import type { Failover } from "../../model/records/failovers.ts";
import type { GuestSetup } from "../../pve/guests/guest.ts";
import { HA_MEMORY, type HaMemory } from "../../pve/ha/memory.ts";

/*
 * HA freezes the guests of a node that reboots, and never recovers them if the node does not return. The others it starts
 * with their configuration as it is, on a node that may lack their replica (docs/facts/proxmox.md#high-availability). To
 * fail such a guest over, tailmox lets HA ignore it, moves and starts it, and gives it back to HA.
 */

type HaGuest = Pick<GuestSetup, "id" | "ha">;

/** Whether HA will do nothing about the guest until somebody intervenes. */
export function isGivenUp({ id }: HaGuest, memory: HaMemory | undefined): boolean {
  return ["freeze", "error"].includes(memory?.states.get(id) ?? "");
}

/** Says why tailmox starts a guest that HA manages. */
export function formatTakeover({ id, ha }: HaGuest, memory: HaMemory | undefined): string[] {
  if (ha === undefined) return [];
  const why =
    memory?.states.get(id) === "freeze"
      ? "HA has frozen this guest and will not recover it"
      : "HA cannot be relied on to start this guest";
  return [`${why}, so tailmox starts it and then gives it back to HA`];
}

/** Returns why neither HA nor tailmox can start a guest that HA manages, or undefined if one of them can. */
export function haObstacle({ id, ha }: HaGuest, memory: HaMemory | undefined): string | undefined {
  if (ha === undefined) return undefined;
  if (ha === "disabled")
    return `it is disabled in HA. To let tailmox start it: ha-manager set ${id} --state ignored`;
  if (!memory) return `${HA_MEMORY} cannot be read, so it is unknown whether HA will recover it`;
  if (memory.isDisarmed)
    return "HA is disarmed and recovers no guests. To arm it: ha-manager crm-command arm-ha";
  return undefined;
}

/** HA's master checks its resources every 10 s, and is replaced within 2 minutes if it has failed. */
const FORGET_MS = 180_000;

/** Sets the guests that HA manages to "ignored", and waits until HA has forgotten them. Throws E_GUEST_FAILED. */
export async function takeFromHa(cluster: Cluster, guests: readonly HaGuest[]): Promise<void> {
  const ids = guests.filter(({ ha }) => ha !== undefined).map(({ id }) => id);
  if (ids.length === 0) return;
  await cluster.ha.setStates(
    { what: `let HA ignore ${formatGuests(ids)}`, undo: "ha-manager set --state started" },
    new Map(ids.map((id) => [id, "ignored"])),
  );
  const isForgotten = await waitFor(FORGET_MS, 1_000, async () => {
    const memory = await cluster.ha.memory();
    return memory !== undefined && !ids.some((id) => memory.states.has(id));
  });
  if (isForgotten) return;
  throw new UserError("E_GUEST_FAILED", `HA still manages ${formatGuests(ids)}`, {
    likely: "HA has no active master, so the request to ignore these guests was not processed",
    fix: `on ${cluster.here.name}: systemctl restart pve-ha-crm; then run the same command again`,
  });
}

/** Returns the guests of these records to HA, in `state` or else in the state that they had before. */
export async function restoreHa(
  cluster: Cluster,
  failovers: readonly Pick<Failover, "guest" | "haState">[],
  state?: string,
): Promise<void> {
  const states = new Map(
    failovers.flatMap(({ guest, haState }) => (haState ? [[guest, state ?? haState] as const] : [])),
  );
  if (states.size === 0) return;
  const what = `give ${formatGuests([...states.keys()])} back to HA`;
  await cluster.ha.setStates({ what, undo: "ha-manager set --state ignored" }, states, "ignored");
}
