import { reasonOf, UserError } from "../../errors.ts";
import { formatGuests } from "../../format.ts";
import { clock } from "../../host/clock.ts";
import type { Host } from "../../host/host.ts";
import type { Step } from "../../host/step.ts";
import { isOn } from "../../pve/files/section-file.ts";
import {
  byBootOrder,
  type GuestSetup,
  handTo,
  hasArrived,
  isRunning,
  order,
  readSetup,
  startupOf,
} from "../../pve/guests/guests.ts";
import { missingCds, type Placed, readCapacity } from "../../pve/guests/placement.ts";
import type { ClusterConfig } from "../../pve/nodes.ts";
import { reach, readClusterConfig } from "../../pve/nodes.ts";
import { syncDisk } from "../../pve/publish-address.ts";
import { type Failover, isOpen } from "../../pve/state/failovers.ts";
import { protectionSteps } from "../../pve/zfs/protection.ts";
import { programSteps } from "../replication/plan.ts";
import { startService, stopService } from "../replication/unit.ts";
import type { Found } from "./find.ts";
import { restoreHa, takeFromHa } from "./frozen.ts";
import { endImports, pin } from "./pins.ts";
import { editRecords, isOnline, jobsOf, note, otherPoolsOf, readRecords, switchJobs } from "./records.ts";
import { SERVICE } from "./service.ts";

/** In this order nothing is lost wherever the run ends: no guest moves before its jobs are held and the service waits. */
export async function takeoverSteps(
  cluster: ClusterConfig,
  living: readonly Host[],
  node: string,
  found: Found,
): Promise<Step[]> {
  const { placed, byHa, earlier } = found;
  const unstarted = earlier.filter(
    ({ guest, mustStart }) => mustStart && (cluster.homes.get(guest) ?? node) !== node,
  );
  const toStart = [...unstarted.map(({ guest }) => guest), ...placed.map(({ guest }) => guest.id)];
  return [
    ...(await programSteps(cluster.here)),
    holdJobs(living, node, found),
    ...(placed.length > 0 ? [moveGuests(cluster, node, placed)] : []),
    ...(toStart.length + byHa.length > 0
      ? [secureCopies(living, node, [...toStart, ...byHa.map(({ guest }) => guest.id)])]
      : []),
    ...(toStart.length > 0 ? [startGuests(toStart)] : []),
    // Last, since copying tailmox over a slow link must not delay the guests.
    ...(await protectionSteps(living)),
  ];
}

const always = async () => false;

function holdJobs(living: readonly Host[], node: string, found: Found): Step {
  return {
    name: "replication",
    title: `pause the guests' replication until their unreplicated changes on ${node} are saved`,
    why: `otherwise Proxmox would overwrite those changes when ${node} returns`,
    usually: "usually 5 s",
    check: always,
    do: async (here) => {
      const cluster = await readClusterConfig(here);
      await stopService(here, SERVICE);
      try {
        await editRecords(here, `record the failover from ${node}`, ({ takeovers }) => ({
          takeovers: withTakeovers(takeovers, cluster, node, found),
        }));
        const open = (await readRecords(here)).takeovers.filter((one) => one.lost === node && isOpen(one));
        const ids = open.flatMap(({ jobs }) => jobs);
        await switchJobs(here, ids, "disable");
        await syncAll(living);
        return ids.length === 0
          ? "no jobs to pause"
          : `disabled ${ids.length === 1 ? "job" : "jobs"} ${ids.join(", ")}`;
      } finally {
        await startService(here, SERVICE);
      }
    },
  };
}

/** This host's service also takes on what another member's has begun. */
export function withTakeovers(
  known: readonly Failover[],
  cluster: Pick<ClusterConfig, "jobs" | "storages"> & { readonly here: { readonly name: string } },
  lost: string,
  { placed, byHa }: Pick<Found, "placed" | "byHa">,
): Failover[] {
  const keeper = cluster.here.name;
  const takenMs = clock.now();
  const isOurs = (one: Failover) => one.lost === lost && isOpen(one);
  const held = known.filter(isOpen).flatMap(({ jobs }) => jobs);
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
        otherPools: otherPoolsOf(cluster, guest.pools),
        ...(guest.ha !== undefined && placed.some((one) => one.guest === guest) && { haState: guest.ha }),
        jobs: jobsOf(cluster, guest.id)
          .filter((job) => !isOn(job, "disable") || held.includes(job.id))
          .map(({ id }) => id),
        mustStart: placed.some((one) => one.guest === guest),
        stage: "away",
        kept: [],
      }),
    );
  const others = known.filter((one) => !(isOurs(one) && fresh.some(({ guest }) => guest === one.guest)));
  return [...others.map((one) => (isOurs(one) ? { ...one, keeper } : one)), ...fresh];
}

