import { UserError } from "../../errors.ts";
import { longTime, wrap } from "../../format.ts";
import { guestsProbe, replicasOf } from "../../health/monitor/guests.ts";
import { type Gathered, gather } from "../../host/gather.ts";
import { isOn } from "../../pve/files/section-file.ts";
import type { ClusterConfig } from "../../pve/nodes.ts";
import { reach } from "../../pve/nodes.ts";
import { file } from "../../pve/probes.ts";
import { REPLICATION_STATE } from "../../pve/replication/state.ts";
import { targetOf } from "../../pve/state/failovers.ts";
import { initialSyncs, QUEUE_FILE, type SyncProgress } from "../../pve/state/initial-syncs.ts";
import { readDatasets } from "../../pve/zfs/zfs.ts";
import { lastSyncMs } from "./compare.ts";
import { readGuest } from "./facts.ts";

/** A guest as `tailmox copy --json` has it. Times are seconds since 1970, of the last good one; null for none known. */
interface GuestRow {
  readonly guest: string;
  readonly name: string | null;
  readonly node: string;
  /** False where its host does not answer: then only the jobs are known. */
  readonly answered: boolean;
  readonly firstCopies: readonly SyncProgress[];
  readonly replicas: readonly Replica[];
  readonly backup: Kept | null;
}

interface Replica extends Kept {
  readonly job: string;
  readonly enabled: boolean;
  /** Present where only the replica's node could tell its age, and does not answer. */
  readonly answered?: false;
}

interface Kept {
  readonly place: string;
  readonly time: number | null;
  /** The last try did. */
  readonly failed: boolean;
}

export async function listCopies(cluster: ClusterConfig): Promise<GuestRow[]> {
  const asked = [...new Set([cluster.here.name, ...cluster.members.keys()])].map(async (name) => {
    const host = await reach(cluster, name).catch(() => undefined);
    const probes = {
      copies: file(REPLICATION_STATE),
      firstCopies: file(QUEUE_FILE),
      guests: guestsProbe(name),
    };
    const gathered = host && (await gather(host, probes, 20_000));
    return gathered?.late.size === 0 ? [[name, gathered] as const] : [];
  });
  const rows = rowsOf(cluster, new Map((await Promise.all(asked)).flat()));
  return Promise.all(rows.map((row) => withTimesFromZfs(cluster, row)));
}

/** After a failover the guest's new node knows nothing of its replicas, but their snapshots tell how old they are. */
async function withTimesFromZfs(cluster: ClusterConfig, row: GuestRow): Promise<GuestRow> {
  const replicas = row.replicas.map(async (replica) => {
    if (replica.time !== null || row.firstCopies.some(({ target }) => target === replica.place))
      return replica;
    try {
      const { volumes } = await readGuest(cluster, { guest: row.guest, target: replica.place });
      const names = volumes.map(({ dataset }) => dataset);
      const found = await readDatasets(await reach(cluster, replica.place), names);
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
    initialSyncs(answers.get("firstCopies")?.stdout ?? "", clockMs).map((copy) => ({ node, copy })),
  );
  // A guest that was deleted keeps its row for as long as it is queued.
  const guests = new Map([...queued.map(({ node, copy }) => [copy.guest, node] as const), ...homes]);
  const rows = [...guests].map(([guest, node]): GuestRow => {
    const own = copies.filter((one) => one.guest === guest && one.node === node);
    const backup = own.find(({ kind }) => kind === "backup");
    const replicas = jobs
      .filter(({ id }) => id.startsWith(`${guest}-`))
      .map((job) => {
        const place = targetOf(job, node);
        const { time = null, ok = true } =
          own.find((one) => one.kind === "replica" && one.place === place) ?? {};
        return { place, time, failed: !ok, job: job.id, enabled: !isOn(job, "disable") };
      });
    return {
      guest,
      name: (backup ?? notSaved.find((one) => one.guest === guest))?.name ?? null,
      node,
      answered: members.has(node),
      firstCopies: queued.map(({ copy }) => copy).filter((copy) => copy.guest === guest),
      replicas,
      backup: backup ? { place: backup.place, time: backup.time, failed: !backup.ok } : null,
    };
  });
  return rows.sort((a, b) => Number(a.guest) - Number(b.guest));
}

export function listLines(rows: readonly GuestRow[], nowMs: number): string[] {
  if (rows.length === 0) return ["There are no guests."];
  const table = [
    { guest: "guest", node: "node", words: ["replicas and backups"] },
    ...rows.map((row) => ({
      guest: `${row.guest} ${row.name ?? ""}`.slice(0, 24),
      node: row.node,
      words: copyWords(row, nowMs),
    })),
  ];
  const width = (column: "guest" | "node") => 2 + Math.max(...table.map((row) => row[column].length));
  const lines = table.flatMap(({ guest, node, words }) => {
    const head = `  ${guest.padEnd(width("guest"))}${node.padEnd(width("node"))}`;
    const blank = " ".repeat(head.length);
    return words.flatMap((one, place) => wrap(one, place === 0 ? head : blank, `${blank}  `));
  });
  const copied = rows.filter(({ replicas }) => replicas.some(({ time }) => time !== null)).length;
  const unknown = rows.filter(({ answered }) => !answered).length;
  const hasNone = rows.some((row) => row.answered && row.replicas.length + row.firstCopies.length === 0);
  return [
    `Guests with a replica on another node: ${copied} of ${rows.length}${unknown > 0 ? ` (${unknown} unknown)` : ""}`,
    "",
    ...lines,
    ...(hasNone ? ["", "To replicate a guest: tailmox replicate VMID NODE"] : []),
  ];
}

function copyWords(
  { node, answered, firstCopies: first, replicas, backup }: GuestRow,
  nowMs: number,
): string[] {
  if (!answered)
    return [`unknown: ${node} is unreachable`, ...replicas.map(({ place, job }) => `${place}: job ${job}`)];
  const age = ({ time, failed }: Kept, none: string) =>
    `${time === null ? none : `${longTime(nowMs - time * 1000)} old`}${failed ? "; the last attempt failed" : ""}`;
  const words = [
    ...first.flatMap(({ target, words, fix }) => [
      `${target}: initial sync, ${words}`,
      ...(fix ? [`Fix: ${fix}`] : []),
    ]),
    ...replicas
      .filter(({ place, time }) => time !== null || !first.some(({ target }) => target === place))
      .map(
        (one) =>
          `${one.place}: ${age(one, one.answered === false ? "age unknown, the node is unreachable" : "not synced yet")}${one.enabled ? "" : `; job ${one.job} is disabled`}`,
      ),
    ...(backup ? [`backup${backup.place && ` on ${backup.place}`}: ${age(backup, "age unknown")}`] : []),
  ];
  return words.length > 0 ? words : ["none"];
}
