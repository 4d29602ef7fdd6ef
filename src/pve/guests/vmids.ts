/**
 * Which VMIDs a new guest may get. The owner sets that with `next-id` in datacenter.cfg, and Proxmox lists the VMIDs that
 * were ever used (docs/dev/facts/proxmox.md#vmid-ranges). Guests that exist are exempt.
 */

import type { Host, Reader } from "../../host/host.ts";
import { unix } from "../../host/unix-text.ts";
import { DATACENTER_CFG } from "../datacenter.ts";
import { editPveFile } from "../files/write.ts";
import { isSet, propertiesOf } from "./config.ts";

/** Relative to /etc/pve. */
export const USED_VMIDS = "virtual-guest/used-guest-ids";

/** The first and the last VMID. */
type Range = readonly [number, number];

export interface VmidRules {
  /** The VMIDs that Proxmox suggests. */
  readonly range: Range;
  /** Those that it skips, because they were used before. It is empty unless the owner has set `unique`. */
  readonly used: readonly Range[];
  /** Whether it refuses every other VMID. */
  readonly isEnforced: boolean;
}

const ALL: Range = [100, 999_999_999];

export async function readVmidRules(reader: Reader): Promise<VmidRules> {
  const datacenter = (await reader.text(DATACENTER_CFG)) ?? "";
  const needsList = isSet({ settings: optionsIn(datacenter) }, "unique");
  return parseVmidRules(datacenter, needsList ? await reader.text(`/etc/pve/${USED_VMIDS}`) : "");
}

export function parseVmidRules(datacenter: string, used = ""): VmidRules {
  const settings = optionsIn(datacenter);
  return {
    range: [Number(settings.get("lower")) || ALL[0], (Number(settings.get("upper")) || 1_000_000) - 1],
    used: isSet({ settings }, "unique") ? rangesIn(used) : [],
    isEnforced: isSet({ settings }, "enforce"),
  };
}

function optionsIn(datacenter: string) {
  return propertiesOf(unix(/^next-id:[ \t]*(\S+)/m).exec(datacenter)?.[1]);
}

/** Why Proxmox would refuse a new guest with this VMID, as a clause, or undefined if it would not. */
export function whyVmidRefused({ range, used, isEnforced }: VmidRules, id: number): string | undefined {
  if (!isEnforced) return undefined;
  if (!includes(range, id)) return `the datacenter option next-id allows only ${range.join(" to ")}`;
  return used.some((one) => includes(one, id))
    ? "it was used before, and the datacenter option next-id allows each VMID only once"
    : undefined;
}

type IsTaken = (id: number) => boolean;

/**
 * The VMID for a guest that stays: the lowest from `first` on that Proxmox would suggest, or else any that it accepts. It
 * is undefined if there is none.
 */
export function lowestVmid(rules: VmidRules, isTaken: IsTaken, first = ALL[0]): number | undefined {
  const { range, used, isEnforced } = rules;
  return (
    search([Math.max(first, range[0]), range[1]], 1, used, isTaken) ??
    search(isEnforced ? range : [first, ALL[1]], 1, used, isTaken)
  );
}

/**
 * The VMID for a guest that Proxmox creates and that is deleted again: one of `wanted` if Proxmox accepts that, or else
 * the highest that it does, which the owner's guests reach last. It is undefined if there is none.
 */
export function temporaryVmid(rules: VmidRules, isTaken: IsTaken, wanted: Range): number | undefined {
  const { range, used, isEnforced } = rules;
  if (!isEnforced) return search(wanted, 1, [], isTaken);
  return (
    search([Math.max(wanted[0], range[0]), Math.min(wanted[1], range[1])], 1, used, isTaken) ??
    search(range, -1, used, isTaken)
  );
}

/** What a message says if there is no VMID to choose. */
export const NO_VMID_LEFT = {
  likely: "every VMID that the datacenter option next-id allows is in use, or was used before",
  fix: "widen the range under Datacenter > Options > Next Free VMID Range, then run the same command again",
} as const;

function search(range: Range, step: 1 | -1, used: readonly Range[], isTaken: IsTaken): number | undefined {
  const [start, end] = step > 0 ? ([0, 1] as const) : ([1, 0] as const);
  for (let id = range[start]; includes(range, id); id += step) {
    const skipped = used.find((one) => includes(one, id));
    if (skipped) id = skipped[end];
    else if (!isTaken(id)) return id;
  }
  return undefined;
}

function includes([first, last]: Range, id: number): boolean {
  return first <= id && id <= last;
}

/** Lists the VMID of a guest that tailmox has created without Proxmox, unless this cluster keeps no such list. */
export async function recordVmid(host: Host, id: string): Promise<void> {
  const path = `/etc/pve/${USED_VMIDS}`;
  const update = (text: string | undefined) => (text === undefined ? text : withUsedVmids(text, id));
  const text = await host.text(path);
  if (update(text) !== text) await editPveFile(host, path, `list the VMID ${id} as used`, update);
}

/** Adds the VMIDs of other lists to a list. It stays as it is if it has them all. */
export function withUsedVmids(text: string, ...added: readonly string[]): string {
  const [own, all] = [rangesIn(text), rangesIn([text, ...added].join("\n"))];
  if (Bun.deepEquals(own, all)) return text;
  return all.map(([first, last]) => (first === last ? `${first}\n` : `${first}-${last}\n`)).join("");
}

/** Sorts and joins the ranges. Like Proxmox, it skips a line that is none. */
function rangesIn(text: string): Range[] {
  const listed = [...text.matchAll(unix(/^(\d+)(?:-(\d+))?$/gm))]
    .map(([, first, last = first]): Range => [Number(first), Number(last)])
    .filter(([first, last]) => first <= last)
    .sort((one, other) => one[0] - other[0]);
  const joined: [number, number][] = [];
  for (const [first, last] of listed) {
    const previous = joined.at(-1);
    if (previous && first <= previous[1] + 1) previous[1] = Math.max(previous[1], last);
    else joined.push([first, last]);
  }
  return joined;
}
