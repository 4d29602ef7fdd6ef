/**
 * Restores a guest that has no replica from its backup (docs/dev/facts/proxmox.md#restoring-a-backup).
 *
 * The backup is restored under a spare VMID, while the guest still belongs to the failed node. Restoring over the guest
 * would delete its disks on shared storage, and its configuration if the restore fails. Only when the disks are complete
 * does the failover reassign the guest, and `attachDisks` renames them and puts them into its present configuration. Until
 * then the restore can be discarded without a trace. A live restore cannot work this way; see restore-live.ts.
 *
 * A record in /etc/pve precedes every change, and only volumes that it accounts for are ever deleted.
 */

import type { Cluster } from "../../cluster/cluster.ts";
import { NO_REPLICA_TAG } from "../../cluster/replicas/remembered.ts";
import { UserError } from "../../errors.ts";
import { timeSpan } from "../../format.ts";
import type { Host, Reader } from "../../host/host.ts";
import { interrupted } from "../../host/interrupt.ts";
import { commandFailed, runOrThrow } from "../../host/run.ts";
import { readPveFile } from "../../pve/files/pve-files.ts";
import { updatePveFile } from "../../pve/files/write.ts";
import { listOwned, spareRestoreCommand } from "../../pve/guests/backup-restore.ts";
import {
  allVolumesOf,
  type GuestVolume,
  hibernationKeys,
  isCloudInit,
  isSet,
  parseGuestConfig,
  replaceVolumes,
  snapshotNames,
  volumesOf,
} from "../../pve/guests/config.ts";
import { withoutSnapshots, withSettings } from "../../pve/guests/edit-config.ts";
import { configPath, type GuestId } from "../../pve/guests/guest.ts";
import { stopInstance } from "../../pve/guests/instance.ts";
import { renumberVolume } from "../../pve/guests/renumber-config.ts";
import { NO_POINTS_TAG } from "../../pve/guests/snapshots.ts";
import { volumeName } from "../../pve/guests/storage.ts";
import { NO_VMID_LEFT, readVmidRules, temporaryVmid } from "../../pve/guests/vmids.ts";
import type { PveNode } from "../../pve/nodes.ts";
import { syncDisk, syncNode } from "../../pve/publish-address.ts";
import { UNDO } from "../../state/records/failover-file.ts";
import type { SpareRestore } from "../../state/records/restores.ts";
import { RESTORES_STATE, type RestoreRecord, type Restores } from "../../state/records/restores.ts";
import { freeVolume } from "../../versions/old-disks.ts";
import type { Restore } from "./restore-plan.ts";
import RENAME from "./restore-rename.pl" with { type: "text" };
import { followUnit, readOutput, readUnit, removeUnit, startUnit } from "./restore-unit.ts";

export async function readRestores(cluster: Cluster): Promise<RestoreRecord[]> {
  return (await cluster.state(RESTORES_STATE).read())?.restores ?? [];
}

/** Replaces the record that has the same node and VMID as `record`. Without `next`, it deletes that record. */
export async function putRecord(
  cluster: Cluster,
  record: RestoreRecord,
  next: RestoreRecord | undefined,
  timing?: Restores["timings"][number],
): Promise<void> {
  const what = `record the ${next ? "state" : "end"} of the restore of guest ${record.guest}`;
  await cluster.state(RESTORES_STATE).update({ what, undo: UNDO }, (current) => {
    const others = current?.restores.filter(({ node, vmid }) => node !== record.node || vmid !== record.vmid);
    const restores = [...(others ?? []), ...(next ? [next] : [])];
    const earlier = current?.timings.filter(({ guest }) => guest !== timing?.guest) ?? [];
    const timings = timing ? [...earlier, timing] : earlier;
    return restores.length + timings.length > 0 ? { schemaVersion: 1, restores, timings } : undefined;
  });
}

/** Far above the VMIDs that people choose, and below those of the clones of replicas. */
const FIRST_SPARE_VMID = 999_998_000;
const LAST_VMID = 999_999_999;

/** The record for a new restore. It is not written yet. */
export async function newRecord(
  host: Reader,
  { guest, node, backup, storageId: storage }: Restore,
  vmid: string,
) {
  const foreign = await listOwned(host, { node, storage, vmid });
  const { id, tool, home } = guest;
  return { guest: id, tool, from: home, node, vmid, backup: backup.volid, storage, foreign };
}

