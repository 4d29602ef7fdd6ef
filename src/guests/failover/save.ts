import { basename, dirname } from "node:path/posix";
import type { Host, Reader } from "../../host/host.ts";
import { type Section, setting } from "../../pve/files/section-file.ts";
import type { ClusterConfig, PveNode } from "../../pve/nodes.ts";
import { type Failover, nameOf } from "../../pve/state/failovers.ts";
import {
  change,
  type Dataset,
  type Datasets,
  endReceiver,
  failure,
  readDatasets,
  receiver,
  type Snapshot,
  streamSize,
} from "../../pve/zfs/zfs.ts";
import {
  commonSnapshot,
  extraSnapshots,
  missingStreams,
  runTime,
  writtenSince,
} from "../replication/compare.ts";
import { feed, outputOf, paced } from "../replication/pipe.ts";
import { assertCapacity } from "../replication/refusals.ts";
import { dropPart } from "../replication/snapshots.ts";
import { isPin, isPinned, readFlushed, readKept, readVolumes, type Scope } from "./pins.ts";
import { isCloudInit, isOfJob, mustSetAside } from "./unreplicated.ts";

/** The end of its journal before this boot; else the time of the takeover. */
export async function lastSignOfLife(
  lost: Reader,
  { copiedMs, takenMs }: Pick<Failover, "copiedMs" | "takenMs">,
): Promise<number> {
  const { stdout } = await lost.run([
    "journalctl",
    "--no-pager",
    "-q",
    "-b",
    "-1",
    "-n",
    "1",
    "-o",
    "short-unix",
  ]);
  const ms = Number.parseInt(stdout, 10) * 1000;
  return ms >= copiedMs ? ms : takenMs;
}

/** Beside the volume, so that it is encrypted like it, under a name that Proxmox does not see. */
function keptName(takeover: Failover, dataset: string): string {
  return `${dirname(dataset)}/kept-${nameOf(takeover)}-${basename(dataset)}`;
}

/**
 * Returns the datasets with this guest's VMID that any guest's configuration names. Reading all configurations is slow,
 * so it is done only where some volume has no counterpart in `live`.
 */
export async function readAttached(
  { here, storages }: ClusterConfig,
  guest: string,
  volumes: Datasets,
  live: Datasets,
): Promise<Set<string>> {
  if ([...volumes.keys()].every((name) => live.has(name))) return new Set();
  const volid = `[[:alnum:]_.-]+:([^ ,/]+/)?(vm|subvol)-${guest}-[[:alnum:]_.-]+`;
  const argv = ["grep", "-E", "-rho", "--include=*.conf", volid, "/etc/pve/nodes"] as const;
  const result = await here.run(argv, { timeoutMs: 120_000 });
  if (result.exitCode !== 0 && result.exitCode !== 1) throw failure(here.name, argv, result);
  return new Set(
    result.stdout.split("\n").flatMap((found) => {
      const storage = storages.find(({ id }) => id === found.split(":")[0]);
      return storage ? [`${setting(storage, "pool")}/${found.split(/[:/]/).at(-1)}`] : [];
    }),
  );
}

/** Takes one step towards having all that the guest's home lacks out of the jobs' way. False where none is left. */
export async function saveMore(
  cluster: ClusterConfig,
  lost: PveNode,
  home: PveNode | undefined,
  takeover: Failover,
  jobs: readonly Section[],
): Promise<boolean> {
  const [old, live, kept] = await Promise.all([
    readVolumes(lost, takeover),
    home && readVolumes(home, takeover),
    home && readKept(home, takeover),
  ]);
  const attached = await readAttached(cluster, takeover.guest, old, live ?? new Map());
  let didMore = false;
  for (const volume of old.values()) {
    const running = live?.get(volume.name);
    const name = keptName(takeover, volume.name);
    const base = running && commonSnapshot(running, volume);
    if (!home || !base) {
      if (mustSetAside(volume, running, attached)) await change(lost, ["zfs", "rename", volume.name, name]);
      continue;
    }
    if (!isPinned(volume)) return true;
    if (writtenSince(volume, base) === 0) continue;
    const clone = kept?.get(name);
    const hasBegun = clone !== undefined && clone.snapshots.length > 0;
    const stream = nextStream(volume, hasBegun ? clone : running);
    if (!stream) continue;
    const origin = hasBegun ? [] : ["-o", `origin=${volume.name}@${base.name}`];
    await send({ lost, home, name, origin, words: stream.words, jobs });
    didMore = true;
  }
  return didMore;
}

/** Snapshots that were taken after the last copy come along: one may have what was deleted later. */
export function nextStream(volume: Dataset, arrived: Dataset) {
  if (writtenSince(volume, commonSnapshot(volume, arrived)) === 0) return undefined;
  return missingStreams(volume, arrived, (one) => !isOfJob(one))[0];
}

interface Transfer {
  readonly lost: PveNode;
  readonly home: PveNode;
  readonly name: string;
  /** For `zfs recv` and for `zfs send`. */
  readonly origin: readonly string[];
  readonly words: readonly string[];
  readonly jobs: readonly Section[];
}

