import { isOn } from "../../../src/pve/files/section-file.ts";
import { guestOfJob, kindOfJob } from "../../../src/pve/replication/jobs.ts";
import { isPostponed, parseReplicationState, REPLICATION_STATE } from "../../../src/pve/replication/state.ts";
import { migrateGuest, moveConfig, recordTask, startGuest } from "../programs/guests.ts";
import { HA_RESOURCES } from "../programs/ha.ts";
import { allJobsOf, ignoreExit, isLocked, JOBS } from "../programs/replication.ts";
import { takeOnDisk } from "../programs/snapshots.ts";
import { destroySnapshot, newerThan, snapshotOn, volumeOn } from "../programs/zfs.ts";
import type { Simulator } from "../simulator.ts";
import {
  allocate,
  findVolume,
  freeVolume,
  keyOf,
  localStorageOf,
  nextVolid,
  openVolume,
  snapshotPath,
} from "../storages.ts";
import { runAsDue } from "../thin-jobs.ts";
import { isFull, lvOn, snapshotLv } from "../thin-pools.ts";
import type { SimNode } from "../world.ts";
import { isRouter } from "./boots.ts";
import { type ByHand, type Event, pick } from "./history.ts";
import type { Setup } from "./setup.ts";
import { hasReplicaOf } from "./thin-invariants.ts";

/** Does what the owner can do with Proxmox's own tools. What Proxmox would refuse does not happen. */
export async function doByHand(setup: Setup, kind: ByHand, event: Event): Promise<void> {
  const { sim, ids } = setup;
  const id = pick(ids, event.guest) ?? "";
  if (kind === "wait") return sim.wait(30_000);
  if (kind === "run jobs") return runJobs(sim);
  // The owner knows that these would cut off the site.
  if (isRouter(sim, id) && /by hand|delete|roll back/.test(kind)) return;
  if (kind === "migrate by hand" || kind === "move by hand") return relocate(setup, kind, id, event.node);
  const hosts = sim.nodes.filter(
    (one) => one.canWrite && one.running.has(id) && one.db.guests.get(id)?.node === one.name,
  );
  const node = pick(hosts, event.node);
  const path = node?.db.guests.get(id)?.path ?? "";
  const config = node?.read(path) ?? "";
  if (!node || !config.includes(`: ${localStorageOf(node)}:`) || /^lock:/m.test(config) || isLocked(node, id))
    return;
  sim.log.push(`-- ${kind}: ${id} on ${node.name}`);
  await node.atOwnTime(() => Promise.try(EDITS[kind], { node, id, path, config }, setup)).catch(ignoreExit);
  for (const one of node.ring) one.sync();
}

export async function runJobs(sim: Simulator): Promise<void> {
  const enabled = sim.nodes
    .filter(({ canWrite }) => canWrite)
    .flatMap(({ db }) => allJobsOf(db))
    .filter((job) => !isOn(job, "disable") && !isWaiting(sim, job));
  // A run never ends if its node is reset meanwhile.
  for (const id of new Set(enabled.map((job) => job.id)))
    await Promise.race([
      (kindOfJob(id) === "thin" ? runAsDue(sim, id) : sim.runJob(id)).catch(ignoreExit),
      sim.wait(60_000),
    ]);
}

async function relocate(
  { sim, invariants, boots }: Setup,
  kind: ByHand,
  id: string,
  index: number,
): Promise<void> {
  const target = pick(
    sim.nodes.filter((one) => one.canWrite && one.db.guests.get(id)?.node !== one.name),
    index,
  );
  const source = sim.nodes.find(({ name }) => name === target?.db.guests.get(id)?.node);
  if (!target || !source || target.read(HA_RESOURCES)?.includes(id)) return;
  // Proxmox would take a stray instance on the target for the guest, whatever disks that has open.
  if (kind === "migrate by hand" && target.running.has(id)) return;
  const hasReplica =
    allJobsOf(target.db, id).length > 0 &&
    disksIn(target, target.read(target.db.guests.get(id)?.path ?? "") ?? "").every((name) =>
      hasReplicaOf(target, name),
    );
  // Moving is Proxmox's documented recovery, for a node that is known to be off and a target with a replica.
  if (kind === "move by hand" ? source.isOn || !hasReplica : !source.isOn) return;
  sim.log.push(`-- ${kind} ${id} from ${source.name} to ${target.name}`);
  invariants.movedByProxmox.add(id);
  // The migration's lock makes Proxmox refuse the start by a command that has just shut the guest down.
  if (kind === "migrate by hand" && invariants.choices.isAwaited(id) && !source.running.has(id))
    invariants.stops.excuse(id);
  if (kind === "migrate by hand")
    return void source.atOwnTime(() => migrateGuest(source, id, target, true)).catch(ignoreExit);
  invariants.instances.allowTwice(id);
  invariants.noteTakeover(id, target);
  boots?.noteFailover(id);
  invariants.choices.announce(id, kind, [target]);
  moveConfig(target, id, target.name);
  await sim.wait(3_000);
  await target.atOwnTime(() => Promise.try(startGuest, target, id)).catch(ignoreExit);
}

/** A running guest with disks on its node's own storage. */
interface Guest {
  readonly node: SimNode;
  readonly id: string;
  readonly path: string;
  readonly config: string;
}

const EDITS = {
  "add a disk": addDisk,
  "take a snapshot": snapshot,
  "roll back": rollBack,
  "delete a guest": destroy,
};

function volidsIn(node: SimNode, section: string): string[] {
  return section.match(new RegExp(`(?<=^(?!unused)\\w+: )${localStorageOf(node)}:[\\w-]+`, "gm")) ?? [];
}

