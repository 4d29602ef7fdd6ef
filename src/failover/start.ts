/** The steps of a failover that follow the reassignment. A guest for which one of them fails does not stop the others. */

import { returnAfterFailover } from "../activity/pauses.ts";
import { hasBreakableLock } from "../activity/rules.ts";
import type { Cluster } from "../cluster/cluster.ts";
import { allowIdMap } from "../cluster/replicas/id-maps.ts";
import { reasonOf, UserError } from "../errors.ts";
import { formatGuests } from "../format.ts";
import { clock } from "../host/clock.ts";
import { mapPerNode } from "../host/limit.ts";
import type { Step } from "../host/step.ts";
import { joinResults, type StepResult } from "../host/step.ts";
import { updatePveFile } from "../pve/files/write.ts";
import { startupOf } from "../pve/guests/config.ts";
import { withNewGeneration } from "../pve/guests/generation.ts";
import { byBootOrder, configPath, type GuestSetup, readSetup } from "../pve/guests/guest.ts";
import { readInstance } from "../pve/guests/instance.ts";
import { listRunning } from "../pve/membership.ts";
import type { ClusterConfig, PveNode } from "../pve/nodes.ts";
import { applyAdjustments } from "../state/records/adjustments.ts";
import {
  changeFailovers,
  editFailovers,
  readFailovers,
  UNDO,
  updateStarts,
} from "../state/records/failover-file.ts";
import { dueStart, type FailoverRecord, givenUp, isOfOutage, isOpen } from "../state/records/failovers.ts";
import { readSwitches } from "../state/records/switches.ts";
import { driver } from "../storage/disks.ts";
import { saveOldSnapshots } from "../versions/old-disks.ts";
import { createCloudInitDrives, matchToReplica, readReplicas } from "../versions/outdated.ts";
import { startOrDoWithout } from "./bare-start.ts";
import { settleBeforeStart } from "./cards.ts";
import { finishRestore, readOwnRestore } from "./from-backup/restore-finish.ts";
import { dropPartialSync, goBackAfterFailover } from "./plan/from-point.ts";

/** Why each guest has failed so far, by VMID. */
export type Failures = Map<string, string>;

/**
 * The steps have run to their end, and only the guests that this names have failed. Any other error, whatever its code,
 * may have left all guests down.
 */
export class SomeGuestsFailed extends UserError {}

/** `points` has the name of the version to which a guest goes back first, by VMID. */
export function startSteps(
  cluster: Cluster,
  toAdjust: readonly string[],
  toStart: readonly string[],
  points: ReadonlyMap<string, string>,
  failures: Failures = new Map(),
  acceptRisks: readonly string[] = [],
): Step[] {
  return [
    ...(toAdjust.length > 0 ? [adjustGuests(cluster, toAdjust, toStart, failures)] : []),
    ...(points.size > 0 ? [goBack(cluster, points, failures)] : []),
    ...(toStart.length > 0 ? [startGuests(cluster, toStart, failures, acceptRisks)] : []),
  ];
}

function adjustGuests(
  cluster: Cluster,
  ids: readonly string[],
  toStart: readonly string[],
  failures: Failures,
): Step {
  return {
    name: "adjust",
    title: `adjust the configuration of ${formatGuests(ids)}`,
    why: "the failback restores the settings that are left out or changed",
    usually: "usually 2 s",
    do: async (_, onProgress) => {
      const config = await cluster.config();
      for (const id of ids.filter((one) => !failures.has(one))) {
        try {
          const guest = await readSetup(config, id);
          const node = await cluster.node(guest.home);
          const record = (await readFailovers(cluster.here, id)).findLast(dueStart);
          if (toStart.includes(id)) {
            if (record) await saveOldSnapshots(config, node, guest, record);
            await applyAdjustments(node, guest);
            await settleBeforeStart(cluster, node, guest);
            await finishRestore(cluster, guest, onProgress);
          }
          // A replication run may have arrived since the plan. None can arrive any more.
          await matchToReplica(node, config, guest, UNDO, record);
        } catch (error) {
          failures.set(id, reasonOf(error));
        }
      }
      if (toStart.length === 0) assertNoFailures(failures, "could not be adjusted");
      return `${ids.filter((id) => !failures.has(id)).length} adjusted`;
    },
  };
}

