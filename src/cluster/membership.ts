import { basename } from "node:path";
import { UserError } from "../errors.ts";
import type { Reader } from "../host/host.ts";
import { TRY_PORTS } from "../host/programs.ts";
import { unix } from "../host/unix-text.ts";
import { MASTER_CONF } from "../pve/corosync/files.ts";
import { askQuorum } from "../pve/corosync/runtime.ts";
import {
  countGuests,
  countRunning,
  describeCluster,
  membershipJson,
  readMembers,
} from "../pve/membership.ts";
import type { ClusterNode, ClusterStatus, Membership } from "../pve/types.ts";
import { isYoung } from "../state/records/created.ts";
import { LAN_RECORD, movingTo } from "../state/records/lan-move.ts";
import { PLANNED_ABSENCE_FILE, parsePlannedAbsence } from "../state/records/planned-absence.ts";

/**
 * The cheap view of the cluster: the node list with votes and quorum as one host sees it, or that it is standalone.
 * With `isMember`, corosync is asked while the files are read.
 *
 * Throws E_PVE_DOWN while /etc/pve is not mounted, because a missing corosync.conf proves nothing then. Throws
 * E_COMMAND_TIMEOUT if corosync is late, because that does not mean that the quorum is lost.
 */
export async function readMembership(reader: Reader, { isMember = false } = {}): Promise<Membership> {
  const [members, conf, names, early] = await Promise.all([
    readMembers(reader),
    reader.text(MASTER_CONF),
    reader.list("/etc/pve"),
    isMember && askQuorum(reader),
  ]);
  if (!members) throw pveDown(reader.name);
  if (conf === undefined) {
    // A single listing must show both that /etc/pve is mounted and that the file is absent.
    const isMissing = names.includes(".members") && !names.includes("corosync.conf");
    if (members.cluster || !isMissing) throw pveDown(reader.name);
    const [guests, running] = await Promise.all([countGuests(reader), countRunning(reader)]);
    return { kind: "standalone", guests, running };
  }
  const status = early === false ? await askQuorum(reader) : early;
  const cluster = await withPlannedAbsence(reader, describeCluster(conf, members, status));
  const provisional = await isProvisional(reader, cluster);
  // An unreadable record counts as an unfinished move, which blocks joins. An error would also block `recover`.
  const moving = names.includes(basename(LAN_RECORD)) && movingTo(await reader.text(LAN_RECORD));
  return validated(reader.name, {
    kind: "member",
    cluster: { ...cluster, provisional, ...(moving && { halfMoved: true }) },
  });
}

/**
 * Throws E_CLUSTER_CHANGED unless the cluster still has the nodes that a plan was made for. Call it under the lock and
 * before any change, because a host may have joined meanwhile, even under the name of a removed node.
 */
export async function assertSameNodes(reader: Reader, planned: readonly ClusterNode[]): Promise<void> {
  const membership = await readMembership(reader);
  const listOf = (members: readonly ClusterNode[]) =>
    members.map(({ name, link0 }) => `${name} (${link0})`).sort();
  const [before, now] = [planned, membership.kind === "member" ? membership.cluster.members : []].map(listOf);
  if (before?.join() === now?.join()) return;
  throw new UserError("E_CLUSTER_CHANGED", "the cluster's nodes have changed since the plan was made", {
    likely: `a node has joined or left in the meantime; the nodes are now: ${now?.join(", ") || "none"}`,
    fix: "nothing was changed; run the same command again",
  });
}

/** Validates what another host has reported, because its names end up in /etc/hosts and on the terminal. */
function validated(host: string, answer: unknown): Membership {
  const read = membershipJson.safeParse(answer);
  if (read.success) return read.data;
  const [issue] = read.error.issues;
  throw new UserError("E_COROSYNC_CONF", `the cluster configuration of ${host} is not valid`, {
    likely: `its ${issue?.path.join(" ") ?? "node list"}: ${issue?.message ?? "unknown"}`,
    fix: `check /etc/pve/corosync.conf on ${host}`,
  });
}

/**
 * Marks the nodes that are offline on purpose. None is while the others lack quorum. Neither is a node whose SSH server
 * answers, because it will not boot and therefore not fetch the newest corosync.conf.
 */
async function withPlannedAbsence(reader: Reader, cluster: ClusterStatus): Promise<ClusterStatus> {
  if (!cluster.quorate || cluster.members.every(({ online }) => online)) return cluster;
  const marks = parsePlannedAbsence((await reader.text(PLANNED_ABSENCE_FILE)) ?? "");
  const members = cluster.members.map(async (member) => {
    const mark = marks.find(({ link0 }) => link0 === member.link0);
    if (!mark || member.online) return member;
    const { stdout } = await reader.run([...TRY_PORTS, "3", member.link0, "22"], { timeoutMs: 15_000 });
    return unix(/^22 (silent|refused)$/m).test(stdout)
      ? { ...member, away: { catchesUp: mark.catchesUp } }
      : member;
  });
  return { ...cluster, members: await Promise.all(members) };
}

async function isProvisional(reader: Reader, { name, members }: ClusterStatus): Promise<boolean> {
  return members.length === 1 && (await isYoung(reader, name)) && (await countGuests(reader)) === 0;
}

function pveDown(host: string): UserError {
  return new UserError("E_PVE_DOWN", `/etc/pve is not available on ${host}`, {
    likely: "pve-cluster is restarting or stopped, or this is not a Proxmox VE host",
    fix: `try again in a few seconds; if it still fails, run tailmox doctor on ${host}`,
  });
}
