/**
 * Everything between "this node needs a reboot" and the order to reboot. The guests are recorded, shut down and
 * replicated first, so that their replicas are complete if the node never comes back. If anything fails on the way, or
 * the user presses Ctrl-C, the guests are started again and the node stays up.
 */

import { reasonOf, UserError } from "../errors.ts";
import { formatGuests, lastLines } from "../format.ts";
import { plannedOffline } from "../health/checks/votes.ts";
import type { Host } from "../host/host.ts";
import { assertNotStopped } from "../host/interrupt.ts";
import { poll } from "../host/run.ts";
import type { NeededGuest } from "../pve/guests/boot-needs.ts";
import type { GuestSetup } from "../pve/guests/guests.ts";
import { readClusterConfig } from "../pve/nodes.ts";
import type { ClusterFacts } from "../pve/probes.ts";
import type { UpgradeCheckpoint } from "../pve/state/upgrade.ts";
import { untilCephAgrees } from "./ceph.ts";
import type { Work } from "./context.ts";
import { readGuests, readRunning, shutDown, start } from "./guests.ts";
import { assertHaResponds, freezeHa, thawHa } from "./ha.ts";
import { SETTLE_MS, untilSafe } from "./health.ts";
import { beginTrial, endTrial } from "./kernel.ts";
import { moveAway } from "./migrations.ts";
import { assertNoPendingNetwork, controlServerRisk, findNeededGuests, routerRisk } from "./network.ts";
import { assertTurn, readTurn, replaceTurn } from "./record.ts";
import { jobsOfNode, replicate } from "./replication.ts";

/** While its timer is active, a reboot has been ordered. */
export const REBOOT_UNIT = "tailmox-reboot";

/** The last checks wait only briefly, because the guests are off by then. */
const LAST_CHECK_MS = 60_000;

/** Returns the turn as it is recorded when the reboot has been ordered. */
export async function rebootNode(
  work: Work,
  host: Host,
  begun: UpgradeCheckpoint,
  bootId: string,
): Promise<UpgradeCheckpoint> {
  const { here, onProgress } = work;
  let turn = begun;
  try {
    const facts = await untilSafe(work, host.name, SETTLE_MS);
    await assertWillReturn(work, host, facts, work.waitMs);
    await assertHaResponds(host);
    await moveAway(work, host, facts, turn.moving);
    // While the guests still run: this shortens their downtime, and shows a failing job before there is any.
    await replicateGuests(work, host, facts);

    const running = await readRunning(here, host);
    const needed = await findNeededGuests(host, facts, running);
    const risk = routerRisk(host.name, needed, running);
    if (risk && !work.accepted.includes("router-guest")) throw risk;
    assertUnlocked(host, running);
    assertNotStopped();
    const ids = [...new Set([...(turn.reboot?.running ?? []), ...running.map(({ id }) => id)])];
    const recorded = { ...turn, reboot: { bootId, running: ids } };
    await replaceTurn(here, turn, recorded);
    turn = recorded;

    onProgress("preparing the boot loader");
    await beginTrial(host, bootId);
    await shutDown(work, host, without(running, needed));
    onProgress("freezing HA");
    await freezeHa(host, await readGuests(here, host, ids));
    await replicateGuests(work, host, facts);

    // A control server, DNS server or QDevice that was a guest here, unknown to us, is missed now.
    await assertWillReturn(work, host, await untilSafe(work, host.name, LAST_CHECK_MS), LAST_CHECK_MS);
    assertAllStopped(host, without(await readRunning(here, host), needed));
    await assertTurn(here, turn);
    assertNotStopped();
    await orderReboot(host, host.name === here.name);
    return turn;
  } catch (error) {
    throw await rollBack(work, host, turn, error);
  }
}

async function assertWillReturn(
  work: Work,
  host: Host,
  facts: ClusterFacts,
  cephWaitMs: number,
): Promise<void> {
  await assertNoPendingNetwork(host);
  await untilCephAgrees(host, cephWaitMs, work.onProgress);
  await assertControlServer(work, host, facts);
}

