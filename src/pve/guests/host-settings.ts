/**
 * The settings of a guest that reach its node. A test failover's clone goes without them, so nothing shows beforehand
 * whether they let the guest start. The verdict, the test and the failover all ask here.
 */

import { isKnownKey, keyIs, needOf, volumeRole } from "../traits/config-keys.ts";
import { propertiesOf } from "./config.ts";
import type { GuestSetup } from "./guest.ts";

/** Whether a setting that names no volume affects nothing but the guest. */
export function isContained(key: string, value: string): boolean {
  if (volumeRole(key) === "drive") return /^(?:file=)?none,/.test(value);
  // A serial socket and a USB port for SPICE are virtual.
  return keyIs(key, "contained") || /^(?:serial\d+ socket$|usb\d+ (?:host=)?spice\b)/.test(`${key} ${value}`);
}

interface HostSetting {
  readonly key: string;
  /** It has the node run a program or read raw options, whose needs tailmox cannot check. */
  readonly isCode: boolean;
  /** It provides data, or is the owner's way to forbid a start, so only the owner may do without it. */
  readonly isVital: boolean;
}

/** Those without which the guest still has its disks, its shared directories and its network. */
export function hostSettings({ tool, settings }: Pick<GuestSetup, "tool" | "settings">): HostSetting[] {
  const bootOrder = propertiesOf(settings.get("boot")).get("order")?.split(";") ?? [];
  return [...settings].flatMap(([key, value]) => {
    const isOfData =
      volumeRole(key) || keyIs(key, "ofData") || needOf(key) === "virtiofs" || bootOrder.includes(key);
    if (!isKnownKey(tool, key) || isOfData || keyIs(key, "incidental") || isContained(key, value)) return [];
    const isVital =
      key === "hookscript" || key === "lxc.mount.fstab" || (key === "args" && ADDS_DATA.test(value));
    return { key, isCode: keyIs(key, "hostCode"), isVital };
  });
}

const ADDS_DATA = /(?:^| )--?(?:drive|blockdev|hd[a-d]|virtfs|fsdev) /;