function moveGuests(cluster: ClusterConfig, node: string, placed: readonly Placed[]): Step {
  const byHost = [...Map.groupBy(placed, ({ room }) => room.name)];
  return {
    name: "reassign",
    title: `reassign ${byHost.map(([name, own]) => `${formatGuests(own.map(({ guest }) => guest.id))} to ${name}`).join("; ")}`,
    usually: "usually 2 s",
    check: always,
    do: async (here) => {
      await takeFromHa(
        here,
        placed.map(({ guest }) => guest),
      );
      for (const { guest, room } of placed) {
        const host = await reach(cluster, room.name);
        if (await isOnline(here, node)) {
          throw new UserError(
            "E_NODE_ALIVE",
            `${node} is back online, and keeps the guests that have not been reassigned yet`,
            {
              likely: "its power or its internet connection has just returned",
              fix: `run tailmox failover ${node} again to start the guests that were reassigned. Replication of the others resumes automatically`,
            },
          );
        }
        await handTo(host, guest);
      }
      await Promise.all(placed.map(({ guest, room }) => hasArrived(here, guest.id, room.name)));
      return `${placed.length} reassigned`;
    },
  };
}

/** A node that has the guest, or did not get its replica from the lost one, has no import: the jobs are disabled. */
function secureCopies(living: readonly Host[], node: string, guests: readonly string[]): Step {
  return {
    name: "replicas",
    title: `stop any unfinished replication runs from ${node}`,
    usually: "usually 2 s",
    check: always,
    do: async () => {
      await Promise.all(living.map((host) => endImports(host, guests)));
      await syncAll(living);
      return "no unfinished runs remain";
    },
  };
}

/** Else a power cut could give a guest back to the lost host, whose job would then roll this side back. */
async function syncAll(hosts: readonly Host[]): Promise<void> {
  await Promise.all(hosts.map((host) => host.change({ what: "sync", undo: "nothing" }, syncDisk)));
}

/** Each start loads half of Proxmox. */
const AT_ONCE = 3;

/** One that fails does not keep the others from starting. */
function startGuests(ids: readonly string[]): Step {
  return {
    name: "start",
    title: `start ${formatGuests(ids)}${ids.length > 1 ? ", in boot order" : ""}`,
    usually: "usually 5 s each",
    check: always,
    do: async (here, doing) => {
      const cluster = await readClusterConfig(here);
      const guests = (await Promise.all(ids.map((id) => readSetup(cluster, id)))).sort(byBootOrder);
      const failed = new Map<string, string>();
      for (const waiting of Map.groupBy(guests, (guest) => startupOf(guest).order).values()) {
        const work = async () => {
          for (let guest = waiting.shift(); guest; guest = waiting.shift()) {
            doing(guest.title);
            try {
              await start(await reach(cluster, guest.home), guest);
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
      const started = (await readRecords(here)).takeovers.filter(
        ({ guest, mustStart }) => mustStart && ids.includes(guest) && !failed.has(guest),
      );
      // HA would shut a guest down again whose state was "stopped".
      await restoreHa(here, started, "started");
      await note(here, started, { mustStart: false, haState: undefined });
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

async function start(host: Host, guest: GuestSetup): Promise<void> {
  const { id, tool, settings } = guest;
  // A host that is only cut off may still send a run, which would roll the running guest back.
  const takeover = (await readRecords(host)).takeovers.find(
    (one) => one.guest === id && one.stage === "away",
  );
  if (takeover) await pin(host, takeover);
  // The locks that HA breaks, too: whoever held them has died with the host.
  if (["backup", "mounted"].includes(settings.get("lock") ?? "")) await order(host, [tool, "unlock", id]);
  for (const slot of missingCds(guest, await readCapacity(host, [guest])))
    await order(host, [tool, "set", id, `--${slot}`, "none,media=cdrom"]);
  const failure = await order(host, [tool, "start", id]).catch((error: unknown) => error);
  if (await isRunning(host, guest)) return;
  throw failure ?? new Error(`${guest.title} stopped right after its start`);
}
