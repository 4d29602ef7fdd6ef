import { reasonOf, UserError } from "../../errors.ts";
import { clock } from "../../host/clock.ts";
import type { Host } from "../../host/host.ts";
import { parseGuestNumbers, readGuestNumbers } from "../../pve/files/pve-files.ts";
import { isOn } from "../../pve/files/section-file.ts";
import { readSetup } from "../../pve/guests/guests.ts";
import { GUEST_LIST, HA_MEMORY, isFencing } from "../../pve/ha/stuck.ts";
import { parseMembers } from "../../pve/membership.ts";
import type { ClusterConfig, PveNode } from "../../pve/nodes.ts";
import { reach, readClusterConfig } from "../../pve/nodes.ts";
import { syncDisk } from "../../pve/publish-address.ts";
import { FAILOVER_UNIT, type Failover, isOpen, nameOf, targetOf } from "../../pve/state/failovers.ts";
import { isUnchangedReplica } from "../replication/compare.ts";
import { removeService, type Service } from "../replication/unit.ts";
import { restoreHa } from "./frozen.ts";
import { deletePins, isPin, pin, readFlushed, readVolumes, setOrigins, stopStray, unpin } from "./pins.ts";
import { reconcile } from "./reconcile.ts";
import {
  hasCurrentFiles,
  holdersOf,
  isOnline,
  jobsOf,
  note,
  readRecords,
  reverseJobs,
  switchJobs,
} from "./records.ts";
import { isAllSaved, keptVolumes, lastSignOfLife, makeCopyAgain, saveMore } from "./save.ts";

export const SERVICE: Service = {
  unit: FAILOVER_UNIT,
  command: "takeover",
  description: "Saves what guests last wrote on a lost member",
};

/**
 * Waits for lost members, and removes its own unit at the end. It may be killed at any moment: what comes next is read
 * from ZFS and /etc/pve.
 */
export async function serve(here: Host): Promise<void> {
  const open = async () =>
    (await readRecords(here)).takeovers.filter((one) => one.keeper === here.name && isOpen(one));
  const watch = async (node: string) => {
    const triedMs = new Map<string, number>();
    const isDue = (key: string) => {
      if (clock.monotonic() < (triedMs.get(key) ?? -RETRY_MS) + RETRY_MS) return false;
      triedMs.set(key, clock.monotonic());
      return true;
    };
    for (;;) {
      if (!(await hasCurrentFiles(here))) continue;
      const own = (await open()).filter(({ lost }) => lost === node);
      if (own.length === 0) return;
      const cluster = await readClusterConfig(here);
      const lost = await reach(cluster, node).catch(() => undefined);
      if (!cluster.members.has(node)) for (const one of own) await end(here, one);
      else if (lost)
        await welcome(
          cluster,
          lost,
          own.filter((one) => !one.trouble || isDue(nameOf(one))),
        );
      // One guest a round: a returning host must not wait for all of them.
      else
        await resumeOtherJobs(
          cluster,
          own.find((one) => isDue(`jobs ${one.guest}`)),
        );
    }
  };
  // A record about another node may be opened at any time.
  const watching = new Map<string, Promise<unknown>>();
  for (;;) {
    for (const { lost } of await open())
      if (!watching.has(lost))
        watching.set(
          lost,
          watch(lost).then(() => watching.delete(lost)),
        );
    if (watching.size === 0) break;
    await Promise.race([clock.sleep(3_000), ...watching.values()]);
  }
  await removeService(here, SERVICE);
}

const RETRY_MS = 60_000;

/** First all guests are pinned, at once: HA soon migrates its own home, and a migration runs a disabled job, too. */
async function welcome(
  { here }: ClusterConfig,
  lost: PveNode,
  takeovers: readonly Failover[],
): Promise<void> {
  const secured = await Promise.allSettled(takeovers.map((one) => secure(here, lost, one)));
  for (const [place, takeover] of takeovers.entries()) {
    let trouble: string | undefined;
    try {
      const outcome = secured[place];
      if (outcome?.status === "rejected") throw outcome.reason;
      await advance(here, lost, takeover, outcome?.value === true);
    } catch (error) {
      console.error(`guest ${takeover.guest}: ${reasonOf(error)}`);
      const passes = error instanceof UserError && ["E_MEMBER_UNREACHED", "E_PVE_WRITE"].includes(error.code);
      // A host that is still starting lacks its pools.
      if (passes || !(await isOnline(here, lost.name))) return;
      trouble = reasonOf(error);
    }
    if (trouble !== takeover.trouble) await note(here, [takeover], { trouble });
  }
}