function goBack(cluster: Cluster, points: ReadonlyMap<string, string>, failures: Failures): Step {
  return {
    name: "go back",
    title: `take ${[...points].map(([id, name]) => `guest ${id} back to ${name}`).join(", ")}`,
    why: "the later state of each replica is saved, and tailmox restore lists it",
    usually: "usually under 1 min",
    do: async (here, onProgress) => {
      const records = (await readFailovers(here)).filter(dueStart);
      const waiting = [...points].filter(([id]) => !failures.has(id));
      await mapPerNode(waiting, async ([id, name]) => {
        try {
          const record = records.findLast(({ guest }) => guest === id);
          if (!record) throw new Error("its failover is no longer on record");
          await goBackAfterFailover(cluster, record, name, onProgress);
        } catch (error) {
          failures.set(id, reasonOf(error));
        }
      });
      return `${[...points.keys()].filter((id) => !failures.has(id)).length} taken back`;
    },
  };
}

function startGuests(
  cluster: Cluster,
  ids: readonly string[],
  failures: Failures,
  acceptRisks: readonly string[],
): Step {
  return {
    name: "start",
    title: `start ${formatGuests(ids)}${ids.length > 1 ? ", in boot order" : ""}`,
    usually: "usually 5 s each",
    do: async (here, onProgress) => {
      const config = await cluster.config();
      const guests = await Promise.all(
        ids.filter((id) => !failures.has(id)).map((id) => readSetup(config, id)),
      );
      const warnings: StepResult[] = [];
      const prepared = [...Map.groupBy(guests, ({ home }) => home)].map(([name, own]) =>
        prepare(cluster, config, name, own, failures, warnings),
      );
      const ready = (await Promise.all(prepared)).flat().sort((a, b) => byBootOrder(a.guest, b.guest));
      for (const waiting of Map.groupBy(ready, ({ guest }) => startupOf(guest).order).values()) {
        const work = async (next: (typeof ready)[number]) => {
          onProgress(next.guest.title);
          try {
            const warning = await start(cluster, next, acceptRisks);
            if (warning) warnings.push({ warning });
            if (next !== ready.at(-1)) await clock.sleep(startupOf(next.guest).upMs);
          } catch (error) {
            failures.set(next.guest.id, reasonOf(error));
          }
        };
        if (waiting.some(({ guest }) => startupOf(guest).upMs > 0))
          for (const next of waiting) await work(next);
        else await mapPerNode(waiting, work, ({ node }) => node.name);
      }
      const started = (await readFailovers(here))
        .filter(dueStart)
        .filter(({ guest }) => ids.includes(guest) && !failures.has(guest));
      // HA gets the state "started" for each guest, because it would shut one down whose earlier state was "stopped".
      await endStarts(cluster, started, "started");
      await recordFailures(cluster, failures);
      assertNoFailures(failures, `did not start${started.length > 0 ? "; the others are running" : ""}`);
      return joinResults(`${ids.length} running`, ...warnings);
    },
  };
}

/** Records that these guests no longer have to be started, and returns them to HA as `returnAfterFailover` does. */
export async function endStarts(
  cluster: Cluster,
  records: readonly FailoverRecord[],
  haState?: string,
): Promise<void> {
  await returnAfterFailover(cluster, records.filter(isOfOutage), haState);
  await changeFailovers(cluster.here, records, "no start is due", (one) =>
    isOfOutage(one) ? { ...one, start: undefined, haState: undefined } : one,
  );
}

/** Records why these guests have not started so far. */
export async function recordFailures({ here }: Cluster, failures: Failures): Promise<void> {
  if (failures.size === 0) return;
  const records = (await readFailovers(here)).filter(({ guest }) => failures.has(guest));
  await updateStarts(here, records, formatFailures(failures), (_, id) => ({ error: failures.get(id) ?? "" }));
}

/** Like `recordFailures`, but the service does not try again. */
export async function giveUpStarts({ here }: Cluster, failed: string, failures: Failures): Promise<void> {
  if (failures.size === 0) return;
  await editFailovers(here, `record that ${formatFailures(failures)}`, (all) =>
    all.map((one) => {
      const error = failures.get(one.guest);
      const due = dueStart(one);
      if (error === undefined || one.fromNode !== failed || !isOpen(one)) return one;
      return { ...one, start: due ? givenUp({ ...due, error }) : { state: "restore failed", error } };
    }),
  );
}

function formatFailures(failures: Failures): string {
  return [...failures].map(([id, why]) => `guest ${id} has not started: ${why}`).join("; ");
}

function assertNoFailures(failures: Failures, what: string): void {
  if (failures.size === 0) return;
  throw new SomeGuestsFailed("E_GUEST_FAILED", `${formatGuests([...failures.keys()])} ${what}`, {
    likely: [...new Set(failures.values())].join("\n"),
    fix: "correct the cause, then run the same command again",
  });
}

