import { dirname } from "node:path/posix";
import { size, wrap } from "../../format.ts";
import type { ClusterConfig } from "../../pve/nodes.ts";
import {
  type Failover,
  formatSavedData,
  isOpen,
  isWholeDisk,
  nameOf,
  shortName,
} from "../../pve/state/failovers.ts";
import type { HeldGuest } from "../../pve/state/holds.ts";
import type { MountedVolume } from "./saved-data.ts";

/** Formats what `tailmox failover` prints without arguments. */
export function formatFailovers(
  failovers: readonly Failover[],
  { homes }: Pick<ClusterConfig, "homes">,
  held: readonly HeldGuest[],
): string[] {
  const holds = held
    .filter(({ state }) => state !== "saving")
    .flatMap(({ guest, reason }) =>
      wrap(`guest ${guest} has a ZFS hold on this node: ${reason}`, "  ", "    "),
    );
  if (failovers.length + holds.length === 0)
    return ["No failover is in progress, and no unreplicated changes are saved."];
  const stateOf = (one: Failover) => {
    if (one.trouble) return `stalled: ${one.trouble}`;
    if (isOpen(one))
      return one.stage === "away"
        ? `waiting for ${one.lost} to return`
        : `saving unreplicated changes from ${one.lost}`;
    return `saved: ${formatSavedData(one)} (${size(one.kept.reduce((sum, { bytes }) => sum + bytes, 0))})`;
  };
  const done = failovers.filter((one) => !isOpen(one));
  const awaitingFailback = Map.groupBy(
    done.filter(({ guest, lost, detected }) => !detected && (homes.get(guest) ?? lost) !== lost),
    ({ lost }) => lost,
  );
  return [
    ...failovers.map((one) => `  ${nameOf(one)}  ${stateOf(one)}`),
    ...holds,
    ...done
      .slice(0, 1)
      .flatMap((one) => [
        "",
        `To inspect the changes: tailmox failover --unreplicated ${shortName(one, done)}`,
      ]),
    ...[...awaitingFailback].map(
      ([lost, own]) =>
        `To fail back: tailmox migrate ${[...new Set(own.map(({ guest }) => guest))].join(" ")} ${lost}`,
    ),
  ];
}

const MOST_FILES = 30;

export function formatMounted(volumes: readonly MountedVolume[]): string[] {
  const mounted = volumes.flatMap(({ node, folders, changed }) =>
    folders.flatMap((folder) => {
      const own = changed.filter((path) => path.startsWith(`${folder}/`));
      return [
        `On ${node}: ${folder}`,
        ...own.slice(0, MOST_FILES).map((path) => `  ${path.slice(folder.length + 1)}`),
        ...(own.length === 0 ? ["  no file has changed since the last sync"] : []),
        ...(own.length > MOST_FILES ? [`  and ${own.length - MOST_FILES} more (--json lists them)`] : []),
      ];
    }),
  );
  const disks = volumes.filter(({ dataset }) => !dataset.includes("-subvol-"));
  if (disks.length === 0) return mounted;
  return [
    ...mounted,
    "For data that is not mounted, such as LVM or LUKS, attach it to a VM with ro=1:",
    ...disks.map(({ node, dataset }) => `  on ${node}: /dev/zvol/${dataset}`),
  ];
}

/**
 * Explains how to attach the whole disks to a guest again, which includes reverting what mount-saved.sh did to them.
 */
export function formatWholeDisks({ guest, kept }: Failover, volumes: readonly MountedVolume[]): string[] {
  return kept.filter(isWholeDisk).flatMap(({ node, dataset }) => {
    const isContainer = dataset.includes("-subvol-");
    const name = `${dirname(dataset)}/${isContainer ? "subvol" : "vm"}-${guest}-disk-N`;
    const folders = volumes.find((one) => one.node === node && one.dataset === dataset)?.folders ?? [];
    return [
      "",
      `${dataset} is a whole disk.`,
      ...wrap(
        `To use it again, migrate guest ${guest} to ${node}, choose a free disk number N, and run there:`,
        "",
        "",
      ),
      ...(isContainer ? [] : folders.map((folder) => `  umount ${folder}`)),
      `  zfs set readonly=off ${isContainer ? "setuid=on devices=on " : ""}${dataset}`,
      `  zfs rename ${dataset} ${name}`,
      `  ${isContainer ? "pct" : "qm"} rescan --vmid ${guest}`,
    ];
  });
}
