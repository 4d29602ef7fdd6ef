import { basename } from "node:path";
import { z } from "zod";
import { UserError } from "../errors.ts";
import { clock } from "../host/clock.ts";
import { type Reader, TRY_PORTS, type Writer } from "../host/host.ts";
import { parseJson } from "../host/json.ts";
import { parseState, readState, type StateFile, stateError } from "../host/state-file.ts";
import { ask } from "./ask.ts";
import { type ConfNode, parseCorosyncConf, sharedIds } from "./corosync/conf.ts";
import { type PvecmStatus, parsePvecmStatus } from "./quorum.ts";
import { LAN_RECORD, movingTo } from "./state/lan-move.ts";
import { PLANNED_ABSENCE_FILE, parsePlannedAbsence } from "./state/planned-absence.ts";
import type { ClusterNode, ClusterStatus, Membership } from "./types.ts";

/**
 * Which cluster a host is in, from its own files and corosync, or that it is standalone. Throws E_PVE_DOWN when
 * /etc/pve is not there, or comes and goes with a restart of pve-cluster: then an absent corosync.conf proves nothing;
 * and E_COMMAND_TIMEOUT, since a status that is late is no lost quorum.
 * With `isMember`, when that is known already, corosync is asked at the same time.
 */
export async function readMembership(reader: Reader, { isMember = false } = {}): Promise<Membership> {
  const readStatus = () => ask(reader, ["pvecm", "status"]);
  const [membersText, conf, names, early] = await Promise.all([
    reader.text("/etc/pve/.members"),
    reader.text("/etc/pve/corosync.conf"),
    reader.list("/etc/pve"),
    isMember ? readStatus() : undefined,
  ]);
  const members = membersText === undefined ? undefined : parseMembers(membersText);
  if (!members) throw pveDown(reader.name);
  if (conf === undefined) {
    // One look at the folder that shows it mounted, and without the file.
    const isMissing = names.includes(".members") && !names.includes("corosync.conf");
    if (members.cluster || !isMissing) throw pveDown(reader.name);
    const [guests, running] = await Promise.all([countGuests(reader), countRunning(reader)]);
    return { kind: "standalone", guests, running };
  }
  const { stdout } = early ?? (await readStatus());
  const cluster = await withAway(reader, describeCluster(conf, members, parsePvecmStatus(stdout)));
  const provisional = await isProvisional(reader, cluster);
  // An unreadable record counts as an unfinished move, which blocks joins. An error would also block `recover`.
  const moving = names.includes(basename(LAN_RECORD)) && movingTo(await reader.text(LAN_RECORD));
  return asPlace(reader.name, {
    kind: "member",
    cluster: { ...cluster, provisional, ...(moving && { halfMoved: true }) },
  });
}

/**
 * Under the join lock, before anything is changed: a plan is for the members that it was made for, and while somebody
 * read it, or the lock was another's, a host may have joined; even one of a removed host's name. Throws
 * E_CLUSTER_CHANGED.
 */
export async function assertSameNodes(reader: Reader, planned: readonly ClusterNode[]): Promise<void> {
  const place = await readMembership(reader);
  const listOf = (members: readonly ClusterNode[]) =>
    members.map(({ name, link0 }) => `${name} (${link0})`).sort();
  const [before, now] = [planned, place.kind === "member" ? place.cluster.members : []].map(listOf);
  if (before?.join() === now?.join()) return;
  throw new UserError("E_CLUSTER_CHANGED", "the cluster's nodes have changed since the plan was made", {
    likely: `a node has joined or left in the meantime; the nodes are now: ${now?.join(", ") || "none"}`,
    fix: "nothing was changed; run the same command again",
  });
}

/** A place as another host gave it, checked: its names go into /etc/hosts, and onto the terminal. */
function asPlace(host: string, answer: unknown): Membership {
  const read = membershipJson.safeParse(answer);
  if (read.success) return read.data;
  const [issue] = read.error.issues;
  throw new UserError("E_COROSYNC_CONF", `the cluster configuration of ${host} is not valid`, {
    likely: `its ${issue?.path.join(" ") ?? "node list"}: ${issue?.message ?? "unknown"}`,
    fix: `check /etc/pve/corosync.conf on ${host}`,
  });
}

