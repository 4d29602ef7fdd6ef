/** Reads what `tailmox replicate` lists. It needs neither quorum nor the guests' own nodes. */

import type { Cluster } from "../cluster/cluster.ts";
import { readClusterFacts } from "../cluster/guests/cluster-facts.ts";
import type { InspectedCluster } from "../cluster/inspection/inspected.ts";
import { file } from "../cluster/inspection/node-probes.ts";
import { failoverTarget } from "../cluster/sites/arguments.ts";
import type { Absent } from "../cluster/sites/layout.ts";
import type { Sites } from "../cluster/sites/sites.ts";
import { withNewServers } from "../cluster/storages/observe.ts";
import {
  assessProtection,
  causeOf,
  diagnose,
  type Figures,
  figuresOf,
  type GuestFacts,
  type GuestProtection,
  ifSitesAreLost,
  type ProtectionReport,
  protectionReport,
  type SitesReport,
  sitesReport,
} from "../health/index.ts";
import { clock } from "../host/clock.ts";
import { gather } from "../host/gather.ts";
import type { Reader } from "../host/host.ts";
import { usableState } from "../host/state-file.ts";
import { guestsProbe, replicasOf } from "../monitor/index.ts";
import { parseNodeFacts, ROOM_PROBES, readNodeFacts } from "../placement/node-facts.ts";
import { isReplicated, volumesOf } from "../pve/guests/config.ts";
import { type GuestSetup, readSetups } from "../pve/guests/guest.ts";
import { isShared } from "../pve/guests/storage.ts";
import { isSameReplica, jobsOf } from "../pve/replication/jobs.ts";
import { nodeOutOfSpace, REPLICATION_STATE, SPACE_ERRORS_PROBE } from "../pve/replication/state.ts";
import { THIN_STATES_PROBE } from "../pve/replication/thin-state.ts";
import { guestsOf } from "../state/problem.ts";
import { FAILOVERS_FILE, FAILOVERS_STATE } from "../state/records/failover-format.ts";
import { isOpen } from "../state/records/failovers.ts";
import { initialSyncs, QUEUE_FILE, type SyncProgress } from "../state/records/initial-syncs.ts";
import { thinFactsOf } from "../storage/probed.ts";
import { withoutRestorePoints } from "../versions/backup-room.ts";
import { readBackups } from "../versions/backups.ts";
import { isClone } from "../versions/clone-config.ts";
import { type History, readHistories } from "./history.ts";

/** A guest in the output of `tailmox replicate --json`. */
export interface GuestRow {
  readonly guest: string;
  readonly name: string | null;
  readonly node: string;
  /** This is false if its node does not answer, in which case failed runs and initial syncs are not known. */
  readonly answered: boolean;
  /** The argument of `tailmox failover` if its node does not answer: the node, or its site if all of that is down. */
  readonly failover?: string;
  /** Its unfinished initial syncs. */
  readonly firstCopies: readonly SyncProgress[];
  readonly replicas: readonly Replica[];
  /** Its last backup, and whether the last attempt has failed. */
  readonly backup: RecoveryPoint | null;
  /** What happens if its node fails. It is null for a template, and for a deleted guest that is still queued. */
  readonly protection: ProtectionReport | null;
  /** Its scheduled restore points. It is missing for a deleted guest. */
  readonly history?: History | undefined;
}

interface Replica extends RecoveryPoint {
  readonly job: string;
  readonly enabled: boolean;
  /** This is present if only the replica's node could tell its age, and that node does not answer. */
  readonly answered?: false;
  /** This is present while the job must stay disabled, because a failover has yet to save the changes on that node. */
  readonly paused?: true;
  /** The node that had no space for the last run, if that is why it failed. */
  readonly outOfSpace?: string;
  /** Why the last run has failed, and what `status` advises about that. */
  readonly error?: string;
  readonly fix?: string;
}

interface RecoveryPoint {
  /** The node of a replica, or the storage of a backup. */
  readonly place: string;
  /** When the last good one was made, in seconds since 1970. It is null if that is not known. */
  readonly time: number | null;
  /** Whether the last attempt failed. */
  readonly failed: boolean;
}

interface ReplicaList {
  readonly guests: GuestRow[];
  readonly sites: SitesReport;
}

/** The rows lack their `history`, which takes another listing on each node. */
export async function listReplicas(cluster: Cluster): Promise<GuestRow[]> {
  return (await readList(cluster, { withHistory: false })).guests;
}

export function listWithSites(cluster: Cluster): Promise<ReplicaList> {
  return readList(cluster, { withHistory: false });
}

