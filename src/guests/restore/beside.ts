/** Uses a restore point without touching its guest: as a second guest, or as mounted files. Both are ZFS clones. */

import { basename, dirname } from "node:path/posix";
import { reasonOf, UserError } from "../../errors.ts";
import type { Plan, Step } from "../../host/step.ts";
import type { Cluster } from "../../model/cluster.ts";
import { type MountedVolume, mountSaved, unmountSaved } from "../../model/disks/zfs/clones.ts";
import { snapshotSaved } from "../../model/disks/zfs/gather.ts";
import { clonesOf, findSnapshot, readTree } from "../../model/disks/zfs/lineage.ts";
import { NO_REPLICA_TAG } from "../../model/replicas/remembered.ts";
import { assertCapacity } from "../../model/storages/space.ts";
import { cloneConfig } from "../../model/versions/clone-config.ts";
import { settingsAt, withLock } from "../../model/versions/config-at.ts";
import { nodesWith } from "../../model/versions/list.ts";
import { absentCloudInitDrives, CLOUD_INIT_BYTES, readReplicas } from "../../model/versions/outdated.ts";
import { refusal } from "../../model/versions/plan-switch.ts";
import type { Copy, Point, Points } from "../../model/versions/version.ts";
import { readPveFile } from "../../pve/files/pve-files.ts";
import { updatePveFile } from "../../pve/files/write.ts";
import { parseGuestConfig, systemDiskOf } from "../../pve/guests/config.ts";
import { withSettings } from "../../pve/guests/edit-config.ts";
import { configPath } from "../../pve/guests/guest.ts";
import { NO_POINTS_TAG } from "../../pve/guests/snapshots.ts";
import { otherPoolsOf } from "../../pve/guests/storage.ts";
import type { PveNode } from "../../pve/nodes.ts";
import { SNAPSHOT_BYTES } from "../../storage/pool.ts";
import { isFileSystem } from "../../storage/volume-names.ts";
import { describePoint } from "./list.ts";

/** On the guest's own node, a clone does not get in the way of the next replication run. */
function nodeFor(point: Point, { guests }: Points): string {
  const nodes = nodesWith(point.disks);
  const node = nodes.find((name) => name === guests.get(point.guest)?.home) ?? nodes[0];
  if (node !== undefined) return node;
  throw refusal(
    "no node that answers has all of its disks on ZFS",
    `choose another point: tailmox restore ${point.guest} --list`,
  );
}

/** It can be repeated. The snapshot is found again, because it may have been deleted or moved since the plan. */
async function makeClone(
  node: PveNode,
  guest: string,
  copy: Copy,
  name: string,
  more: Record<string, string>,
) {
  const read = () => readTree(node, [dirname(name)], [guest]);
  if ((await node.zfs.selected([name])).has(name)) return;
  if (!copy.snapshot) await snapshotSaved(node, (await read()).get(copy.dataset));
  const tree = await read();
  const found = copy.snapshot && findSnapshot(tree, copy.snapshot.guid);
  const saved = copy.snapshot ? undefined : tree.get(copy.dataset);
  const last = saved?.snapshots.at(-1);
  const source = found
    ? `${found.dataset.name}@${found.snapshot.name}`
    : last
      ? `${copy.dataset}@${last.name}`
      : saved?.origin;
  if (source === undefined) {
    throw new UserError("E_NO_POINT", `that point of ${copy.dataset} is no longer on ${node.name}`, {
      likely: "it was deleted, or a replication run has replaced it",
      fix: `choose again: tailmox restore ${guest} --list`,
    });
  }
  // A clone does not inherit what Proxmox sets on a container's volume.
  await node.zfs.clone(source, name, {
    ...(isFileSystem(name) && { acltype: "posixacl", xattr: "sa" }),
    ...more,
  });
}

/** The first line of the second guest's description. It also tells a repeated command that the VMID is its own. */
function heading({ guest, name }: Point): string {
  return `#Restore point ${name} of guest ${guest}, without a network\n`;
}

interface BesidePlan extends Plan {
  readonly node: string;
  /** The keys of the disks that the second guest lacks. */
  readonly missing: readonly string[];
}

