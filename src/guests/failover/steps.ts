import { reasonOf, UserError } from "../../errors.ts";
import { formatGuests } from "../../format.ts";
import { clock } from "../../host/clock.ts";
import type { Host } from "../../host/host.ts";
import { programSteps } from "../../host/program.ts";
import { startService, stopService } from "../../host/service.ts";
import type { Step } from "../../host/step.ts";
import type { Cluster } from "../../pve/cluster.ts";
import { startupOf } from "../../pve/guests/config.ts";
import { byBootOrder, type GuestSetup, readSetup } from "../../pve/guests/guest.ts";
import { missingCds, type Placed, readCapacity } from "../../pve/guests/placement.ts";
import type { ClusterConfig } from "../../pve/nodes.ts";
import { syncDisk } from "../../pve/publish-address.ts";
import { jobsOf } from "../../pve/replication/jobs.ts";
import { type Failover, isOpen } from "../../pve/state/failovers.ts";
import { protectionSteps } from "../../pve/zfs/protection.ts";
import type { Candidates } from "./find.ts";
import { restoreHa, takeFromHa } from "./frozen.ts";
import { pin } from "./pins.ts";
import { editRecords, otherPoolsOf, readFailovers, updateFailovers } from "./records.ts";
import { SERVICE } from "./service.ts";

/**
 * In this order, nothing is lost wherever the run is interrupted: no guest is reassigned before its jobs are disabled
 * and the service is waiting for the failed node.
 */
export async function failoverSteps(
  cluster: Cluster,
  remaining: readonly Host[],
  node: string,
  candidates: Candidates,
): Promise<Step[]> {
  const { placed, byHa, earlier } = candidates;
  const { homes } = await cluster.config();
  const unstarted = earlier.filter(
    ({ guest, mustStart }) => mustStart && (homes.get(guest) ?? node) !== node,
  );
  const toStart = [...unstarted.map(({ guest }) => guest), ...placed.map(({ guest }) => guest.id)];
  return [
    ...(await programSteps(cluster.here)),
    pauseReplication(cluster, remaining, node, candidates),
    ...(placed.length > 0 ? [reassignGuests(cluster, node, placed)] : []),
    ...(toStart.length + byHa.length > 0
      ? [endImports(cluster, remaining, node, [...toStart, ...byHa.map(({ guest }) => guest.id)])]
      : []),
    ...(toStart.length > 0 ? [startGuests(cluster, toStart)] : []),
    // This comes last, because copying tailmox over a slow link must not delay the guests.
    ...(await protectionSteps(remaining)),
  ];
}

const neverDone = async () => false;

function pauseReplication(
  cluster: Cluster,
  remaining: readonly Host[],
  node: string,
  candidates: Candidates,
): Step {
  return {
    name: "replication",
    title: `pause the guests' replication until their unreplicated changes on ${node} are saved`,
    why: `otherwise Proxmox would overwrite those changes when ${node} returns`,
    usually: "usually 5 s",
    check: neverDone,
    do: async (here) => {
      const config = await cluster.config();
      await stopService(here, SERVICE);
      try {
        await editRecords(cluster, `record the failover from ${node}`, ({ takeovers }) => ({
          takeovers: withNewRecords(takeovers, config, node, candidates),
        }));
        const open = (await readFailovers(here)).filter((one) => one.lost === node && isOpen(one));
        const ids = open.flatMap(({ jobs }) => jobs);
        await cluster.replication.setEnabled(ids, false);
        await syncAll(remaining);
        return ids.length === 0
          ? "no jobs to pause"
          : `disabled ${ids.length === 1 ? "job" : "jobs"} ${ids.join(", ")}`;
      } finally {
        await startService(here, SERVICE);
      }
    },
  };
}

/**
 * Adds a record for each guest. This node also takes over the open records that another node has for the failed node.
 */
export function withNewRecords(
  known: readonly Failover[],
  config: Pick<ClusterConfig, "jobs" | "homes" | "storages"> & { readonly here: { readonly name: string } },
  lost: string,
  { placed, byHa }: Pick<Candidates, "placed" | "byHa">,
): Failover[] {
  const keeper = config.here.name;
  const takenMs = clock.now();
  const isOurs = (one: Failover) => one.lost === lost && isOpen(one);
  const paused = known.filter(isOpen).flatMap(({ jobs }) => jobs);
  const fresh = [...placed, ...byHa]
    .filter(({ guest }) => guest.home === lost || !known.some((one) => isOurs(one) && one.guest === guest.id))
    .map(
      ({ guest, copiedMs = takenMs }): Failover => ({
        guest: guest.id,
        lost,
        keeper,
        takenMs,
        copiedMs,
        pools: [...guest.pools],
        otherPools: otherPoolsOf(config, guest.pools),
        ...(guest.ha !== undefined && placed.some((one) => one.guest === guest) && { haState: guest.ha }),
        jobs: jobsOf(config, guest.id)
          .filter((job) => job.isEnabled || paused.includes(job.id))
          .map(({ id }) => id),
        mustStart: placed.some((one) => one.guest === guest),
        stage: "away",
        kept: [],
      }),
    );
  const others = known.filter((one) => !(isOurs(one) && fresh.some(({ guest }) => guest === one.guest)));
  return [...others.map((one) => (isOurs(one) ? { ...one, keeper } : one)), ...fresh];
}