export function isRecordOf(
  { guest, node, backup, storageId, isLive }: Restore,
  record: RestoreRecord,
): boolean {
  const isSamePlace = record.node === node && record.storage === storageId;
  const isSameKind = !record.isTest && isLive === (record.live !== undefined);
  return record.guest === guest.id && record.backup === backup.volid && isSamePlace && isSameKind;
}

/** What a scheduled test adds to a restore. */
interface Unattended {
  /** The spare guest gets the first free VMID from this one on. */
  readonly firstVmid?: number;
  /** The restore is cancelled as soon as it returns true. */
  readonly mustEnd?: () => Promise<boolean>;
}

/**
 * Restores the backup under a spare VMID, or resumes that, and returns the record with the finished disks. It deletes what
 * it has restored if the restore fails, or if the guest's node returns during a failover. Throws E_RESTORE or E_NODE_ALIVE.
 */
export async function restoreDisks(
  cluster: Cluster,
  restore: Restore,
  isTest: boolean,
  onProgress: (message: string) => void,
  { firstVmid = FIRST_SPARE_VMID, mustEnd }: Unattended = {},
): Promise<SpareRestore> {
  const { guest, node, backup } = restore;
  const host = await cluster.node(node);
  const spares = isTest ? [] : (await readRestores(cluster)).filter((one) => one.live === undefined);
  let record = spares.find((one) => isRecordOf(restore, one));
  if (record && !(await canResume(host, record))) {
    await discardRestore(cluster, record);
    record = undefined;
  }
  if (record?.disks) {
    // The plan may need other disks by now, for example because a shared storage is reachable again.
    const renamed = { ...record, disks: await nameDisks(cluster, host, restore, record) };
    await putRecord(cluster, record, renamed);
    return renamed;
  }
  record ??= await begin(cluster, host, restore, isTest, firstVmid);
  const isBack = async () => !isTest && (await cluster.isOnline(guest.home));
  const { state, tookMs } = await followUnit(host, record, onProgress, mustEnd ?? isBack);
  if (state === "done") {
    await syncNode(host);
    const finished = { ...record, disks: await nameDisks(cluster, host, restore, record) };
    const timing = { guest: guest.id, node, source: backup.storage.id, bytes: backup.bytes, ms: tookMs };
    await putRecord(cluster, record, finished, tookMs > 0 ? timing : undefined);
    return finished;
  }
  const output = state === "absent" ? `${node} was restarted` : await readOutput(host, record, 4);
  await discardRestore(cluster, record);
  if (state === "running" && mustEnd) throw interrupted("between");
  if (state === "running") {
    throw new UserError(
      "E_NODE_ALIVE",
      `${guest.home} is back, so the restore of ${guest.title} was cancelled`,
      {
        likely: "the guest's disks there are newer than the backup",
        fix: `nothing to do: it starts on ${guest.home} as after any boot`,
      },
    );
  }
  throw new UserError("E_RESTORE", `${backup.volid} could not be restored on ${node}`, {
    likely: output || `it failed after ${timeSpan(tookMs)} without a message`,
    fix: `correct the cause, then run the same command again. ${guest.title} is unchanged; see tailmox help backups`,
  });
}

async function canResume(host: Reader, record: RestoreRecord): Promise<boolean> {
  if (record.disks) {
    const own = await listOwned(host, record);
    return Object.values(record.disks).every(({ from }) => own.includes(from));
  }
  // After a reboot the unit is absent, and nothing tells how much of the data had reached the disk.
  const { state } = await readUnit(host, record);
  return state === "running" || state === "done";
}

