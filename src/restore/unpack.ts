/**
 * Turns a backup into saved data, which `tailmox restore` then uses like any other point. Proxmox restores it under a
 * spare VMID (src/failover/from-backup/restore.ts), and its disks get the names of saved data.
 */

import type { Cluster } from "../cluster/cluster.ts";
import { UserError } from "../errors.ts";
import {
  discardRestore,
  readRestores,
  restoreDisks,
  withRestoredDisks,
} from "../failover/from-backup/restore.ts";
import { size } from "../format.ts";
import { clock } from "../host/clock.ts";
import type { Plan, Step } from "../host/step.ts";
import { unix } from "../host/unix-text.ts";
import { chooseTarget, readSpace, type Space, savedDisks } from "../pve/guests/backup-target.ts";
import { extractConfig } from "../pve/guests/backups.ts";
import { disksOf, isImage, parseGuestConfig } from "../pve/guests/config.ts";
import { withSettings } from "../pve/guests/edit-config.ts";
import { type GuestSetup, setupOf } from "../pve/guests/guest.ts";
import { datasetIn, isAvailableOn, otherPoolsOf } from "../pve/guests/storage.ts";
import { hasThinJob } from "../pve/replication/jobs.ts";
import { editFailovers, readFailovers } from "../state/records/failover-file.ts";
import { type FailoverRecord, type FormerState, freeTime, nameOf } from "../state/records/failovers.ts";
import { saveConfig } from "../state/records/saved-configs.ts";
import { driver } from "../storage/disks.ts";
import { refusal } from "../storage/driver.ts";
import { savedName } from "../storage/names.ts";
import { propertiesOn } from "../storage/properties.ts";
import { byKind, isThin } from "../storage-tools/volume-names.ts";
import { backupRoomNotes, chooseWithoutPoints, makeRoomForBackup } from "../versions/backup-room.ts";
import { describePoint } from "../versions/choose.ts";
import { besideAdvice } from "../versions/switch-room.ts";
import type { BackupVersion, DiskVersion, Versions } from "../versions/version.ts";

/** The saved data that an earlier run has made from a backup. It is complete once it lists its disks. */
export function findUnpacked({ points }: Versions, { backup }: BackupVersion): DiskVersion | undefined {
  return points
    .filter((one) => one.kind !== "backup")
    .find(({ saved, snapshot }) => !snapshot && saved?.cause === "restore" && saved.backup === backup.volid);
}

