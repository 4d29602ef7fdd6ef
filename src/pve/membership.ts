import { z } from "zod";
import { UserError } from "../errors.ts";
import type { Reader } from "../host/host.ts";
import { parseJson } from "../host/json.ts";
import { firstLink, linkAddress, parseCorosyncConf, sharedIds } from "./corosync/conf.ts";
import { MASTER_CONF } from "./corosync/files.ts";
import { type QuorumStatus, sumVotes } from "./quorum.ts";
import type { ClusterStatus } from "./types.ts";

/** Text that is safe to show on a terminal: it is short, and has no control characters. */
export const printable = z.string().regex(/^[\x20-\x7e]{0,64}$/);
/** Source: docs/dev/facts/proxmox.md#name-and-address. */
export const nodeName = z.string().regex(/^[a-zA-Z0-9](?:[a-zA-Z0-9-]{0,61}[a-zA-Z0-9])?$/);

/** Combines corosync.conf with what pmxcfs and corosync report. */
export function describeCluster(
  confText: string,
  members: Members,
  status: QuorumStatus | undefined,
): ClusterStatus {
  const conf = parseCorosyncConf(confText);
  const nodes = [...(conf?.nodes ?? [])].sort((a, b) => a.id - b.id);
  const present = new Set(status?.presentIds ?? []);
  const listed = nodes.map(({ name, id, votes, links }) => ({
    name,
    id,
    votes,
    link0: linkAddress({ links }),
    published: members.nodes.get(name)?.ip,
    online: present.has(id),
  }));
  return {
    name: conf?.clusterName ?? members.cluster?.name ?? "",
    quorate: status?.quorate ?? false,
    expectedVotes: status?.expectedVotes ?? sumVotes(listed),
    presentVotes: status?.totalVotes ?? 0,
    members: listed,
    qdevice: conf?.qdevice ?? false,
    links: Math.max(1, ...nodes.map(({ links }) => links.size)),
    ...(firstLink(nodes) > 0 && { firstLink: firstLink(nodes) }),
  };
}

/**
 * Counts the guests and templates in all node directories. Any of them makes pvecm refuse a join
 * (docs/dev/facts/proxmox.md#join-refusals).
 */
export async function countGuests(reader: Reader): Promise<number> {
  const nodes = await reader.list("/etc/pve/nodes");
  const directories = nodes.flatMap((node) =>
    ["qemu-server", "lxc"].map((kind) => `/etc/pve/nodes/${node}/${kind}`),
  );
  const lists = await Promise.all(directories.map((directory) => reader.list(directory)));
  return lists.flat().filter((name) => /^\d+\.conf$/.test(name)).length;
}

export async function countRunning(reader: Reader): Promise<number> {
  return (await listRunning(reader)).length;
}

/** Returns the VMIDs of the guests that run on this host (docs/dev/facts/proxmox.md#virtual-machines). */
export async function listRunning(reader: Reader): Promise<string[]> {
  const [vms, containers] = await Promise.all([
    reader.list("/run/qemu-server"),
    reader.list("/sys/fs/cgroup/lxc"),
  ]);
  return [...vms, ...containers].flatMap((name) => /^(\d+)(?:\.pid)?$/.exec(name)?.[1] ?? []);
}

/** The error of a command that works only in a cluster. */
export function noCluster(node: string): UserError {
  return new UserError("E_NO_CLUSTER", `${node} is not in a cluster`, {
    likely: "this command was meant for another host",
    fix: "run it on a cluster node",
  });
}

/** Finds a node by the name that `resolveNode` has returned. Throws E_NO_SUCH_NODE. */
export function findNode<Node extends { readonly name: string }>(
  cluster: { readonly name: string; readonly members: readonly Node[] },
  wanted: string,
): Node {
  const found = cluster.members.find(({ name }) => name === wanted);
  if (found) return found;
  throw new UserError("E_NO_SUCH_NODE", `"${cluster.name}" has no node named ${wanted}`, {
    likely: `its nodes are ${cluster.members.map(({ name }) => name).join(", ")}`,
    fix: "use one of these names",
  });
}

