/** Checks whether a node can provide what each key of a guest's configuration asks for. */

import { propertiesOf } from "../../pve/guests/config.ts";
import { isShared, ownerOfVolume, storageOf, zfsPoolOf } from "../../pve/guests/storage.ts";
import { isKnownKey, type Need, needOf } from "../../pve/traits/config-keys.ts";
import { isThin } from "../../storage-tools/volume-names.ts";
import type { Check } from "./context.ts";
import {
  checkAffinity,
  checkArch,
  checkConfidential,
  checkCpuset,
  checkHugepages,
  checkNuma,
} from "./cpu.ts";
import { checkCpuModel } from "./cpu-models.ts";
import {
  checkContainerDevice,
  checkDisplay,
  checkPci,
  checkPort,
  checkRng,
  checkSharedMemory,
  checkUsb,
  checkVirtiofs,
} from "./devices.ts";
import {
  checkAppArmorProfile,
  checkArgs,
  checkCloudInitSnippets,
  checkHookscript,
  checkIdMap,
  checkMountEntries,
  checkRawFile,
} from "./files.ts";
import { checkNetworkCard, checkRawNetwork } from "./network.ts";
import { checkLock, checkTemplate, needsRelease } from "./state.ts";

const CHECKS: Readonly<Record<Need, Check>> = {
  affinity: checkAffinity,
  appArmorProfile: checkAppArmorProfile,
  arch: checkArch,
  args: checkArgs,
  bridge: checkNetworkCard,
  confidential: checkConfidential,
  cpuModel: checkCpuModel,
  cpuset: checkCpuset,
  device: checkContainerDevice,
  display: checkDisplay,
  file: checkRawFile,
  hookscript: checkHookscript,
  hugepages: checkHugepages,
  idMap: checkIdMap,
  mountEntries: checkMountEntries,
  noTemplate: checkTemplate,
  numa: checkNuma,
  pci: checkPci,
  port: checkPort,
  rawNetwork: checkRawNetwork,
  release9: needsRelease(9),
  rng: checkRng,
  sharedMemory: checkSharedMemory,
  snippets: checkCloudInitSnippets,
  unlocked: checkLock,
  usb: checkUsb,
  virtiofs: checkVirtiofs,
};

export const checkKey: Check = (context, key, value) => {
  if (!isKnownKey(context.guest.tool, key)) return checkUnknownKey(context, key, value);
  const need = needOf(key);
  if (need) CHECKS[need](context, key, value);
};

/**
 * Proxmox adds keys with every release, and nearly all of them mean the same on every node, so the real start decides. Only
 * a new kind of disk is sure to be missing there, unless Proxmox itself replicates or migrates it.
 */
const checkUnknownKey: Check = (context, key, value) => {
  const { cluster, guest, isOrigin, isPlanned } = context;
  const isOnThin = guest.pools.some(isThin);
  const staying = [...propertiesOf(value).values()].find((volid) => {
    const storage = storageOf(cluster.storages, volid);
    if (!storage || isShared(storage) || ownerOfVolume(volid) !== guest.id) return false;
    return isOnThin || !(isPlanned || zfsPoolOf(storage));
  });
  if (staying === undefined || isOrigin)
    context.remarks.add(`tailmox does not know the setting ${key}, and leaves it to Proxmox`);
  else
    context.omit(
      "data",
      key,
      `${staying} is not replicated, because tailmox does not know the setting ${key}`,
      "update tailmox, or move that disk to shared storage",
    );
};
