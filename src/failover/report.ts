import { basename, dirname } from "node:path/posix";
import type { Cluster } from "../cluster/cluster.ts";
import {
  describeLeftOut,
  failbackNodeOf,
  listLeftOut,
  readRecordedGuests,
} from "../cluster/guests/left-out.ts";
import { siteArgument } from "../cluster/sites/arguments.ts";
import { size, wrap } from "../format.ts";
import type { GuestSetup } from "../pve/guests/guest.ts";
import type { ClusterConfig } from "../pve/nodes.ts";
import { type AdjustmentRecord, readAdjustments } from "../state/records/adjustments.ts";
import { readFailovers } from "../state/records/failover-file.ts";
import {
  describeObstacle,
  dueStart,
  type FailoverRecord,
  formatSavedData,
  hasSavedData,
  isOfOutage,
  isOpen,
  isRestorePoint,
  isWholeDisk,
  nameOf,
  oldDisksOf,
  shortName,
  spaceAdvice,
} from "../state/records/failovers.ts";
import type { HeldGuest } from "../state/records/holds.ts";
import type { MountedVolume } from "../storage/driver.ts";
import { describeUnmounted, needsOtherDisks } from "../storage/mounts.ts";
import { isThin, MOUNTED_PREFIX, shownName } from "../storage-tools/volume-names.ts";

/** What the cluster has recorded about failovers. `guests` are the existing ones that any of the records names. */
export interface FailoverOverview {
  readonly failovers: readonly FailoverRecord[];
  readonly adjustments: readonly AdjustmentRecord[];
  readonly guests: readonly GuestSetup[];
  readonly members: ClusterConfig["members"];
  /** The sites from which several nodes have failed over, each with the word that names it. */
  readonly sites: readonly { readonly word: string; readonly nodes: readonly string[] }[];
}

export async function readFailoverOverview(cluster: Cluster): Promise<FailoverOverview> {
  const { here } = cluster;
  const [config, failovers, adjustments] = await Promise.all([
    cluster.config(),
    readFailovers(here),
    readAdjustments(here),
  ]);
  const origins = new Set([
    ...failovers.map(({ fromNode }) => fromNode),
    ...adjustments.map(({ node }) => node),
  ]);
  const sites = (origins.size > 1 ? (await cluster.sites()).all : [])
    .filter(({ nodes }) => nodes.filter((name) => origins.has(name)).length > 1)
    .map(async ({ name, nodes }) => ({ word: await siteArgument(here, name), nodes }));
  return {
    sites: await Promise.all(sites),
    failovers,
    adjustments,
    members: config.members,
    guests: await readRecordedGuests(config, [...failovers, ...adjustments]),
  };
}

/** Formats what `tailmox failover` prints without arguments. */
export function formatFailovers(overview: FailoverOverview, held: readonly HeldGuest[]): string[] {
  const { adjustments, guests } = overview;
  // `tailmox restore` lists the others.
  const failovers = overview.failovers.filter((one) => !isRestorePoint(one));
  const holds = held
    .filter(({ state }) => state !== "saving")
    .flatMap(({ guest, reason }) =>
      wrap(`the volumes of guest ${guest} are held on this node: ${reason}`, "  ", "    "),
    );
  const leftOut = listLeftOut(adjustments, guests).flatMap((one) => {
    const { message, fix } = describeLeftOut(one);
    if (!overview.members.has(one.node))
      return wrap(
        `${message}, but ${one.node} has left the cluster. Fix: tailmox failover --keep-settings ${one.guest}`,
        "  ",
        "    ",
      );
    const isAway = failovers.some(
      (other) => other.guest === one.guest && other.fromNode === one.node && isOpen(other),
    );
    const advice = isAway ? `Once the changes on ${one.node} are saved` : "Fix";
    return [...wrap(message, "  ", "    "), ...wrap(`${advice}: ${fix}`, "    ", "      ")];
  });
  if (failovers.length + holds.length === 0)
    return ["No failover is in progress, and no unreplicated changes are saved.", ...leftOut];
  const done = failovers.filter((one) => !isOpen(one));
  return [
    ...failovers.flatMap((one) => [
      ...(isOpen(one) && one.obstacle
        ? wrap(stateOf(one), `  ${nameOf(one)}  `, "    ")
        : [`  ${nameOf(one)}  ${stateOf(one)}`]),
      ...spaceNotes(one),
      ...startWarnings(one),
    ]),
    ...holds,
    ...leftOut,
    ...done
      .filter(hasSavedData)
      .slice(0, 1)
      .flatMap((one) => [
        "",
        `To inspect the changes: tailmox failover --unreplicated ${shortName(one, done)}`,
      ]),
    ...failbackCommands(
      overview,
      done
        .map(({ guest }) => guest)
        .filter((id) => !failovers.some((one) => one.guest === id && isOpen(one))),
    ).map((command) => `To fail back: ${command}`),
  ];
}