/** Throws E_RESTORE_POINT or E_COPY_ROOM. */
export async function planBeside(
  cluster: Cluster,
  point: Point,
  found: Points,
  id: string,
): Promise<BesidePlan> {
  const node = nodeFor(point, found);
  const { tool } = point;
  const settings = settingsAt(point.text, point.section);
  const attached = point.disks.filter(({ setting }) => setting && setting.role !== "unused");
  const disks = attached.flatMap(({ setting, copies }, index) => {
    const copy = copies.find((one) => one.node === node);
    const name = `${isFileSystem(copy?.dataset ?? "") ? "subvol" : "vm"}-${id}-disk-${index}`;
    return setting && copy ? { setting, copy, name, dataset: `${dirname(copy.dataset)}/${name}` } : [];
  });
  if (!disks.some(({ setting }) => setting.slot === systemDiskOf({ settings })?.slot))
    throw refusal(
      "its system disk or its configuration is missing",
      `to see its files: tailmox restore ${point.guest} ${point.name} --mount`,
    );
  const volumes = new Map(disks.map(({ setting, name }) => [setting.slot, `${setting.storageId}:${name}`]));
  const { text, untried } = cloneConfig({ id: point.guest, tool, settings }, id, volumes, true);
  const own = new Map([["tags", `${NO_POINTS_TAG};${NO_REPLICA_TAG}`]]);
  if (tool === "qm") own.set("name", `restored-${point.guest}`);
  const wanted = heading(point) + withSettings(text, own);
  const guest = { id, tool };
  const path = configPath(guest, node);
  const tree = found.trees.get(node) ?? new Map();
  if (!(await readPveFile(cluster.here, path))?.startsWith(heading(point)))
    await assertFreeVmid(cluster, id, found, node);
  assertCapacity(
    node,
    tree,
    disks.map(({ dataset }) => ({ dataset, bytes: SNAPSHOT_BYTES })),
  );
  const create: Step = {
    name: "create",
    title: `create guest ${id} on ${node} from ${point.name}`,
    why: "its disks are ZFS clones, so nothing is copied",
    usually: "usually 5 s",
    do: async () => {
      const host = await cluster.node(node);
      const write = (update: (old: string | undefined) => string | undefined) =>
        host.change({ what: `make guest ${id}`, undo: `${tool} destroy ${id}` }, (writer) =>
          updatePveFile(writer, path, update),
        );
      // The configuration comes first, because it reserves the VMID.
      await write((old) => old ?? withLock(wanted, "create"));
      const current = (await readPveFile(host, path)) ?? "";
      if (!current.startsWith(heading(point))) throw taken(id, "somebody has just created a guest with it");
      if (parseGuestConfig(current).settings.get("lock") !== "create") return "already done";
      for (const { copy, dataset } of disks) await makeClone(host, point.guest, copy, dataset, {});
      const config = parseGuestConfig(wanted);
      const { storages } = await cluster.config();
      for (const dataset of absentCloudInitDrives(config, await readReplicas(host, storages, [config])))
        await host.zfs.createVolume(dataset, CLOUD_INIT_BYTES);
      await write((old) => old && withLock(old, undefined));
      await cluster.guests.hasArrived(id, node);
      return "created";
    },
  };
  const start: Step = {
    name: "start",
    title: `start guest ${id}, without a network`,
    usually: "usually 5 s",
    check: async () => cluster.guests.isRunning(await cluster.node(node), guest),
    do: async () => {
      await cluster.guests.start(await cluster.node(node), guest).catch((error: unknown) => {
        throw new UserError("E_GUEST_FAILED", `guest ${id} was created, but did not start`, {
          likely: reasonOf(error),
          fix: `correct the cause and start it, or delete it, on ${node}: ${tool} destroy ${id}`,
        });
      });
      return "running";
    },
  };
  const missing = attached.flatMap(({ setting }) =>
    setting && !volumes.has(setting.slot) ? setting.slot : [],
  );
  return {
    title: `Plan: start ${describePoint(point)} of guest ${point.guest} as guest ${id}`,
    steps: [create, start],
    losses: [
      `Guest ${point.guest} is not affected.`,
      ...(untried.length > 0 ? [`Guest ${id} does not get ${untried.join(", ")}.`] : []),
    ],
    node,
    missing,
  };
}