async function begin(
  cluster: Cluster,
  host: Host,
  restore: Restore,
  isTest: boolean,
  firstVmid: number,
): Promise<SpareRestore> {
  const [{ homes }, records, rules] = await Promise.all([
    cluster.config(),
    readRestores(cluster),
    readVmidRules(cluster.here),
  ]);
  const isTaken = (id: number) => homes.has(`${id}`) || records.some(({ vmid }) => vmid === `${id}`);
  const number = temporaryVmid(rules, isTaken, [firstVmid, Math.min(firstVmid + 999, LAST_VMID)]);
  if (number === undefined)
    throw new UserError(
      "E_RESTORE",
      `there is no spare VMID for the restore of ${restore.guest.title}`,
      NO_VMID_LEFT,
    );
  // Among the owner's VMIDs, only these tags keep tailmox's services away from the spare guest.
  const tags = number < FIRST_SPARE_VMID ? ["--tags", `${NO_POINTS_TAG};${NO_REPLICA_TAG}`] : [];
  const record = { ...(await newRecord(host, restore, String(number))), isTest };
  await removeUnit(host, record);
  await putRecord(cluster, record, record);
  // After a power failure, only the record says whose the volumes are.
  await syncNode(host);
  await startUnit(host, record, [
    ...spareRestoreCommand(record, restore.backup.config, isSet(restore.guest, "unprivileged")),
    ...tags,
  ]);
  return record;
}

/**
 * Finds the restored disks, and chooses their names. They get numbers that the guest has not used, so that nobody can
 * confuse them with the disks on the failed node.
 */
async function nameDisks(cluster: Cluster, host: Reader, { guest, disks }: Restore, record: RestoreRecord) {
  const restored = volumesOf(parseGuestConfig((await readPveFile(host, sparePath(record))) ?? ""));
  const [own, existing] = await Promise.all([
    listOwned(host, record),
    listOwned(host, { ...record, vmid: guest.id }),
  ]);
  const used = [...existing, ...allVolumesOf(guest).map(({ volid }) => volid)];
  let number = Math.max(-1, ...used.map((volid) => Number(/-disk-(\d+)/.exec(volid)?.[1] ?? -1)));
  const named: NonNullable<RestoreRecord["disks"]> = {};
  const add = (key: string, { volid: from, options }: GuestVolume) => {
    const to = renumberVolume(from, Number(record.vmid), Number(guest.id)).replace(
      /-disk-\d+/,
      () => `-disk-${++number}`,
    );
    named[key] = { from, to, size: options.get("size") };
  };
  for (const [key, savedKey] of disks) {
    const disk = restored.find(({ slot, volid }) => slot === savedKey && own.includes(volid));
    if (disk) add(key, disk);
    else {
      await discardRestore(cluster, record);
      throw new UserError("E_RESTORE", `${record.backup} does not contain ${key} of ${guest.title}`, {
        likely: "the disk was excluded from that backup",
        fix: "restore another backup by hand; see tailmox help backups",
      });
    }
  }
  const [drive, generated] = [volumesOf(guest).find(isCloudInit), restored.find(isCloudInit)];
  if (drive && generated && own.includes(generated.volid)) add(drive.slot, generated);
  return named;
}

/** Gives the finished disks to the guest, which `record.node` owns by now. Throws E_RESTORE. */
export async function attachDisks(cluster: Cluster, record: RestoreRecord): Promise<void> {
  const { guest: id, tool, node, disks = {} } = record;
  const host = await cluster.node(node);
  const path = configPath({ id, tool }, node);
  const named = volumesOf(parseGuestConfig((await readPveFile(host, path)) ?? "")).map(({ volid }) => volid);
  if (Object.values(disks).some(({ to }) => to.includes("-disk-") && named.includes(to))) return;
  const [own, existing] = await Promise.all([
    listOwned(host, record),
    listOwned(host, { ...record, vmid: id }),
  ]);
  // A cloud-init drive has a fixed name, and one that exists is as good as the restored one.
  const waiting = Object.values(disks).filter(({ to }) => !existing.includes(to));
  const isTaken = Object.values(disks).some(
    ({ from, to }) => own.includes(from) && existing.includes(to) && to.includes("-disk-"),
  );
  if (isTaken || waiting.some(({ from }) => !own.includes(from))) {
    await discardRestore(cluster, record);
    throw new UserError("E_RESTORE", `the restored disks of guest ${id} were changed on ${node}`, {
      likely: "one of them was deleted, or another volume has taken its name",
      fix: `restore ${record.backup} by hand; see tailmox help backups`,
    });
  }
  await host.change({ what: `attach the restored disks to guest ${id}`, undo: UNDO }, async (writer) => {
    const names = waiting.flatMap(({ from, to }) => [from, volumeName(to)]);
    if (names.length > 0)
      await runOrThrow(writer, ["perl", "-e", RENAME, "--", id, ...names], commandFailed(host));
    await syncDisk(writer);
    await updatePveFile(writer, path, (text) => {
      if (text === undefined) return text;
      const volumes = new Map(Object.entries(disks).map(([key, { to, size }]) => [key, { volid: to, size }]));
      return withRestoredDisks(text, volumes);
    });
    await syncDisk(writer);
  });
}