/** Gives whether the guest was still running on the lost host. */
async function secure(here: Host, lost: Host, takeover: Failover): Promise<boolean> {
  const cluster = await readClusterConfig(here);
  const guest = cluster.homes.has(takeover.guest) ? await readSetup(cluster, takeover.guest) : undefined;
  if (guest?.home === lost.name || takeover.stage === "saved") return false;
  // During a migration, what runs there is its other end.
  const mayStop = guest?.settings.get("lock") !== "migrate" && !(await claimsGuest(lost, takeover.guest));
  const wasRunning = mayStop && (await stopStray(lost, takeover.guest));
  // Flushing in every round would be slow. `isAllSaved` flushes again before anything is rolled back.
  await pin(lost, takeover, wasRunning || takeover.stage === "away" ? readFlushed : readVolumes);
  return wasRunning;
}

/**
 * Whether a node has a quorum of its own, and the guest in its /etc/pve. ssh works again before the two sides merge, and
 * that /etc/pve may win: had this instance been stopped already, the guest would then run nowhere.
 */
async function claimsGuest(node: Host, guest: string): Promise<boolean> {
  const [members = "", guests = ""] = await Promise.all([
    node.text("/etc/pve/.members"),
    node.text(GUEST_LIST),
  ]);
  return (
    parseMembers(members)?.cluster?.quorate === true && parseGuestNumbers(guests)?.get(guest) === node.name
  );
}

/** The command that wrote it down may still be about to move the guest. */
const UNDECIDED_MS = 60_000;

async function advance(here: Host, lost: PveNode, takeover: Failover, wasRunning: boolean): Promise<void> {
  const { guest, stage, takenMs } = takeover;
  const cluster = await readClusterConfig(here);
  const name = cluster.homes.get(guest);
  if (name === lost.name) {
    if (Math.abs(clock.now() - takenMs) < UNDECIDED_MS || !(await isOnline(here, name))) return;
    // Once HA has begun, it takes the guests even of a host that is back.
    if (isFencing((await here.text(HA_MEMORY)) ?? "", name)) return;
    // The list of guests is up to a second behind HA's own file.
    await clock.sleep(1_500);
    if ((await readGuestNumbers(here)).get(guest) !== name) return;
    return end(here, takeover);
  }
  if (wasRunning) return note(here, [takeover], { ranTwice: true, endedMs: clock.now() });
  if (stage === "away") {
    const endedMs = takeover.endedMs ?? (await lastSignOfLife(lost, takeover));
    return note(here, [takeover], { stage: "saving", endedMs });
  }
  // Until it has heard of the takeover, it may start the guest again.
  if (!(await isOnline(here, lost.name)) || (await readGuestNumbers(lost)).get(guest) !== name) return;
  // Of a guest that was deleted meanwhile all is put aside where it is.
  const home = name === undefined ? undefined : await reach(cluster, name);
  if (stage === "saving") {
    if (await saveMore(cluster, lost, home, takeover, jobsOf(cluster, guest))) return;
    return note(here, [takeover], {
      stage: "saved",
      kept: await keptVolumes(home ? [home, lost] : [lost], takeover),
    });
  }
  const job = jobsOf(cluster, guest).find((one) => targetOf(one, name) === lost.name);
  // The note that all is saved has to outlive a power cut, as the rollback will.
  await here.change({ what: "sync", undo: "nothing" }, syncDisk);
  if (takeover.kept.length > 0)
    for (const host of await reachHolders(cluster, takeover)) await setOrigins(host, takeover, "hold");
  // The pins then stay, and `end` opens a new record for what has not been saved.
  if (!(await isAllSaved(lost, home, takeover))) return end(here, takeover);
  const lastSync = home ? await makeCopyAgain(lost, home, takeover, job?.id) : 0;
  await unpin(lost, takeover);
  if (home && job && isOn(job, "disable")) await reverseJobs(cluster, guest, home, lost.name, lastSync);
  // The record alone knows that a guest is still to be started.
  if (takeover.mustStart && takeover.kept.length === 0 && Math.abs(clock.now() - takenMs) < UNDECIDED_MS)
    return;
  await end(here, takeover);
}