/** What is shown on a terminal: no control characters, no page of text. */
export const printable = z.string().regex(/^[\x20-\x7e]{0,64}$/);
/** Source: docs/facts/proxmox.md#name-and-address. */
export const nodeName = z.string().regex(/^[a-zA-Z0-9](?:[a-zA-Z0-9-]{0,61}[a-zA-Z0-9])?$/);
const count = z
  .int()
  .min(0)
  .max(2 ** 32);
/** An address or a name; "" where there is none. It may become an argument, so it begins with no hyphen. */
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
      // A corosync.conf that is read in the moment of its replacement lists none: that is no answer.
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
      provisional: z.boolean().exactOptional(),
      halfMoved: z.boolean().exactOptional(),
    }),
  }),
]);

/**
 * Where the others have no quorum without it, nobody is off on purpose. Nor is a host whose sshd answers: it would not
 * boot, and so not catch up.
 */
async function withAway(reader: Reader, cluster: ClusterStatus): Promise<ClusterStatus> {
  if (!cluster.quorate || cluster.members.every(({ online }) => online)) return cluster;
  const spare = parsePlannedAbsence((await reader.text(PLANNED_ABSENCE_FILE)) ?? "");
  const members = cluster.members.map(async (member) => {
    const noted = spare.find(({ link0 }) => link0 === member.link0);
    if (!noted || member.online) return member;
    const { stdout } = await reader.run([...TRY_PORTS, "3", member.link0, "22"], { timeoutMs: 15_000 });
    return /^22 (silent|refused)$/m.test(stdout)
      ? { ...member, away: { catchesUp: noted.catchesUp } }
      : member;
  });
  return { ...cluster, members: await Promise.all(members) };
}

async function isProvisional(reader: Reader, { name, members }: ClusterStatus): Promise<boolean> {
  return members.length === 1 && (await isYoung(reader, name)) && (await countGuests(reader)) === 0;
}

/** Combines the node list, what pmxcfs knows and what corosync sees. */
export function describeCluster(
  confText: string,
  members: Members,
  status: PvecmStatus | undefined,
): ClusterStatus {
  const conf = parseCorosyncConf(confText);
  const nodes = [...(conf?.nodes ?? [])].sort((a, b) => a.id - b.id);
  const present = new Set(status?.presentIds ?? []);
  const listed = nodes.map((node): ClusterNode => asMember(node, members, present));
  return {
    name: conf?.clusterName ?? members.cluster?.name ?? "",
    quorate: status?.quorate ?? false,
    expectedVotes: status?.expectedVotes ?? listed.reduce((sum, { votes }) => sum + votes, 0),
    presentVotes: status?.totalVotes ?? 0,
    members: listed,
    qdevice: conf?.qdevice ?? false,
    links: Math.max(1, ...nodes.map(({ links }) => links.size)),
  };
}

function asMember(node: ConfNode, members: Members, present: ReadonlySet<number>): ClusterNode {
  return {
    name: node.name,
    id: node.id,
    votes: node.votes,
    link0: node.links.get(0) ?? "",
    published: members.nodes.get(node.name)?.ip,
    online: present.has(node.id),
  };
}

/**
 * Guests, templates and containers of all node folders: what makes pvecm refuse a join
 * (docs/facts/proxmox.md#join-refusals).
 */
async function countGuests(reader: Reader): Promise<number> {
  const nodes = await reader.list("/etc/pve/nodes");
  const folders = nodes.flatMap((node) =>
    ["qemu-server", "lxc"].map((kind) => `/etc/pve/nodes/${node}/${kind}`),
  );
  const lists = await Promise.all(folders.map((folder) => reader.list(folder)));
  return lists.flat().filter((name) => /^\d+\.conf$/.test(name)).length;
}

export async function countRunning(reader: Reader): Promise<number> {
  return (await listRunning(reader)).length;
}

/** The numbers of the VMs and containers that run on this host (docs/facts/proxmox.md#virtual-machines). */
export async function listRunning(reader: Reader): Promise<string[]> {
  const [vms, containers] = await Promise.all([
    reader.list("/run/qemu-server"),
    reader.list("/sys/fs/cgroup/lxc"),
  ]);
  return [...vms, ...containers].flatMap((name) => /^(\d+)(?:\.pid)?$/.exec(name)?.[1] ?? []);
}

