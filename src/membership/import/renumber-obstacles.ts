import { unix } from "../../host/unix-text.ts";
import { type Section, setting } from "../../pve/files/section-file.ts";
import { allVolumesOf, replaceVolumes, snapshotNames } from "../../pve/guests/config.ts";
import { moveVolumeCommand } from "../../pve/guests/guest.ts";
import type { Volume } from "../../pve/guests/renumber-config.ts";
import { storageOf } from "../../pve/guests/storage.ts";
import { holdsDisksOf } from "../../pve/guests/storage-on-node.ts";
import { hasTrait } from "../../pve/traits/storage-types.ts";
import { allVolumes, type GuestFacts, type LocalGuest, placeOf } from "./guest-facts.ts";
import { isOnNetwork } from "./same-storage.ts";
import { chainSnapshots } from "./volume-chains.ts";

/** Why a guest cannot be renumbered, as the end of a sentence, and what to do about it. */
export interface DiskObstacle {
  readonly why: string;
  readonly fix: string;
}

/**
 * The guest itself, then the guests that name one of its disks. Their configurations change too, and ZFS unmounts the
 * clones of a subvolume that it renames, so all of them must be stopped.
 */
export function affectedBy({ guests }: GuestFacts, guest: LocalGuest): LocalGuest[] {
  const isOwn = ({ owner, baseOwner }: Volume) => [owner, baseOwner].includes(Number(guest.id));
  return [guest, ...guests.filter((other) => other !== guest && other.volumes.some(isOwn))];
}

/** Lists everything that keeps the disks of a stopped guest from being renamed. */
export function diskObstacles(facts: GuestFacts, guest: LocalGuest): DiskObstacle[] {
  const own = guest.volumes.filter(({ owner }) => owner === Number(guest.id));
  const named = new Set(own.map(placeOf));
  // Only the disks in the guest's own configuration are renamed, whereas other configurations follow its VMID.
  const strays = affectedBy(facts, guest).flatMap(({ id, volumes }) =>
    volumes
      .filter((volume) => volume.owner === Number(guest.id) && !named.has(placeOf(volume)))
      .map((volume) => ({
        why: `guest ${id} uses ${volume.id}, which has this guest's VMID but is not in its configuration`,
        fix: `${attachAdvice(guest, [volume.id])}; if the disk is gone, remove it from guest ${id}`,
      })),
  );
  const snapshots = chainSnapshots(guest, facts.storages).map((name) => ({
    why: `its snapshot "${name}" is part of a volume chain, which Proxmox cannot rename`,
    fix: `delete the snapshot: qm delsnapshot ${guest.id} ${name}`,
  }));
  return [...own.flatMap((volume) => volumeObstacles(facts, guest, volume)), ...snapshots, ...strays];
}

function volumeObstacles(facts: GuestFacts, guest: LocalGuest, volume: Volume): DiskObstacle[] {
  const storage = storageOf(facts.storages, volume.id);
  const disk = `its disk ${volume.id}`;
  const forget = `if the disk is gone, remove it from ${fileOf(guest)}`;
  if (!storage) return [{ why: `${disk} is on a storage that is not configured`, fix: forget }];
  if (!hasTrait(storage, "renumbers")) {
    const why = `${disk} is on a storage of type ${storage.type}, where tailmox cannot rename disks`;
    const move = `move it to ZFS, LVM-thin or a directory: ${moveCommand(guest, volume)}`;
    // A rescan attaches the disks of every guest with this VMID, and moving one deletes the original.
    const isUnused = allVolumesOf(guest).some(({ volid, role }) => volid === volume.id && role === "unused");
    const detach = `if it is a disk of the cluster's guest ${guest.id}, only delete its line in ${fileOf(guest)}`;
    return [{ why, fix: isUnused && isOnNetwork(storage) ? `${detach}; otherwise ${move}` : move }];
  }
  const listed = facts.stored.get(storage.id);
  if (typeof listed === "string") {
    const why = `${disk} is on a storage that cannot be listed (${listed})`;
    return [{ why, fix: `make the storage available, and check it: pvesm list ${storage.id}` }];
  }
  if (holdsDisksOf(storage, guest) && !listed?.some((one) => placeOf(one) === placeOf(volume)))
    return [{ why: `${disk} cannot be found`, fix: forget }];
  return [...fileClones(facts, storage, volume), ...pathReferences(facts, volume)];
}

/** A linked clone in a qcow2 file has the path of its template's disk in its header. */
function fileClones(facts: GuestFacts, storage: Section, { id }: Volume): DiskObstacle[] {
  if (storage.type !== "dir") return [];
  return allVolumes(facts)
    .filter((clone) => clone.id.startsWith(`${id}/`))
    .map((clone) => {
      const user = facts.guests.find(({ volumes }) => volumes.some((one) => one.id === clone.id));
      return {
        why: `the linked clone ${clone.id} depends on the path of the template's disk`,
        fix: user
          ? `make the clone independent by moving it to another storage: ${moveCommand(user, clone)}`
          : `no guest uses that clone; if you do not need it, delete it: pvesm free ${clone.id}`,
      };
    });
}

/** A bind mount, a device, a raw LXC setting or a directory storage may reach a volume by its path on the host. */
function pathReferences({ guests, storages }: GuestFacts, { id, tail }: Volume): DiskObstacle[] {
  const hasPath = (text: string) =>
    text
      .split(`/${tail}`)
      .slice(1)
      .some((rest) => !/^[\w.-]/.test(rest));
  const withoutVolumeIds = (text: string) =>
    replaceVolumes(text.replace(unix(/^#.*/gm), ""), (volid) => (volid.startsWith("/") ? volid : ""));
  return [
    ...guests.filter(({ text }) => hasPath(withoutVolumeIds(text))).map((one) => `guest ${one.id}`),
    ...storages.filter((one) => hasPath(setting(one, "path") ?? "")).map((one) => `the storage "${one.id}"`),
  ].map((user) => ({
    why: `${user} refers to its disk ${id} by a path, which would change`,
    fix: `remove that path from the configuration of ${user}, and add the new path after the join`,
  }));
}

/**
 * Says how to make volumes unused disks of a guest. A rescan is not advised, because it would also attach the disks of
 * the cluster's guest with that VMID on a storage that both use (docs/dev/facts/proxmox.md#another-number).
 */
export function attachAdvice(guest: LocalGuest, volids: readonly string[]): string {
  const slots = [...guest.settings.keys()].map((key) => Number(/^unused(\d+)$/.exec(key)?.[1] ?? -1));
  const free = Math.max(-1, ...slots) + 1;
  const lines = volids.map((volid, index) => `"unused${free + index}: ${volid}"`);
  return `add ${lines.join(" and ")} at the top of ${fileOf(guest)}${lines.length > 1 ? ", one per line" : ""}`;
}

function fileOf({ tool, id }: LocalGuest): string {
  return `/etc/pve/${tool === "qm" ? "qemu-server" : "lxc"}/${id}.conf`;
}

/** A disk that is moved gets a name with its guest's VMID. */
export function moveCommand(guest: LocalGuest, { id }: Volume): string {
  const volume = allVolumesOf(guest).find(({ volid }) => volid === id);
  if (!volume || volume.role === "memory") return "delete the snapshot that it belongs to, or resume the VM";
  const command = moveVolumeCommand(guest, volume);
  return snapshotNames(guest).length === 0
    ? command
    : `${command} (Proxmox requires deleting its snapshots first)`;
}