interface Prepared {
  readonly guest: GuestSetup;
  readonly node: PveNode;
  readonly record: FailoverRecord | undefined;
}

/** Prepares the volumes of one node's guests, and returns the guests that can start. */
async function prepare(
  cluster: Cluster,
  { storages }: ClusterConfig,
  name: string,
  guests: readonly GuestSetup[],
  failures: Failures,
  warnings: StepResult[],
): Promise<Prepared[]> {
  const failFor = (id: string) => (error: unknown) => void failures.set(id, reasonOf(error));
  try {
    const node = await cluster.node(name);
    const [switches, records, replicas] = await Promise.all([
      // `doctor` reports a damaged file, which must not keep a guest off.
      readSwitches(node).catch(() => []),
      readFailovers(node),
      readReplicas(node, storages, guests, "ZFS only"),
    ]);
    const recordOf = (id: string) => records.findLast((one) => one.guest === id && dueStart(one));
    for (const guest of guests) {
      await createCloudInitDrives(node, guest, replicas).catch(failFor(guest.id));
      await allowIdMap(node, guest).catch(failFor(guest.id));
    }
    for (const { id, title, disks } of guests) {
      const syncs = new Set(
        disks.flatMap(({ dataset = "" }) => replicas.datasets.get(dataset)?.syncedMs || []),
      );
      const isBegun = switches.some((one) => one.guest === id && one.node === name);
      const record = recordOf(id);
      if (!record || dueStart(record)?.fromPoint || (syncs.size < 2 && !isBegun)) continue;
      const why = await dropPartialSync(cluster, record, node).catch(failFor(id));
      if (why) warnings.push({ warning: `the disks of ${title} are from different times: ${why}` });
    }
    // A node that is only unreachable may still send a replication run, which would roll the running guest back.
    const away = records.filter(
      ({ guest, stage }) => stage === "away" && guests.some(({ id }) => id === guest),
    );
    await driver.zfsGuard.protect(node, away).catch(async () => {
      for (const record of away) await driver.zfsGuard.protect(node, [record]).catch(failFor(record.guest));
    });
    return guests
      .filter(({ id }) => !failures.has(id))
      .map((guest) => ({ guest, node, record: recordOf(guest.id) }));
  } catch (error) {
    for (const { id } of guests) failFor(id)(error);
    return [];
  }
}

/** Returns a warning if the guest has started only without some of its settings. */
async function start(
  cluster: Cluster,
  { guest, node, record }: Prepared,
  acceptRisks: readonly string[],
): Promise<string | undefined> {
  // A live restore starts its VM itself. If it has just failed, a start would boot the incomplete disks.
  if ((await readOwnRestore(cluster, guest))?.live) return undefined;
  // A guest that runs already keeps its lock, which then belongs to a task on its new node.
  if ((await listRunning(node)).includes(guest.id) && (await cluster.guests.isRunning(node, guest)))
    return undefined;
  if (record) await assertDiskIsFree(cluster, guest, record);
  if (hasBreakableLock(guest)) await cluster.guests.unlock(node, guest);
  if (guest.settings.has("vmgenid"))
    await node.change({ what: `give guest ${guest.id} a new generation ID`, undo: "nothing" }, (writer) =>
      updatePveFile(writer, configPath(guest, node.name), (text) => text && withNewGeneration(text)),
    );
  const confirmedRisks = (record && dueStart(record)?.confirmed?.risks) ?? [];
  const attempt = () => failureOfStart(cluster, node, guest);
  return startOrDoWithout(cluster, node, guest.id, attempt, [...acceptRisks, ...confirmedRisks]);
}

/** The owner has confirmed that the failed node is off. If it is online again, it may have run the guest all along. */
async function assertDiskIsFree(cluster: Cluster, guest: GuestSetup, { fromNode }: FailoverRecord) {
  const hasSharedDisk = guest.disks.some(({ isShared }) => isShared);
  if (!hasSharedDisk || fromNode === guest.home || !(await cluster.isOnline(fromNode))) return;
  if ((await readInstance(await cluster.node(fromNode), guest.id)) !== "off")
    throw new Error(`it uses shared storage, and still runs on ${fromNode}`);
}

async function failureOfStart(cluster: Cluster, node: PveNode, guest: GuestSetup): Promise<unknown> {
  const failure = await cluster.guests.start(node, guest).catch((error: unknown) => error);
  // Asking Proxmox costs another start of Perl, so it only decides the doubtful cases.
  if (failure === undefined && (await listRunning(node)).includes(guest.id)) return undefined;
  if (await cluster.guests.isRunning(node, guest)) return undefined;
  return failure ?? new Error(`${guest.title} stopped right after its start`);
}
