/** Uses a restore point without touching its guest: as a second guest, or as mounted files.  */

import { basename, dirname } from "node:path/posix";
import type { Cluster } from "../cluster/cluster.ts";
import { ADDS_ID_RANGES, allowIdMap } from "../cluster/replicas/id-maps.ts";
import { NO_REPLICA_TAG } from "../cluster/replicas/remembered.ts";
import { obstacleOf, reasonOf, UserError } from "../errors.ts";
import type { Plan, Step } from "../host/step.ts";
import { readPveFile } from "../pve/files/pve-files.ts";
import { editPveFile } from "../pve/files/write.ts";
import { parseGuestConfig } from "../pve/guests/config.ts";
import { withSettings } from "../pve/guests/edit-config.ts";
import { configPath } from "../pve/guests/guest.ts";
import { NO_POINTS_TAG, settingsAt } from "../pve/guests/snapshots.ts";
import { datasetsIn } from "../pve/guests/storage.ts";
import { readVmidRules, recordVmid, whyVmidRefused } from "../pve/guests/vmids.ts";
import { SECOND_GUEST_NOTE } from "../storage/advice.ts";
import { driver } from "../storage/disks.ts";
import type { MountedVolume } from "../storage/driver.ts";
import { refusal } from "../storage/driver.ts";
import { isMemory } from "../storage/names.ts";
import { SNAPSHOT_BYTES } from "../storage-tools/pool.ts";
import { guestOfDisk, isCloudInitName, MOUNTED_PREFIX, shownName } from "../storage-tools/volume-names.ts";
import { describePoint } from "../versions/choose.ts";
import { cloneVersion, cloneVolumes, MOUNT_WARNING, mountStep } from "../versions/clone.ts";
import { cloneConfig } from "../versions/clone-config.ts";
import { withLock } from "../versions/config-at.ts";
import { assertIntake, makeIntake } from "../versions/intake.ts";
import { nodesWith } from "../versions/list.ts";
import { lackingDisks } from "../versions/plan-switch.ts";
import { outsidePoints } from "../versions/untouched.ts";
import type { DiskVersion, VersionDisk, Versions } from "../versions/version.ts";

/** On the guest's own node, a clone does not get in the way of the next replication run. */
function nodeFor(point: DiskVersion, { guests }: Versions): string {
  const nodes = nodesWith(point.disks);
  const node = nodes.find((name) => name === guests.get(point.guest)?.home) ?? nodes[0];
  if (node !== undefined) return node;
  throw refusal(
    "no node that answers has all of its disks on ZFS or LVM-thin",
    `choose another point: tailmox restore ${point.guest} --list`,
  );
}

/** The first line of the second guest's description. */
function heading({ guest, name }: DiskVersion): string {
  return `${SECOND_GUEST_NOTE}${name} of guest ${guest}, without a network\n`;
}

/** Whether an earlier run has made this guest. A clone or a backup of that guest has the same description. */
async function isFromEarlierRun(cluster: Cluster, node: string, point: DiskVersion, text = "") {
  if (!text.startsWith(heading(point))) return false;
  const guest = parseGuestConfig(text);
  if (guest.settings.get("lock") === "create") return true;
  for (const volume of datasetsIn(await cluster.config(), guest))
    if (await driver.isCloned(await cluster.node(node), volume)) return true;
  return false;
}

interface BesidePlan extends Plan {
  readonly node: string;
  /** The keys of the disks that the second guest lacks. */
  readonly missing: readonly string[];
}

