/**
 * Reaches the nodes of a cluster, and reads its configuration. The rest of this folder describes Proxmox's programs and
 * formats (docs/dev/facts/proxmox.md):
 *
 * - Only files/ changes /etc/pve, usually through `updatePveFile` in files/write.ts.
 * - guests/config.ts parses a guest's configuration, and guests/edit-config.ts edits it.
 * - traits/ says what a storage type, a content type, a configuration key or a lock means. A new key also needs its
 *   check in src/placement/checks/keys.ts.
 * - corosync/, ha/ and replication/ are what `cluster.corosync`, `cluster.ha` and `cluster.replication` are made of.
 */

import { UserError } from "../errors.ts";
import { advised } from "../host/advised.ts";
import type { Host, Reader, SshLogin } from "../host/host.ts";
import { rememberLast } from "../host/remember-last.ts";
import { openZfs, type Zfs } from "../storage-tools/zfs/zfs.ts";
import { linkAddress } from "./corosync/conf.ts";
import { readNodeList } from "./corosync/files.ts";
import { readJobFiles } from "./files/job-files.ts";
import { readGuestNumbers } from "./files/pve-files.ts";
import { parseSections, type Section } from "./files/section-file.ts";
import { readAliases } from "./files/thin-storages.ts";
import { isNodeName, readNodeName } from "./node.ts";
import { allReached, loginError, type NodeAddress, type Reached, reachHost } from "./ssh.ts";
import { sameName } from "./types.ts";

/** The part of a cluster on which its other modules are built: its configuration, and the way into each node. */
export interface Nodes {
  /** The node on which tailmox runs. It has its node name, except inside `up`, which may rename it and calls it "this host". */
  readonly here: PveNode;
  /** The node name of `here`. */
  ownName(): Promise<string>;
  /** Reads the cluster's configuration files. It starts no program and asks no other node. */
  config(): Promise<ClusterConfig>;
  /** Logs in to a node. Throws E_NO_CLUSTER, E_NO_SUCH_NODE or E_MEMBER_UNREACHED. */
  node(node: NodeRef): Promise<PveNode>;
  /** Like `node`, but returns the reason instead of throwing E_MEMBER_UNREACHED. */
  tryNode(node: NodeRef): Promise<Reached<PveNode>>;
  /** Logs in to several nodes at once, and returns them by name in the given order. Throws as `node` does. */
  nodes(nodes: readonly NodeRef[]): Promise<Map<string, PveNode>>;
  tryNodes(nodes: readonly NodeRef[]): Promise<Map<string, Reached<PveNode>>>;
  /** Prepares a connection with a known host key. It costs no round trip, so a failure shows at the first command. */
  connect(login: SshLogin): PveNode;
}

/** A node name, which stands for the node's address on corosync's first link, or a node with an explicit address. */
type NodeRef = string | NodeAddress;

/** A node of the cluster on which tailmox can run commands as root. */
export interface PveNode extends Host {
  readonly zfs: Zfs;
}

export function openNodes(host: Host): Nodes {
  const here = asNode(host);
  const ownName = async () => (isNodeName(host.name) ? host.name : readNodeName(host));
  const tryNode = async (node: NodeRef): Promise<Reached<PveNode>> => {
    const isHere = typeof node === "string" ? undefined : node.here;
    if (isHere ?? sameName(nameOf(node), await ownName())) return { kind: "host", host: here };
    const target =
      typeof node === "string"
        ? { name: node, address: addressOf({ members: await readAddresses(host) }, node) }
        : node;
    const reached = await reachHost(host, target);
    return reached.kind === "host" ? { kind: "host", host: asNode(reached.host) } : reached;
  };
  const tryNodes = async (nodes: readonly NodeRef[]) =>
    new Map(await Promise.all(nodes.map(async (node) => [nameOf(node), await tryNode(node)] as const)));
  return {
    here,
    ownName,
    config: () => readClusterConfig(host),
    node: async (node) => {
      const reached = await tryNode(node);
      if (reached.kind === "host") return reached.host;
      throw loginError(new Map([[nameOf(node), reached]]));
    },
    tryNode,
    nodes: async (nodes) => allReached(await tryNodes(nodes)),
    tryNodes,
    connect: (login) => asNode(host.ssh(login)),
  };
}

function nameOf(node: NodeRef): string {
  return typeof node === "string" ? node : node.name;
}

function asNode(host: Host): PveNode {
  return { ...host, zfs: openZfs(host) };
}

/** The cluster's configuration files, parsed. */
export interface ClusterConfig {
  readonly here: Host;
  /** The address of each node on the first link, by node name. It is empty on a standalone host. */
  readonly members: ReadonlyMap<string, string>;
  /** The node that owns each guest, by VMID. */
  readonly homes: ReadonlyMap<string, string>;
  readonly storages: readonly Section[];
  readonly jobs: readonly Section[];
}

/** Throws if /etc/pve is not mounted. */
export async function readClusterConfig(here: Host): Promise<ClusterConfig> {
  // Every file of /etc/pve is missing while pve-cluster restarts. Reading the guest list before and after the other
  // files proves that a missing one really does not exist.
  await readGuestNumbers(here);
  const [members, storages, jobs] = await Promise.all([
    readAddresses(here),
    here.text("/etc/pve/storage.cfg").then((text = "") => readAliases(here, storagesIn(text))),
    readJobFiles(here),
  ]);
  const homes = await readGuestNumbers(here);
  return { here, members, homes, storages, jobs: jobsIn(jobs) };
}

const storagesIn = rememberLast(parseSections);
const jobsIn = rememberLast(parseSections);

async function readAddresses(here: Reader): Promise<Map<string, string>> {
  return new Map((await readNodeList(here)).map(({ name, links }) => [name, linkAddress({ links })]));
}

/** Throws E_NO_CLUSTER or E_NO_SUCH_NODE. */
export function addressOf({ members }: Pick<ClusterConfig, "members">, name: string): string {
  const address = members.get(name);
  if (address !== undefined) return address;
  throw noSuchNode({ members }, name);
}

export function noSuchNode({ members }: Pick<ClusterConfig, "members">, name: string): UserError {
  if (members.size === 0) {
    return new UserError("E_NO_CLUSTER", "this host is not in a cluster", {
      likely: "guests can be replicated or migrated only between the nodes of a cluster",
      fix: advised("up"),
    });
  }
  return new UserError("E_NO_SUCH_NODE", `"${name}" is not a node of this cluster`, {
    likely: "a typo, or the node name is missing from the command",
    fix: `use one of these nodes: ${[...members.keys()].join(", ")}`,
  });
}

/** Returns the node that owns a guest. Throws E_COPY_GUEST. */
export function ownerOf({ homes }: ClusterConfig, guest: string): string {
  const home = homes.get(guest);
  if (home !== undefined) return home;
  throw new UserError("E_COPY_GUEST", `there is no guest "${guest}" in this cluster`, {
    likely: "a typo, or the guest's name was given instead of its VMID",
    fix: "tailmox replicate lists all guests",
  });
}
