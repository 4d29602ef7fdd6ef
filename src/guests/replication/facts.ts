import { dirname } from "node:path/posix";
import { UserError } from "../../errors.ts";
import { lastLines } from "../../format.ts";
import type { Argv, Host } from "../../host/host.ts";
import { sshTransport, streamingSsh } from "../../host/ssh.ts";
import { parseCorosyncConf } from "../../pve/corosync-conf.ts";
import { readGuestNumbers } from "../../pve/pve-files.ts";
import { copiesIn, REPLICATION_STATE } from "../../pve/replication-state.ts";
import { parseSections, type Section, setting } from "../../pve/section-file.ts";
import { memberKey } from "../../pve/ssh.ts";
import type { FirstCopy } from "../../pve/state/initial-syncs.ts";
import { type Dataset, type Datasets, readDatasets, unreached } from "../../pve/zfs.ts";
import { type Guest, guestOf, noStorage, type Volume } from "./volumes.ts";

/** What /etc/pve says. */
export interface ClusterFiles {
  readonly here: Host;
  /** Addresses by name; none where this host is in no cluster. */
  readonly members: ReadonlyMap<string, string>;
  /** The member that has each guest. */
  readonly homes: ReadonlyMap<string, string>;
  readonly storages: readonly Section[];
  readonly jobs: readonly Section[];
}

/** `here` has its node's name. Throws where /etc/pve is not there. */
export async function readClusterFiles(here: Host): Promise<ClusterFiles> {
  // Before and after: while pve-cluster restarts, every file of /etc/pve is missing.
  await readGuestNumbers(here);
  const paths = ["/etc/corosync/corosync.conf", "/etc/pve/storage.cfg", "/etc/pve/replication.cfg"];
  const [conf = "", storages = "", jobs = ""] = await Promise.all(paths.map((path) => here.text(path)));
  const members = new Map(
    parseCorosyncConf(conf)?.nodes.map(({ name, links }) => [name, links.get(0) ?? ""]),
  );
  const homes = await readGuestNumbers(here);
  return { here, members, homes, storages: parseSections(storages), jobs: parseSections(jobs) };
}

export interface Member extends Host {
  /** The command that runs one there, with this side's input. */
  readonly piped: (argv: Argv) => Argv;
}

/** Throws E_NO_CLUSTER or E_NO_SUCH_NODE. */
export function addressOf({ members }: ClusterFiles, name: string): string {
  const address = members.get(name);
  if (address !== undefined) return address;
  if (members.size === 0) {
    throw new UserError("E_NO_CLUSTER", "this host is not in a cluster", {
      likely: "guests can be replicated or migrated only between the nodes of a cluster",
      fix: "tailmox up",
    });
  }
  throw new UserError("E_NO_SUCH_NODE", `"${name}" is not a node of this cluster`, {
    likely: "a typo, or the node name is missing from the command",
    fix: `use one of these nodes: ${[...members.keys()].join(", ")}`,
  });
}

/** Throws E_MEMBER_UNREACHED, and what `addressOf` throws. */
export async function reach(cluster: ClusterFiles, name: string): Promise<Member> {
  const { here } = cluster;
  if (name === here.name) return { ...here, piped: (argv) => argv };
  const address = addressOf(cluster, name);
  const key = await memberKey(here, name, address);
  if (!key) throw unreached(name, "it is powered off, or its internet connection is down");
  const host = here.other(sshTransport(name, address, key));
  const { exitCode, stderr } = await host.run(["true"], { timeoutMs: 20_000 });
  if (exitCode !== 0)
    throw unreached(name, lastLines(stderr) || "it is powered off, or its internet connection is down");
  return { ...host, piped: (argv) => streamingSsh(address, key, argv) };
}

export type Pair = Pick<FirstCopy, "guest" | "target">;

export function isSame(one: Pair, other: Pair): boolean {
  return one.guest === other.guest && one.target === other.target;
}

export function jobOf({ jobs }: ClusterFiles, { guest, target }: Pair): Section | undefined {
  return jobs.find((job) => job.id.startsWith(`${guest}-`) && setting(job, "target") === target);
}

