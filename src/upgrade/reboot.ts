/**
 * Prepares a node for its reboot, and orders it. The guests are recorded, shut down and
 * replicated first, so that their replicas are complete if the node never comes back. If anything fails on the way, or
 * the user presses Ctrl-C, the guests are started again and the node stays up.
 */

import { activitiesOf } from "../activity/activity.ts";
import { readActivityFacts } from "../activity/read.ts";
import { hindranceTo, refuseFor } from "../activity/rules.ts";
import type { Cluster } from "../cluster/cluster.ts";
import type { NeededGuest } from "../cluster/guests/boot-needs.ts";
import type { InspectedCluster } from "../cluster/inspection/inspected.ts";
import { plannedOffline } from "../cluster/inspection/votes.ts";
import { reasonOf, UserError } from "../errors.ts";
import { formatGuests, lastLines } from "../format.ts";
import { advised } from "../host/advised.ts";
import type { Host } from "../host/host.ts";
import { assertNotStopped } from "../host/interrupt.ts";
import { pollUntil } from "../host/run.ts";
import { runTransient } from "../host/transient.ts";
import type { GuestSetup } from "../pve/guests/guest.ts";
import type { UpgradeCheckpoint } from "../state/records/upgrade.ts";
import { untilCephAgrees } from "./ceph.ts";
import type { Work } from "./context.ts";
import { shutDown, start } from "./guests.ts";
import { assertHaResponds, freezeHa, thawHa } from "./ha.ts";
import { SETTLE_MS, untilSafe } from "./health.ts";
import { beginTrial, endTrial } from "./kernel.ts";
import { evacuate } from "./migrations.ts";
import { assertNoPendingNetwork, controlServerRisk } from "./network.ts";
import { advance, assertCheckpoint, equals, readCheckpoint, release } from "./record.ts";
import { jobsOfNode, replicate } from "./replication.ts";
import { assertRoutersReturn, findNeededGuests } from "./routers.ts";

/** While its timer is active, a reboot has been ordered. */
export const REBOOT_UNIT = "tailmox-reboot";

/** The last checks wait only briefly, because the guests are off by then. */
const LAST_CHECK_MS = 60_000;

/** Returns the checkpoint as it is recorded when the reboot has been ordered. */
export async function rebootNode(
  work: Work,
  host: Host,
  begun: UpgradeCheckpoint,
  bootId: string,
): Promise<UpgradeCheckpoint> {
  const { cluster, onProgress } = work;
  const { guests } = cluster;
  let checkpoint = begun;
  try {
    const facts = await untilSafe(work, host.name, SETTLE_MS);
    await assertWillReturn(work, host, facts, work.waitMs);
    await assertHaResponds(cluster, host);
    await evacuate(work, host, facts, checkpoint.moving);
    // A run while the guests are still up shortens their downtime, and reveals a failing job before they are stopped.
    await replicateGuests(work, host, facts);

    const running = await guests.listRunning(host);
    const needed = await findNeededGuests(host, facts, running);
    await assertRoutersReturn(work, host, facts, needed);
    await assertAtRest(cluster, host, running);
    assertNotStopped();
    const ids = [...new Set([...(checkpoint.reboot?.running ?? []), ...running.map(({ id }) => id)])];
    const recorded = { ...checkpoint, reboot: { bootId, running: ids } };
    await advance(work, equals(checkpoint), recorded);
    checkpoint = recorded;

    onProgress("preparing the boot loader");
    await beginTrial(host, bootId);
    await shutDown(work, host, without(running, needed));
    onProgress("freezing HA");
    await freezeHa(cluster, host, await guests.list(host.name, ids));
    await replicateGuests(work, host, facts);

    // If one of the stopped guests was an unrecognised control server, DNS server or QDevice, these checks fail now.
    const last = await untilSafe(work, host.name, LAST_CHECK_MS);
    await assertWillReturn(work, host, last, LAST_CHECK_MS);
    const left = await guests.listRunning(host);
    assertAllStopped(host, without(left, needed));
    // A tag, a lock or the setting may have changed while the other guests shut down.
    await assertAtRest(cluster, host, left);
    await assertRoutersReturn(work, host, last, await findNeededGuests(host, last, left));
    await assertCheckpoint(work, checkpoint);
    assertNotStopped();
    await orderReboot(host, host.name === cluster.here.name);
    return checkpoint;
  } catch (error) {
    throw await rollBack(work, host, checkpoint, error);
  }
}

