import { UserError } from "../../errors.ts";
import { size } from "../../format.ts";
import type { Host } from "../../host/host.ts";
import type { Plan, Step } from "../../host/step.ts";
import type { ClusterConfig } from "../../pve/nodes.ts";
import { addressOf, ownerOf, reach, readClusterConfig } from "../../pve/nodes.ts";
import type { InitialSync } from "../../pve/state/initial-syncs.ts";
import {
  change,
  type Dataset,
  type Datasets,
  endReceiver,
  readDatasets,
  type Snapshot,
} from "../../pve/zfs/zfs.ts";
import { commonSnapshot, isUnchangedReplica } from "./compare.ts";
import { isSame, jobOf, type Pair, readGuest } from "./facts.ts";
import { editQueue, readQueue, union } from "./queue.ts";
import { dropPart, dropSnapshots, ownPrefix, release } from "./snapshots.ts";

/** All that there is of one copy. */
interface Ending extends Pair {
  readonly source: Host;
  readonly queued: InitialSync | undefined;
  readonly job: string | undefined;
  readonly datasets: readonly string[];
}

/** Ends first copies and jobs, and deletes the copies unless `keep`, which does not need the target. Changes nothing. */
export async function planStop(
  cluster: ClusterConfig,
  guests: readonly string[] | "all",
  target: string,
  keep: boolean,
): Promise<Plan> {
  addressOf(cluster, target);
  const endings = await findEndings(cluster, guests, target);
  const running = endings.filter(({ queued, job }) => queued || job);
  if (keep) {
    const kept =
      `The replica stays on ${target}, but is no longer updated. ` +
      "The guest keeps the snapshot from which replication could resume; " +
      "that snapshot grows over time and blocks a rollback. --remove without --keep deletes both.";
    return {
      title: "Plan",
      steps: running.map((one) => stopStep(one, "", () => releaseAll(one))),
      losses: running.length > 0 ? [kept] : [],
    };
  }
  const host = await reach(cluster, target);
  const steps: Step[] = [];
  const losses: string[] = [];
  const all = endings.flatMap(({ datasets }) => datasets);
  for (const ending of endings) {
    const { copies, others, onSource, onTarget } = await sortOut(cluster, ending, host);
    assertNoClones(ending, copies, onTarget, all);
    losses.push(
      ...others.map(
        ({ name }) => `!! ${name} stays on ${target}: it may contain data that exists only there.`,
      ),
    );
    const isOurs = ({ name }: Snapshot) => name.startsWith(ownPrefix(target));
    const hasSnapshots = ending.datasets.some((name) => onSource.get(name)?.snapshots.some(isOurs));
    if (copies.length === 0 && !hasSnapshots && !running.includes(ending)) continue;
    const names = copies.map(({ name, used }) => `${name} (${size(used)})`).join(", ");
    const step = stopStep(ending, `, and delete its replica there${names && `: ${names}`}`, () =>
      deleteCopy(cluster.here, ending, host),
    );
    // Clones before their templates.
    if (copies.some(({ origin }) => origin !== undefined)) steps.unshift(step);
    else steps.push(step);
  }
  if (steps.length > 0)
    losses.push("Replicating again would need a new initial sync. Add --keep to keep the replica.");
  return { title: "Plan", steps, losses };
}

async function findEndings(
  cluster: ClusterConfig,
  guests: readonly string[] | "all",
  target: string,
): Promise<Ending[]> {
  // A first copy stays in the queue of its host when the guest moves away or is deleted.
  const queues = [...cluster.members.keys()]
    .filter((name) => name !== target)
    .map(async (name) => {
      const source = await reach(cluster, name).catch(() => undefined);
      return source ? (await readQueue(source)).map((queued) => ({ source, queued })) : [];
    });
  const queue = (await Promise.all(queues)).flat().filter(({ queued }) => queued.target === target);
  const withJobs = [...cluster.homes.keys()].filter((guest) => jobOf(cluster, { guest, target }));
  const endings: Ending[] = [];
  for (const guest of guests === "all"
    ? union(
        withJobs,
        queue.map(({ queued }) => queued.guest),
      )
    : new Set(guests)) {
    const pair = { guest, target };
    const { queued, source = await reach(cluster, ownerOf(cluster, guest)) } =
      queue.find((one) => isSame(one.queued, pair)) ?? {};
    const job = jobOf(cluster, pair)?.id;
    const volumes = queued && !job ? [] : (await readGuest(cluster, pair)).volumes;
    const datasets = union(
      queued?.datasets ?? [],
      volumes.map(({ dataset }) => dataset),
    );
    endings.push({ ...pair, source, queued, job, datasets });
  }
  return endings;
}

