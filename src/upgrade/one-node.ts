import type { Cluster } from "../cluster/cluster.ts";
import { votesOf } from "../cluster/inspection/votes.ts";
import { obstacleOf, reasonOf, UserError } from "../errors.ts";
import { timeSpan } from "../format.ts";
import type { Host } from "../host/host.ts";
import { assertNotStopped } from "../host/interrupt.ts";
import { pollUntil } from "../host/run.ts";
import { isActive } from "../host/unit.ts";
import { unix } from "../host/unix-text.ts";
import { isQuorate } from "../pve/corosync/runtime.ts";
import { lacksQuorum } from "../pve/membership.ts";
import { recordLeftOff } from "../state/records/migration.ts";
import type { UpgradeCheckpoint } from "../state/records/upgrade.ts";
import { untilCephAgrees } from "./ceph.ts";
import type { Work } from "./context.ts";
import { start } from "./guests.ts";
import { inspectNodes, SETTLE_MS, untilSafe } from "./health.ts";
import { installUpdates, isInstalling } from "./install.ts";
import { endTrial, readKernels } from "./kernel.ts";
import { evacuate, migrateBack } from "./migrations.ts";
import { assertControlServer, REBOOT_UNIT, rebootNode } from "./reboot.ts";
import { release } from "./record.ts";
import { jobsOfNode, replicate } from "./replication.ts";
import { passOn } from "./tailmox.ts";
import { needsReboot, readUpdates, restartsTailscale } from "./updates.ts";

/** "rebooting" is for the local node, whose reboot ends the run. */
export type NodeOutcome = "updated" | "rebooted" | "rebooting";

/** A node that is up, has quorum, and has started its "Start at boot" guests. */
export interface Booted {
  readonly host: Host;
  readonly bootId: string;
}

/**
 * Upgrades one node from wherever its checkpoint stands. An error leaves the checkpoint for the next run, except for
 * the failures that `finish` collects.
 */
export async function upgradeNode(work: Work, found: Booted, begun: UpgradeCheckpoint): Promise<NodeOutcome> {
  const { node } = begun;
  let checkpoint = begun;
  let booted = found;
  if (!checkpoint.reboot) {
    await install(work, booted.host, checkpoint);
    // apt cannot be interrupted safely, so a Ctrl-C during it takes effect here.
    assertNotStopped();
    booted = await untilBack(work, node);
  }
  const { host, bootId } = booted;
  if (
    checkpoint.reboot ? checkpoint.reboot.bootId === bootId : await needsReboot(host, await readKernels(host))
  ) {
    checkpoint = await rebootNode(work, host, checkpoint, bootId);
    if (node === work.cluster.here.name) return "rebooting";
    booted = await untilBack(work, node, bootId);
  }
  await finish(work, booted, checkpoint);
  return checkpoint.reboot ? "rebooted" : "updated";
}

async function install(work: Work, host: Host, { node, moving }: UpgradeCheckpoint): Promise<void> {
  const { onProgress } = work;
  if (await isInstalling(host)) await installUpdates(host, false, onProgress);
  // Hours may have passed since the plan, and a repository may lead elsewhere now.
  onProgress("checking for updates");
  const updates = await readUpdates(host);
  // Findings about this node alone are ignored: a failed package may have caused them, and going on fixes them.
  const facts = await untilSafe(work, node, SETTLE_MS, node);
  if (restartsTailscale(updates)) await assertControlServer(work, host, facts);
  if (updates.reboots) {
    await untilCephAgrees(host, work.waitMs, onProgress);
    // Guests leave before the update, because Proxmox can migrate to a newer version but not always to an older one.
    if (updates.unfinished.length === 0) await evacuate(work, host, facts, moving, updates.packages);
  }
  assertNotStopped();
  await installUpdates(host, updates.unfinished.length > 0, onProgress);
  if (updates.oldTailmox !== undefined) await passOn(work.cluster.here, host, onProgress);
}

/**
 * Brings back the guests, their replicas and the boot loader, and deletes the checkpoint. One failure keeps nothing else from
 * being tried. Failures end this run, because the update may be their cause, but they do not block the next one.
 */
