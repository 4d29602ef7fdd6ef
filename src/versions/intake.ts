/** Whether what a command brings to a node fits into its pools of either kind, what gives way, and what else the owner can do. */

import { dirname } from "node:path/posix";
import type { Cluster } from "../cluster/cluster.ts";
import { freeUpAdvice, poolTitle, RoomError, type SpaceNeed } from "../cluster/storages/space.ts";
import { UserError } from "../errors.ts";
import { counted, size, utcTime } from "../format.ts";
import { type Purpose, type Shortage, shortageOf } from "../space/decide.ts";
import { percentOf } from "../space/limits.ts";
import { formatSavedData, nameOf } from "../state/records/failovers.ts";
import { deletionCommand } from "../state/records/saved-space.ts";
import { driver } from "../storage/disks.ts";
import type { ShortPool, SpaceRequest } from "../storage/driver.ts";
import { SNAPSHOT_BYTES, type Usages } from "../storage-tools/pool.ts";
import { poolOf } from "../storage-tools/volume-names.ts";
import { readSavedSpace } from "./cost.ts";
import { readVersions } from "./list.ts";

export interface Intake extends SpaceRequest {
  readonly purpose: Extract<Purpose, "command" | "rescue" | "test" | "replica" | "backup">;
}

/** What the restore points in a volume's pool would free together. Measuring may take a while, so ask only a short pool. */
export async function freedByPoints(cluster: Cluster, node: string, dataset: string): Promise<number> {
  // No pool has that much, so the decision says what is still missing when everything has given way.
  const claim = { purpose: "replica", bytes: 1e15 } as const;
  const [lack] = await driver.planRoom(cluster, { node, ...claim, needs: [{ dataset, bytes: claim.bytes }] });
  const before = lack && shortageOf(lack.pool, claim);
  return before ? Math.max(0, before.missingBytes - lack.decision.shortage.missingBytes) : 0;
}

/** The usages once the restore points in the pools of these needs have given way. `known` remembers what was measured. */
export async function withoutPoints(
  cluster: Cluster,
  node: string,
  usages: Usages,
  needs: readonly SpaceNeed[],
  known = new Map<string, number>(),
): Promise<Usages> {
  const after = new Map(usages);
  for (const [pool, own] of Map.groupBy(needs, ({ dataset }) => poolOf(dataset))) {
    const freed = known.get(pool) ?? (await freedByPoints(cluster, node, own[0]?.dataset ?? pool));
    known.set(pool, freed);
    for (const name of new Set([pool, ...own.map(({ dataset }) => dirname(dataset))])) {
      const usage = usages.get(name);
      if (usage) after.set(name, { ...usage, used: usage.used - freed, available: usage.available + freed });
    }
  }
  return after;
}

/** What a refusal says besides the figures. */
export interface Wording {
  /** It completes "lacks 2 GB for". */
  readonly what: string;
  /** The command's own ways on, each as "ACTION: COMMAND". */
  readonly ways?: readonly string[];
  /** The saved data that the command uses, and whose deletion is therefore no way on. */
  readonly needed?: string | undefined;
}

/** Returns what the plan has to say about the points that give way. Throws E_COPY_ROOM if that would not be enough. */
export async function assertIntake(cluster: Cluster, intake: Intake, wording: Wording): Promise<string[]> {
  const lacks = await driver.planRoom(cluster, intake);
  await refuseWaiting(cluster, intake, lacks, wording);
  return formatGivingWay(intake.node, lacks);
}

/** Checks again, and deletes the points that give way. Throws E_COPY_ROOM. */
export async function makeIntake(cluster: Cluster, intake: Intake, wording: Wording): Promise<void> {
  const lacks = await driver.planRoom(cluster, intake);
  await refuseWaiting(cluster, intake, lacks, wording);
  if (lacks.length > 0) await refuseWaiting(cluster, intake, await driver.makeRoom(cluster, intake), wording);
}

async function refuseWaiting(
  cluster: Cluster,
  { node, purpose }: Intake,
  lacks: readonly ShortPool[],
  wording: Wording,
) {
  const lack = lacks.find(({ decision }) => decision.verdict === "wait");
  if (!lack) return;
  const { pool, decision } = lack;
  const { of, level, missingBytes }: Shortage = decision.shortage;
  const lacking = of === "data" ? `lacks ${size(missingBytes)}` : "has too little metadata left";
  const points =
    purpose === "test"
      ? "No restore point gives way to a test"
      : "Giving up restore points would not be enough";
  throw new RoomError({ node, pool: pool.name }, `${poolTitle(node, pool)} ${lacking} for ${wording.what}`, {
    likely: `a full pool stops its guests, so this must stay below ${percentOf(level, pool.totalBytes)} %. ${points}`,
    fix: await waysOn(cluster, node, pool.name, wording, missingBytes || undefined),
  });
}

const LISTED_SAVED = 10;

/** One way on each line. Saved data comes first, costliest first, because nothing but the owner ever deletes it. */
export async function waysOn(
  cluster: Cluster,
  node: string,
  pool: string,
  { ways = [], needed }: Omit<Wording, "what"> = {},
  missingBytes?: number,
): Promise<string> {
  const saved = await savedWays(cluster, node, pool, needed).catch((error: unknown) => {
    // The refusal matters more than this list.
    if (error instanceof UserError && error.code !== "E_INTERRUPTED") return [];
    throw error;
  });
  return [...saved, ...ways, freeUpAdvice(node, poolOf(pool), missingBytes)].join("\nOr ");
}

/** The sizes include what restore points share with the data, because those give way once it is gone. */
async function savedWays(cluster: Cluster, node: string, pool: string, needed: string | undefined) {
  const found = await readVersions(cluster, undefined, { only: node });
  const records = new Map(found.points.flatMap(({ saved }) => (saved ? [[nameOf(saved), saved]] : [])));
  return (await readSavedSpace(cluster, found, node, []))
    .flatMap(({ name, saved }) => (poolOf(name) === poolOf(pool) ? saved : []))
    .filter(({ record, keptBytes }) => record !== needed && keptBytes > SNAPSHOT_BYTES)
    .sort((a, b) => b.keptBytes - a.keptBytes)
    .slice(0, LISTED_SAVED)
    .flatMap(({ record, point, keptBytes }, index) => {
      const data = records.get(record);
      const files = index === 0 ? " (--keep-files DIR archives its changed files first)" : "";
      return data
        ? `permanently delete ${size(keptBytes)} of saved data, which is ${formatSavedData(data)}${files}: ${deletionCommand(data, point)}`
        : [];
    });
}

export function formatGivingWay(node: string, lacks: readonly ShortPool[]): string[] {
  return lacks.flatMap(({ pool, decision }) => {
    const start = `!! To make room, ${poolTitle(node, pool)}`;
    if (decision.verdict === "wait") return `${start} may give up all of its restore points.`;
    const guests = [...Map.groupBy(decision.first, ({ guest }) => guest)].map(([guest, own]) => {
      const newest = utcTime(Math.max(...own.map(({ timeMs }) => timeMs)));
      const isKept = own.some(({ kind }) => kind === "kept");
      return `${own.length} of guest ${guest} (up to ${newest} UTC${isKept ? ", with the one from before an unusual change" : ""})`;
    });
    return `${start} gives up ${counted(decision.first.length, "restore point")}: ${guests.join(", ")}.`;
  });
}
