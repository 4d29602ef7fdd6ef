import { basename, dirname } from "node:path/posix";
import { UserError } from "../../errors.ts";
import { size, wrap } from "../../format.ts";
import type { Plan, Step } from "../../host/step.ts";
import type { ClusterConfig } from "../../pve/nodes.ts";
import { reach } from "../../pve/nodes.ts";
import {
  type Failover,
  formatSavedData,
  isOpen,
  isWholeDisk,
  nameOf,
  shortName,
} from "../../pve/state/failovers.ts";
import type { HeldGuest } from "../../pve/state/holds.ts";
import { change, failure, readDatasets } from "../../pve/zfs/zfs.ts";
import { release } from "../replication/snapshots.ts";
import MOUNT_SAVED from "./mount-saved.sh" with { type: "text" };
import { setOrigins } from "./pins.ts";
import { holdersOf, note, readRecords } from "./records.ts";
import UNMOUNT_SAVED from "./unmount-saved.sh" with { type: "text" };

/** What `tailmox takeover` alone prints. */
export function listLines(
  takeovers: readonly Failover[],
  { homes }: Pick<ClusterConfig, "homes">,
  held: readonly HeldGuest[],
): string[] {
  const holds = held
    .filter(({ state }) => state !== "saving")
    .flatMap(({ guest, reason }) =>
      wrap(`guest ${guest} has a ZFS hold on this node: ${reason}`, "  ", "    "),
    );
  if (takeovers.length + holds.length === 0)
    return ["No failover is in progress, and no unreplicated changes are saved."];
  const stateOf = (one: Failover) => {
    if (one.trouble) return `stalled: ${one.trouble}`;
    if (isOpen(one))
      return one.stage === "away"
        ? `waiting for ${one.lost} to return`
        : `saving unreplicated changes from ${one.lost}`;
    return `saved: ${formatSavedData(one)} (${size(one.kept.reduce((sum, { bytes }) => sum + bytes, 0))})`;
  };
  const done = takeovers.filter((one) => !isOpen(one));
  const abroad = Map.groupBy(
    done.filter(({ guest, lost, detected }) => !detected && (homes.get(guest) ?? lost) !== lost),
    ({ lost }) => lost,
  );
  return [
    ...takeovers.map((one) => `  ${nameOf(one)}  ${stateOf(one)}`),
    ...holds,
    ...done
      .slice(0, 1)
      .flatMap((one) => [
        "",
        `To inspect the changes: tailmox failover --unreplicated ${shortName(one, done)}`,
      ]),
    ...[...abroad].map(
      ([lost, own]) =>
        `To fail back: tailmox migrate ${[...new Set(own.map(({ guest }) => guest))].join(" ")} ${lost}`,
    ),
  ];
}

/** By its name, or by its guest where that has only one. Throws E_NOT_KEPT. */
export function findKept(takeovers: readonly Failover[], word: string): Failover {
  const named = takeovers.filter((one) => one.guest === word || nameOf(one) === word);
  const [first, ...more] = named.filter((one) => !isOpen(one));
  if (first && more.length === 0) return first;
  if (first) {
    throw new UserError(
      "E_NOT_KEPT",
      `guest ${word} has ${more.length + 1} saved sets of unreplicated changes`,
      {
        likely: "it was failed over more than once, or several nodes had unreplicated data",
        fix: `pass one of these to --unreplicated: ${[first, ...more].map(nameOf).join(", ")}`,
      },
    );
  }
  throw new UserError(
    "E_NOT_KEPT",
    `no unreplicated changes have been saved for "${word}"${named.length > 0 ? " yet" : ""}`,
    {
      likely: named[0]
        ? `they are still on ${named[0].lost}`
        : "the guest wrote nothing after its last sync, or it was never failed over",
      fix: "tailmox failover lists all saved changes",
    },
  );
}

const MOUNTS = "/mnt/tailmox";

/** A volume that is kept, as `--json` has it. */
export interface Shown {
  readonly node: string;
  readonly dataset: string;
  readonly folders: readonly string[];
  /** At most 10,000 of each folder. */
  readonly changed: readonly string[];
}

/** Its step fills `shown`. */
export function planShow(cluster: ClusterConfig, takeover: Failover, shown: Shown[]): Plan {
  const step: Step = {
    name: "mount",
    title: `mount read-only and list the changed files: ${volumeWords(takeover)}`,
    usually: "usually under 1 min",
    check: async () => false,
    do: async (here) => {
      for (const { node, dataset } of takeover.kept) {
        const host = await reach(cluster, node);
        const words = [
          dataset,
          `${MOUNTS}/${basename(dataset)}`,
          String(Math.floor(takeover.copiedMs / 1000)),
        ];
        const result = await host.change({ what: `mount ${dataset}`, undo: "umount" }, (writer) =>
          writer.run(["sh", "-c", MOUNT_SAVED, "tailmox", ...words], { timeoutMs: 1_800_000 }),
        );
        if (result.exitCode !== 0) throw failure(node, ["mounting", dataset], result);
        const after = (word: string) =>
          result.stdout
            .split("\n")
            .flatMap((line) => (line.startsWith(word) ? [line.slice(word.length)] : []));
        shown.push({ node, dataset, folders: after("at "), changed: after("file ") });
      }
      await note(here, [takeover], { stage: "shown" });
      return `${shown.flatMap(({ folders }) => folders).length} mounted`;
    },
  };
  const losses = [
    "The node's kernel will read the guest's file systems, so do this only for a guest that you trust.",
  ];
  return { title: `Plan: show ${formatSavedData(takeover)}`, steps: [step], losses };
}