/** Throws E_RESTORE_POINT or E_COPY_ROOM. */
export async function planBeside(
  cluster: Cluster,
  point: DiskVersion,
  found: Versions,
  id: string,
): Promise<BesidePlan> {
  const node = nodeFor(point, found);
  const { tool } = point;
  const settings = settingsAt(point.text, point.section);
  const isHere = ({ copies }: VersionDisk) => copies.some((one) => one.node === node);
  const disks = point.disks
    .filter(isHere)
    .flatMap(({ setting }) => (setting && setting.role !== "unused" ? setting : []));
  const config = await cluster.config();
  // The plan names these among the settings that the second guest does not get.
  const outside = outsidePoints({ id: point.guest, tool, home: node }, settings, config);
  const gaps = lackingDisks(point, (disk) => isHere(disk) || outside.includes(disk.setting?.slot ?? ""));
  if (!gaps || disks.length === 0)
    throw refusal(
      "its system disk or its configuration is missing",
      `to see its files: tailmox restore ${point.guest} ${point.name} --mount`,
    );
  const volumes = cloneVolumes({ id, tool }, "-disk-", disks, config, node);
  const { text, untried } = cloneConfig({ id: point.guest, tool, settings }, id, volumes);
  const own = new Map([["tags", `${NO_POINTS_TAG};${NO_REPLICA_TAG}`]]);
  if (tool === "qm") own.set("name", `restored-${point.guest}`);
  const wanted = heading(point) + withSettings(text, own);
  const guest = { id, tool };
  const path = configPath(guest, node);
  if (!(await isFromEarlierRun(cluster, node, point, await readPveFile(cluster.here, path)))) {
    await assertFreeVmid(cluster, id, found, node);
    await assertAllowedVmid(cluster, id);
  }
  const needs = point.disks
    .filter(isHere)
    .map(({ volume = "" }) => ({ dataset: volume, bytes: SNAPSHOT_BYTES }));
  const spared = point.disks.flatMap(({ copies }) => copies.flatMap(({ snapshot }) => snapshot?.guid ?? []));
  const intake = { node, purpose: "command", needs, spared } as const;
  const ways = [`copy files from the point: tailmox restore ${point.guest} ${point.name} --mount`];
  const wording = { what: "what a second guest writes", ways };
  const givingWay = await assertIntake(cluster, intake, wording);
  const create: Step = {
    name: "create",
    title: `create guest ${id} on ${node} from ${point.name}`,
    why: "its disks are clones, so only what it writes takes space",
    usually: "usually 5 s",
    do: async () => {
      await makeIntake(cluster, intake, wording);
      const host = await cluster.node(node);
      const write = (update: (old: string | undefined) => string | undefined) =>
        editPveFile(host, path, `make guest ${id}`, update, `${tool} destroy ${id}`);
      // The configuration comes first, because it reserves the VMID.
      await write((old) => old ?? withLock(wanted, "create"));
      const current = (await readPveFile(host, path)) ?? "";
      if (!current.startsWith(heading(point))) throw taken(id, "somebody has just created a guest with it");
      if (parseGuestConfig(current).settings.get("lock") !== "create") return "already done";
      await recordVmid(host, id);
      // An interrupted run of another release may have chosen other names.
      const refused = await obstacleOf(() => cloneVersion(cluster, host, point, disks, current));
      if (refused && refused.code !== "E_RESTORE_POINT") throw refused;
      if (refused) {
        const removal = `To delete the unfinished guest ${id}, on ${node}: ${tool} unlock ${id}; ${tool} destroy ${id}`;
        throw new UserError(refused.code, refused.message, {
          likely: refused.likely,
          fix: `${refused.fix}\n${removal}`,
        });
      }
      await write((old) => old && withLock(old, undefined));
      await cluster.guests.hasArrived(id, node);
      return "created";
    },
  };
  const start: Step = {
    name: "start",
    title: `start guest ${id}, without a network`,
    ...(settings.has("lxc.idmap") && { why: ADDS_ID_RANGES }),
    usually: "usually 5 s",
    check: async () => cluster.guests.isRunning(await cluster.node(node), guest),
    do: async () => {
      const host = await cluster.node(node);
      await allowIdMap(host, { settings });
      await cluster.guests.start(host, guest).catch((error: unknown) => {
        throw new UserError("E_GUEST_FAILED", `guest ${id} was created, but did not start`, {
          likely: reasonOf(error),
          fix: `correct the cause and start it, or delete it, on ${node}: ${tool} destroy ${id}`,
        });
      });
      return "running";
    },
  };
  return {
    title: `Plan: start ${describePoint(point)} of guest ${point.guest} as guest ${id}`,
    steps: [create, start],
    losses: [
      `Guest ${point.guest} is not affected.`,
      ...givingWay,
      ...(untried.length > 0 ? [`Guest ${id} does not get ${untried.join(", ")}.`] : []),
    ],
    node,
    missing: gaps.lacking.map(({ slot }) => slot),
  };
}