/** A leftover volume with that VMID would be taken for the new guest's own, and be deleted with it. */
export async function assertFreeVmid(
  cluster: Cluster,
  id: string,
  { trees }: Points,
  node: string,
): Promise<void> {
  const owner = (await cluster.config()).homes.get(id);
  if (owner !== undefined) throw taken(id, `a guest on ${owner} has it`);
  const isItsOwn = (name: string) =>
    new RegExp(`^(?:vm|subvol|base|basevol)-${id}-(?!cloudinit)`).test(basename(name));
  const leftover = [...(trees.get(node)?.keys() ?? [])].find(isItsOwn);
  if (leftover !== undefined) throw taken(id, `${leftover} on ${node} has it in its name`);
}

export function taken(id: string, likely: string): UserError {
  return new UserError("E_RESTORE_POINT", `the VMID ${id} is not free`, {
    likely,
    fix: "choose another one with --as NEWID; pvesh get /cluster/nextid prints a free one",
  });
}

/** The plan's step appends its results to `mounted`. */
export function planMount(cluster: Cluster, point: Point, found: Points, mounted: MountedVolume[]): Plan {
  const home = found.guests.get(point.guest)?.home;
  const copies = point.disks.flatMap(({ setting, volume = "", copies }) => {
    const copy = copies.find(({ node }) => node === home) ?? copies[0];
    if (!copy || setting?.role === "firmware" || /-state-[^/]+$/.test(volume)) return [];
    // The name "replica" stands for another snapshot after each run.
    const label =
      point.kind === "replica" ? `replica-${point.timeMs / 1000}` : point.name.replace(/[^\w-]/g, ".");
    return { copy, dataset: `${dirname(volume)}/mounted-${point.guest}-${label}-${basename(volume)}` };
  });
  if (copies.length === 0) nodeFor(point, found);
  const step: Step = {
    name: "mount",
    title: `mount its disks read-only on ${[...new Set(copies.map(({ copy }) => copy.node))].join(" and ")}`,
    usually: "usually 5 s",
    do: async () => {
      for (const { copy, dataset } of copies) {
        const node = await cluster.node(copy.node);
        const safe = isFileSystem(dataset) ? { setuid: "off", devices: "off" } : {};
        await makeClone(node, point.guest, copy, dataset, { readonly: "on", ...safe });
        mounted.push(await mountSaved(node, copy.node, dataset, undefined));
      }
      return `${mounted.flatMap(({ folders }) => folders).length} mounted`;
    },
  };
  return {
    title: `Plan: mount ${describePoint(point)} of guest ${point.guest}`,
    steps: [step],
    losses: [
      "The node's kernel will read the guest's file systems, so do this only for a guest that you trust.",
    ],
  };
}

/** It has no steps if nothing is mounted. */
export function planUnmount(cluster: Cluster, guest: string, { trees }: Points): Plan {
  const isMounted = (name: string) => basename(name).startsWith(`mounted-${guest}-`);
  const steps = [...trees]
    .filter(([, tree]) => [...tree.keys()].some(isMounted))
    .map(
      ([name]): Step => ({
        name,
        title: `unmount the restore points of guest ${guest} on ${name}`,
        usually: "usually 3 s",
        do: async () => {
          const node = await cluster.node(name);
          for (const dataset of (await node.zfs.names(otherPoolsOf(await cluster.config(), []))).filter(
            isMounted,
          )) {
            await unmountSaved(node, dataset);
            // It has taken over the snapshots of a volume that Proxmox has freed meanwhile (src/model/protection/give-way.pl).
            const heir = clonesOf(await node.zfs.datasets([dataset]), dataset).at(-1);
            if (heir) await node.zfs.promote(heir.name);
            await node.zfs.destroy(dataset);
          }
          return "unmounted";
        },
      }),
    );
  return {
    title: `Plan: unmount the restore points of guest ${guest}`,
    steps,
    losses: ["The points themselves stay."],
  };
}
