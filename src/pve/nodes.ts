import { UserError } from "../errors.ts";
import { lastLines } from "../format.ts";
import type { Host } from "../host/host.ts";
import { parseCorosyncConf } from "./corosync/conf.ts";
import { readGuestNumbers } from "./files/pve-files.ts";
import { parseSections, type Section } from "./files/section-file.ts";
import { memberKey } from "./ssh.ts";
import type { Zfs } from "./zfs/zfs.ts";
import { openZfs, unreached } from "./zfs/zfs.ts";

/** What /etc/pve says. */
export interface ClusterConfig {
  readonly here: Host;
  /** Addresses by name; none where this host is in no cluster. */
  readonly members: ReadonlyMap<string, string>;
  /** The member that has each guest. */
  readonly homes: ReadonlyMap<string, string>;
  readonly storages: readonly Section[];
  readonly jobs: readonly Section[];
}

/** `here` has its node's name. Throws where /etc/pve is not there. */
export async function readClusterConfig(here: Host): Promise<ClusterConfig> {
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

/** A node of the cluster on which tailmox can run commands as root. */
export interface PveNode extends Host {
  readonly zfs: Zfs;
}

/** The part of a cluster on which its other modules are built. */
export interface Nodes {
  /** The node on which tailmox runs. */
  readonly here: PveNode;
  /** Reads the cluster's configuration files. It starts no program and asks no other node. */
  config(): Promise<ClusterConfig>;
  /** Logs in to a node. Throws E_NO_CLUSTER, E_NO_SUCH_NODE or E_MEMBER_UNREACHED. */
  node(name: string): Promise<PveNode>;
}

/** `here` must have its node's name. */
export function openNodes(here: Host): Nodes {
  return {
    here: asNode(here),
    config: () => readClusterConfig(here),
    node: async (name) => reach(await readClusterConfig(here), name),
  };
}

function asNode(host: Host): PveNode {
  return { ...host, zfs: openZfs(host) };
}

/** Throws E_NO_CLUSTER or E_NO_SUCH_NODE. */
export function addressOf({ members }: ClusterConfig, name: string): string {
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
export async function reach(cluster: ClusterConfig, name: string): Promise<PveNode> {
  const { here } = cluster;
  if (name === here.name) return asNode(here);
  const address = addressOf(cluster, name);
  const key = await memberKey(here, name, address);
  if (!key) throw unreached(name, "it is powered off, or its internet connection is down");
  const host = here.ssh({ name, address, key });
  const { exitCode, stderr } = await host.run(["true"], { timeoutMs: 20_000 });
  if (exitCode !== 0)
    throw unreached(name, lastLines(stderr) || "it is powered off, or its internet connection is down");
  return asNode(host);
}

/** Throws E_COPY_GUEST. */
export function ownerOf({ homes }: ClusterConfig, guest: string): string {
  const home = homes.get(guest);
  if (home !== undefined) return home;
  throw new UserError("E_COPY_GUEST", `there is no guest "${guest}" in this cluster`, {
    likely: "a typo, or the guest's name was given instead of its VMID",
    fix: "tailmox replicate lists all guests",
  });
}