function spaceNotes(failover: FailoverRecord): string[] {
  if (!isOfOutage(failover)) return [];
  const { fromNode, shortage, savedDisks } = failover;
  const advice = spaceAdvice(failover);
  if (advice !== undefined) return wrap(`Fix: ${advice}`, "    ", "      ");
  if (shortage === undefined || !savedDisks.some(({ node, origin }) => node === fromNode && origin))
    return [];
  return wrap(`They are kept on ${fromNode}, because ${shortage}.`, "    ", "    ");
}

function startWarnings(record: FailoverRecord): string[] {
  const start = dueStart(record);
  if (!start) return [];
  return wrap(
    `!! tailmox has not started guest ${record.guest}${start.error ? `: ${start.error}` : " yet"}`,
    "    ",
    "       ",
  );
}

function stateOf(one: FailoverRecord): string {
  const obstacle = isOpen(one) ? one.obstacle : undefined;
  if (obstacle?.kind === "router runs")
    return `still runs on ${one.fromNode}, as its router; see tailmox doctor`;
  if (obstacle?.kind === "instance runs")
    return `still runs on ${one.fromNode}, and waits for your decision; see tailmox doctor`;
  if (obstacle) return `stalled: ${describeObstacle(obstacle)}`;
  if (isOpen(one))
    return one.stage === "away"
      ? `waiting for ${one.fromNode} to return`
      : `saving unreplicated changes from ${one.fromNode}`;
  if (isOfOutage(one) && one.ranTwice && !hasSavedData(one))
    return `a second instance was stopped on ${one.fromNode}; nothing was saved`;
  // The size of a disk that is not on ZFS is not recorded.
  const bytes = one.savedDisks.reduce((sum, disk) => sum + disk.bytes, 0);
  return `saved: ${formatSavedData(one)}${oldDisksOf(one).length > 0 ? ` on ${one.fromNode}` : ` (${size(bytes)} at first)`}`;
}

/** The commands that return these guests to the nodes from which they first failed over. */
export function failbackCommands(
  { failovers, adjustments, guests, members, sites }: FailoverOverview,
  ids: readonly string[],
): string[] {
  const away = guests
    .filter(({ id }) => ids.includes(id))
    .flatMap((guest) => {
      const origin = failbackNodeOf({ adjustments, failovers }, guest);
      return origin === undefined || origin === guest.home || !members.has(origin)
        ? []
        : [{ ...guest, origin }];
    })
    .sort((one, other) => Number(one.id) - Number(other.id));
  const origins = new Set(away.map(({ origin }) => origin));
  const whole = sites.filter(({ nodes }) => nodes.filter((name) => origins.has(name)).length > 1);
  const words = [...origins].map((name) => whole.find(({ nodes }) => nodes.includes(name))?.word ?? name);
  return [...new Set(words)].map((word) => `tailmox failback ${word}`);
}

const MOST_FILES = 30;