export async function readGuestFacts(cluster: Cluster): Promise<GuestFacts> {
  return (await readList(cluster, { withHistory: false })).known;
}

/** The `result` of `tailmox replicate --json`. `figures` is the verdict of `status`, or null outside a cluster. */
export async function readReplicaList(
  cluster: Cluster,
): Promise<ReplicaList & { readonly figures: Pick<Figures, "summary" | "guests"> | null }> {
  const [{ known, ...list }, inspection] = await Promise.all([
    readList(cluster, { withHistory: true }),
    cluster.inspect({ withinMs: INSPECT_MS }),
  ]);
  const figures = inspection && figuresOf(inspection.facts, known, clock.now());
  return {
    ...list,
    guests: inspection ? withFailures(list.guests, inspection.facts) : list.guests,
    figures: figures ? { summary: figures.summary, guests: figures.guests } : null,
  };
}

function withFailures(rows: GuestRow[], facts: InspectedCluster): GuestRow[] {
  if (!rows.some(({ replicas }) => replicas.some(({ failed }) => failed))) return rows;
  const findings = diagnose(facts);
  return rows.map((row) => {
    const { failedCopies = [] } = facts.members.find(({ name }) => name === row.node) ?? {};
    const replicas = row.replicas.map((replica) => {
      const { place: target } = replica;
      const run = failedCopies.find((one) => isSameReplica(one, { guest: row.guest, target }));
      if (!run || !replica.failed) return replica;
      const own = findings.find(
        (one) =>
          one.id === "replication" && guestsOf(one).includes(row.guest) && one.dependsOn?.includes(target),
      );
      // Nothing can be done about the job while its target is away.
      const fix = causeOf(target, findings)
        ? `bring ${target} back online; tailmox status says how`
        : own?.fix;
      return { ...replica, ...(run.error && { error: run.error }), ...(fix && { fix }) };
    });
    return { ...row, replicas };
  });
}

const INSPECT_MS = 8_000;

async function readList(
  cluster: Cluster,
  { withHistory }: { readonly withHistory: boolean },
): Promise<ReplicaList & { readonly known: GuestFacts }> {
  const [config, sites] = await Promise.all([cluster.config(), cluster.sites()]);
  const [stored, guests, failovers, reached] = await Promise.all([
    readClusterFacts(cluster.here),
    readSetups(config, config.homes.keys()),
    cluster.here
      .text(FAILOVERS_FILE)
      .then((text) => usableState(FAILOVERS_STATE, text)?.records.filter(isOpen) ?? []),
    cluster.tryNodes([...new Set([cluster.here.name, ...config.members.keys()])]),
  ]);
  const hosts = new Map<string, Reader>(
    [...reached].flatMap(([name, one]) => (one.kind === "host" ? [[name, one.host] as const] : [])),
  );
  const readLogs = async ([name, host]: readonly [string, Reader]) => {
    const probes = {
      copies: file(REPLICATION_STATE),
      thinCopies: THIN_STATES_PROBE,
      firstCopies: file(QUEUE_FILE),
      guests: guestsProbe(name),
      spaceErrors: SPACE_ERRORS_PROBE,
    };
    const gathered = await gather(host, probes, 20_000);
    return gathered?.late.size === 0 ? [[name, gathered] as const] : [];
  };
  const readFacts = (name: string) => {
    const host = hosts.get(name);
    const foreign = guests.filter(({ home }) => home !== name);
    return host ? readNodeFacts(host, foreign, ROOM_PROBES) : parseNodeFacts(name, new Map());
  };
  const [absent, facts, logs, nodes, histories] = await Promise.all([
    sites.all.length > 1 ? readAbsent(cluster) : {},
    withNewServers(stored, [...hosts.values()]),
    Promise.all([...hosts].map(readLogs)).then((all) => new Map(all.flat())),
    Promise.all([...reached.keys()].map(readFacts)),
    withHistory ? readHistories(config, guests, hosts) : undefined,
  ]);
  const assessed = await withBackups({ cluster: facts, guests, nodes }, sites, hosts, cluster);
  const protections = protectionsOf(assessed);
  const { copies } = replicasOf(logs, facts);
  const queued = [...logs].flatMap(([node, { answers, clockMs }]) =>
    initialSyncs(answers.get("firstCopies")?.stdout ?? "", clockMs).map((sync) => ({ node, sync })),
  );
  // A guest that was deleted keeps its row for as long as it is queued.
  const homes = new Map([...queued.map(({ node, sync }) => [sync.guest, node] as const), ...config.homes]);
  for (const { id } of guests.filter(isClone)) homes.delete(id);
  const rows = [...homes].map(([id, node]): GuestRow => {
    const guest = guests.find((one) => one.id === id);
    const own = copies.filter((one) => one.guest === id && one.node === node);
    const backup = own.find(({ kind }) => kind === "backup");
    const spaceErrors = logs.get(node)?.answers.get("spaceErrors")?.stdout ?? "";
    const replicas = jobsOf(config, id).map((entry): Replica => {
      const { id: job, target, isEnabled: enabled } = entry;
      const outOfSpace = nodeOutOfSpace(spaceErrors, entry);
      const { time = null, ok = true } =
        own.find((one) => one.kind === "replica" && one.place === target) ?? {};
      const isPaused = failovers.some((one) => one.guest === id && one.fromNode === target);
      const replica = {
        place: target,
        time,
        failed: !ok,
        job,
        enabled,
        ...(!ok && outOfSpace !== undefined && { outOfSpace }),
        ...(isPaused && { paused: true as const }),
      };
      const there = nodes.find(({ name }) => name === target);
      const datasets =
        there &&
        (entry.kind === "thin"
          ? thinFactsOf(facts.storages, there, guest && [guest])?.replicas
          : there.datasets);
      if (guest && datasets) return { ...replica, time: lastSync(guest, datasets) };
      return time === null ? { ...replica, answered: false } : replica;
    });
    const assessment = protections.find((one) => one.guest === guest)?.assessment;
    return {
      guest: id,
      name: guest?.name ?? null,
      node,
      answered: logs.has(node),
      ...(!logs.has(node) && { failover: failoverTarget(sites, node, (name) => !hosts.has(name)) }),
      firstCopies: queued.map(({ sync }) => sync).filter((sync) => sync.guest === id),
      replicas,
      backup: backup ? { place: backup.place, time: backup.time, failed: !backup.ok } : null,
      protection: assessment ? protectionReport(assessment, clock.now()) : null,
      ...(histories && { history: histories.get(id) }),
    };
  });
  return {
    guests: rows.sort((a, b) => Number(a.guest) - Number(b.guest)),
    sites: sitesReport({ sites, absent, guests: assessed }, clock.now()),
    known: assessed,
  };
}