/** Throws E_RISK. It asks several times, because tailscaled may just have been restarted by its own update. */
export async function assertControlServer(work: Work, host: Host, facts: ClusterFacts): Promise<void> {
  if (work.accepted.includes("no-control-server")) return;
  let risk: UserError | undefined;
  await poll(30_000, 5_000, async () => {
    risk = await controlServerRisk(host, facts);
    return risk ? undefined : true;
  });
  if (risk) throw risk;
}

async function replicateGuests(work: Work, host: Host, facts: ClusterFacts): Promise<void> {
  const away = plannedOffline(facts).map(({ name }) => name);
  for (const job of jobsOfNode(await readClusterConfig(work.here), host.name, away)) {
    assertNotStopped();
    if (job.source === host.name) await replicate(work, job);
  }
}

function without(guests: readonly GuestSetup[], needed: readonly NeededGuest[]): GuestSetup[] {
  return guests.filter((guest) => !needed.some(({ id }) => id === guest.id));
}

function assertUnlocked({ name }: Host, running: readonly GuestSetup[]): void {
  const busy = running.find(({ settings }) => settings.has("lock"));
  if (!busy) return;
  throw new UserError("E_UPGRADE", `${name} was updated but not rebooted, because ${busy.title} is locked`, {
    likely: `a task is running on that guest (${busy.settings.get("lock")})`,
    fix: "when the task has finished, run tailmox upgrade again",
  });
}

function assertAllStopped({ name }: Host, running: readonly GuestSetup[]): void {
  if (running.length === 0) return;
  const guests = formatGuests(running.map(({ id }) => id));
  throw new UserError(
    "E_UPGRADE",
    `${name} was not rebooted, because ${guests} started there in the meantime`,
    {
      likely: "HA or an administrator started or migrated a guest, and its latest changes are not replicated",
      fix: "run tailmox upgrade again",
    },
  );
}

/** The reboot is delayed so that the command returns; on this node also so that the run can print its result. */
async function orderReboot(host: Host, isHere: boolean): Promise<void> {
  const timer = [
    ...["--collect", `--unit=${REBOOT_UNIT}`, `--on-active=${isHere ? 10 : 1}`],
    ...["--timer-property=AccuracySec=1", "--timer-property=RemainAfterElapse=no"],
  ];
  const { exitCode, stderr } = await host.change({ what: "reboot", undo: "nothing" }, (writer) =>
    writer.run(["systemd-run", "--quiet", ...timer, "--", "systemctl", "reboot"], { timeoutMs: 30_000 }),
  );
  // If the connection broke, the order may have arrived, and guests must not be started into a shutdown.
  if (exitCode === 0 || (!isHere && (exitCode === 255 || exitCode === null))) return;
  throw new UserError("E_UPGRADE", `the reboot command failed on ${host.name}`, {
    likely: lastLines(stderr, 3) || "it gave no reason",
    fix: `on ${host.name}: systemctl status; then run tailmox upgrade again`,
  });
}

/** Brings back the guests of a node that does not reboot after all. Returns the error to report. */
async function rollBack(work: Work, host: Host, turn: UpgradeCheckpoint, cause: unknown): Promise<unknown> {
  const { reboot, ...before } = turn;
  if (!reboot) return cause;
  const failures: string[] = [];
  const attempt = (action: () => Promise<unknown>) =>
    action().catch((error: unknown) => failures.push(reasonOf(error)));
  await attempt(async () => {
    // A run that has taken over is responsible for the guests now, and it may have rebooted the node.
    if (!Bun.deepEquals(await readTurn(work.here), turn)) return;
    await attempt(() => thawHa(host));
    for (const guest of await readGuests(work.here, host, reboot.running))
      await attempt(() => start(work, host, guest));
    await attempt(() => endTrial(host, reboot.bootId));
    if (failures.length === 0) await replaceTurn(work.here, turn, before);
  });
  if (failures.length === 0) return cause;
  return new UserError("E_UPGRADE", `${host.name} was not rebooted, and some of its guests may be stopped`, {
    likely: [reasonOf(cause), ...failures].join("\n"),
    fix: "tailmox status lists these guests. Run tailmox upgrade to resume and start them",
    cause,
  });
}
