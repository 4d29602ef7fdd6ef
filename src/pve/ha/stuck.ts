/**
 * After a node has been removed, HA's master may still expect a guest there although another node has it. The master
 * then fails to move that guest in every round, and does nothing for any other guest
 * (docs/facts/proxmox.md#high-availability).
 */

import type { Writer } from "../../host/host.ts";
import { poll } from "../../host/run.ts";
import { parseCorosyncConf } from "../corosync/conf.ts";
import { MASTER_CONF } from "../corosync/files.ts";
import { parseGuestNumbers } from "../files/pve-files.ts";
import { parseSections, setting } from "../files/section-file.ts";
import { HA_MEMORY, serviceNodes, vmidOf } from "./memory.ts";
import { HA_RESOURCES, setHaStates } from "./resources.ts";

/** It says which node has which guest. */
export const GUEST_LIST = "/etc/pve/.vmlist";

/** Returns the ids of the stuck services, given the texts of HA_MEMORY, GUEST_LIST and corosync.conf. */
export function stuckServices(memory: string, guestList: string, conf: string): string[] {
  const owners = parseGuestNumbers(guestList);
  const nodes = parseCorosyncConf(conf)?.nodes.map(({ name }) => name) ?? [];
  return serviceNodes(memory).flatMap(([sid, expected]) =>
    nodes.includes(owners?.get(vmidOf(sid)) ?? "") && !nodes.includes(expected) ? sid : [],
  );
}

/** Lets HA ignore the stuck services for a moment. It then forgets where it expected them, and looks them up again. */
export async function freeHa(writer: Writer, onProgress: (message: string) => void): Promise<void> {
  const [memory = "", guestList = "", conf = "", resources = ""] = await Promise.all(
    [HA_MEMORY, GUEST_LIST, MASTER_CONF, HA_RESOURCES].map((path) => writer.text(path)),
  );
  const sids = stuckServices(memory, guestList, conf);
  const stuck = parseSections(resources)
    .map((one) => ({ id: one.id, sid: `${one.type}:${one.id}`, state: setting(one, "state") ?? null }))
    .filter(({ sid, state }) => sids.includes(sid) && state !== "ignored");
  if (stuck.length === 0) return;
  onProgress(
    `resetting the HA state of ${stuck.map(({ sid }) => sid).join(", ")}, which HA still expects on a removed node`,
  );
  await setHaStates(writer, new Map(stuck.map(({ id }) => [id, "ignored"])));
  await poll(60_000, 1_000, async () => {
    const now = (await writer.text(HA_MEMORY)) ?? "";
    return stuck.some(({ sid }) => now.includes(`"${sid}"`)) ? undefined : true;
  });
  await setHaStates(writer, new Map(stuck.map(({ id, state }) => [id, state])));
}
