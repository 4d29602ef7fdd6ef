/** What the files in /etc/pve say about where guests can start. They are the same on every node. */

import type { UserError } from "../../errors.ts";
import type { Reader } from "../../host/host.ts";
import { stateError, usableState } from "../../host/state-file.ts";
import { THIN_JOBS_FILE, ZFS_JOBS_FILE } from "../../pve/files/job-files.ts";
import { parseGuestNumbers } from "../../pve/files/pve-files.ts";
import { parseSections, type Section } from "../../pve/files/section-file.ts";
import { ALIASES_FILE, withAliases } from "../../pve/files/thin-storages.ts";
import { HA_MEMORY, parseHaMemory } from "../../pve/ha/memory.ts";
import { HA_RESOURCES } from "../../pve/ha/resources.ts";
import type { HaConfig } from "../../pve/ha/rules.ts";
import { type Vnet, vnetsOf } from "../../pve/vnets.ts";
import { BACKUP_COPIES_STATE, type BackupCopy } from "../../state/records/backup-copies.ts";
import { BACKUP_LISTINGS_STATE, type BackupListing } from "../../state/records/backup-listings.ts";
import { LEFT_OUT_STATE, type LeftOutRecords, NOTHING_LEFT_OUT } from "../../state/records/left-out.ts";
import { MIRRORS_STATE, type Mirror } from "../../state/records/mirrors.ts";
import { NETWORK_FILE, NETWORK_STATE, type NetworkTable } from "../../state/records/network.ts";
import { NEEDED_STATE, type RecordedNeed } from "../../state/records/no-quorum.ts";
import { NODE_LANS_STATE, type NodeLans } from "../../state/records/node-lans.ts";
import { type GuestPower, RUNNING_STATE } from "../../state/records/running.ts";
import { SETTINGS_STATE } from "../../state/records/settings.ts";
import { type Observer, STORAGES_STATE } from "../../state/records/storages.ts";
import { parseSettings, type Settings } from "../../state/settings/settings.ts";

export interface ClusterFacts {
  readonly storages: readonly Section[];
  readonly jobs: readonly Section[];
  readonly ha: HaConfig;
  readonly mappings: Readonly<Record<"usb" | "pci" | "dir", readonly Section[]>>;
  readonly cpuModels: readonly Section[];
  readonly vnets: readonly Vnet[];
  /** It is undefined if `tailmox network` is not enabled, or if there is a `networkError`. */
  readonly network: NetworkTable | undefined;
  /** It is also true for a disabled table. */
  readonly hasNetworkFile: boolean;
  /** Why the network table cannot be used. */
  readonly networkError: UserError | undefined;
  /** What each node has recorded while the guest network was off. */
  readonly nodeLans: readonly NodeLans[];
  /** They do not include the secrets. */
  readonly settings: Settings;
  /** The node of each guest, by VMID. */
  readonly homes: ReadonlyMap<string, string>;
  readonly cephConf: string;
  /** What the nodes know about the storages' servers. Without a record, a server is unknown. */
  readonly observers: readonly Observer[];
  /** The guests that a node needs to reach the others. */
  readonly needed: readonly RecordedNeed[];
  /** What the nodes have found on their backup storages. */
  readonly listings: readonly BackupListing[];
  readonly backupCopies: readonly BackupCopy[];
  /** Which guests were running when their nodes last looked. */
  readonly guestPower: readonly GuestPower[];
  readonly leftOut: LeftOutRecords;
  readonly mirrors: readonly Mirror[];
}