export function formatMounted(
  volumes: readonly MountedVolume[],
  { guest, point }: { readonly guest: string; readonly point: string | undefined },
  hasChanges = true,
): string[] {
  const mounted = volumes.flatMap(({ node, folders, changed }) =>
    folders.flatMap((folder) => {
      const own = changed.filter((path) => path.startsWith(`${folder}/`));
      return [
        `On ${node}: ${folder}`,
        ...own.slice(0, MOST_FILES).map((path) => `  ${path.slice(folder.length + 1)}`),
        ...(own.length === 0 && hasChanges ? ["  no file has changed since the last sync"] : []),
        ...(own.length > MOST_FILES ? [`  and ${own.length - MOST_FILES} more (--json lists them)`] : []),
      ];
    }),
  );
  const unmounted = volumes.flatMap(({ dataset, unmounted }) =>
    unmounted.flatMap((one) => wrap(`Not mounted: ${describeUnmounted(dataset, one)}.`, "", "  ")),
  );
  if (unmounted.length > 0)
    unmounted.push(
      "To reach those files, start a copy of the guest with all of its disks:",
      `  tailmox restore ${guest} ${point} --as NEWID`,
    );
  // In the guest itself, such a disk would be paired with the live ones just as on the node.
  const disks = volumes.filter(
    (one) => !one.dataset.includes("-subvol-") && !one.unmounted.some(needsOtherDisks),
  );
  if (disks.length === 0) return [...mounted, ...unmounted];
  return [
    ...mounted,
    ...unmounted,
    "For data that is not mounted, such as LVM or LUKS, attach it to a VM with ro=1:",
    ...disks.map(({ node, dataset, device = `/dev/zvol/${dataset}` }) => `  on ${node}: ${device}`),
  ];
}

/**
 * Explains how to attach the whole disks to a guest again, which includes reverting what mount-disk.sh did to them.
 */
export function formatWholeDisks(failover: FailoverRecord, volumes: readonly MountedVolume[]): string[] {
  const { guest, savedDisks, fromNode } = failover;
  const old = oldDisksOf(failover).flatMap((volid) => [
    "",
    ...wrap(
      `${volid} on ${fromNode} is a whole disk from before the restore. It is not mounted. This prints its path there:`,
      "",
      "",
    ),
    `  pvesm path ${volid}`,
    ...wrap(`With guest ${guest} on ${fromNode}, qm rescan or pct rescan adds it as an unused disk.`, "", ""),
  ]);
  const renamed = savedDisks.filter(isWholeDisk).flatMap(({ node, dataset }) => {
    const mounted = volumes.find((one) => one.node === node && one.dataset === dataset);
    return [
      "",
      `${shownName(dataset)} is a whole disk.`,
      ...wrap(
        `To use it again, migrate guest ${guest} to ${node}, choose a free disk number N, and run there:`,
        "",
        "",
      ),
      ...(isThin(dataset) ? reattachOnThin : reattachOnZfs)(guest, dataset, mounted),
    ];
  });
  return [...renamed, ...old];
}

function reattachOnZfs(guest: string, dataset: string, mounted: MountedVolume | undefined): string[] {
  const isContainer = dataset.includes("-subvol-");
  const folders = mounted?.folders ?? [];
  return [
    ...(isContainer ? [] : folders.map((folder) => `  umount ${folder}`)),
    `  zfs set readonly=off ${isContainer ? "setuid=on devices=on " : ""}${dataset}`,
    ...(folders.some((folder) => folder.startsWith("/run/")) ? [`  zfs inherit mountpoint ${dataset}`] : []),
    `  zfs rename ${dataset} ${dirname(dataset)}/${isContainer ? "subvol" : "vm"}-${guest}-disk-N`,
    `  ${isContainer ? "pct" : "qm"} rescan --vmid ${guest}`,
  ];
}

/** A thin snapshot is independent of its origin, so the saved disk can stay until the owner deletes it. */
function reattachOnThin(guest: string, dataset: string, mounted: MountedVolume | undefined): string[] {
  const group = mounted?.device ? basename(dirname(mounted.device)) : "VOLUME_GROUP";
  // The node may have the volume under another name, which that of its mounted clone contains.
  const name = basename(mounted?.device ?? dataset).replace(`${MOUNTED_PREFIX}${guest}-`, "");
  return [
    `  lvcreate -s -prw -kn -n vm-${guest}-disk-N ${group}/${name}`,
    `  qm rescan --vmid ${guest}   # for a container: pct rescan --vmid ${guest}`,
  ];
}