/** Puts restored volumes into a configuration, and removes what belongs to the old ones: snapshots and a hibernation. */
export function withRestoredDisks(
  text: string,
  volumes: ReadonlyMap<string, { readonly volid: string; readonly size?: string | undefined }>,
): string {
  const config = parseGuestConfig(text);
  const changes = new Map<string, string | undefined>();
  for (const [key, { volid, size }] of volumes) {
    const setting = config.settings.get(key);
    if (setting === undefined) continue;
    const options = replaceVolumes(`${key}: ${setting}`, () => volid)
      .slice(key.length + 2)
      .split(",")
      .filter((option) => !/^(?:format|size)=/.test(option));
    changes.set(key, [...options, ...(size ? [`size=${size}`] : [])].join(","));
  }
  if (config.settings.has("vmstate")) for (const key of hibernationKeys(config)) changes.set(key, undefined);
  return withSettings(withoutSnapshots(text, snapshotNames(config)), changes);
}

/** Deletes the spare guest with the volumes that still belong to it, and then the record. */
export async function discardRestore(cluster: Cluster, record: RestoreRecord): Promise<void> {
  const host = await cluster.node(record.node);
  if (!record.live) {
    await removeUnit(host, record);
    const spare = { id: record.vmid, tool: record.tool };
    const exists = (await readPveFile(host, sparePath(record))) !== undefined;
    if (exists) await stopSpare(cluster, host, spare);
    if (record.tool === "pct") await releaseContainer(cluster, host, record);
    await freeRestored(host, record);
    // qm destroy would also release the IP addresses of the guest's MAC addresses in Proxmox's IPAM.
    const action = { verb: "delete", object: `the temporary guest ${record.vmid}` } as const;
    await host.change({ what: `delete guest ${record.vmid}`, undo: "nothing", action }, async (writer) => {
      for (const path of [firewallPath(record.vmid), sparePath(record)])
        await updatePveFile(writer, path, () => undefined);
    });
  }
  await putRecord(cluster, record, undefined);
}

/** Stops a clone or a spare guest, even if Proxmox cannot tell whether it runs. Returns whether it was running. */
export async function stopSpare({ guests }: Cluster, host: Host, spare: GuestId): Promise<boolean> {
  const isRunning = await guests.isRunning(host, spare).catch(() => undefined);
  if (isRunning === false) return false;
  try {
    await guests.stop(host, spare);
    return true;
  } catch (error) {
    if (isRunning) throw error;
    // pct stop also fails for a container that is not running.
    return stopInstance(host, spare.id);
  }
}

/**
 * An interrupted pct restore leaves its volumes mounted, and deletes the configuration. Without one, a storage that holds
 * only containers does not list them.
 */
async function releaseContainer(cluster: Cluster, host: Host, record: RestoreRecord): Promise<void> {
  const { homes } = await cluster.config();
  await host.change({ what: `unmount container ${record.vmid}`, undo: "nothing" }, async (writer) => {
    // It fails if nothing is mounted. A volume that stays mounted is reported when it cannot be deleted.
    await writer.run(["umount", "--recursive", `/var/lib/lxc/${record.vmid}/rootfs`], { timeoutMs: 300_000 });
    if ((homes.get(record.vmid) ?? record.node) === record.node)
      await updatePveFile(writer, sparePath(record), (text) => text ?? "lock: create\n");
  });
}

/** Deletes the volumes that this restore has created and that still have its VMID. */
export async function freeRestored(host: PveNode, record: RestoreRecord): Promise<void> {
  for (const volid of await listOwned(host, record))
    if (!record.foreign.includes(volid)) await freeVolume(host, volid);
}

function sparePath({ vmid: id, tool, node }: RestoreRecord): string {
  return configPath({ id, tool }, node);
}

export function firewallPath(vmid: string): string {
  return `/etc/pve/firewall/${vmid}.fw`;
}