const disksIn = (node: SimNode, section: string) =>
  volidsIn(node, section).map((volid) => keyOf(node, volid));

/** Like Proxmox, it takes the first slot and the first name that are free. */
function addDisk({ node, id, path, config }: Guest): void {
  const slot = [1, 2, 3].find((index) => !config.includes(`scsi${index}:`));
  const volid = nextVolid(node, localStorageOf(node), id, false);
  if (!config.includes("scsi0:") || !slot) return;
  allocate(node, volid, { data: ["empty"], snapshots: [] });
  node.running.set(id, [...(node.running.get(id) ?? []), openVolume(node, volid)]);
  node.write(path, config.replace(/(?=\n\[)|$/, `scsi${slot}: ${volid},size=1G\n`));
}

function snapshot({ node, path, config }: Guest): void {
  const [current = ""] = config.split("\n[");
  const name = `snap${node.world.nextSerial()}`;
  for (const disk of disksIn(node, current)) takeOnDisk(node, disk, name);
  const section = `\n[${name}]\n${current.replace(/^unused.*\n/gm, "")}snaptime: ${node.world.seconds}\n`;
  node.write(
    path,
    `parent: ${name}\n${current.replace(/^parent:.*\n/m, "")}${config.slice(current.length)}${section}`,
  );
}

/**
 * `qm rollback --start 1` to the newest snapshot, unless the guest had other disks then
 * (docs/dev/facts/proxmox.md#a-configuration-that-is-newer-than-its-replica).
 */
function rollBack({ node, id, path, config }: Guest, { invariants }: Setup): void {
  const [current = "", ...sections] = config.split("\n[");
  const name = /^parent: (.*)/m.exec(current)?.[1];
  const names = disksIn(node, sections.find((one) => one.startsWith(`${name}]`)) ?? "");
  if (names.length === 0 || names.join() !== disksIn(node, current).join()) return;
  const before = names.flatMap((one) => volumeOn(node, one).data);
  if (!(node.hasZfsPool ? rollBackOnZfs : rollBackOnThin)(node, names, name ?? "")) return;
  node.running.delete(id);
  const after = new Set(names.flatMap((one) => volumeOn(node, one).data));
  invariants.writes.giveUp(before.filter((write) => !after.has(write)));
  node.write(path, config);
  recordTask(node, path.includes("/lxc/") ? "vzrollback" : "qmrollback", id, node.world.seconds);
  invariants.choices.announce(id, "rollback", [node]);
  startGuest(node, id);
}

function rollBackOnZfs(node: SimNode, paths: readonly string[], name: string): boolean {
  const disks = paths.map((one) => [volumeOn(node, one), snapshotOn(node, `${one}@${name}`)] as const);
  const blockers = disks.flatMap(([volume, base]) =>
    newerThan(volume, base).map((one) => [volume, one] as const),
  );
  if (blockers.some(([, one]) => !one.name.startsWith("__replicate_"))) return false;
  if (!blockers.every(([volume, one]) => destroySnapshot(node, volume, one))) return false;
  for (const [volume, base] of disks) volume.data = base.data;
  return true;
}

/** Proxmox deletes each disk before it looks at the snapshot, so one that is only in the configuration is fatal. */
function rollBackOnThin(node: SimNode, paths: readonly string[], name: string): boolean {
  if (paths.some((path) => isFull(node, lvOn(node, path).lv.pool))) return false;
  for (const path of paths) {
    node.volumes.delete(path);
    snapshotLv(node, snapshotPath(path, name), path, { skipsActivation: false });
  }
  return true;
}

/** `qm stop` and `qm destroy --purge` (docs/dev/facts/zfs.md#deleting-a-guest). */
async function destroy({ node, id, path, config }: Guest, { invariants }: Setup): Promise<void> {
  // A restore from a backup leaves the former disks as unused ones, which go with the guest too.
  const unused = config.match(new RegExp(`(?<=^unused\\d+: )${localStorageOf(node)}:[\\w-]+`, "gm")) ?? [];
  const disks = [
    ...(node.running.get(id) ?? []),
    ...unused.flatMap((volid) => findVolume(node, volid) ?? []),
  ];
  invariants.writes.giveUp(disks.flatMap(({ data }) => data));
  invariants.givenUp.add(id);
  node.running.delete(id);
  node.write(path, undefined);
  const entries = new RegExp(`^\\w+: ${id}\\b.*\n(?:\t.*\n)*\n?`, "gm");
  for (const file of [JOBS, HA_RESOURCES]) node.write(file, node.read(file)?.replace(entries, ""));
  for (const volid of [...volidsIn(node, config), ...unused])
    await Promise.try(freeVolume, node, volid).catch(ignoreExit);
  if (!node.hasZfsPool)
    recordTask(node, path.includes("/lxc/") ? "vzdestroy" : "qmdestroy", id, node.world.seconds);
}

/** Proxmox's scheduler passes over a job that tailmox has postponed. */
function isWaiting({ nodes }: Simulator, { id }: { readonly id: string }): boolean {
  const guest = guestOfJob(id);
  const home = nodes.find((node) => node.canWrite && node.db.guests.get(guest)?.node === node.name);
  const states = parseReplicationState(home?.read(REPLICATION_STATE) ?? "");
  return states.some((one) => one.guest === guest && isPostponed(one));
}

export function hasWaitingJob(sim: Simulator): boolean {
  return sim.nodes.some(({ db }) => allJobsOf(db).some((job) => isWaiting(sim, job)));
}