/** A stream that hangs is given up after this, and one that is only long resumes. */
const STREAM_MS = 30 * 60_000;

/** No faster than the guest's jobs may. */
async function send({ lost, home, name, origin, words: whole, jobs }: Transfer): Promise<void> {
  await endReceiver(home, name);
  const there = await readDatasets(home, [name]);
  const token = there.get(name)?.token;
  const words = token === undefined ? whole : ["-t", token];
  const bytes = await streamSize(lost, words);
  if (bytes === undefined) return dropPart(home, there.get(name));
  assertCapacity(home.name, there, [{ dataset: name, bytes }]);
  const rates = jobs.flatMap((job) => Number(setting(job, "rate")) * 8 || []);
  const signal = AbortSignal.timeout(STREAM_MS);
  const output = outputOf({ host: lost, signal, argv: ["zfs", "send", ...words] });
  const input = paced(output, rates.length > 0 ? Math.min(...rates) : undefined, () => undefined);
  const argv = receiver(name, [...(token === undefined ? origin : []), "-o", "readonly=on"]);
  await home
    .change({ what: `receive ${name}`, undo: "tailmox failover --unreplicated" }, () =>
      feed({ host: home, signal, argv }, input),
    )
    .catch((error: unknown) => {
      if (!signal.aborted) throw error;
    });
}

export async function keptVolumes(
  hosts: readonly Reader[],
  takeover: Scope & Pick<Failover, "takenMs">,
): Promise<Failover["kept"]> {
  const found = hosts.map(async (host) => {
    const [kept, volumes] = await Promise.all([readKept(host, takeover), readVolumes(host, takeover)]);
    return [...kept.values()].map(({ name, used, origin = "" }) => {
      const [volume = "", snapshot] = origin.split("@");
      const guid = volumes.get(volume)?.snapshots.find((one) => one.name === snapshot)?.guid;
      return { node: host.name, dataset: name, bytes: used, origin: guid };
    });
  });
  return (await Promise.all(found)).flat();
}

/**
 * Asks ZFS, not the record: an older /etc/pve may have brought back a record that says "saved" about a volume that has
 * been written since.
 */
export async function isAllSaved(lost: Host, home: Reader | undefined, takeover: Failover): Promise<boolean> {
  const [old, live, kept] = await Promise.all([
    readFlushed(lost, takeover),
    home && readVolumes(home, takeover),
    home && readKept(home, takeover),
  ]);
  return [...old.values()].every((volume) => {
    const copies = [live?.get(volume.name), kept?.get(keptName(takeover, volume.name))];
    const isRolledBack = !extraSnapshots(copies[0], volume).some(isPin);
    const isReplicated = volume.snapshots.some(isOfJob) || commonSnapshot(volume, copies[0]) !== undefined;
    if (isRolledBack || !isReplicated) return true;
    return copies.some((copy) => writtenSince(volume, commonSnapshot(volume, copy)) === 0);
  });
}

/**
 * Rolls the lost host's volumes back, as the job would, once all is saved. Gives the time of the job's newest snapshot
 * that all of them share with the guest's home; 0 where there is none.
 */
export async function makeCopyAgain(
  lost: Host,
  home: Host,
  takeover: Failover,
  job: string | undefined,
): Promise<number> {
  const [old, live] = await Promise.all([readVolumes(lost, takeover), readVolumes(home, takeover)]);
  const runs: number[][] = [];
  for (const volume of old.values()) {
    const running = live.get(volume.name);
    if (running && isCloudInit(volume)) await change(lost, ["zfs", "destroy", "-r", volume.name]);
    const base = commonSnapshot(volume, running);
    if (!base) continue;
    const later = extraSnapshots(running, volume);
    const hasPin = later.some(isPin);
    if (hasPin) {
      // The holds make these snapshots disappear together. One that outlived the snapshot that was saved would look
      // like new data to a service that was killed in between.
      const pathOf = ({ name }: Snapshot) => `${volume.name}@${name}`;
      const unheld = later.filter(({ isHeld }) => !isHeld).map(pathOf);
      if (unheld.length > 0) await change(lost, ["zfs", "hold", "tailmox", ...unheld]);
      // By name, and not by rollback -r: HA's migration home may bring a snapshot meanwhile, and builds on it.
      const names = later.map(({ name }) => name).join(",");
      await change(lost, ["zfs", "destroy", "-d", `${volume.name}@${names}`]);
      await change(lost, ["zfs", "release", "tailmox", ...later.map(pathOf)]);
    }
    // The service may have been killed between the release and the rollback.
    const isUnfinished = later.length === 0 && takeover.kept.some(({ origin }) => origin === base.guid);
    if (hasPin || (isUnfinished && volume.written > 0))
      await change(lost, ["zfs", "rollback", `${volume.name}@${base.name}`]);
    const shared = volume.snapshots.filter(({ guid }) => running?.snapshots.some((one) => one.guid === guid));
    runs.push(shared.filter(({ name }) => name.startsWith(`__replicate_${job}_`)).map(runTime));
  }
  return Math.max(0, ...runs.flat().filter((time) => runs.every((own) => own.includes(time))));
}
