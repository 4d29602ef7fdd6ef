/** What a migration needs besides a sync and `promote`, because Proxmox does not know a replica on LVM-thin. */

import { dirname } from "node:path/posix";
import type { Cluster } from "../../cluster/cluster.ts";
import { UserError } from "../../errors.ts";
import { clock } from "../../host/clock.ts";
import { readPveFile } from "../../pve/files/pve-files.ts";
import { parseGuestConfig } from "../../pve/guests/config.ts";
import { configPath, type GuestSetup } from "../../pve/guests/guest.ts";
import { datasetsIn } from "../../pve/guests/storage.ts";
import type { ClusterConfig, PveNode } from "../../pve/nodes.ts";
import { findJob } from "../../pve/replication/jobs.ts";
import { updateThinState } from "../../pve/replication/thin-state.ts";
import { editFailovers, readFailovers } from "../../state/records/failover-file.ts";
import { freeTime, nameOf, type SavedData } from "../../state/records/failovers.ts";
import { readSavedConfig, savePresentConfig } from "../../state/records/saved-configs.ts";
import { removeLvs } from "../../storage-tools/lvm/lvm.ts";
import { differingBytes } from "../../storage-tools/lvm/transfer.ts";
import { guestOfDisk, isCloudInitName, isThin, vmidIn } from "../../storage-tools/volume-names.ts";
import { ownVolumes, savedName } from "../names.ts";
import { readThin, type ThinNode } from "./pools.ts";
import { PROMOTING_PREFIX } from "./promote.ts";
import { assertUnused, keepSnapshots, keepVolume, savedOn } from "./saved.ts";
import { areLinked, replicaOn, snapshotsOf, versionsOn } from "./volumes.ts";

/** Whether the guest's disks on `source` are unused, and equal to the version from which `target` has made its own. */
export async function isCurrent(config: ClusterConfig, guest: GuestSetup, source: PveNode, target: PveNode) {
  const [here, there] = await Promise.all([readThin(source), readThin(target)]);
  const promoted = replicaOn(there, guest.id);
  const sent = versionsOn(here, guest.id).find(({ id }) => id === promoted?.id);
  for (const name of ownVolumes(config, guest)) {
    const [disk, made] = [here, there].map(({ volumes }) => volumes.get(name));
    const [base, copy] = [sent, promoted].map(
      (one) => one?.disks.find(({ volume }) => volume === name)?.lv.stored,
    );
    if (!disk || !made || !base || !copy || disk.isOpen || !areLinked(made, copy)) return false;
    if ((await differingBytes(source, disk, base)) > 0) return false;
  }
  return true;
}

/**
 * The reverse of `promote`, on a node that does not own the guest. Disks that have changes or snapshots become saved
 * data, whose name follows from the handover's `savedMs`, so that a repeated call continues an interrupted one. If the
 * guest `hasLeft` this node, its job is then reversed.
 */
export async function demote(
  cluster: Cluster,
  node: PveNode,
  guest: GuestSetup,
  { savedMs, hasLeft }: { readonly savedMs: number; readonly hasLeft: boolean },
) {
  const { id } = guest;
  if ((await readPveFile(node, configPath(guest, node.name))) !== undefined) {
    throw new UserError("E_GUEST_FAILED", `${node.name} regards ${guest.title} as its own`, {
      likely: "the guest is changing nodes, or the nodes have lost contact",
      fix: "run the same command again",
    });
  }
  const [config, thin] = await Promise.all([cluster.config(), readThin(node)]);
  const replica = replicaOn(thin, id);
  const disks = (replica?.disks ?? []).flatMap(({ volume, lv: { stored: base } }) => {
    const lv = thin.volumes.get(volume);
    // On the target, any other volume of that name was there before the migration.
    return lv && (hasLeft || areLinked(lv, base)) ? { volume, lv } : [];
  });
  const lvs = disks.map(({ lv }) => lv);
  await assertUnused(node, lvs);
  const others = (await readFailovers(cluster.here, id)).filter(({ fromNode }) => fromNode !== node.name);
  const saved = { guest: id, takenMs: hasLeft ? savedMs : freeTime(others, id, savedMs + 1_000) };
  const text = hasLeft ? await readSavedConfig(node, saved) : undefined;
  let isChanged = false;
  for (const { volume, lv: base } of replica?.disks ?? []) {
    const lv = disks.find((one) => one.volume === volume)?.lv ?? thin.volumes.get(savedName(saved, volume));
    isChanged ||= lv !== undefined && (await differingBytes(node, lv, base.stored)) > 0;
  }
  const hasSnapshots = text !== undefined || disks.some(({ volume }) => snapshotsOf(thin, volume).size > 0);
  const mustSave = isChanged || hasSnapshots || savedOn(node.name, thin, saved).length > 0;
  // Snapshots may have volumes of their own, such as their memory.
  const named = datasetsIn(config, parseGuestConfig(text ?? "")).filter(
    (name) => isThin(name) && guestOfDisk(name) === id && !isCloudInitName(name),
  );
  if (mustSave) await savePresentConfig(cluster.here, saved, guest);
  if (mustSave)
    await save(
      cluster,
      node,
      thin,
      saved,
      new Set([...disks.map(({ volume }) => volume), ...named]),
      isChanged,
    );
  const provisional = [...thin.volumes.values()].filter(
    ({ name }) => name.startsWith(PROMOTING_PREFIX) && vmidIn(name) === id,
  );
  await removeLvs(node, [...(mustSave ? [] : lvs), ...provisional]);
  const job = hasLeft && findJob(config, { guest: id, target: node.name });
  if (!job) return;
  const home = await cluster.node(guest.home);
  await cluster.replication.reverse(home, job, Math.floor((replica?.timeMs ?? 0) / 1000));
  await updateThinState(home, job, () => ({ movedMs: clock.now() }));
}

async function save(
  { here }: Cluster,
  node: PveNode,
  thin: ThinNode,
  saved: Pick<SavedData, "guest" | "takenMs">,
  names: ReadonlySet<string>,
  isChanged: boolean,
): Promise<void> {
  const { disks = [], timeMs = saved.takenMs } = replicaOn(thin, saved.guest) ?? {};
  for (const name of names) {
    const base = disks.find(({ volume }) => volume === name);
    await keepSnapshots(node, thin, name, savedName(saved, name));
    await keepVolume(
      node,
      thin,
      name,
      savedName(saved, name),
      base && { guid: base.guid, timeMs, lv: base.lv.stored },
    );
  }
  const savedDisks = savedOn(node.name, await readThin(node), saved);
  const record: SavedData = {
    ...{ ...saved, copiedMs: timeMs, endedMs: timeMs, fromNode: node.name, serviceNode: node.name },
    // The plan has announced the snapshots, whereas changes need the owner's attention.
    ...(isChanged
      ? { stage: "closed", cause: "detected", jobs: [] }
      : { stage: "inspected", cause: "migration" }),
    savedDisks,
    pools: [...new Set(savedDisks.map(({ dataset }) => dirname(dataset)))],
  };
  if (savedDisks.length === 0) return;
  await editFailovers(here, `list what guest ${saved.guest} has left on ${node.name}`, (all) => [
    ...all.filter((one) => nameOf(one) !== nameOf(record)),
    record,
  ]);
}
