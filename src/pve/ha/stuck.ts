import { z } from "zod";
import type { Writer } from "../../host/host.ts";
import { parseJson } from "../../host/json.ts";
import { poll } from "../../host/run.ts";
import { parseCorosyncConf } from "../corosync/conf.ts";
import { editPveFile } from "../files/config-files.ts";
import { editSections, parseSections, setting } from "../files/section-file.ts";

/** What HA's leader remembers, and gives to the next one. */
export const HA_MEMORY = "/etc/pve/ha/manager_status";
/** Which member has which guest. */
export const GUEST_LIST = "/etc/pve/.vmlist";
const CONF = "/etc/pve/corosync.conf";
const RESOURCES = { path: "/etc/pve/ha/resources.cfg", lock: "domain-ha" };

/**
 * Guests that HA's leader takes for those of a host that was removed, though they are on a member. It fails to fetch each
 * from there, in each round, and does nothing for any other guest (docs/facts/proxmox.md#high-availability).
 */
export function stuckServices(memory: string, guestList: string, conf: string): string[] {
  const services = memoryJson.safeParse(parseJson(memory)).data?.service_status ?? {};
  const guests = guestsJson.safeParse(parseJson(guestList)).data?.ids ?? {};
  const members = parseCorosyncConf(conf)?.nodes.map(({ name }) => name) ?? [];
  return Object.entries(services).flatMap(([sid, { node }]) => {
    const home = guests[sid.replace(/^\w+:/, "")]?.node;
    const isThere = home !== undefined && home !== node && members.includes(home);
    return isThere && !members.includes(node) ? [sid] : [];
  });
}

/** Whether HA's leader takes a host for lost, or has yet to find a place for one of its guests. */
export function isFencing(memory: string, node: string): boolean {
  const known = memoryJson.safeParse(parseJson(memory)).data;
  const states = Object.values(known?.service_status ?? {}).map((one) => one.node === node && one.state);
  return known?.node_status[node] === "fence" || states.includes("fence") || states.includes("recovery");
}

export interface HaMemory {
  readonly isDisarmed: boolean;
  /** By VMID: Proxmox's word, such as "started", "freeze" or "error". */
  readonly states: ReadonlyMap<string, string | undefined>;
}

/** Returns undefined for a damaged file. HA has no such file before its first resource. */
export function parseHaMemory(memory: string): HaMemory | undefined {
  const known = memoryJson.safeParse(memory.trim() === "" ? {} : parseJson(memory)).data;
  if (!known) return undefined;
  const states = Object.entries(known.service_status).map(
    ([sid, { state }]) => [sid.replace(/^\w+:/, ""), state] as const,
  );
  return { isDisarmed: Boolean(known.disarm), states: new Map(states) };
}

/** Sets the requested state of HA resources, by VMID. A state that is not `from` has been changed by somebody else. */
export async function setHaStates(
  writer: Writer,
  states: ReadonlyMap<string, string>,
  from?: string,
): Promise<void> {
  await editPveFile(writer, RESOURCES, (text) =>
    editSections(text, (resource) => {
      const state = states.get(resource.id);
      return state !== undefined && (from === undefined || setting(resource, "state") === from)
        ? { state }
        : {};
    }),
  );
}

const memoryJson = z.object({
  disarm: z.unknown().optional(),
  node_status: z.record(z.string(), z.string()).default({}),
  service_status: z
    .record(z.string(), z.object({ node: z.string(), state: z.string().optional() }))
    .default({}),
});
const guestsJson = z.object({ ids: z.record(z.string(), z.object({ node: z.string() })).default({}) });

/** Lets HA ignore them for a moment: then it forgets where it took them to be, and looks again. */
export async function freeHa(writer: Writer, doing: (words: string) => void): Promise<void> {
  const [memory = "", guestList = "", conf = ""] = await Promise.all(
    [HA_MEMORY, GUEST_LIST, CONF].map((path) => writer.text(path)),
  );
  const stuck = stuckServices(memory, guestList, conf);
  const resources = parseSections((await writer.text(RESOURCES.path)) ?? "");
  const states = new Map<string, string | null>(
    resources
      .map((one) => [`${one.type}:${one.id}`, setting(one, "state") ?? null] as const)
      .filter(([sid, state]) => stuck.includes(sid) && state !== "ignored"),
  );
  if (states.size === 0) return;
  doing(
    `resetting the HA state of ${[...states.keys()].join(", ")}, which HA still expects on a removed node`,
  );
  const set = (stateOf: (sid: string) => string | null) =>
    editPveFile(writer, RESOURCES, (text) =>
      editSections(text, ({ type, id }) => {
        const sid = `${type}:${id}`;
        return states.has(sid) ? { state: stateOf(sid) } : {};
      }),
    );
  await set(() => "ignored");
  await poll(60_000, 1_000, async () => {
    const now = (await writer.text(HA_MEMORY)) ?? "";
    return [...states.keys()].some((sid) => now.includes(`"${sid}"`)) ? undefined : true;
  });
  await set((sid) => states.get(sid) ?? null);
}