/** For a command that only a member can do. */
export function noCluster(node: string): UserError {
  return new UserError("E_NO_CLUSTER", `${node} is not in a cluster`, {
    likely: "this command was meant for another host",
    fix: "run it on a cluster node",
  });
}

function pveDown(host: string): UserError {
  return new UserError("E_PVE_DOWN", `/etc/pve is not available on ${host}`, {
    likely: "pve-cluster is restarting or stopped, or this is not a Proxmox VE host",
    fix: `try again in a few seconds; if it still fails, run tailmox doctor on ${host}`,
  });
}

/** Whether pmxcfs on this node lists the other node as online. It starts no program. */
export async function isOnline(reader: Reader, node: string): Promise<boolean> {
  return parseMembers((await reader.text("/etc/pve/.members")) ?? "")?.nodes.get(node)?.online === true;
}

/** `/etc/pve/.members`: what this node's pmxcfs knows of the others. */
interface Members {
  readonly nodeName: string;
  /** Absent when standalone, or when pmxcfs started while corosync could not run. */
  readonly cluster: { readonly name: string; readonly quorate: boolean } | undefined;
  readonly nodes: ReadonlyMap<
    string,
    { readonly id: number; readonly online: boolean; readonly ip?: string }
  >;
}

/**
 * Reads the text of .members; undefined when it is something else. Source: docs/facts/proxmox.md#cluster-file-system.
 */
export function parseMembers(text: string): Members | undefined {
  const parsed = membersJson.safeParse(parseJson(text));
  if (!parsed.success) return undefined;
  const { nodename, cluster, nodelist } = parsed.data;
  return {
    nodeName: nodename,
    cluster: cluster && { name: cluster.name, quorate: cluster.quorate === 1 },
    nodes: new Map(
      Object.entries(nodelist ?? {}).map(([name, { id, online, ip }]) => [
        name,
        { id, online: online === 1, ...(ip !== undefined && { ip }) },
      ]),
    ),
  };
}

const membersJson = z.object({
  nodename: z.string(),
  cluster: z.object({ name: z.string(), quorate: z.number() }).optional(),
  nodelist: z
    .record(z.string(), z.object({ id: z.number(), online: z.number(), ip: z.string().optional() }))
    .optional(),
});

export { type PvecmStatus, parsePvecmStatus };

/** What created this host's cluster, and when; and whether it is being dissolved. */
const createdJson = z.object({
  cluster: z.string(),
  /** What made it. */
  by: z.string(),
  /** ISO 8601. */
  at: z.string(),
  /** The folder with the copies, while the cluster is dissolved. */
  dissolving: z.string().optional(),
});

type Created = z.infer<typeof createdJson>;

const CREATED_FILE = "/var/lib/tailmox/created.json";

export const CREATED_STATE: StateFile<Created> = {
  path: CREATED_FILE,
  schema: createdJson,
  records: "that tailmox created this node's cluster, and whether it has begun to dissolve it",
  fix:
    `if pvecm status shows the cluster as you expect it, the record is no longer needed: rm ${CREATED_FILE}. ` +
    "Otherwise first restore the newest dissolve-TIME backup; see tailmox help recovery",
};

/** What `tailmox up` noted when it made this host's cluster; undefined when it made none. Throws E_STATE_FILE. */
export function readCreated(reader: Pick<Reader, "text">): Promise<Created | undefined> {
  return readState(reader, CREATED_STATE);
}

export async function noteCreated(writer: Writer, created: Created): Promise<void> {
  await writer.write(CREATED_FILE, `${JSON.stringify(created, null, 1)}\n`, 0o600);
}

export async function forgetCreated(writer: Writer): Promise<void> {
  await writer.remove(CREATED_FILE);
}

/** Whether `tailmox up` created this cluster within the last hour, by this host's clock. */
export async function isYoung(
  reader: Pick<Reader, "text">,
  cluster: string,
  now = clock.now(),
): Promise<boolean> {
  // Only a young cluster may be dissolved, so "no" is the safe answer if the record is unreadable.
  const text = await reader.text(CREATED_FILE);
  const created = stateError(CREATED_STATE, text) ? undefined : parseState(CREATED_STATE, text);
  if (created?.cluster !== cluster) return false;
  const ageMs = now - Date.parse(created.at);
  // Clocks of two hosts differ by seconds; one that is minutes ahead is wrong, and proves nothing.
  return ageMs > -60_000 && ageMs < 3_600_000;
}
