import { UserError } from "../../errors.ts";
import { longTime, wrap } from "../../format.ts";
import { guestsProbe, replicasOf } from "../../health/index.ts";
import { type Gathered, gather } from "../../host/gather.ts";
import type { Cluster } from "../../pve/cluster.ts";
import { file } from "../../pve/node-probes.ts";
import type { ClusterConfig } from "../../pve/nodes.ts";
import { jobsOf } from "../../pve/replication/jobs.ts";
import { REPLICATION_STATE } from "../../pve/replication/state.ts";
import { initialSyncs, QUEUE_FILE, type SyncProgress } from "../../pve/state/initial-syncs.ts";
import { lastSyncMs } from "../../pve/zfs/names.ts";
import { readReplicatedGuest } from "./facts.ts";

/** A guest in the output of `tailmox replicate --json`. */
interface GuestRow {
  readonly guest: string;
  readonly name: string | null;
  readonly node: string;
  /** This is false if its node does not answer, in which case only its jobs are known. */
  readonly answered: boolean;
  /** Its unfinished initial syncs. */
  readonly firstCopies: readonly SyncProgress[];
  readonly replicas: readonly Replica[];
  readonly backup: RecoveryPoint | null;
}

interface Replica extends RecoveryPoint {
  readonly job: string;
  readonly enabled: boolean;
  /** This is present if only the replica's node could tell its age, and that node does not answer. */
  readonly answered?: false;
}

interface RecoveryPoint {
  /** The node of a replica, or the storage of a backup. */
  readonly place: string;
  /** When the last good one was made, in seconds since 1970. It is null if that is not known. */
  readonly time: number | null;
  /** Whether the last attempt failed. */
  readonly failed: boolean;
}

export async function listReplicas(cluster: Cluster): Promise<GuestRow[]> {
  const config = await cluster.config();
  const asked = [...new Set([cluster.here.name, ...config.members.keys()])].map(async (name) => {
    const host = await cluster.node(name).catch(() => undefined);
    const probes = {
      copies: file(REPLICATION_STATE),
      firstCopies: file(QUEUE_FILE),
      guests: guestsProbe(name),
    };
    const gathered = host && (await gather(host, probes, 20_000));
    return gathered?.late.size === 0 ? [[name, gathered] as const] : [];
  });
  const rows = rowsOf(config, new Map((await Promise.all(asked)).flat()));
  return Promise.all(rows.map((row) => withTimesFromZfs(cluster, config, row)));
}

/** After a failover, the guest's new node has no record of its replicas, but their snapshots tell how old they are. */
async function withTimesFromZfs(cluster: Cluster, config: ClusterConfig, row: GuestRow): Promise<GuestRow> {
  const replicas = row.replicas.map(async (replica) => {
    if (replica.time !== null || row.firstCopies.some(({ target }) => target === replica.place))
      return replica;
    try {
      const { volumes } = await readReplicatedGuest(config, { guest: row.guest, target: replica.place });
      const names = volumes.map(({ dataset }) => dataset);
      const found = await (await cluster.node(replica.place)).zfs.datasets(names);
      return {
        ...replica,
        time: Math.max(...names.map((name) => lastSyncMs(found.get(name)))) / 1000 || null,
      };
    } catch (error) {
      if (!(error instanceof UserError)) throw error;
      return error.code === "E_MEMBER_UNREACHED" ? { ...replica, answered: false as const } : replica;
    }
  });
  return { ...row, replicas: await Promise.all(replicas) };
}

