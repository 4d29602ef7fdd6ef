/**
 * Newer releases of Proxmox keep a random `uid` in the setting `meta`, and assign one whenever they write a configuration
 * that has none (docs/dev/facts/proxmox.md#guest-identity). It belongs to the guest and not to a state of it, and no two guests
 * may share it. tailmox never invents one: a copy is written without it, and gets its own from Proxmox.
 *
 * A uid says nothing about whether two configurations are of the same guest (identity.ts), because two sides of a split
 * assign different ones, and an older node drops it.
 */

import { unix } from "../../host/unix-text.ts";
import { type GuestConfig, parseGuestConfig, propertiesOf, type Settings } from "./config.ts";
import { withSettings } from "./edit-config.ts";

/** The first version of pve-manager that keeps a uid. */
export const UID_SINCE = "9.2.33";

/** Whether a node with this version of pve-manager keeps and assigns uids. It is undefined if the version is unknown. */
export function keepsUids(version: string | undefined): boolean | undefined {
  const [number] = /^\d+\.\d+\.\d+/.exec(version ?? "") ?? [];
  return number === undefined ? undefined : Bun.semver.order(number, UID_SINCE) >= 0;
}

export function uidOf({ settings }: Pick<GuestConfig, "settings">): string | undefined {
  return propertiesOf(settings.get("meta")).get("uid");
}

/** The `meta` of `settings` with the uid of `owner`, or without any. `rtime` is the time at which a uid was assigned. */
export function metaWithUidOf(settings: Settings, owner: Settings = new Map()): string | undefined {
  const partsOf = (one: Settings, ofUid: boolean) =>
    (one.get("meta") ?? "").split(",").filter((part) => part && /^(?:uid|rtime)=/.test(part) === ofUid);
  return [...partsOf(settings, false), ...partsOf(owner, true)].join(",") || undefined;
}

/** The configuration of a copy. Its snapshots may keep the original's uid, because a rollback does not use that. */
export function withoutUid(text: string): string {
  const config = parseGuestConfig(text);
  return uidOf(config) === undefined ? text : withMeta(text, metaWithUidOf(config.settings));
}

export function withMeta(text: string, meta: string | undefined): string {
  if (parseGuestConfig(text).settings.get("meta") === meta) return text;
  return withSettings(text, new Map([["meta", meta]]));
}

/** Whether two texts differ at most in `meta`, which only Proxmox changes. Undefined stands for no configuration. */
export function isSameApartFromMeta(one: string | undefined, other: string | undefined): boolean {
  const rest = (text: string | undefined) => text?.replace(unix(/^meta:.*\n?/gm), "");
  return one === other || rest(one) === rest(other);
}
