/**
 * Says whose an archive in tailmox's storage is, and to which line of that guest's history it belongs.
 *
 * A guest's node sends only what it has backed up during the guest's present stay there. An instance that a failover has
 * discarded had an earlier stay, so its archives never leave their node. That makes the archive that a node has got last
 * its newest one, whatever the clocks say. docs/dev/decisions.md#backups-for-guests-without-a-replica has the reasons.
 */

import { obstacleOf } from "../errors.ts";
import type { Host, Reader } from "../host/host.ts";
import { extractConfig } from "../pve/guests/backups.ts";
import { parseGuestConfig } from "../pve/guests/config.ts";
import type { GuestSetup } from "../pve/guests/guest.ts";
import { haveSameMarks, marksOf } from "../pve/guests/identity.ts";
import { ARCHIVES_PATH, type BackupCopy, COPIES_STORAGE } from "../state/records/backup-copies.ts";
import {
  type Archive,
  LABEL_ENDING,
  type Label,
  listArchives,
  parseArchiveName,
  readFolder,
} from "../storage-tools/rsync/archives.ts";

/** A stay lasts as long as its promise (promises.ts). */
export function stayOf({ from, sinceMs }: BackupCopy): string {
  return `${from} ${sinceMs}`;
}

/** Undefined means that the archive has the guest's VMID and type, but no label. */
export function isOfGuest(archive: Archive, guest: GuestSetup): boolean | undefined {
  if (archive.guest !== guest.id || isOfContainer(archive) !== (guest.tool === "pct")) return false;
  return archive.label && haveSameMarks(archive.label.marks, marksOf(guest));
}

/** An archive without a label is of no guest that is known. */
export function haveSameGuest(one: Archive, other: Archive): boolean {
  if (one.guest !== other.guest || isOfContainer(one) !== isOfContainer(other)) return false;
  return (
    one.label !== undefined && other.label !== undefined && haveSameMarks(one.label.marks, other.label.marks)
  );
}

function isOfContainer({ format }: Archive): boolean {
  return format.startsWith("tar");
}

/** Reads the configuration in an archive, which takes a second or two. Throws if that fails. */
export async function readMarks(node: Reader, storage: string, { name }: Archive): Promise<string[][]> {
  return marksOf(parseGuestConfig(await extractConfig(node, `${storage}:backup/${name}`)));
}

/**
 * Lists a node's archives with this VMID, and first labels those that the owner or an earlier release has made. One whose
 * configuration cannot be read stays without a label, so that nothing replaces it.
 */
export async function adoptArchives(node: Host, vmid: string): Promise<Archive[]> {
  const archives = (await listArchives(node, ARCHIVES_PATH)).filter(({ guest }) => guest === vmid);
  const adopted = new Map<Archive, Label>();
  for (const archive of archives.filter(({ label }) => !label)) {
    const { name, serial, timeMs } = archive;
    const error = await obstacleOf(async () => {
      const label = { marks: await readMarks(node, COPIES_STORAGE, archive), serial, timeMs };
      await writeLabel(node, name, label);
      adopted.set(archive, label);
    });
    if (error?.code === "E_INTERRUPTED" || error?.code === "E_MEMBER_UNREACHED") throw error;
  }
  return archives.map((one) => ({ ...one, label: one.label ?? adopted.get(one) }));
}

/** Labels the archive that a node is about to make or to receive as its newest one. The serial is above `lastSerial`. */
export async function labelAsNewest(
  node: Host,
  name: string,
  label: Omit<Label, "serial">,
  lastSerial = 0,
): Promise<Label> {
  const { archives, labels } = await readFolder(node, ARCHIVES_PATH);
  const vmid = parseArchiveName(name)?.guest;
  const others = [...labels].filter(([one]) => one !== name && parseArchiveName(one)?.guest === vmid);
  const highest = Math.max(lastSerial, ...others.map(([, { serial }]) => serial));
  const newest = { ...label, serial: highest + 1 };
  await writeLabel(node, name, newest);
  // The highest one may belong to a backup that is still running.
  for (const [one, { serial }] of others) {
    if (serial === highest || archives.some((archive) => archive.name === one)) continue;
    const path = labelPath(one);
    await node.change({ what: `remove ${path}`, undo: "nothing" }, (writer) => writer.remove(path));
  }
  return newest;
}

function writeLabel(node: Host, name: string, label: Label): Promise<void> {
  const path = labelPath(name);
  return node.change({ what: `write ${path}`, undo: `rm ${path}` }, (writer) =>
    writer.write(path, `${JSON.stringify(label)}\n`, 0o644),
  );
}

function labelPath(name: string): string {
  return `${ARCHIVES_PATH}/${name}${LABEL_ENDING}`;
}