async function assertWillReturn(
  work: Work,
  host: Host,
  facts: InspectedCluster,
  cephWaitMs: number,
): Promise<void> {
  await assertNoPendingNetwork(host);
  await untilCephAgrees(host, cephWaitMs, work.onProgress);
  await assertControlServer(work, host, facts);
}

/** Throws E_RISK. It asks several times, because tailscaled may just have been restarted by its own update. */
export async function assertControlServer(work: Work, host: Host, facts: InspectedCluster): Promise<void> {
  if (work.accepted.includes("no-control-server")) return;
  const read = () => controlServerRisk(host, facts);
  const risk = await pollUntil(30_000, 5_000, read, (found) => !found);
  if (risk) throw risk;
}

async function replicateGuests(work: Work, host: Host, facts: InspectedCluster): Promise<void> {
  const away = plannedOffline(facts).map(({ name }) => name);
  for (const job of jobsOfNode(await work.cluster.config(), host.name, away)) {
    assertNotStopped();
    if (job.source === host.name) await replicate(work, job.id);
  }
}

function without(guests: readonly GuestSetup[], needed: readonly NeededGuest[]): GuestSetup[] {
  return guests.filter(({ id }) => !needed.some(({ guest }) => id === guest.id));
}

async function assertAtRest(cluster: Cluster, { name }: Host, running: readonly GuestSetup[]): Promise<void> {
  const facts = await readActivityFacts(
    await cluster.config(),
    "reboot",
    running.map(({ id }) => id),
  );
  for (const guest of running) {
    const busy = hindranceTo("reboot", guest, activitiesOf(facts, guest));
    const what = `${name} was updated but not rebooted, because ${guest.title} is locked or busy`;
    refuseFor(
      busy && { ...busy, fix: `${busy.fix}. Then run ${advised("upgrade")} again` },
      "E_UPGRADE",
      what,
    );
  }
}

function assertAllStopped({ name }: Host, running: readonly GuestSetup[]): void {
  if (running.length === 0) return;
  const guests = formatGuests(running.map(({ id }) => id));
  throw new UserError(
    "E_UPGRADE",
    `${name} was not rebooted, because ${guests} started there in the meantime`,
    {
      likely: "HA or an administrator started or migrated a guest, and its latest changes are not replicated",
      fix: `run ${advised("upgrade")} again`,
    },
  );
}

/** The reboot is delayed so that the command returns; on this node also so that the run can print its result. */
export async function orderReboot(host: Host, isHere: boolean): Promise<void> {
  const timer = { unit: REBOOT_UNIT, afterS: isHere ? 10 : 1, timerProperties: ["RemainAfterElapse=no"] };
  const { exitCode, stderr } = await host.change({ what: "reboot", undo: "nothing" }, (writer) =>
    runTransient(writer, ["systemctl", "reboot"], timer),
  );
  // If the connection broke, the order may have arrived, and guests must not be started into a shutdown.
  if (exitCode === 0 || (!isHere && (exitCode === 255 || exitCode === null))) return;
  throw new UserError("E_UPGRADE", `the reboot command failed on ${host.name}`, {
    likely: lastLines(stderr, 3) || "it gave no reason",
    fix: `on ${host.name}: systemctl status; then run ${advised("upgrade")} again`,
  });
}

/** Brings back the guests of a node that does not reboot after all. Returns the error to report. */
async function rollBack(
  work: Work,
  host: Host,
  checkpoint: UpgradeCheckpoint,
  cause: unknown,
): Promise<unknown> {
  const { reboot, ...before } = checkpoint;
  if (!reboot) return cause;
  const failures: string[] = [];
  const attempt = (action: () => Promise<unknown>) =>
    action().catch((error: unknown) => failures.push(reasonOf(error)));
  await attempt(async () => {
    // A run that has taken over is responsible for the guests now, and it may have rebooted the node.
    if (!equals(checkpoint)(await readCheckpoint(work))) return;
    await attempt(() => thawHa(work.cluster, host));
    for (const guest of await work.cluster.guests.list(host.name, reboot.running))
      await attempt(() => start(work, host, guest));
    await attempt(() => endTrial(host, reboot.bootId));
    if (failures.length === 0) await release(work, checkpoint, before);
  });
  if (failures.length === 0) return cause;
  return new UserError("E_UPGRADE", `${host.name} was not rebooted, and some of its guests may be stopped`, {
    likely: [reasonOf(cause), ...failures].join("\n"),
    fix: `tailmox status lists these guests. Run ${advised("upgrade")} to resume and start them`,
    cause,
  });
}