/** Closes a record, and enables the jobs that it held back. */
async function end(here: Host, takeover: Failover): Promise<void> {
  const { guest, pools } = takeover;
  const readOthers = async () =>
    (await readRecords(here)).takeovers.filter((one) => nameOf(one) !== nameOf(takeover));
  const cluster = await readClusterConfig(here);
  const freed = freeJobs(cluster, takeover, await readOthers()).map(({ target }) => target);
  const holders = await reachHolders(cluster, takeover);
  const home = holders.find(({ name }) => name === cluster.homes.get(guest));
  for (const node of holders.filter((one) => one !== home)) {
    // A third node's replica may be newer than the one that the guest started from, and its job would overwrite it.
    const mustCompare =
      node.name === takeover.lost ? await hasHeldPin(node, takeover) : freed.includes(node.name);
    if (mustCompare && (await reconcile(cluster, node, guest, pools, takeover))?.state === "waiting") return;
    if (!mustCompare && node.name === takeover.lost) await deletePins(node, takeover);
  }
  const others = await readOthers();
  if (home && !others.some((one) => one.guest === guest && isOpen(one))) await deletePins(home, takeover);
  await restoreHa(here, [takeover]);
  const jobs = freeJobs(await readClusterConfig(here), takeover, others);
  await switchJobs(
    here,
    jobs.map(({ id }) => id),
    "enable",
  );
  await note(here, [takeover], takeover.kept.length > 0 ? { stage: "kept" } : undefined);
}

async function hasHeldPin(node: Host, takeover: Failover): Promise<boolean> {
  const volumes = [...(await readVolumes(node, takeover)).values()];
  return volumes.some(({ snapshots }) => snapshots.some((one) => isPin(one) && one.isHeld));
}

/** One that is off is left as it is. */
async function reachHolders(cluster: ClusterConfig, takeover: Failover): Promise<PveNode[]> {
  const found = holdersOf(cluster, takeover).map(async (name) =>
    (await isOnline(cluster.here, name)) ? [await reach(cluster, name)] : [],
  );
  return (await Promise.all(found)).flat();
}

/** The held jobs of a guest that lead to none of the hosts that these takeovers wait for. */
export function freeJobs(
  cluster: Pick<ClusterConfig, "jobs" | "homes">,
  { guest, jobs }: Failover,
  takeovers: readonly Failover[],
) {
  const awaited = takeovers.filter((one) => one.guest === guest && isOpen(one)).map(({ lost }) => lost);
  const home = cluster.homes.get(guest) ?? "";
  return jobsOf(cluster, guest)
    .filter((job) => jobs.includes(job.id) && isOn(job, "disable"))
    .map((job) => ({ id: job.id, target: targetOf(job, home) }))
    .filter(({ target }) => !awaited.includes(target) && !awaited.includes(home));
}

/** Copies on third members go on meanwhile, unless one is newer than the copy that the guest started from. */
async function resumeOtherJobs(cluster: ClusterConfig, takeover: Failover | undefined): Promise<void> {
  if (!takeover || takeover.mustStart) return;
  const { here, homes } = cluster;
  const read = async (name = "") => readVolumes(await reach(cluster, name), takeover);
  for (const { id, target } of freeJobs(cluster, takeover, (await readRecords(here)).takeovers)) {
    if (!(await isOnline(here, target))) continue;
    try {
      const [live, copies] = await Promise.all([read(homes.get(takeover.guest)), read(target)]);
      const replicas = [...copies.values()].filter(
        ({ name, snapshots }) => live.has(name) && snapshots.length > 0,
      );
      if (replicas.every((copy) => isUnchangedReplica(live.get(copy.name), copy, () => false)))
        await switchJobs(here, [id], "enable");
    } catch (error) {
      console.error(`job ${id}: ${reasonOf(error)}`);
    }
  }
}
