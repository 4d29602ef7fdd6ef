/** Which LVM-thin storage has a volume on a given node. thin-storages.ts explains the aliases. */

import type { LvName } from "../../storage/thin/list.ts";
import { isOn, type Section, setting } from "../files/section-file.ts";
import { replaceVolumes } from "./config.ts";
import { isConfiguredFor, storageOf, volumeName } from "./storage.ts";
import { aliasesIn, isThinStorage, type Storage } from "./thin-storages.ts";

export function thinPoolIn(storage: Section): LvName {
  return { vg: setting(storage, "vgname") ?? "", name: setting(storage, "thinpool") ?? "" };
}

/** One storage for each of the node's thin pools. A second entry for a pool would give each volume two names. */
export function thinStoragesOn(storages: readonly Storage[], node: string): Storage[] {
  const own = storages
    .filter((one) => isThinStorage(one) && isConfiguredFor(one, node))
    .toSorted((one, other) => Number(isOn(one, "disable")) - Number(isOn(other, "disable")));
  return own.filter((one) => one === own.find((other) => Bun.deepEquals(thinPoolIn(one), thinPoolIn(other))));
}

/** The storage that takes the replicas of one that the node does not have. */
export function substituteFor(storages: readonly Storage[], storage: Storage, node: string) {
  if (isConfiguredFor(storage, node)) return undefined;
  const own = thinStoragesOn(storages, node).filter((one) => !isOn(one, "disable"));
  const chosen = storage.aliases?.map(({ nodes }) => nodes.get(node));
  return own.find(({ id }) => chosen?.includes(id)) ?? own[0];
}

/** The ID that a volume has on a node. */
export function volidOn(storages: readonly Storage[], volid: string, node: string): string {
  const alias = aliasesIn([storageOf(storages, volid) ?? []].flat()).find(
    ({ lv }) => lv === volumeName(volid),
  );
  return alias ? `${alias.nodes.get(node) ?? alias.storage}:${alias.lv}` : volid;
}

/** A guest's configuration with the volume IDs of a node. Applying it again changes nothing. */
export function withStoragesOf(text: string, storages: readonly Storage[], node: string): string {
  return replaceVolumes(text, (volid) => volidOn(storages, volid, node));
}
