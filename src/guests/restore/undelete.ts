/**
 * Brings a deleted guest back on the node that has its disks (deleted/). They only get their names back, so nothing is
 * copied. Its record is a `DataSwitch` whose guest has the lock "create" until the disks are complete.
 */

import { basename, dirname } from "node:path/posix";
import { UserError } from "../../errors.ts";
import type { Step } from "../../host/step.ts";
import { beginSwitch, endSwitch } from "../../model/activity/pauses.ts";
import type { Cluster } from "../../model/cluster.ts";
import { makeWritable, unmount } from "../../model/disks/zfs/gather.ts";
import { volumeOf } from "../../model/disks/zfs/lineage.ts";
import { deleteFailover } from "../../model/records/failover-file.ts";
import { nameOf } from "../../model/records/failovers.ts";
import { listPointConfigs, readSavedConfig, saveConfig } from "../../model/records/saved-configs.ts";
import type { DataSwitch } from "../../model/records/switches.ts";
import { settingsAt, withLock, withoutVolumes } from "../../model/versions/config-at.ts";
import { findCorrections, readReplicas, withCorrections } from "../../model/versions/outdated.ts";
import { type PlannedSwitch, planToSnapshot, refusal } from "../../model/versions/plan-switch.ts";
import type { Point, Points } from "../../model/versions/version.ts";
import { readPveFile } from "../../pve/files/pve-files.ts";
import { updatePveFile } from "../../pve/files/write.ts";
import { isImage, isSet, parseGuestConfig, systemDiskOf, type volumesOf } from "../../pve/guests/config.ts";
import { withOnlySettings } from "../../pve/guests/edit-config.ts";
import { withNewGeneration } from "../../pve/guests/generation.ts";
import { configPath, type GuestSetup, readSetup, setupOf } from "../../pve/guests/guest.ts";
import { renumberConfig } from "../../pve/guests/renumber-config.ts";
import { datasetIn } from "../../pve/guests/storage.ts";
import type { ClusterConfig, PveNode } from "../../pve/nodes.ts";
import { syncNode } from "../../pve/publish-address.ts";
import { isSaved } from "../../storage/volume-names.ts";
import { isBarrier, runTime } from "../../storage/zfs/names.ts";
import { prepareStart, switchDisks } from "../make-live.ts";
import { assertFreeVmid, taken } from "./beside.ts";

/** Whether a point's disks depend on no other data, so that they can simply be renamed. */
export function isWhole({ saved, text }: Point, { trees }: Points): boolean {
  const origins = saved?.savedDisks.map(({ node, dataset }) => trees.get(node)?.get(dataset)?.origin);
  return text !== "" && origins?.every((one) => one === undefined || one.endsWith("@__base__")) === true;
}

/** `id` is the VMID that the guest gets. Throws E_RESTORE_POINT. */
export async function planUndelete(
  cluster: Cluster,
  point: Point,
  found: Points,
  id: string,
): Promise<PlannedSwitch> {
  const { saved, guest } = point;
  const node = saved?.savedDisks[0]?.node ?? "";
  const tree = found.trees.get(node);
  if (!saved || !tree)
    throw refusal(`its disks are on ${node}, which does not answer`, `bring ${node} back online`);
  await assertFreeVmid(cluster, id, found, node);
  const lacking = point.disks.flatMap(({ setting, copies }) =>
    setting && setting.role !== "unused" && !copies.some(({ dataset }) => isSaved(dataset)) ? setting : [],
  );
  const system = systemDiskOf({ settings: settingsAt(point.text, point.section) });
  if (lacking.some(({ slot }) => slot === system?.slot))
    throw refusal(
      `${node} does not have its system disk`,
      `to see its files: tailmox restore ${guest} ${point.name} --mount`,
    );
  const disks = saved.savedDisks
    .filter((one) => one.node === node && tree.has(one.dataset))
    .map(({ dataset }) => {
      const name = basename(volumeOf(dataset)).replace(`-${guest}-`, `-${id}-`);
      return { volume: `${dirname(dataset)}/${name}`, saved: dataset, origin: "", isThick: false };
    });
  const change: DataSwitch = {
    ...{ guest: id, node, writtenOn: node, stage: "switching", source: nameOf(saved), disks, jobs: [] },
    ...{ sinceMs: point.timeMs, takenMs: saved.takenMs },
    restore: {
      of: guest,
      point: point.name,
      snapshot: point.snapshot,
      unswitched: [],
      isDeleted: true,
      mustStart: false,
    },
  };
  return {
    change,
    remarks: [
      ...(isSet(parseGuestConfig(point.text), "onboot")
        ? ['Its option "Start at boot" is switched off.']
        : []),
      ...lacking.map(({ slot, volid }) => `!! ${slot} is left out, because ${volid} was not replicated.`),
    ],
    missing: lacking.flatMap(({ slot, role }) => (role === "firmware" ? [] : slot)),
  };
}

