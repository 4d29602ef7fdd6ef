/**
 * The configuration that a guest had when its data was saved, or at a scheduled restore point. Saved unreplicated changes
 * on ZFS have one only if the failover has left a snapshot behind.
 */

import type { Host, Reader } from "../../host/host.ts";
import { readPveFile } from "../../pve/files/pve-files.ts";
import { editPveFile } from "../../pve/files/write.ts";
import { parseGuestConfig, snapshotNames } from "../../pve/guests/config.ts";
import { withoutSnapshots } from "../../pve/guests/edit-config.ts";
import { configPath, type GuestSetup } from "../../pve/guests/guest.ts";
import { type FailoverRecord, nameOf } from "./failovers.ts";

/** A record of saved data, its name, or a scheduled point. */
type Saved = Pick<FailoverRecord, "guest" | "takenMs"> | string | PointId;

interface PointId {
  readonly guest: string;
  /** Such as "auto-20261228-2347". */
  readonly point: string;
}

/** Only root may read it, because a configuration can contain the hash of a password. */
const SAVED_CONFIGS = "/etc/pve/priv/tailmox-saved";

function pathOf(saved: Saved): string {
  if (typeof saved === "string") return `${SAVED_CONFIGS}/${saved}.conf`;
  return pathOf("takenMs" in saved ? nameOf(saved) : `${saved.guest}-${saved.point}`);
}

/** The scheduled points whose configuration is stored. */
export async function listPointConfigs(node: Reader): Promise<PointId[]> {
  return (await node.list(SAVED_CONFIGS)).flatMap((name) => {
    const [, guest, point] = /^(\d+)-(auto-\d{8}-\d{4})\.conf$/.exec(name) ?? [];
    return guest && point ? { guest, point } : [];
  });
}

export function readSavedConfig(node: Reader, saved: Saved): Promise<string | undefined> {
  return readPveFile(node, pathOf(saved));
}

/** Keeps a configuration that is there already, so that a repeated step cannot replace it. Throws E_PVE_WRITE. */
export async function saveConfig(host: Host, saved: Saved, text: string): Promise<void> {
  if ((await readSavedConfig(host, saved)) !== undefined) return;
  const what = `write ${pathOf(saved)}`;
  await editPveFile(host, pathOf(saved), what, (old) => old ?? text, "see tailmox help restore");
}

/** For thin data without a configuration of its own. A live migration may later give the guest's disks each other's names. */
export async function savePresentConfig(host: Host, saved: Saved, guest: GuestSetup): Promise<void> {
  const text = await readPveFile(host, configPath(guest, guest.home));
  if (text) await saveConfig(host, saved, withoutSnapshots(text, snapshotNames(parseGuestConfig(text))));
}

/** Edits all that are stored for a guest. Throws E_PVE_WRITE. */
export async function editSavedConfigs(
  host: Host,
  guest: string,
  edit: (text: string) => string,
): Promise<void> {
  for (const name of await host.list(SAVED_CONFIGS)) {
    const path = `${SAVED_CONFIGS}/${name}`;
    const text = name.startsWith(`${guest}-`) ? await readPveFile(host, path) : undefined;
    if (text && edit(text) !== text)
      await editPveFile(host, path, `update ${path}`, (old) => old && edit(old));
  }
}

/** Throws E_PVE_WRITE. */
export async function deleteSavedConfig(host: Host, saved: Saved): Promise<void> {
  if ((await readSavedConfig(host, saved)) === undefined) return;
  const what = `delete ${pathOf(saved)}`;
  await editPveFile(host, pathOf(saved), what, () => undefined);
}