/** `replaced` is the guest that is to get the unpacked disks, if any. Throws E_RESTORE_POINT or E_COPY_ROOM. */
export async function planUnpack(
  cluster: Cluster,
  point: BackupVersion,
  found: Versions,
  replaced?: GuestSetup,
): Promise<Plan> {
  const { guest: id, tool, backup: archive } = point;
  const present = found.guests.get(id);
  const name = archive.nodes.find((one) => one === present?.home) ?? archive.nodes[0] ?? "";
  const [config, node] = await Promise.all([cluster.config(), cluster.node(name)]);
  const [extracted, spaces] = await Promise.all([extractConfig(node, archive.volid), readSpace(node)]);
  // vzdump adds its own comments, which are no part of the guest's description.
  const text = extracted.replace(unix(/^#(?:qmdump|vzdump)#.*\n/gm), "");
  const then = parseGuestConfig(text);
  // A job replicates only one kind of storage. Without a thin job, nothing watches the thin pool, so ZFS comes first.
  const mayUseZfs = !present || !hasThinJob(config, id);
  const mayUseThin = !mayUseZfs || (present?.pools.every(isThin) ?? true);
  const poolFor = (storage: string) => datasetIn(config.storages, `${storage}:`)?.slice(0, -1) ?? "";
  const chooseAmong = (all: readonly Space[] | string, isAllowed: (pool: string) => boolean) => {
    const allowed =
      typeof all === "string"
        ? all
        : all.filter(({ storage }) => poolFor(storage) && isAllowed(poolFor(storage)));
    return chooseTarget({ tool, ...then }, { config: then, bytes: archive.bytes }, name, allowed, {
      hasOverride: false,
    });
  };
  const choose = (isAllowed: (pool: string) => boolean) =>
    chooseWithoutPoints(cluster, name, spaces, (all) => chooseAmong(all, isAllowed));
  const onZfs = await choose((pool) => mayUseZfs && !isThin(pool));
  const target = "why" in onZfs ? await choose((pool) => (isThin(pool) ? mayUseThin : mayUseZfs)) : onZfs;
  if ("why" in target) {
    const command = tool === "qm" ? `qmrestore ${archive.volid} NEWID` : `pct restore NEWID ${archive.volid}`;
    const wanted = [mayUseZfs && "ZFS", mayUseThin && "LVM-thin"].filter(Boolean).join(" or ");
    throw new UserError("E_COPY_ROOM", `the backup cannot be unpacked onto ${wanted} on ${name}`, {
      likely: target.why,
      fix: `let Proxmox restore it onto another storage, on ${name}: ${command} --storage STORAGE`,
    });
  }
  const pool = poolFor(target.storageId);
  const canReceive = (home: string) =>
    propertiesOn([pool]).fetchesWholeDisks &&
    config.storages.some((one) => poolFor(one.id) === pool && isAvailableOn(one, home));
  if (replaced && replaced.home !== name && !canReceive(replaced.home))
    throw refusal(
      `${replaced.home} has neither that backup, nor a storage to which ${name} could send its disks`,
      `to see its files on ${name}: tailmox restore ${id} ${point.name} --mount\nOr ${besideAdvice(id, point.name)}`,
    );
  const slots = savedDisks(then).map(({ slot }) => slot);
  // The new disks get numbers that neither the backup's configuration nor the present guest uses.
  const sections = new Map([
    ...(present?.sections ?? []),
    ["now", present?.settings ?? new Map<string, string>()],
  ]);
  const guest = { ...setupOf({ id, tool, home: name, ha: undefined }, text, config.storages), sections };
  const isOurs = (one: Pick<FailoverRecord, "guest"> & { backup?: string | undefined }) =>
    one.guest === id && one.backup === archive.volid;
  const step: Step = {
    name: "unpack",
    title: `unpack ${archive.volid} onto ${target.storageId} of ${name}, which takes up to ${size(target.needBytes)}`,
    usually: "the time depends on its size",
    do: async (here, onProgress) => {
      for (const leftover of (await readRestores(cluster)).filter((one) => isOurs(one) && one.isTest))
        await discardRestore(cluster, leftover);
      const pools = byKind([pool]).thin;
      const scope = { pools, otherPools: otherPoolsOf(config, pools) };
      const isPartial = (one: FailoverRecord) =>
        isOurs(one) && one.cause === "restore" && one.savedDisks.length === 0;
      for (const partial of (await readFailovers(here)).filter(isPartial))
        for (const { dataset } of await driver.listSaved([node], partial))
          await driver.delete(cluster, [{ node: name, volume: dataset }]);
      await makeRoomForBackup(cluster, name, target);
      const backup = { ...archive, config: then, target };
      const disks = new Map(slots.map((slot) => [slot, slot]));
      const restore = {
        guest,
        node: name,
        backup,
        storageId: target.storageId,
        disks,
        isLive: false,
        timing: undefined,
      };
      const spare = await restoreDisks(cluster, restore, true, onProgress);
      const record: FormerState = {
        ...{ ...scope, guest: id, fromNode: name, serviceNode: name, backup: archive.volid },
        ...{
          cause: "restore",
          stage: "inspected",
          savedDisks: [],
          copiedMs: point.timeMs,
          endedMs: point.timeMs,
        },
        takenMs: freeTime(await readFailovers(here), id, clock.now()),
      };
      const put = (next: FormerState) =>
        editFailovers(here, `list ${archive.volid} as saved data`, (all) => [
          ...all.filter((one) => !isPartial(one) && nameOf(one) !== nameOf(next)),
          next,
        ]);
      await put(record);
      const restored = Object.entries(spare.disks ?? {}).filter(([slot]) => slots.includes(slot));
      const volumes = new Map(restored.map(([slot, { to, size }]) => [slot, { volid: to, size }]));
      const unsaved = disksOf(then).filter(
        (disk) => disk.storageId && !isImage(disk) && !volumes.has(disk.slot),
      );
      // A disk that the backup lacks stays attached only if the guest still has it.
      const gone = unsaved.filter(({ volid }) => !present?.disks.some((disk) => disk.volid === volid));
      const changes = new Map(gone.map(({ slot }) => [slot, undefined]));
      await saveConfig(here, record, withSettings(withRestoredDisks(text, volumes), changes));
      const nameFor = (volid: string) => datasetIn(config.storages, volid) ?? "";
      for (const [, { from, to }] of restored)
        await driver.rename(node, nameFor(from), savedName(record, nameFor(to)));
      await discardRestore(cluster, spare);
      await put({ ...record, savedDisks: await driver.listSaved([node], record) });
      return "unpacked";
    },
  };
  if (slots.length === 0)
    throw refusal("the backup contains no disk", `choose another point: tailmox restore ${id} --list`);
  return {
    title: `Plan: prepare ${describePoint(point)} of guest ${id}`,
    steps: [step],
    losses: [
      "No guest is affected. The result is listed as a saved state, and a second plan shows what is done with it.",
      ...(await backupRoomNotes(cluster, name, target.storageId, target.needBytes)),
    ],
  };
}