/** For an older point, the guest comes back as it was last, and then goes back like any other. */
export function undeleteSteps(cluster: Cluster, change: DataSwitch): Step[] {
  const snapshot = change.restore?.snapshot;
  const finish: Step = {
    name: "finish",
    title:
      snapshot === undefined ? "prepare its start" : `take it back to ${snapshot}, saving its later state`,
    usually: "usually 5 s",
    do: async (_, onProgress) => {
      await prepareStart(cluster, change);
      if (change.restore && snapshot !== undefined) {
        const { of, point } = change.restore;
        const next = await planToSnapshot(
          cluster,
          await readSetup(await cluster.config(), change.guest),
          snapshot,
        );
        // The owner's command continues this record only if it has these names, and is past the stage "planned".
        const restore = next.restore && { ...next.restore, of, point };
        await switchDisks(cluster, { ...next, stage: "switching", restore }, onProgress);
        await prepareStart(cluster, next);
      }
      await endSwitch(cluster, change.guest);
      return "ready";
    },
  };
  return [recreateStep(cluster, change), finish];
}

function recreateStep(cluster: Cluster, change: DataSwitch): Step {
  const { guest: id, node: name, source, disks } = change;
  return {
    name: "restore",
    title: `create guest ${id} on ${name}, and give it the disks that were kept`,
    usually: "usually 5 s",
    do: async () => {
      const node = await cluster.node(name);
      await beginSwitch(cluster, change);
      const saved = await readSavedConfig(node, source);
      if (saved !== undefined) await reserve(cluster, change, saved);
      await cluster.guests.hasArrived(id, name);
      const config = await cluster.config();
      const guest = await readReserved(node, id, config);
      if (guest.settings.get("lock") !== "create") {
        const left = await node.zfs.selected(disks.map((one) => one.saved));
        if (!disks.some((one) => left.has(one.saved))) return "already done";
      }
      await copyPointConfigs(node, change);
      await syncNode(node);
      for (const { volume, saved: dataset } of disks) {
        if ((await node.zfs.selected([dataset])).has(dataset)) {
          await unmount(node, dataset);
          await node.zfs.rename(dataset, volume);
        }
        await makeWritable(node, volume);
        // Proxmox cannot roll back past a snapshot that it does not know, and the jobs that took these are gone.
        const snapshots = (await node.zfs.selected([volume])).get(volume)?.snapshots ?? [];
        const stale = snapshots.filter((one) => isBarrier(one) || runTime(one) > 0);
        await node.zfs.destroySnapshots(
          volume,
          stale.map((one) => one.name),
        );
        await node.zfs.releaseHeld(volume, stale.filter(isBarrier));
      }
      await deleteFailover(cluster.here, source);
      const replicas = await readReplicas(node, config.storages, [guest]);
      // Proxmox has deleted every volume that the guest owned, and a new guest may have got its name since.
      const isLost = (volume: ReturnType<typeof volumesOf>[number]) =>
        volume.storageId !== undefined &&
        !volume.isCdrom &&
        !isImage(volume) &&
        !disks.some((one) => one.volume === datasetIn(config.storages, volume.volid));
      const finish = (text: string) =>
        withLock(withoutVolumes(withCorrections(text, findCorrections(guest, replicas)), isLost), undefined);
      await node.change({ what: `unlock guest ${id}`, undo: "nothing" }, (writer) =>
        updatePveFile(writer, configPath(guest, name), (text) => text && finish(text)),
      );
      await syncNode(node);
      return `guest ${id} is back`;
    },
  };
}

/** The scheduled points stay on the disks, and need their settings under the guest's new VMID. */
async function copyPointConfigs(node: PveNode, { guest, restore }: DataSwitch): Promise<void> {
  for (const one of await listPointConfigs(node)) {
    const text = one.guest === restore?.of ? await readSavedConfig(node, one) : undefined;
    if (text)
      await saveConfig(node, { ...one, guest }, renumberConfig(text, Number(one.guest), Number(guest)));
  }
}

/** Another node may still see the new file as empty, so this asks the node that has written it. */
async function readReserved(node: PveNode, id: string, { storages }: ClusterConfig): Promise<GuestSetup> {
  for (const tool of ["qm", "pct"] as const) {
    const text = await readPveFile(node, configPath({ id, tool }, node.name));
    if (text) return setupOf({ id, tool, home: node.name, ha: undefined }, text, storages);
  }
  throw new UserError("E_GUEST_FAILED", `the configuration of guest ${id} cannot be read on ${node.name}`, {
    likely: "/etc/pve is still being synchronised. The kept disks are unchanged",
    fix: "run the same command again",
  });
}

/** pmxcfs refuses the file if another node or type of guest has the VMID. */
async function reserve(
  cluster: Cluster,
  { guest: id, node, restore }: DataSwitch,
  saved: string,
): Promise<void> {
  const renumbered = renumberConfig(saved, Number(restore?.of), Number(id));
  const settings = settingsAt(renumbered, undefined);
  // Its successor may have the same address, and its firewall rules are gone.
  settings.delete("onboot");
  const text = withLock(withNewGeneration(withOnlySettings(renumbered, settings)), "create");
  const path = configPath({ id, tool: settings.has("rootfs") ? "pct" : "qm" }, node);
  const host = await cluster.node(node);
  await host.change({ what: `make guest ${id}`, undo: "see tailmox help restore" }, (writer) =>
    updatePveFile(writer, path, (old) => old ?? text),
  );
  const written = parseGuestConfig((await readPveFile(host, path)) ?? "");
  if (systemDiskOf(written)?.volid === systemDiskOf({ settings })?.volid) return;
  await endSwitch(cluster, id);
  throw taken(id, "somebody has just created a guest with it");
}
