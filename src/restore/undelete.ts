/**
 * Brings a deleted guest back on the node that has its disks (src/failover/unreplicated/deleted/). They only get their names back, so nothing is
 * copied. Its record is a `DataSwitch` whose guest has the lock "create" until the disks are complete.
 */

import { basename, dirname } from "node:path/posix";
import { beginSwitch, endSwitch } from "../activity/pauses.ts";
import type { Cluster } from "../cluster/cluster.ts";
import { UserError } from "../errors.ts";
import { prepareStart, switchDisks } from "../failover/make-live.ts";
import type { Step } from "../host/step.ts";
import { readPveFile } from "../pve/files/pve-files.ts";
import { editPveFile } from "../pve/files/write.ts";
import { isImage, isSet, parseGuestConfig, systemDiskOf, type volumesOf } from "../pve/guests/config.ts";
import { withOnlySettings } from "../pve/guests/edit-config.ts";
import { withNewGeneration } from "../pve/guests/generation.ts";
import { configPath, type GuestSetup, readSetup, setupOf } from "../pve/guests/guest.ts";
import { renumberConfig } from "../pve/guests/renumber-config.ts";
import { settingsAt } from "../pve/guests/snapshots.ts";
import { datasetIn } from "../pve/guests/storage.ts";
import { withStoragesOf } from "../pve/guests/storage-on-node.ts";
import { isUidTaken } from "../pve/guests/taken-uids.ts";
import { withoutUid } from "../pve/guests/uid.ts";
import { recordVmid } from "../pve/guests/vmids.ts";
import type { ClusterConfig, PveNode } from "../pve/nodes.ts";
import { syncNode } from "../pve/publish-address.ts";
import { deleteFailover } from "../state/records/failover-file.ts";
import { nameOf } from "../state/records/failovers.ts";
import { listPointConfigs, readSavedConfig, saveConfig } from "../state/records/saved-configs.ts";
import type { UndeleteSwitch } from "../state/records/switches.ts";
import { copyAliases } from "../storage/aliases.ts";
import { driver } from "../storage/disks.ts";
import { refusal } from "../storage/driver.ts";
import { volumeOf } from "../storage/names.ts";
import { isSaved } from "../storage-tools/volume-names.ts";
import { findVersion } from "../versions/choose.ts";
import { withLock, withoutVolumes } from "../versions/config-at.ts";
import { findCorrections, readReplicas, withCorrections } from "../versions/outdated.ts";
import { lackingDisks, type PlannedSwitch, planSwitch } from "../versions/plan-switch.ts";
import type { DiskVersion, Versions } from "../versions/version.ts";
import { assertAllowedVmid, assertFreeVmid, taken } from "./beside.ts";

/** Whether a point's disks depend on no other data, so that they can simply be renamed. */
export function isWhole({ saved, text }: DiskVersion, { nodes }: Versions): boolean {
  return (
    text !== "" &&
    saved?.savedDisks.every(({ node, dataset }) => !nodes.get(node)?.get(dataset)?.base) === true
  );
}

/** `id` is the VMID that the guest gets. Throws E_RESTORE_POINT. */
export async function planUndelete(
  cluster: Cluster,
  point: DiskVersion,
  found: Versions,
  id: string,
): Promise<PlannedSwitch<UndeleteSwitch>> {
  const { saved, guest } = point;
  const node = saved?.savedDisks[0]?.node ?? "";
  const volumes = found.nodes.get(node);
  if (!saved || !volumes)
    throw refusal(`its disks are on ${node}, which does not answer`, `bring ${node} back online`);
  await assertFreeVmid(cluster, id, found, node);
  // A guest that gets its own VMID back is not a new one.
  if (id !== guest) await assertAllowedVmid(cluster, id);
  const gaps = lackingDisks(point, ({ copies }) => copies.some(({ volume }) => isSaved(volume)));
  if (!gaps)
    throw refusal(
      `${node} does not have its system disk`,
      `to see its files: tailmox restore ${guest} ${point.name} --mount`,
    );
  const disks = saved.savedDisks
    .filter((one) => one.node === node && volumes.has(one.dataset))
    .map(({ dataset }) => {
      const name = basename(volumeOf(dataset)).replace(`-${guest}-`, `-${id}-`);
      return { volume: `${dirname(dataset)}/${name}`, saved: dataset, isThick: false };
    });
  const change: UndeleteSwitch = {
    guest: id,
    node,
    writtenOn: node,
    stage: "switching",
    source: nameOf(saved),
    disks,
    jobs: [],
    sinceMs: point.timeMs,
    takenMs: saved.takenMs,
    kind: "undelete",
    of: guest,
    point: point.name,
    snapshot: point.snapshot,
  };
  return {
    change,
    remarks: [
      ...(isSet(parseGuestConfig(point.text), "onboot")
        ? ['Its option "Start at boot" is switched off.']
        : []),
      ...gaps.lacking.map(
        ({ slot, volid }) => `!! ${slot} is left out, because ${volid} was not replicated.`,
      ),
    ],
    missing: gaps.missing,
  };
}

