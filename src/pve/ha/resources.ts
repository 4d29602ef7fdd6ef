import type { Reader, Writer } from "../../host/host.ts";
import { rememberLast } from "../../host/remember-last.ts";
import {
  editSections,
  parseSections,
  type Section,
  type SectionEdit,
  setting,
} from "../files/section-file.ts";
import { updatePveFile } from "../files/write.ts";

/** The guests that HA manages, each with the state that is requested for it. */
export const HA_RESOURCES = "/etc/pve/ha/resources.cfg";

/** Whether HA has any resource. It starts no program, and also works without quorum. */
export async function usesHa(reader: Pick<Reader, "text">): Promise<boolean> {
  return ((await reader.text(HA_RESOURCES)) ?? "").trim() !== "";
}

/** Whether the text of HA_RESOURCES has a guest other than those that are about to leave HA. */
export function hasHaResources(text: string | undefined, leaving: ReadonlySet<string> = new Set()): boolean {
  return parseSections(text ?? "").some(({ id }) => !leaving.has(id));
}

/** The state that the text of HA_RESOURCES requests for a guest, or undefined if HA leaves the guest alone. */
export function requestedState(text: string, vmid: string): string | undefined {
  const resource = resourcesIn(text).find(({ id }) => id === vmid);
  const state = resource && (setting(resource, "state") ?? "started");
  return state === "ignored" ? undefined : state;
}

const resourcesIn = rememberLast(parseSections);

/**
 * Sets the requested state of resources by VMID, all in one write; null restores the default. With `onlyIf`, a resource
 * in any other state is left alone, because somebody else has changed it.
 */
export async function setHaStates(
  writer: Writer,
  states: ReadonlyMap<string, string | null>,
  onlyIf?: string,
): Promise<void> {
  await editResources(writer, [...states.keys()], (resource) =>
    onlyIf === undefined || setting(resource, "state") === onlyIf
      ? { state: states.get(resource.id) ?? null }
      : {},
  );
}

/** Changes the resources with these VMIDs in one write. */
export async function editResources(
  writer: Writer,
  ids: readonly string[],
  edit: (resource: Section) => SectionEdit,
): Promise<void> {
  const editListed = (resource: Section) => (ids.includes(resource.id) ? edit(resource) : {});
  await updatePveFile(writer, HA_RESOURCES, (text) => text && editSections(text, editListed));
}