/** A leftover volume with that VMID would be taken for the new guest's own, and be deleted with it. */
export async function assertFreeVmid(
  cluster: Cluster,
  id: string,
  { nodes }: Versions,
  node: string,
): Promise<void> {
  const owner = (await cluster.config()).homes.get(id);
  if (owner !== undefined) throw taken(id, `a guest on ${owner} has it`);
  const isItsOwn = (name: string) => guestOfDisk(name) === id && !isCloudInitName(name);
  const leftover = [...(nodes.get(node)?.keys() ?? [])].find(isItsOwn);
  if (leftover !== undefined) throw taken(id, `${shownName(leftover)} on ${node} has it in its name`);
}

/** Proxmox cannot refuse a guest whose configuration tailmox writes, so the owner's rule is applied here. */
export async function assertAllowedVmid({ here }: Cluster, id: string): Promise<void> {
  const why = whyVmidRefused(await readVmidRules(here), Number(id));
  if (why) throw taken(id, why);
}

export function taken(id: string, likely: string): UserError {
  return new UserError("E_RESTORE_POINT", `the VMID ${id} is not free`, {
    likely,
    fix: "choose another one with --as NEWID; pvesh get /cluster/nextid prints a free one",
  });
}

/** The plan's step appends its results to `mounted`. */
export function planMount(
  cluster: Cluster,
  point: DiskVersion,
  found: Versions,
  mounted: MountedVolume[],
): Plan {
  const home = found.guests.get(point.guest)?.home;
  const copies = point.disks.flatMap(({ setting, volume = "", copies }) => {
    const copy = copies.find(({ node }) => node === home) ?? copies[0];
    if (!copy || setting?.role === "firmware" || isMemory(volume)) return [];
    // The name "replica" stands for another snapshot after each run.
    const label =
      point.kind === "replica" ? `replica-${point.timeMs / 1000}` : point.name.replace(/[^\w-]/g, ".");
    return {
      ...copy,
      clone: `${dirname(volume)}/${MOUNTED_PREFIX}${point.guest}-${label}-${basename(volume)}`,
    };
  });
  if (copies.length === 0) nodeFor(point, found);
  const title = `Plan: mount ${describePoint(point)} of guest ${point.guest}`;
  return { title, steps: [mountStep(cluster, point.guest, copies, mounted)], losses: [MOUNT_WARNING] };
}

/** It has no steps if nothing is mounted. */
export function planUnmount(cluster: Cluster, guest: string, { nodes }: Versions): Plan {
  const steps = [...nodes].flatMap(([node, volumes]): Step | [] => {
    const mounted = [...volumes.keys()].flatMap((volume) =>
      basename(volume).startsWith(`${MOUNTED_PREFIX}${guest}-`) ? { node, volume } : [],
    );
    if (mounted.length === 0) return [];
    return {
      name: node,
      title: `unmount the restore points of guest ${guest} on ${node}`,
      usually: "usually 3 s",
      do: () => driver.delete(cluster, mounted).then(() => "unmounted"),
    };
  });
  return {
    title: `Plan: unmount the restore points of guest ${guest}`,
    steps,
    losses: ["The points themselves stay."],
  };
}