export function rowsOf(
  { homes, jobs }: Pick<ClusterConfig, "homes" | "jobs">,
  members: ReadonlyMap<string, Pick<Gathered, "answers" | "clockMs">>,
): GuestRow[] {
  const { copies, notSaved } = replicasOf(members);
  const queued = [...members].flatMap(([node, { answers, clockMs }]) =>
    initialSyncs(answers.get("firstCopies")?.stdout ?? "", clockMs).map((sync) => ({ node, sync })),
  );
  // A guest that was deleted keeps its row for as long as it is queued.
  const guests = new Map([...queued.map(({ node, sync }) => [sync.guest, node] as const), ...homes]);
  const rows = [...guests].map(([guest, node]): GuestRow => {
    const own = copies.filter((one) => one.guest === guest && one.node === node);
    const backup = own.find(({ kind }) => kind === "backup");
    const replicas = jobsOf({ jobs, homes }, guest).map(({ id, target, isEnabled }) => {
      const { time = null, ok = true } =
        own.find((one) => one.kind === "replica" && one.place === target) ?? {};
      return { place: target, time, failed: !ok, job: id, enabled: isEnabled };
    });
    return {
      guest,
      name: (backup ?? notSaved.find((one) => one.guest === guest))?.name ?? null,
      node,
      answered: members.has(node),
      firstCopies: queued.map(({ sync }) => sync).filter((sync) => sync.guest === guest),
      replicas,
      backup: backup ? { place: backup.place, time: backup.time, failed: !backup.ok } : null,
    };
  });
  return rows.sort((a, b) => Number(a.guest) - Number(b.guest));
}

export function listLines(rows: readonly GuestRow[], nowMs: number): string[] {
  if (rows.length === 0) return ["There are no guests."];
  const table = [
    { guest: "guest", node: "node", lines: ["replicas and backups"] },
    ...rows.map((row) => ({
      guest: `${row.guest} ${row.name ?? ""}`.slice(0, 24),
      node: row.node,
      lines: describeGuest(row, nowMs),
    })),
  ];
  const width = (column: "guest" | "node") => 2 + Math.max(...table.map((row) => row[column].length));
  const body = table.flatMap(({ guest, node, lines }) => {
    const head = `  ${guest.padEnd(width("guest"))}${node.padEnd(width("node"))}`;
    const blank = " ".repeat(head.length);
    return lines.flatMap((one, index) => wrap(one, index === 0 ? head : blank, `${blank}  `));
  });
  const replicated = rows.filter(({ replicas }) => replicas.some(({ time }) => time !== null)).length;
  const unknown = rows.filter(({ answered }) => !answered).length;
  const hasNone = rows.some((row) => row.answered && row.replicas.length + row.firstCopies.length === 0);
  return [
    `Guests with a replica on another node: ${replicated} of ${rows.length}${unknown > 0 ? ` (${unknown} unknown)` : ""}`,
    "",
    ...body,
    ...(hasNone ? ["", "To replicate a guest: tailmox replicate VMID NODE"] : []),
  ];
}

function describeGuest(
  { node, answered, firstCopies: syncs, replicas, backup }: GuestRow,
  nowMs: number,
): string[] {
  if (!answered)
    return [`unknown: ${node} is unreachable`, ...replicas.map(({ place, job }) => `${place}: job ${job}`)];
  const age = ({ time, failed }: RecoveryPoint, none: string) =>
    `${time === null ? none : `${longTime(nowMs - time * 1000)} old`}${failed ? "; the last attempt failed" : ""}`;
  const lines = [
    ...syncs.flatMap(({ target, words, fix }) => [
      `${target}: initial sync, ${words}`,
      ...(fix ? [`Fix: ${fix}`] : []),
    ]),
    ...replicas
      .filter(({ place, time }) => time !== null || !syncs.some(({ target }) => target === place))
      .map(
        (one) =>
          `${one.place}: ${age(one, one.answered === false ? "age unknown, the node is unreachable" : "not synced yet")}${one.enabled ? "" : `; job ${one.job} is disabled`}`,
      ),
    ...(backup ? [`backup${backup.place && ` on ${backup.place}`}: ${age(backup, "age unknown")}`] : []),
  ];
  return lines.length > 0 ? lines : ["none"];
}