/** Throws E_COPY_GUEST. */
export function homeOf({ homes }: ClusterFiles, guest: string): string {
  const home = homes.get(guest);
  if (home !== undefined) return home;
  throw new UserError("E_COPY_GUEST", `there is no guest "${guest}" in this cluster`, {
    likely: "a typo, or the guest's name was given instead of its VMID",
    fix: "tailmox replicate lists all guests",
  });
}

/** Throws E_COPY_GUEST or E_COPY_STORAGE. */
export async function readGuest(cluster: ClusterFiles, { guest, target }: Pair): Promise<Guest> {
  const home = homeOf(cluster, guest);
  if (home === target) {
    throw new UserError("E_COPY_GUEST", `guest ${guest} is already on ${target}`, {
      likely: "NODE must be the node for the replica, not the node that has the guest",
      fix: "name another node",
    });
  }
  const read = (kind: string) => cluster.here.text(`/etc/pve/nodes/${home}/${kind}/${guest}.conf`);
  return guestOf(guest, (await read("qemu-server")) ?? (await read("lxc")) ?? "", cluster.storages, target);
}

export interface Disk extends Volume {
  readonly here: Dataset;
  readonly there: Dataset | undefined;
}

/** A guest, and what another member has of it. */
export interface CopyFacts {
  readonly guest: Guest;
  readonly source: Host;
  readonly target: Member;
  readonly job: Section | undefined;
  /** When that job's last good run began, in seconds since 1970; 0 for never. */
  readonly lastSync: number;
  /** Those that still need a first copy: the snapshot of that run is not on both sides with one guid. */
  readonly disks: readonly Disk[];
  readonly onSource: Datasets;
  readonly onTarget: Datasets;
}

/** Throws what `readGuest` and `reach` throw. */
export async function readCopyFacts(cluster: ClusterFiles, pair: Pair): Promise<CopyFacts> {
  const guest = await readGuest(cluster, pair);
  const [source, target] = await Promise.all([
    reach(cluster, homeOf(cluster, guest.id)),
    reach(cluster, pair.target),
  ]);
  const names = guest.volumes.map(({ dataset }) => dataset);
  const onSource = await readDatasets(source, names);
  const origins = names.flatMap((name) => onSource.get(name)?.origin?.split("@")[0] ?? []);
  const [onTarget, state = ""] = await Promise.all([
    readDatasets(target, [...names, ...origins]),
    source.text(REPLICATION_STATE),
  ]);
  const job = jobOf(cluster, pair);
  const lastSync = (job && copiesIn(state).find((one) => isSame(one, pair))?.last_sync) ?? 0;
  const disks = guest.volumes.flatMap(({ storage, dataset }): Disk[] => {
    const [here, there] = [onSource.get(dataset), onTarget.get(dataset)];
    if (!onTarget.has(dirname(dataset))) throw noStorage(target.name, storage, dirname(dataset));
    if (!here) throw noVolume(guest, source.name, dataset);
    const last = `${dataset}@__replicate_${job?.id}_${lastSync}__`;
    return lastSync > 0 && isOnBoth({ onSource, onTarget }, last) ? [] : [{ storage, dataset, here, there }];
  });
  return { guest, source, target, job, lastSync, disks, onSource, onTarget };
}

/** Of "DATASET@NAME": with one guid. */
export function isOnBoth(
  { onSource, onTarget }: Pick<CopyFacts, "onSource" | "onTarget">,
  snapshot: string,
): boolean {
  const [dataset = "", name] = snapshot.split("@");
  const guidIn = (all: Datasets) => all.get(dataset)?.snapshots.find((one) => one.name === name)?.guid;
  return guidIn(onSource) !== undefined && guidIn(onSource) === guidIn(onTarget);
}

function noVolume({ title }: Guest, host: string, dataset: string): UserError {
  return new UserError("E_COPY_STORAGE", `${dataset}, a disk of ${title}, does not exist on ${host}`, {
    likely: "its pool is not imported, or the guest's configuration refers to a deleted disk",
    fix: `on ${host}: zfs list ${dataset}`,
  });
}