/** Which datasets on the target may be deleted. */
async function sortOut({ homes }: ClusterConfig, { guest, source, queued, datasets }: Ending, target: Host) {
  const [onSource, onTarget] = await Promise.all([
    readDatasets(source, datasets),
    readDatasets(target, datasets),
  ]);
  const wasSent = ({ guid }: Snapshot) => queued?.sent.includes(guid) ?? false;
  const isCopy = (there: Dataset) =>
    // Of a guest that is there now, whatever can be opened may be its disk.
    (homes.get(guest) !== target.name || there.snapshots.length === 0) &&
    isUnchangedReplica(onSource.get(there.name), there, wasSent);
  const found = datasets.flatMap((name) => onTarget.get(name) ?? []);
  return { copies: found.filter(isCopy), others: found.filter((one) => !isCopy(one)), onSource, onTarget };
}

function assertNoClones(
  { guest, target }: Pair,
  copies: readonly Dataset[],
  onTarget: Datasets,
  going: readonly string[],
): void {
  for (const { name, origin } of onTarget.values()) {
    if (going.includes(name) || !copies.some((copy) => origin?.startsWith(`${copy.name}@`))) continue;
    const isKept = name.includes("/kept-");
    throw new UserError(
      "E_COPY_IN_THE_WAY",
      `${name} on ${target} depends on the replica of guest ${guest}`,
      {
        likely: isKept
          ? "it contains unreplicated changes that were saved after a failover"
          : "it is a linked clone of that guest",
        fix: `add --keep; or ${isKept ? `permanently delete those unreplicated changes, which exist nowhere else: tailmox failover --unreplicated ${guest} --delete` : "remove the clone's replication too, which deletes its replica"}`,
      },
    );
  }
}

function stopStep(ending: Ending, words: string, cleanUp: () => Promise<string>): Step {
  const { guest, target, source, queued, job } = ending;
  const end = async () => {
    // Read anew: the service may have made one since the plan.
    const now = jobOf(await readClusterConfig(source), ending);
    if (now) {
      // The entry alone: Proxmox's own removal deletes whatever has the disks' names, and later.
      await change(source, ["pvesr", "delete", now.id, "--force", "1"]);
      // A run that is under way holds this lock.
      await change(source, ["mkdir", "-p", LOCKS]);
      await change(source, ["flock", `${LOCKS}/pve-migrate-${guest}`, "true"]);
    }
    return cleanUp();
  };
  return {
    name: `guest ${guest}`,
    title: `stop replicating guest ${guest} to ${target}${job ? ` (job ${job})` : ""}${words}`,
    usually: "usually 10 s",
    check: async () => false,
    do: async () => {
      if (!queued) return end();
      let result = "";
      await editQueue(source, async (copies) => {
        result = await end();
        return copies.filter((one) => !isSame(one, ending));
      });
      return result;
    },
  };
}

const LOCKS = "/var/lock/pve-manager";

async function releaseAll({ source, target, datasets }: Ending): Promise<string> {
  const found = await readDatasets(source, datasets);
  for (const dataset of datasets) {
    const own = found.get(dataset)?.snapshots.filter(({ name }) => name.startsWith(ownPrefix(target))) ?? [];
    for (const snapshot of own) await release(source, dataset, snapshot);
  }
  return `stopped; the replica stays on ${target}`;
}

async function deleteCopy(here: Host, ending: Ending, target: Host): Promise<string> {
  const { source, datasets } = ending;
  for (const dataset of datasets) await endReceiver(target, dataset);
  const cluster = await readClusterConfig(here);
  const { copies, others, onSource } = await sortOut(cluster, ending, target);
  const prefixes = [ownPrefix(target.name), ...(ending.job ? [`__replicate_${ending.job}_`] : [])];
  for (const there of copies) {
    // After --keep only the common snapshot still names the job.
    const volume = onSource.get(there.name);
    const [prefix, job] =
      /^__replicate_(\d+-\d+)_/.exec((volume && commonSnapshot(volume, there)?.name) ?? "") ?? [];
    if (prefix && !cluster.jobs.some(({ id }) => id === job)) prefixes.push(prefix);
    await dropPart(target, there);
    if (there.snapshots.length > 0) await change(target, ["zfs", "destroy", "-r", there.name]);
  }
  await dropSnapshots(source, datasets, prefixes);
  const left = others.map(({ name }) => name).join(", ");
  return left === "" ? `deleted the replica on ${target.name}` : `stopped; ${left} stays on ${target.name}`;
}
