import { isReplicated, volumeRole, volumesOf } from "../../../src/pve/guests/config.ts";
import { withOnlySettings } from "../../../src/pve/guests/edit-config.ts";
import { isOnThin, keyOf, openVolume, snapshotPath } from "../storages.ts";
import { removeLv, snapshotLv } from "../thin-pools.ts";
import { type Call, Exit, type Program, type SimNode, type Volume } from "../world.ts";
import { asUnused } from "./disks.ts";
import { clearPoints, giveWay } from "./give-way.ts";
import { editConfig, inTask, isContainer, parsedOn, slowStorages } from "./guest-tasks.ts";
import { assertUnlocked, configOn } from "./guests.ts";
import { isLocked, jobsOf, withGuestLock } from "./replication.ts";
import { destroySnapshot, newerThan, rollBack } from "./zfs.ts";

/* `qm rollback` and `pct rollback` (docs/dev/facts/proxmox.md#snapshots). */

function snapshotOf({ snapshots }: Volume, name: string) {
  const snapshot = snapshots.find((one) => one.name === name);
  if (!snapshot) throw new Exit(`can't rollback, snapshot '${name}' does not exist`, 255);
  return snapshot;
}

/** Only on a volume that a job replicates does Proxmox delete the later replication snapshots. */
function removeBlockers(node: SimNode, id: string, name: string, disks: ReturnType<typeof volumesOf>): void {
  const replicated = jobsOf(node.db, id).length > 0 ? disks.filter(isReplicated) : [];
  const blockersOf = (volid: string) =>
    newerThan(openVolume(node, volid), snapshotOf(openVolume(node, volid), name));
  const refusal = (volid: string) =>
    new Exit(`can't rollback, '${name}' is not most recent snapshot on '${volid}'`, 255);
  for (const { volid } of replicated)
    if (blockersOf(volid).some((one) => !one.name.startsWith("__replicate_"))) throw refusal(volid);
  for (const { volid } of replicated)
    for (const blocker of blockersOf(volid))
      if (!destroySnapshot(node, openVolume(node, volid), blocker))
        throw new Exit(`zfs error: cannot destroy snapshot ${volid}@${blocker.name}: dataset is busy`, 255);
  for (const { volid } of disks) if (blockersOf(volid).length > 0) throw refusal(volid);
}

async function goBack({ world, node, sleep }: Call, id: string, name: string): Promise<void> {
  const config = parsedOn(node, id);
  const settings = config.sections.get(name);
  if (!settings) throw new Exit(`snapshot '${name}' does not exist`, 255);
  const disks = volumesOf({ settings }).filter(
    ({ storageId, isCdrom }) => storageId === "local-zfs" && !isCdrom,
  );
  clearPoints(
    node,
    id,
    name,
    disks.map(({ volid }) => openVolume(node, volid)),
  );
  removeBlockers(node, id, name, disks);
  assertUnlocked(node, id);
  node.running.delete(id);
  editConfig(node, id, { lock: "rollback" });
  for (const { volid } of disks) {
    await sleep(slowStorages.has(world) ? 10_000 : 500);
    rollBack(node, openVolume(node, volid), snapshotOf(openVolume(node, volid), name), false);
  }
  for (const { volid, isCdrom, role } of volumesOf({ settings })) {
    if (!isOnThin(node, volid) || isCdrom || role === "unused" || role === "memory") continue;
    const path = keyOf(node, volid);
    removeLv(node, path);
    await sleep(slowStorages.has(world) ? 10_000 : 500);
    snapshotLv(node, snapshotPath(path, name), path, { isActive: true, skipsActivation: false });
  }
  const restored = new Map(
    [...settings].filter(([key]) => key !== "snaptime" && volumeRole(key) !== "unused"),
  );
  if (restored.has("vmgenid")) restored.set("vmgenid", world.nextSerial());
  const { path, text } = configOn(node, id);
  node.write(path, withOnlySettings(text, restored.set("parent", name)));
  const attached = volumesOf({ settings: restored }).map(({ volid }) => volid);
  for (const { volid } of volumesOf(config))
    if (volid.includes("-disk-") && !attached.includes(volid))
      editConfig(node, id, asUnused(node, id, volid));
}

const rollbackCommand: Program = (call) => {
  const { node, sleep } = call;
  const [verb, id = "", name = ""] = call.args;
  if (verb !== "rollback") return undefined;
  return inTask(call, isContainer(node, id) ? "vzrollback" : "qmrollback", id, async () => {
    for (let waited = 0; isLocked(node, id); waited++) {
      if (waited >= 10)
        throw new Exit(`can't lock file '/var/lock/pve-manager/pve-migrate-${id}' - got timeout`, 255);
      await sleep(1_000);
    }
    const putBack = giveWay(node, "rollback", id);
    await withGuestLock(node, id, () => goBack(call, id, name)).finally(putBack);
  });
};

export const programs: Record<string, Program> = { qm: rollbackCommand, pct: rollbackCommand };
