/** The state that HA's master saves in /etc/pve, and that the next master takes over (pve-ha-manager, `PVE/HA/Manager.pm`). */

import { z } from "zod";
import { parseJson } from "../../host/json.ts";

export const HA_MEMORY = "/etc/pve/ha/manager_status";

export interface HaMemory {
  readonly isDisarmed: boolean;
  /** The state of each service by VMID, such as "started", "freeze" or "error". */
  readonly states: ReadonlyMap<string, string | undefined>;
  /** The node of each service by VMID. */
  readonly nodes: ReadonlyMap<string, string>;
}

/** Returns undefined for a damaged file. HA has no such file before its first resource. */
export function parseHaMemory(text: string): HaMemory | undefined {
  const known = memoryJson.safeParse(text.trim() === "" ? {} : parseJson(text)).data;
  if (!known) return undefined;
  const states = Object.entries(known.service_status).map(
    ([sid, { state }]) => [vmidOf(sid), state] as const,
  );
  const nodes = Object.entries(known.service_status).map(([sid, { node }]) => [vmidOf(sid), node] as const);
  return { isDisarmed: Boolean(known.disarm), states: new Map(states), nodes: new Map(nodes) };
}

/** Whether the master is fencing a node, or has yet to find another node for one of its guests. */
export function isFencing(text: string, node: string): boolean {
  const known = memoryJson.safeParse(parseJson(text)).data;
  const states = Object.values(known?.service_status ?? {}).map((one) => one.node === node && one.state);
  return known?.node_status[node] === "fence" || states.includes("fence") || states.includes("recovery");
}

/** The node on which the master expects each service, by service id. */
export function serviceNodes(text: string): [sid: string, node: string][] {
  const services = memoryJson.safeParse(parseJson(text)).data?.service_status ?? {};
  return Object.entries(services).map(([sid, { node }]) => [sid, node]);
}

/** The VMID in a service id such as "vm:300". */
export function vmidOf(sid: string): string {
  return sid.replace(/^\w+:/, "");
}

const memoryJson = z.object({
  disarm: z.unknown().optional(),
  node_status: z.record(z.string(), z.string()).default({}),
  service_status: z
    .record(z.string(), z.object({ node: z.string(), state: z.string().optional() }))
    .default({}),
});