/** By a name that can serve as that of a probe. Any of these files may be missing. */
export const CLUSTER_FILES = {
  storages: "/etc/pve/storage.cfg",
  thinAliases: ALIASES_FILE,
  jobs: ZFS_JOBS_FILE,
  thinJobs: THIN_JOBS_FILE,
  haResources: HA_RESOURCES,
  haRules: "/etc/pve/ha/rules.cfg",
  haGroups: "/etc/pve/ha/groups.cfg",
  haMemory: HA_MEMORY,
  usbMappings: "/etc/pve/mapping/usb.cfg",
  pciMappings: "/etc/pve/mapping/pci.cfg",
  dirMappings: "/etc/pve/mapping/directory.cfg",
  cpuModels: "/etc/pve/virtual-guest/cpu-models.conf",
  vnets: "/etc/pve/sdn/vnets.cfg",
  zones: "/etc/pve/sdn/zones.cfg",
  subnets: "/etc/pve/sdn/subnets.cfg",
  networkTable: NETWORK_FILE,
  nodeLans: NODE_LANS_STATE.path,
  settings: SETTINGS_STATE.path,
  guestList: "/etc/pve/.vmlist",
  cephConf: "/etc/pve/ceph.conf",
  storageServers: STORAGES_STATE.path,
  neededGuests: NEEDED_STATE.path,
  backupListings: BACKUP_LISTINGS_STATE.path,
  backupCopies: BACKUP_COPIES_STATE.path,
  guestPower: RUNNING_STATE.path,
  leftOut: LEFT_OUT_STATE.path,
  mirrors: MIRRORS_STATE.path,
} as const;

/** `textOf` gets a path from CLUSTER_FILES. */
export function parseClusterFacts(textOf: (path: string) => string | undefined): ClusterFacts {
  const sections = (file: keyof typeof CLUSTER_FILES) => parseSections(textOf(CLUSTER_FILES[file]) ?? "");
  const network = usableState(NETWORK_STATE, textOf(NETWORK_FILE));
  return {
    storages: withAliases(sections("storages"), textOf(ALIASES_FILE)),
    jobs: [...sections("jobs"), ...sections("thinJobs")],
    ha: {
      resources: sections("haResources"),
      rules: sections("haRules"),
      groups: sections("haGroups"),
      memory: parseHaMemory(textOf(HA_MEMORY) ?? ""),
    },
    mappings: { usb: sections("usbMappings"), pci: sections("pciMappings"), dir: sections("dirMappings") },
    cpuModels: sections("cpuModels"),
    vnets: vnetsOf(sections("vnets"), sections("zones"), sections("subnets")),
    network: network?.disabled ? undefined : network,
    hasNetworkFile: textOf(NETWORK_FILE) !== undefined,
    nodeLans: usableState(NODE_LANS_STATE, textOf(NODE_LANS_STATE.path))?.nodeLans ?? [],
    settings: parseSettings(textOf(SETTINGS_STATE.path)),
    homes: parseGuestNumbers(textOf(CLUSTER_FILES.guestList) ?? "") ?? new Map(),
    cephConf: textOf(CLUSTER_FILES.cephConf) ?? "",
    observers: usableState(STORAGES_STATE, textOf(STORAGES_STATE.path))?.observers ?? [],
    needed: usableState(NEEDED_STATE, textOf(NEEDED_STATE.path))?.neededGuests ?? [],
    listings: usableState(BACKUP_LISTINGS_STATE, textOf(BACKUP_LISTINGS_STATE.path))?.listings ?? [],
    backupCopies: usableState(BACKUP_COPIES_STATE, textOf(BACKUP_COPIES_STATE.path))?.backupCopies ?? [],
    guestPower: usableState(RUNNING_STATE, textOf(RUNNING_STATE.path))?.guestPower ?? [],
    leftOut: usableState(LEFT_OUT_STATE, textOf(LEFT_OUT_STATE.path)) ?? NOTHING_LEFT_OUT,
    mirrors: usableState(MIRRORS_STATE, textOf(MIRRORS_STATE.path))?.mirrors ?? [],
    networkError: network ? undefined : stateError(NETWORK_STATE, textOf(NETWORK_FILE)),
  };
}

export async function readClusterFacts(here: Reader): Promise<ClusterFacts> {
  const read = Object.values(CLUSTER_FILES).map(async (path) => [path, await here.text(path)] as const);
  const texts = new Map<string, string | undefined>(await Promise.all(read));
  return parseClusterFacts((path) => texts.get(path));
}
