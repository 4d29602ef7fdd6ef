/**
 * After a node has been removed, HA's master may still expect a guest there although another node has it. The master
 * then fails to move that guest in every round, and does nothing for any other guest
 * (docs/dev/facts/proxmox.md#high-availability).
 */

import { formatGuests } from "../../format.ts";
import type { Reader, Writer } from "../../host/host.ts";
import { poll } from "../../host/run.ts";
import type { Step } from "../../host/step.ts";
import { parseCorosyncConf } from "../corosync/conf.ts";
import { MASTER_CONF } from "../corosync/files.ts";
import { parseGuestNumbers } from "../files/pve-files.ts";
import { parseSections, type Section, type SectionEdit, setting } from "../files/section-file.ts";
import { HA_MEMORY, serviceNodes, vmidOf } from "./memory.ts";
import { editResources, HA_RESOURCES } from "./resources.ts";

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
    .map((one) => ({ id: one.id, sid: `${one.type}:${one.id}`, state: setting(one, "state") }))
    .filter(({ sid, state }) => sids.includes(sid) && state !== "ignored");
  if (stuck.length === 0) return;
  onProgress(
    `resetting the HA state of ${stuck.map(({ sid }) => sid).join(", ")}, which HA still expects on a removed node`,
  );
  const ids = stuck.map(({ id }) => id);
  await editResources(writer, ids, beginReset);
  await poll(60_000, 1_000, async () => {
    const now = (await writer.text(HA_MEMORY)) ?? "";
    return stuck.some(({ sid }) => now.includes(`"${sid}"`)) ? undefined : true;
  });
  await editResources(writer, ids, endReset);
}

/** Gives back the guests of `node` that an interrupted `freeHa` has left ignored, once HA has forgotten them. */
export async function endResetSteps(reader: Reader, node: string): Promise<Step[]> {
  const resources = parseSections((await reader.text(HA_RESOURCES)) ?? "");
  const noted = resources.filter((one) => NOTE.test(setting(one, "comment") ?? "")).map(({ id }) => id);
  if (noted.length === 0) return [];
  const [memory = "", guestList = "", conf = ""] = await Promise.all(
    [HA_MEMORY, GUEST_LIST, MASTER_CONF].map((path) => reader.text(path)),
  );
  const stuck = stuckServices(memory, guestList, conf).map(vmidOf);
  const ids = noted.filter((id) => parseGuestNumbers(guestList)?.get(id) === node && !stuck.includes(id));
  if (ids.length === 0) return [];
  const change = { what: `give ${formatGuests(ids)} back to HA`, undo: "ha-manager set --state ignored" };
  const step: Step = {
    name: "HA",
    title: change.what,
    usually: "usually 1 s",
    do: (host) => host.change(change, (writer) => editResources(writer, ids, endReset)).then(() => "done"),
  };
  return [step];
}

/** The former state is noted in the resource's comment, so that one write both takes the guest and records that. */
const NOTE = /^\(tailmox restores the state (\w+)\) ?/;

function beginReset(resource: Section): SectionEdit {
  const note = `(tailmox restores the state ${setting(resource, "state") ?? "started"})`;
  const comment = setting(resource, "comment")?.replace(NOTE, "");
  return { state: "ignored", comment: comment ? `${note} ${comment}` : note };
}

/** A state that the owner has set meanwhile stays. */
function endReset(resource: Section): SectionEdit {
  const comment = setting(resource, "comment") ?? "";
  const state = NOTE.exec(comment)?.[1];
  if (state === undefined) return {};
  return {
    comment: comment.replace(NOTE, "") || null,
    ...(setting(resource, "state") === "ignored" && { state }),
  };
}