/** The list must also work while corosync does not, and then goes by the configured votes. */
async function readAbsent(cluster: Cluster): Promise<Absent> {
  const status = await cluster.status().catch(() => undefined);
  if (!status?.presentVotes) return {};
  const ofNodes = status.members.reduce((sum, { online, votes }) => sum + (online ? votes : 0), 0);
  return {
    nodes: status.members.filter(({ online }) => !online).map(({ name }) => name),
    qdevice: status.presentVotes <= ofNodes,
  };
}

/** The replica's own snapshots decide, because the guest's node may be down, or new to the guest after a failover. */
function lastSync(
  guest: GuestSetup,
  datasets: ReadonlyMap<string, { readonly syncedMs: number }>,
): number | null {
  const slots = volumesOf(guest).flatMap((volume) => (isReplicated(volume) ? volume.slot : []));
  const times = guest.disks.flatMap(
    ({ slot, dataset = "" }) => (slots.includes(slot) && datasets.get(dataset)?.syncedMs) || [],
  );
  return times.length > 0 ? Math.min(...times) / 1000 : null;
}

/** Looking for a backup takes seconds, so it is done only for the guests that would need one. */
async function withBackups(
  facts: GuestFacts,
  sites: Sites,
  hosts: ReadonlyMap<string, Reader>,
  reached: Cluster,
): Promise<Required<GuestFacts>> {
  const { cluster, guests, nodes } = facts;
  const ofSites = ifSitesAreLost(sites, facts);
  const needingBackup = [...assessProtection(cluster, guests, nodes), ...ofSites].flatMap(
    ({ guest, assessment }) => (assessment.source.kind === "none" ? guest : []),
  );
  const backups = await readBackups([...hosts.values()], cluster.storages, [...new Set(needingBackup)], {
    onEveryStorage: true,
    ...withoutRestorePoints(reached),
  });
  return { ...facts, backups };
}

function protectionsOf({ cluster, guests, nodes, backups }: Required<GuestFacts>): GuestProtection[] {
  return assessProtection(cluster, guests, nodes, { backups }).map(({ guest, assessment }) => {
    const own = backups.get(guest.home)?.newest.get(guest.id);
    if (assessment.source.kind !== "none" || !own || isShared(own.storage)) return { guest, assessment };
    const warning = `its only backup is on ${guest.home} itself, and is lost with that node`;
    return { guest, assessment: { ...assessment, remarks: [...assessment.remarks, warning] } };
  });
}
