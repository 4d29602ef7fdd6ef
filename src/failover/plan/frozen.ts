import type { GuestSetup } from "../../pve/guests/guest.ts";
import { HA_MEMORY, type HaMemory } from "../../pve/ha/memory.ts";

/*
 * HA freezes the guests of a node that reboots, and never recovers them if the node does not return. The others it starts
 * with their configuration as it is, on a node that may lack their replica (docs/dev/facts/proxmox.md#high-availability). To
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
