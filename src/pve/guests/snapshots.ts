/** A guest's Proxmox snapshots, as its configuration lists them (docs/dev/facts/proxmox.md#snapshots). */

import { hibernationKeys, parseGuestConfig, snapshotNames } from "./config.ts";
import { withSettings } from "./edit-config.ts";

/** The Proxmox tag of a guest that gets no scheduled restore points. */
export const NO_POINTS_TAG = "tailmox-no-points";

export interface GuestSnapshot {
  readonly name: string;
  readonly timeMs: number;
  /** "prepare" or "delete" while Proxmox is taking or deleting it, or after that has failed. */
  readonly state: string | undefined;
}

/** The snapshots in the text of a configuration, oldest first. */
export function snapshotsIn(text: string): GuestSnapshot[] {
  const config = parseGuestConfig(text);
  return snapshotNames(config)
    .map((name) => ({
      name,
      timeMs: 1000 * Number(config.sections.get(name)?.get("snaptime") ?? 0) || 0,
      state: config.sections.get(name)?.get("snapstate"),
    }))
    .sort((a, b) => a.timeMs - b.timeMs);
}

/** The settings at a snapshot, or the current ones, without what describes a moment and not the guest. */
export function settingsAt(text: string, snapshot: string | undefined): Map<string, string> {
  const config = parseGuestConfig(text);
  const settings = new Map(snapshot === undefined ? config.settings : config.sections.get(snapshot));
  // A restore starts the guest from its disks, so it has no use for saved memory.
  for (const key of [...hibernationKeys({ settings }), "snaptime", "snapstate"]) settings.delete(key);
  return snapshot === undefined ? settings : settings.set("parent", snapshot);
}

/** What is stored with a scheduled point. Like a Proxmox snapshot, it has no unused disks. */
export function settingsToStore(text: string): string {
  const settings = settingsAt(text, undefined);
  return withSettings("", new Map([...settings].filter(([key]) => !/^(?:parent|unused\d+)$/.test(key))));
}