function reassignGuests(cluster: Cluster, node: string, placed: readonly Placed[]): Step {
  const byTarget = [...Map.groupBy(placed, (one) => one.node)];
  return {
    name: "reassign",
    title: `reassign ${byTarget.map(([name, own]) => `${formatGuests(own.map(({ guest }) => guest.id))} to ${name}`).join("; ")}`,
    usually: "usually 2 s",
    check: neverDone,
    do: async () => {
      await takeFromHa(
        cluster,
        placed.map(({ guest }) => guest),
      );
      for (const { guest, node: name } of placed) {
        const target = await cluster.node(name);
        if (await cluster.isOnline(node)) {
          throw new UserError(
            "E_NODE_ALIVE",
            `${node} is back online, and keeps the guests that have not been reassigned yet`,
            {
              likely: "its power or its internet connection has just returned",
              fix: `run tailmox failover ${node} again to start the guests that were reassigned. Replication of the others resumes automatically`,
            },
          );
        }
        await cluster.guests.reassign(target, guest);
      }
      await Promise.all(placed.map((one) => cluster.guests.hasArrived(one.guest.id, one.node)));
      return `${placed.length} reassigned`;
    },
  };
}

/** The guests' jobs are disabled by now, so any import that is still running comes from the failed node. */
function endImports(
  cluster: Cluster,
  remaining: readonly Host[],
  node: string,
  guests: readonly string[],
): Step {
  return {
    name: "replicas",
    title: `stop any unfinished replication runs from ${node}`,
    usually: "usually 2 s",
    check: neverDone,
    do: async () => {
      await Promise.all(remaining.map((one) => cluster.replication.endImports(one, guests)));
      await syncAll(remaining);
      return "no unfinished runs remain";
    },
  };
}

/**
 * Without this, a power failure could give a guest back to the failed node, whose job would then roll this side back.
 */
async function syncAll(nodes: readonly Host[]): Promise<void> {
  await Promise.all(nodes.map((node) => node.change({ what: "sync", undo: "nothing" }, syncDisk)));
}

/** Each start runs a large Perl program, so only a few run at once. */
const AT_ONCE = 3;

/** A guest that fails to start does not prevent the others from starting. */
function startGuests(cluster: Cluster, ids: readonly string[]): Step {
  return {
    name: "start",
    title: `start ${formatGuests(ids)}${ids.length > 1 ? ", in boot order" : ""}`,
    usually: "usually 5 s each",
    check: neverDone,
    do: async (here, onProgress) => {
      const config = await cluster.config();
      const guests = (await Promise.all(ids.map((id) => readSetup(config, id)))).sort(byBootOrder);
      const failed = new Map<string, string>();
      for (const waiting of Map.groupBy(guests, (guest) => startupOf(guest).order).values()) {
        const work = async () => {
          for (let guest = waiting.shift(); guest; guest = waiting.shift()) {
            onProgress(guest.title);
            try {
              await start(cluster, guest);
              if (guest !== guests.at(-1)) await clock.sleep(startupOf(guest).upMs);
            } catch (error) {
              failed.set(guest.id, reasonOf(error));
            }
          }
        };
        await Promise.all(
          Array.from({ length: waiting.some((guest) => startupOf(guest).upMs > 0) ? 1 : AT_ONCE }, work),
        );
      }
      const started = (await readFailovers(here)).filter(
        ({ guest, mustStart }) => mustStart && ids.includes(guest) && !failed.has(guest),
      );
      // HA would shut a guest down again whose state was "stopped".
      await restoreHa(cluster, started, "started");
      await updateFailovers(cluster, started, { mustStart: false, haState: undefined });
      if (failed.size === 0) return `${ids.length} running`;
      throw new UserError(
        "E_GUEST_FAILED",
        `${formatGuests([...failed.keys()])} did not start${failed.size < ids.length ? "; the others are running" : ""}`,
        {
          likely: [...new Set(failed.values())].join("\n"),
          fix: "correct the cause, then run the same command again",
        },
      );
    },
  };
}

async function start(cluster: Cluster, guest: GuestSetup): Promise<void> {
  const node = await cluster.node(guest.home);
  // A node that is only unreachable may still send a replication run, which would roll the running guest back.
  const failover = (await readFailovers(node)).find((one) => one.guest === guest.id && one.stage === "away");
  if (failover) await pin(node, failover);
  // The process that held one of these locks has died with its node. HA breaks the same locks.
  if (["backup", "mounted"].includes(guest.settings.get("lock") ?? ""))
    await cluster.guests.unlock(node, guest);
  for (const slot of missingCds(guest, await readCapacity(node, [guest])))
    await cluster.guests.ejectCd(node, guest, slot);
  const failure = await cluster.guests.start(node, guest).catch((error: unknown) => error);
  if (await cluster.guests.isRunning(node, guest)) return;
  throw failure ?? new Error(`${guest.title} stopped right after its start`);
}