/** For an older point, the guest comes back as it was last, and then goes back like any other. */
export function undeleteSteps(cluster: Cluster, change: UndeleteSwitch): Step[] {
  const { of, point, snapshot } = change;
  const finish: Step = {
    name: "finish",
    title:
      snapshot === undefined ? "prepare its start" : `take it back to ${snapshot}, saving its later state`,
    usually: "usually 5 s",
    do: async (_, onProgress) => {
      await prepareStart(cluster, change);
      if (snapshot !== undefined) {
        const guest = await readSetup(await cluster.config(), change.guest);
        const { found, point: version } = await findVersion(cluster, guest.id, guest.home, snapshot);
        const next = (await planSwitch(cluster, guest, version, found, false)).change;
        // The owner's command continues this record only if it has these names, and is past the stage "planned".
        await switchDisks(cluster, { ...next, stage: "switching", of, point }, onProgress);
        await prepareStart(cluster, next);
      }
      await endSwitch(cluster, change.guest);
      return "ready";
    },
  };
  return [recreateStep(cluster, change), finish];
}

function recreateStep(cluster: Cluster, change: UndeleteSwitch): Step {
  const { guest: id, node: name, source, disks } = change;
  return {
    name: "restore",
    title: `create guest ${id} on ${name}, and give it the disks that were kept`,
    usually: "usually 5 s",
    do: async () => {
      const node = await cluster.node(name);
      await beginSwitch(cluster, change);
      await copyAliases(await cluster.config(), change.of, id);
      const saved = await readSavedConfig(node, source);
      if (saved !== undefined) await reserve(cluster, change, saved);
      await cluster.guests.hasArrived(id, name);
      await recordVmid(node, id);
      const config = await cluster.config();
      const guest = await readReserved(node, id, config);
      if (guest.settings.get("lock") !== "create") {
        const left = await driver.read(
          node,
          disks.map((one) => one.saved),
        );
        if (!disks.some((one) => left.has(one.saved))) return "already done";
      }
      await copyPointConfigs(node, change);
      await syncNode(node);
      await driver.exchange(cluster, change, guest);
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
      await editPveFile(node, configPath(guest, name), `unlock guest ${id}`, (text) => text && finish(text));
      await syncNode(node);
      return `guest ${id} is back`;
    },
  };
}

/** The scheduled points stay on the disks, and need their settings under the guest's new VMID. */
async function copyPointConfigs(node: PveNode, { guest, of }: UndeleteSwitch): Promise<void> {
  for (const one of await listPointConfigs(node)) {
    const text = one.guest === of ? await readSavedConfig(node, one) : undefined;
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
  { guest: id, node, of }: UndeleteSwitch,
  saved: string,
): Promise<void> {
  const renumbered = renumberConfig(
    withStoragesOf(saved, (await cluster.config()).storages, node),
    Number(of),
    Number(id),
  );
  const settings = settingsAt(renumbered, undefined);
  // Its successor may have the same address, and its firewall rules are gone.
  settings.delete("onboot");
  const own = withLock(withNewGeneration(withOnlySettings(renumbered, settings)), "create");
  const text = (await isUidTaken(cluster.here, id, { settings })) ? withoutUid(own) : own;
  const path = configPath({ id, tool: settings.has("rootfs") ? "pct" : "qm" }, node);
  const host = await cluster.node(node);
  await editPveFile(host, path, `make guest ${id}`, (old) => old ?? text, "see tailmox help restore");
  const written = parseGuestConfig((await readPveFile(host, path)) ?? "");
  if (systemDiskOf(written)?.volid === systemDiskOf({ settings })?.volid) return;
  await endSwitch(cluster, id);
  throw taken(id, "somebody has just created a guest with it");
}
