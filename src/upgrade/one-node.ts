import { reasonOf, UserError } from "../errors.ts";
import { timeSpan } from "../format.ts";
import { votesOf } from "../health/checks/votes.ts";
import { isInstalled } from "../health/monitor/install.ts";
import { type Host, PROGRAM } from "../host/host.ts";
import { assertNotStopped } from "../host/interrupt.ts";
import { copyProgram, programFor } from "../host/program.ts";
import { poll } from "../host/run.ts";
import { reach, readClusterConfig } from "../pve/nodes.ts";
import type { UpgradeCheckpoint } from "../pve/state/upgrade.ts";
import { VERSION } from "../version.ts";
import { untilCephAgrees } from "./ceph.ts";
import type { Work } from "./context.ts";
import { readGuests, start, wasStarted } from "./guests.ts";
import { SETTLE_MS, untilSafe } from "./health.ts";
import { installUpdates, isInstalling } from "./install.ts";
import { endTrial, readKernels } from "./kernel.ts";
import { moveAway, moveBack } from "./migrations.ts";
import { assertControlServer, REBOOT_UNIT, rebootNode } from "./reboot.ts";
import { replaceTurn } from "./record.ts";
import { jobsOfNode, replicate } from "./replication.ts";
import { needsReboot, readUpdates, restartsTailscale } from "./updates.ts";

/** "rebooting": it is this very host, which ends the run. */
export type HostEnd = "updated" | "rebooted" | "rebooting";

interface Booted {
  readonly host: Host;
  readonly bootId: string;
}

/**
 * Takes one node through its turn, from wherever that stands: packages, reboot, guests. An error leaves the turn open
 * for the next run, except for what `finish` reports.
 */
export async function updateHost(work: Work, begun: UpgradeCheckpoint): Promise<HostEnd> {
  const { node } = begun;
  let turn = begun;
  let booted = await untilBack(work, node, undefined);
  if (!turn.reboot) {
    await install(work, booted.host, turn);
    // apt cannot be interrupted safely, so a Ctrl-C during it takes effect here.
    assertNotStopped();
    booted = await untilBack(work, node, undefined);
  }
  const { host, bootId } = booted;
  if (turn.reboot ? turn.reboot.bootId === bootId : await needsReboot(host, await readKernels(host))) {
    turn = await rebootNode(work, host, turn, bootId);
    if (node === work.here.name) return "rebooting";
    booted = await untilBack(work, node, bootId);
  }
  await finish(work, booted, turn);
  return turn.reboot ? "rebooted" : "updated";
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
    // Before the packages: Proxmox migrates from older programs to newer ones, not always the other way.
    if (updates.unfinished.length === 0) await moveAway(work, host, facts, moving);
  }
  assertNotStopped();
  await installUpdates(host, updates.unfinished.length > 0, onProgress);
  if (updates.oldTailmox !== undefined) await renewTailmox(host, onProgress);
}

/** As its package does it. */
async function renewTailmox(host: Host, onProgress: Work["onProgress"]): Promise<void> {
  onProgress(`copying tailmox ${VERSION}`);
  await copyProgram(host, await programFor(host), VERSION);
  if (!(await isInstalled(host))) return;
  await host.change({ what: "restart the monitor", undo: "nothing" }, (writer) =>
    writer.run([PROGRAM, "monitor", "on", "--yes"], { timeoutMs: 180_000 }),
  );
}

/**
 * Brings back the guests, their replicas and the boot loader, and closes the turn. One failure keeps nothing else from
 * being tried. Failures end this run, because the update may be their cause, but they do not block the next one.
 */