const MOST_FILES = 30;

export function shownLines(shown: readonly Shown[]): string[] {
  const mounted = shown.flatMap(({ node, folders, changed }) =>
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
  const disks = shown.filter(({ dataset }) => !dataset.includes("-subvol-"));
  if (disks.length === 0) return mounted;
  return [
    ...mounted,
    "For data that is not mounted, such as LVM or LUKS, attach it to a VM with ro=1:",
    ...disks.map(({ node, dataset }) => `  on ${node}: /dev/zvol/${dataset}`),
  ];
}

/** How to attach the whole disks to a guest again. It includes undoing what `MOUNT_SAVED` did to them. */
export function wholeDiskLines({ guest, kept }: Failover, shown: readonly Shown[]): string[] {
  return kept.filter(isWholeDisk).flatMap(({ node, dataset }) => {
    const isContainer = dataset.includes("-subvol-");
    const name = `${dirname(dataset)}/${isContainer ? "subvol" : "vm"}-${guest}-disk-N`;
    const folders = shown.find((one) => one.node === node && one.dataset === dataset)?.folders ?? [];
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

/** Drops from a record the datasets that somebody has renamed or destroyed, and those of nodes that were removed. */
export async function stillKept(cluster: ClusterConfig, takeover: Failover): Promise<Failover["kept"]> {
  const found = takeover.kept.map(async (one) => {
    if (!cluster.members.has(one.node)) return [];
    return (await readDatasets(await reach(cluster, one.node), [one.dataset])).has(one.dataset) ? [one] : [];
  });
  return (await Promise.all(found)).flat();
}

/**
 * `existing` is the result of `stillKept`. A whole disk is deleted only `withDisks`; throws E_RISK where nothing else is
 * left to delete.
 */
export function planDelete(
  cluster: ClusterConfig,
  takeover: Failover,
  existing: Failover["kept"],
  withDisks: boolean,
): Plan {
  const disks = existing.filter(isWholeDisk);
  const staying = withDisks ? [] : disks;
  const going = { ...takeover, kept: existing.filter((one) => !staying.includes(one)) };
  const changes = { ...takeover, kept: existing.filter((one) => !isWholeDisk(one)) };
  const diskWords = volumeWords({ ...takeover, kept: disks });
  const withRisk = `To destroy that disk permanently: tailmox failover --unreplicated ${nameOf(takeover)} --delete --accept-risk whole-disk`;
  if (staying.length > 0 && going.kept.length === 0) {
    throw new UserError("E_RISK", `this would destroy a whole disk, not only recent changes: ${diskWords}`, {
      likely: `the running guest ${takeover.guest} does not have that disk, so this may be its only copy`,
      fix: `tailmox failover --unreplicated ${nameOf(takeover)} shows how to reattach it. ${withRisk}`,
    });
  }
  const step: Step = {
    name: "delete",
    title:
      going.kept.length > 0
        ? `delete ${volumeWords(going)}`
        : "remove the entry; its datasets no longer exist",
    usually: "usually 3 s",
    check: async () => false,
    do: async (here) => {
      const holders = await Promise.all(holdersOf(cluster, takeover).map((name) => reach(cluster, name)));
      for (const { node, dataset } of going.kept) {
        const host = await reach(cluster, node);
        await change(host, ["sh", "-c", UNMOUNT_SAVED, "tailmox", `${MOUNTS}/${basename(dataset)}`]);
        // A disk whose record was lost may still have its pin.
        for (const snapshot of (await readDatasets(host, [dataset])).get(dataset)?.snapshots ?? [])
          await release(host, dataset, snapshot);
        await change(host, ["zfs", "destroy", "-r", dataset]);
      }
      // Two sets of kept data may stand on the same snapshot.
      const others = (await readRecords(here)).takeovers.filter((one) => nameOf(one) !== nameOf(takeover));
      const isNeeded = (guid: string | undefined) =>
        others.some(({ kept }) => kept.some(({ origin }) => origin === guid));
      const freed = { ...takeover, kept: takeover.kept.filter(({ origin }) => !isNeeded(origin)) };
      for (const host of holders) await setOrigins(host, freed, "release");
      await note(here, [takeover], staying.length > 0 ? { kept: staying } : undefined);
      return "deleted";
    },
  };
  const losses = [
    ...(changes.kept.length > 0
      ? [
          `!! This permanently destroys unreplicated data: ${formatSavedData(changes)}. The guest itself is not affected.`,
        ]
      : []),
    ...(disks.length === 0
      ? []
      : withDisks
        ? [`!! This permanently destroys a WHOLE DISK, which may be its only copy: ${diskWords}.`]
        : [`A whole disk is not deleted, because this may be its only copy: ${diskWords}. ${withRisk}`]),
  ];
  return { title: `Plan: delete ${nameOf(takeover)}`, steps: [step], losses };
}

function volumeWords({ kept }: Failover): string {
  return kept.map(({ node, dataset, bytes }) => `${dataset} on ${node} (${size(bytes)})`).join(", ");
}