async function finish(work: Work, { host, bootId }: Booted, checkpoint: UpgradeCheckpoint): Promise<void> {
  const { cluster } = work;
  const { node } = checkpoint;
  const failures: UserError[] = [];
  const attempt = async (action: () => Promise<unknown>, fix?: string) => {
    const error = await obstacleOf(action);
    if (error)
      failures.push(
        new UserError("E_UPGRADE", error.message, { likely: error.likely, fix: fix ?? error.fix }),
      );
    return error;
  };
  const leftOff = new Map<string, string>();
  // Guests that HA or somebody else has moved to another node are left out.
  for (const guest of await cluster.guests.list(node, checkpoint.reboot?.running ?? [])) {
    const fix = guest.ha === undefined ? `on ${node}: ${guest.tool} start ${guest.id}` : undefined;
    // If a guest was started in this boot and is off again, somebody has stopped it on purpose.
    const failure = await attempt(
      async () => (await cluster.guests.wasStartedSinceBoot(host, guest)) || start(work, host, guest),
      fix,
    );
    if (failure) leftOff.set(guest.id, reasonOf(failure));
  }
  await attempt(async () => {
    const failed = await endTrial(host, bootId);
    if (failed) throw failed;
  });
  const facts = await inspectNodes(cluster);
  const present = votesOf(facts)?.presentIds ?? [];
  const offline = facts.members.filter(({ id }) => !present.includes(id)).map(({ name }) => name);
  // A job that failed while the node was down would otherwise pause for up to 30 min.
  for (const job of jobsOfNode(await cluster.config(), node, offline))
    await attempt(() => replicate(work, job.id));
  for (const id of checkpoint.moving)
    await attempt(() => migrateBack(work, node, id), `tailmox migrate ${id} ${node}`);

  // If the failures came from losing the node again, the record is still needed.
  if (failures.length > 0 && (await untilBack(work, node)).bootId !== bootId) {
    throw new UserError("E_UPGRADE", `${node} has rebooted a second time`, {
      likely: "it crashed, lost power, or was fenced",
      fix: `on ${node}: journalctl -b -1; then run tailmox upgrade to start its guests`,
    });
  }
  for (const [id, notStarted] of leftOff)
    await recordLeftOff(cluster.here, id, { from: node, to: node, notStarted });
  await release(work, checkpoint, undefined);
  if (failures.length === 0) return;
  throw new UserError(
    "E_UPGRADE",
    `${node} is upgraded, but not everything was restored, so the upgrade stopped there`,
    {
      likely: failures.map(reasonOf).join("\n"),
      fix: `${failures.map(({ fix }) => fix).join("; ")}. Then run tailmox upgrade to continue with the other nodes`,
    },
  );
}

/** Waits until the node is `Booted`, in a boot other than the one with the id `ended`. Throws E_UPGRADE. */
export async function untilBack(
  { cluster, waitMs, onProgress }: Work,
  node: string,
  ended?: string,
): Promise<Booted> {
  const read = async () => {
    const found = await probeBoot(cluster, node, ended).catch(() => "it is unreachable");
    if (typeof found === "string") onProgress(`waiting for ${node}: ${found}`);
    return found;
  };
  const last = await pollUntil(waitMs, 3_000, read, (found) => typeof found !== "string");
  if (typeof last !== "string") return last;
  throw new UserError("E_UPGRADE", `${node} is not back after ${timeSpan(waitMs)}: ${last}`, {
    likely: "it boots slowly, or its new kernel does not work. No other node has been changed since",
    fix:
      "have it power-cycled, or choose the previous kernel at its console (see tailmox help upgrade). " +
      `When it is back, run tailmox upgrade to resume. To start its guests on another node: tailmox failover ${node}`,
  });
}

/** Returns a string that says what is missing if the node is not back. */
async function probeBoot(
  cluster: Cluster,
  node: string,
  ended: string | undefined,
): Promise<Booted | string> {
  const host = await cluster.node(node);
  const [bootId = "", system, isRebootOrdered, jobs, hasQuorum] = await Promise.all([
    host.text("/proc/sys/kernel/random/boot_id").then((text) => text?.trim()),
    host.run(["systemctl", "show", "--property=SystemState"], { timeoutMs: 20_000 }),
    isActive(host, `${REBOOT_UNIT}.timer`, 20_000),
    // The second unit rewrites the boot loader's configuration after a next-boot pin.
    host.run(["systemctl", "show", "pve-guests", "proxmox-boot-cleanup", "--property=Job"], {
      timeoutMs: 20_000,
    }),
    isQuorate(host, 20_000),
  ]);
  const isUp = unix(/=(?:starting|running|degraded)$/m).test(system.stdout) && !isRebootOrdered;
  if (bootId === ended || !isUp) return "it is shutting down";
  if (!hasQuorum) return "it has no quorum";
  // This node may be behind the router that has just started there.
  if (await lacksQuorum(cluster.here)) return `${cluster.here.name} has no quorum`;
  return /^(?:Job=\s*)+$/.test(jobs.stdout) ? { host, bootId } : "it is starting its guests";
}
