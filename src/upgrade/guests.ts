import { isOn } from "../cluster/section-file.ts";
import { reach, readClusterFiles } from "../copies/facts.ts";
import { runJob } from "../copies/hand-over.ts";
import { reasonOf, UserError } from "../errors.ts";
import { targetOf } from "../health/takeovers.ts";
import type { Host } from "../host/host.ts";
import { poll } from "../host/run.ts";
import { listRunning } from "../proxmox/place.ts";
import { endedWell, listTasks } from "../proxmox/qm.ts";
import { byBootOrder, type GuestSetup, isRunning, order, readSetup } from "../takeover/guest.ts";
import { planMoves } from "../takeover/move.ts";
import { findMoves, type Move, type MoveRequest } from "../takeover/move-plan.ts";

type Doing = (words: string) => void;

/** The guests that run on a member, in the order in which they start. */
export async function readRunning(here: Host, host: Host): Promise<GuestSetup[]> {
  const cluster = await readClusterFiles(here);
  const ids = (await listRunning(host)).filter((id) => cluster.homes.get(id) === host.name);
  const all = await Promise.all(ids.map((id) => readSetup(cluster, id)));
  const runs = await Promise.all(all.map((guest) => isRunning(host, guest)));
  return all.filter((_, index) => runs[index]).sort(byBootOrder);
}

/** To the first other member that can take it at once: without a first copy. Throws E_UPGRADE_REFUSED. */
export async function findShelter(here: Host, id: string): Promise<Move> {
  const cluster = await readClusterFiles(here);
  const reasons: string[] = [];
  for (const target of cluster.members.keys()) {
    if (target === cluster.homes.get(id)) continue;
    try {
      const [move] = (await findMoves(cluster, requestFor(id, target))).moves;
      if (move && !move.firstCopies?.length) return move;
      reasons.push(`${target} has no copy of it`);
    } catch (error) {
      if (!(error instanceof UserError)) throw error;
      reasons.push(`${target}: ${reasonOf(error)}`);
    }
  }
  throw new UserError("E_UPGRADE_REFUSED", `no other member can take guest ${id} at once`, {
    likely: reasons.join("\n") || "there is none",
    fix: `tailmox copy ${id} HOST; or do without --move for it; or shut it down yourself`,
  });
}

function requestFor(id: string, target: string): MoveRequest {
  return { guests: [id], target, from: undefined, limitMbit: undefined, restart: false, overcommit: false };
}

/** Those of them that still run on that member. */
export async function moveAway(here: Host, host: Host, ids: readonly string[], doing: Doing): Promise<void> {
  if (ids.length === 0) return;
  for (const { id } of await readRunning(here, host)) {
    if (ids.includes(id)) await doMove(here, await findShelter(here, id), doing);
  }
}

export async function bringHome(
  here: Host,
  node: string,
  ids: readonly string[],
  doing: Doing,
): Promise<void> {
  for (const id of ids) {
    const cluster = await readClusterFiles(here);
    if (!cluster.homes.has(id)) continue;
    for (const move of (await findMoves(cluster, requestFor(id, node))).moves)
      await doMove(here, move, doing);
  }
}

async function doMove(here: Host, move: Move, doing: Doing): Promise<void> {
  const { guest, target } = move;
  for (const step of (await planMoves([move], requestFor(guest.id, target.name))).steps) {
    await step.do(here, (words) => doing(`${guest.title} to ${target.name}: ${words}`));
  }
}

/**
 * Of the guests that ran before the reboot, those that nobody has started since: days may have passed, and one that was
 * started and is off again is meant to be. HA starts its own.
 */
export async function startAgain(
  here: Host,
  host: Host,
  ids: readonly string[],
  doing: Doing,
): Promise<void> {
  for (const id of ids) {
    const cluster = await readClusterFiles(here);
    // HA may have moved it, or somebody has.
    if (cluster.homes.get(id) !== host.name) continue;
    const guest = await readSetup(cluster, id);
    if ((await isRunning(host, guest)) || (await wasStarted(host, guest))) continue;
    doing(`starting ${guest.title}`);
    if (guest.ha === undefined) await order(host, [guest.tool, "start", id]);
    else if (!(await poll(300_000, 3_000, async () => (await hasStarted(here, guest)) || undefined))) {
      throw new UserError("E_UPGRADE", `HA has not started ${guest.title} again`, {
        likely: "its task history says why",
        fix: "ha-manager status; when it runs: tailmox upgrade",
      });
    }
  }
}

/** In this boot, by Proxmox's list of tasks. */
async function wasStarted(host: Host, { id, tool }: GuestSetup): Promise<boolean> {
  const booted = ["systemctl", "show", "--property=UserspaceTimestamp", "--timestamp=unix"] as const;
  const since = /=@(\d+)$/m.exec((await host.run(booted, { timeoutMs: 20_000 })).stdout)?.[1];
  if (since === undefined) return false;
  const starts = await listTasks(host, host.name, tool === "qm" ? "qmstart" : "vzstart", Number(since), [
    "--vmid",
    id,
  ]);
  return starts.some(({ status = "" }) => endedWell(status));
}

async function hasStarted(here: Host, guest: GuestSetup): Promise<boolean> {
  const cluster = await readClusterFiles(here);
  const home = await reach(cluster, cluster.homes.get(guest.id) ?? guest.home);
  return isRunning(home, guest).catch(() => false);
}

/** Runs the jobs from and to a member that was away: one that failed meanwhile would pause for up to 30 min. */
export async function replicate(
  here: Host,
  node: string,
  off: readonly string[],
  doing: Doing,
): Promise<void> {
  const cluster = await readClusterFiles(here);
  for (const job of cluster.jobs) {
    const home = cluster.homes.get(job.id.split("-")[0] ?? "");
    if (home === undefined || isOn(job, "disable")) continue;
    const ends = [home, targetOf(job, home) ?? ""];
    if (!ends.includes(node) || ends.some((name) => off.includes(name))) continue;
    doing(`replication job ${job.id}`);
    await runJob(await reach(cluster, home), job.id);
  }
}