async function finish(work: Work, { host, bootId }: Booted, turn: UpgradeCheckpoint): Promise<void> {
  const { here } = work;
  const { node } = turn;
  const failures: UserError[] = [];
  const attempt = async (action: () => Promise<unknown>, fix?: string) => {
    try {
      await action();
    } catch (error) {
      if (!(error instanceof UserError) || error.code === "E_INTERRUPTED") throw error;
      failures.push(
        new UserError("E_UPGRADE", error.message, { likely: error.likely, fix: fix ?? error.fix }),
      );
    }
  };
  // Guests that HA or somebody else has moved to another node are left out.
  for (const guest of await readGuests(here, host, turn.reboot?.running ?? [])) {
    const fix = guest.ha === undefined ? `on ${node}: ${guest.tool} start ${guest.id}` : undefined;
    await attempt(async () => (await wasStarted(host, guest)) || start(work, host, guest), fix);
  }
  await attempt(async () => {
    const failed = await endTrial(host, bootId);
    if (failed) throw failed;
  });
  const facts = await work.readFacts();
  const present = votesOf(facts)?.presentIds ?? [];
  const offline = facts.members.filter(({ id }) => !present.includes(id)).map(({ name }) => name);
  // A job that failed while the node was down would otherwise pause for up to 30 min.
  for (const job of jobsOfNode(await readClusterConfig(here), node, offline))
    await attempt(() => replicate(work, job));
  for (const id of turn.moving)
    await attempt(() => moveBack(work, node, id), `tailmox migrate ${id} ${node}`);

  // If the failures came from losing the node again, the record is still needed.
  if (failures.length > 0 && (await untilBack(work, node, undefined)).bootId !== bootId) {
    throw new UserError("E_UPGRADE", `${node} has rebooted a second time`, {
      likely: "it crashed, lost power, or was fenced",
      fix: `on ${node}: journalctl -b -1; then run tailmox upgrade to start its guests`,
    });
  }
  await replaceTurn(here, turn, undefined);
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

/** Until it runs, in another boot than `ended`, as a member with quorum that has started its guests. Throws E_UPGRADE. */
async function untilBack(
  { here, waitMs, onProgress }: Work,
  node: string,
  ended: string | undefined,
): Promise<Booted> {
  let missing = "";
  const back = await poll(waitMs, 3_000, async () => {
    const found = await lookAt(here, node, ended).catch(() => "it is unreachable");
    if (typeof found !== "string") return found;
    missing = found;
    onProgress(`waiting for ${node}: ${found}`);
    return undefined;
  });
  if (back) return back;
  throw new UserError("E_UPGRADE", `${node} is not back after ${timeSpan(waitMs)}: ${missing}`, {
    likely: "it boots slowly, or its new kernel does not work. No other node has been changed since",
    fix:
      "have it power-cycled, or choose the previous kernel at its console (see tailmox help upgrade). " +
      `When it is back, run tailmox upgrade to resume. To start its guests on another node: tailmox failover ${node}`,
  });
}

/** In words what is missing. */
async function lookAt(here: Host, node: string, ended: string | undefined): Promise<Booted | string> {
  const host = await reach(await readClusterConfig(here), node);
  const [bootId = "", system, ordered, jobs, quorum] = await Promise.all([
    host.text("/proc/sys/kernel/random/boot_id").then((text) => text?.trim()),
    host.run(["systemctl", "show", "--property=SystemState"], { timeoutMs: 20_000 }),
    host.run(["systemctl", "is-active", `${REBOOT_UNIT}.timer`], { timeoutMs: 20_000 }),
    // The second unit rewrites the boot loader's configuration after a next-boot pin.
    host.run(["systemctl", "show", "pve-guests", "proxmox-boot-cleanup", "--property=Job"], {
      timeoutMs: 20_000,
    }),
    host.run(["corosync-quorumtool", "-s"], { timeoutMs: 20_000 }),
  ]);
  const isUp = /=(?:starting|running|degraded)$/m.test(system.stdout) && ordered.exitCode !== 0;
  if (bootId === ended || !isUp) return "it is shutting down";
  if (quorum.exitCode !== 0) return "it has no quorum";
  return /^(?:Job=\s*)+$/.test(jobs.stdout) ? { host, bootId } : "it is starting its guests";
}
