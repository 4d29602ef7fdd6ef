/**
 * The device of a volume has a name of at most 127 characters (docs/dev/facts/lvm-thin.md#names). tailmox makes its names by
 * adding to Proxmox's, which may then be too long. LVM gets a shortened one, and a tag has the whole. Only this directory
 * knows that, because the listing gives the whole name back.
 */

import { MOUNTED_PREFIX, RESTORING_PREFIX, SAVED_PREFIX } from "../volume-names.ts";

/** A logical volume or a thin pool. */
export interface LvName {
  readonly vg: string;
  readonly name: string;
  /** LVM has the volume under this name, although it is too long for a device. It counts only while it equals `name`. */
  readonly overlong?: string | undefined;
}

const LONGEST_DEVICE = 127;
/** LVM itself counts each hyphen once, and keeps some characters in reserve. */
const LONGEST_PATH = 125;
const OWN_NAME = new RegExp(`^(?:tmx|(?:snap_)?${SAVED_PREFIX}|${RESTORING_PREFIX}|${MOUNTED_PREFIX})`);
const NAME_TAG = "tmx.name=";

/** With a longer group, a shortened name would lose its prefix or its VMID. Each hyphen counts twice. */
export const LONGEST_GROUP = 80;

/** The device mapper doubles each hyphen. */
export function escaped(name: string): string {
  return name.replaceAll("-", "--");
}

function fits(vg: string, name: string): boolean {
  return escaped(`${vg}/${name}`).length <= LONGEST_DEVICE && `${vg}/${name}`.length <= LONGEST_PATH;
}

/** The name that LVM has for a volume. */
export function storedName({ vg, name, overlong }: LvName): string {
  if (name === overlong || !OWN_NAME.test(name) || fits(vg, name)) return name;
  const end = `.${Bun.SHA256.hash(name, "hex").slice(0, 12)}`;
  let start = name;
  while (start !== "" && !fits(vg, start + end)) start = start.slice(0, -1);
  return start + end;
}

/** The tag that a volume needs before it gets this name, if any. */
export function nameTags(lv: LvName): string[] {
  return storedName(lv) === lv.name ? [] : [NAME_TAG + lv.name];
}

/** The inverse of `storedName`. An interrupted rename leaves a tag that does not match, and so does no harm. */
export function withWholeName<T extends LvName & { readonly tags: readonly string[] }>(lv: T): T {
  const { vg, name, tags } = lv;
  const names = tags.flatMap((tag) => (tag.startsWith(NAME_TAG) ? tag.slice(NAME_TAG.length) : []));
  if (names.length === 0 && storedName(lv) === name) return lv;
  const whole = names.find((one) => storedName({ vg, name: one }) === name);
  const own = { ...lv, tags: tags.filter((tag) => !tag.startsWith(NAME_TAG)) };
  return whole === undefined ? { ...own, overlong: name } : { ...own, name: whole };
}