/** Whether pmxcfs on this node lists the other node as online. It starts no program. */
export async function isOnline(reader: Reader, node: string): Promise<boolean> {
  return (await readMembers(reader))?.nodes.get(node)?.online === true;
}

/**
 * Whether Proxmox would refuse to start a guest for lack of quorum. Until corosync runs, .members looks like that of a
 * standalone host (docs/dev/facts/no-quorum.md#what-proxmox-does). It is false while /etc/pve is not mounted.
 */
export async function lacksQuorum(reader: Pick<Reader, "text">): Promise<boolean> {
  const cluster = (await readMembers(reader))?.cluster;
  return cluster ? !cluster.quorate : (await reader.text(MASTER_CONF)) !== undefined;
}

/** Returns undefined while /etc/pve is not mounted. */
export async function readMembers(reader: Pick<Reader, "text">): Promise<Members | undefined> {
  return parseMembers((await reader.text("/etc/pve/.members")) ?? "");
}

/** The content of /etc/pve/.members, which is what this node's pmxcfs knows about the others. */
interface Members {
  readonly nodeName: string;
  /** This is undefined on a standalone host, and if pmxcfs started while corosync could not run. */
  readonly cluster: { readonly name: string; readonly quorate: boolean } | undefined;
  readonly nodes: ReadonlyMap<
    string,
    { readonly id: number; readonly online: boolean; readonly ip?: string }
  >;
}

/** Returns undefined if the text is not that of .members (docs/dev/facts/proxmox.md#cluster-file-system). */
export function parseMembers(text: string): Members | undefined {
  const parsed = membersJson.safeParse(parseJson(text));
  if (!parsed.success) return undefined;
  const { nodename, cluster, nodelist } = parsed.data;
  return {
    nodeName: nodename,
    cluster: cluster && { name: cluster.name, quorate: cluster.quorate === 1 },
    nodes: new Map(
      Object.entries(nodelist ?? {}).map(([name, node]) => [name, { ...node, online: node.online === 1 }]),
    ),
  };
}

const membersJson = z.object({
  nodename: z.string(),
  cluster: z.object({ name: z.string(), quorate: z.number() }).optional(),
  nodelist: z
    .record(z.string(), z.object({ id: z.number(), online: z.number(), ip: z.string().exactOptional() }))
    .optional(),
});

const count = z
  .int()
  .min(0)
  .max(2 ** 32);

/** An address, a hostname or "". It may become an argument, so it must not start with a hyphen. */
const address = z.string().regex(/^(?:[a-zA-Z0-9:][a-zA-Z0-9:.%_-]{0,252})?$/);

const member = z
  .object({
    name: nodeName,
    id: count,
    link0: address,
    votes: count,
    published: address.optional(),
    online: z.boolean(),
    away: z.object({ catchesUp: z.boolean() }).exactOptional(),
  })
  .transform((read) => ({ ...read, published: read.published }));

export const membershipJson = z.discriminatedUnion("kind", [
  z.object({ kind: z.literal("standalone"), guests: count, running: count.exactOptional() }),
  z.object({
    kind: z.literal("member"),
    cluster: z.object({
      name: printable,
      quorate: z.boolean(),
      expectedVotes: count,
      presentVotes: count,
      // A corosync.conf that is read while it is being replaced lists no nodes, which is not a valid answer.
      members: z
        .array(member)
        .min(1)
        .max(64)
        .superRefine((members, context) => {
          const message = sharedIds(members);
          if (message !== undefined) context.addIssue({ code: "custom", message });
        }),
      qdevice: z.boolean(),
      links: count.exactOptional(),
      firstLink: count.max(7).exactOptional(),
      provisional: z.boolean().exactOptional(),
      halfMoved: z.boolean().exactOptional(),
    }),
  }),
]);

/** The nodes that are online, by name. */
export async function onlineNames(here: Reader): Promise<string[]> {
  const nodes = [...((await readMembers(here))?.nodes ?? [])];
  return nodes.flatMap(([name, { online }]) => (online ? name : [])).sort();
}
