import { isOn } from "../cluster/section-file.ts";
import { isOnlyCopy } from "../copies/compare.ts";
import { type ClusterFiles, type Member, reach, readClusterFiles } from "../copies/facts.ts";
import { removeService, type Service } from "../copies/unit.ts";
import { reasonOf, UserError } from "../errors.ts";
import {
  isOpen,
  nameOf,
  TAKEOVER_UNIT,
  TAKEOVERS_FILE,
  type Takeover,
  targetOf,
} from "../health/takeovers.ts";
import type { Host, Reader } from "../host/host.ts";
import { HA_MEMORY, isFencing } from "../proxmox/ha-stuck.ts";
import { parseMembers } from "../proxmox/place.ts";
import { readGuestNumbers } from "../proxmox/pve-files.ts";
import { syncDisk } from "../steps/publish-address.ts";
import { readSetup } from "./guest.ts";
import { deletePins, pin, readVolumes, setOrigins, stopStray, unpin } from "./pins.ts";
import { holdersOf, jobsOf, note, readRecords, switchJobs, turnJobs } from "./records.ts";
import { keptVolumes, lastSignOfLife, makeCopyAgain, saveMore } from "./save.ts";

export const SERVICE: Service = {
  unit: TAKEOVER_UNIT,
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
      if (performance.now() < (triedMs.get(key) ?? -RETRY_MS) + RETRY_MS) return false;
      triedMs.set(key, performance.now());
      return true;
    };
    for (;;) {
      const isCurrent = await hasCurrentFiles(here);
      await Bun.sleep(1_500);
      if (!isCurrent) continue;
      const own = (await open()).filter(({ lost }) => lost === node);
      if (own.length === 0) return;
      const cluster = await readClusterFiles(here);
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
  await Promise.all([...new Set((await open()).map(({ lost }) => lost))].map(watch));
  await removeService(here, SERVICE);
}

const RETRY_MS = 60_000;

/**
 * After a boot or a cut /etc/pve here is old until pmxcfs has met the others: by that, a guest that has gone home
 * meanwhile would be stopped there. A write gets through only afterwards, and shows in all files a second later.
 */
async function hasCurrentFiles(here: Host): Promise<boolean> {
  const { exitCode } = await here.change({ what: "write the time of a file", undo: "nothing" }, (writer) =>
    writer.run(["touch", "-c", TAKEOVERS_FILE], { timeoutMs: 60_000 }),
  );
  return exitCode === 0;
}

export async function isOnline(here: Reader, node: string): Promise<boolean> {
  return parseMembers((await here.text("/etc/pve/.members")) ?? "")?.nodes.get(node)?.online === true;
}

/** First all guests are pinned, at once: HA soon migrates its own home, and a migration runs a disabled job, too. */
async function welcome({ here }: ClusterFiles, lost: Member, takeovers: readonly Takeover[]): Promise<void> {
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
async function secure(here: Host, lost: Host, takeover: Takeover): Promise<boolean> {
  const cluster = await readClusterFiles(here);
  const guest = cluster.homes.has(takeover.guest) ? await readSetup(cluster, takeover.guest) : undefined;
  if (guest?.home === lost.name || takeover.stage === "saved") return false;
  // What runs there then is the other end of a migration.
  const wasRunning = guest?.settings.get("lock") !== "migrate" && (await stopStray(lost, takeover.guest));
  await pin(lost, takeover);
  return wasRunning;
}

/** The command that wrote it down may still be about to move the guest. */
const UNDECIDED_MS = 60_000;

async function advance(here: Host, lost: Member, takeover: Takeover, wasRunning: boolean): Promise<void> {
  const { guest, stage, takenMs } = takeover;
  const cluster = await readClusterFiles(here);
  const name = cluster.homes.get(guest);
  if (name === lost.name) {
    if (Math.abs(Date.now() - takenMs) < UNDECIDED_MS || !(await isOnline(here, name))) return;
    // Once HA has begun, it takes the guests even of a host that is back.
    if (isFencing((await here.text(HA_MEMORY)) ?? "", name)) return;
    // The list of guests is up to a second behind HA's own file.
    await Bun.sleep(1_500);
    if ((await readGuestNumbers(here)).get(guest) !== name) return;
    await unpin(lost, takeover);
    return end(here, takeover);
  }
  if (stage === "away") {
    const endedMs = wasRunning ? Date.now() : await lastSignOfLife(lost, takeover);
    return note(here, [takeover], { stage: "saving", endedMs });
  }
  // Until it has heard of the takeover, it may start the guest again.
  if (!(await isOnline(here, lost.name)) || (await readGuestNumbers(lost)).get(guest) !== name) return;
  // Of a guest that was deleted meanwhile all is put aside where it is.
  const home = name === undefined ? undefined : await reach(cluster, name);
  if (stage === "saving") {
    if (await saveMore(lost, home, takeover, jobsOf(cluster, guest))) return;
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
  await unpin(lost, takeover);
  if (home && job && isOn(job, "disable"))
    await turnJobs(cluster, guest, home, lost.name, await makeCopyAgain(lost, home, takeover, job.id));
  // The record alone knows that a guest is still to be started.
  if (takeover.mustStart && takeover.kept.length === 0 && Math.abs(Date.now() - takenMs) < UNDECIDED_MS)
    return;
  await end(here, takeover);
}

async function end(here: Host, takeover: Takeover): Promise<void> {
  const others = (await readRecords(here)).takeovers.filter((one) => nameOf(one) !== nameOf(takeover));
  const cluster = await readClusterFiles(here);
  if (!others.some((one) => one.guest === takeover.guest && isOpen(one)))
    for (const host of await reachHolders(cluster, takeover)) await deletePins(host, takeover);
  const jobs = freeJobs(cluster, takeover, others);
  await switchJobs(
    here,
    jobs.map(({ id }) => id),
    "enable",
  );
  await note(here, [takeover], takeover.kept.length > 0 ? { stage: "kept" } : undefined);
}

/** One that is off is left as it is. */
async function reachHolders(cluster: ClusterFiles, takeover: Takeover): Promise<Member[]> {
  const found = holdersOf(cluster, takeover).map(async (name) =>
    (await isOnline(cluster.here, name)) ? [await reach(cluster, name)] : [],
  );
  return (await Promise.all(found)).flat();
}

/** The held jobs of a guest that lead to none of the hosts that these takeovers wait for. */
export function freeJobs(
  cluster: Pick<ClusterFiles, "jobs" | "homes">,
  { guest, jobs }: Takeover,
  takeovers: readonly Takeover[],
) {
  const awaited = takeovers.filter((one) => one.guest === guest && isOpen(one)).map(({ lost }) => lost);
  const home = cluster.homes.get(guest) ?? "";
  return jobsOf(cluster, guest)
    .filter((job) => jobs.includes(job.id) && isOn(job, "disable"))
    .map((job) => ({ id: job.id, target: targetOf(job, home) }))
    .filter(({ target }) => !awaited.includes(target) && !awaited.includes(home));
}

/** Copies on third members go on meanwhile, unless one is newer than the copy that the guest started from. */
async function resumeOtherJobs(cluster: ClusterFiles, takeover: Takeover | undefined): Promise<void> {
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
      if (replicas.every((copy) => isOnlyCopy(live.get(copy.name), copy, () => false)))
        await switchJobs(here, [id], "enable");
    } catch (error) {
      console.error(`job ${id}: ${reasonOf(error)}`);
    }
  }
}
