import { reach, readClusterFiles } from "../copies/facts.ts";
import { UserError } from "../errors.ts";
import { timeSpan } from "../format.ts";
import { type Host, PROGRAM } from "../host/host.ts";
import { copyProgram, programFor } from "../host/program.ts";
import { poll } from "../host/run.ts";
import { isInstalled } from "../monitor/install.ts";
import { readPlace } from "../proxmox/place.ts";
import { VERSION } from "../version.ts";
import { bringHome, moveAway, readRunning, replicate, startAgain } from "./guests.ts";
import { assertVotes, SETTLE_MS, type UpgradeUi, untilWell } from "./health.ts";
import { advanceTurn, type Turn } from "./record.ts";
import { installUpdates, readRebootReasons, readUpdates } from "./updates.ts";

interface Work {
  readonly here: Host;
  readonly ui: UpgradeUi;
  /** For a member to come back. */
  readonly waitMs: number;
  readonly doing: (words: string) => void;
}

/** "rebooting": it is this very host, which ends the run. */
export type HostEnd = "updated" | "rebooted" | "rebooting";

/** Takes one member through its turn, from wherever that stands, and ends it. Throws E_UPGRADE, and leaves it open. */
export async function updateHost(work: Work, begun: Turn): Promise<HostEnd> {
  const { here, doing } = work;
  const { node } = begun;
  let back = await untilBack(work, node, undefined);
  const turn = begun.reboot ? begun : await install(work, back.host, begun);
  if (turn.reboot?.bootId === back.bootId) {
    if (begun.reboot) await untilSafe(work, turn);
    await reboot(back.host, node === here.name);
    if (node === here.name) return "rebooting";
    back = await untilBack(work, node, back.bootId);
  }
  await startAgain(here, back.host, turn.reboot?.running ?? [], doing);
  const place = await readPlace(here);
  const off = place.kind === "member" ? place.cluster.members.filter(({ online }) => !online) : [];
  await replicate(
    here,
    node,
    off.map(({ name }) => name),
    doing,
  );
  await bringHome(here, node, turn.moving, doing);
  await advanceTurn(here, node, undefined);
  return turn.reboot ? "rebooted" : "updated";
}

/** Gives the turn as it is noted afterwards. */
async function install(work: Work, host: Host, turn: Turn): Promise<Turn> {
  const { here, doing } = work;
  const { node, moving } = turn;
  // Anew: hours may have passed since the plan, and a repository may lead elsewhere now.
  doing("looking for updates");
  const { reboots, oldTailmox } = await readUpdates(host);
  // Before the packages: Proxmox migrates from older programs to newer ones, not always the other way.
  if (reboots) await moveAway(here, host, moving, doing);
  // What a failed package has done to this member is mended by going on.
  await untilSafe(work, turn, node);
  await installUpdates(host, doing);
  if (oldTailmox !== undefined) await renewTailmox(host, doing);
  const { bootId } = await untilBack(work, node, undefined);
  if ((await readRebootReasons(host)).length === 0) return turn;
  await moveAway(here, host, moving, doing);
  await untilSafe(work, turn);
  const running = await readRunning(here, host);
  const busy = running.find(({ settings }) => settings.has("lock"));
  if (busy) {
    throw new UserError(
      "E_UPGRADE",
      `${node} has its updates, but is not rebooted: ${busy.title} is locked`,
      {
        likely: `a task is at work on it (${busy.settings.get("lock")})`,
        fix: "when that has ended: tailmox upgrade",
      },
    );
  }
  const noted = { ...turn, reboot: { bootId, running: running.map(({ id }) => id) } };
  await advanceTurn(here, node, noted);
  return noted;
}

/** Right before a member restarts anything: days may have passed since the plan. Throws E_UPGRADE, E_RISK. */
async function untilSafe({ here, ui, doing }: Work, turn: Turn, besides?: string): Promise<void> {
  assertVotes(await untilWell(here, ui, { waitMs: SETTLE_MS, code: "E_UPGRADE", besides }, doing), turn);
}

/** As its package does it. */
async function renewTailmox(host: Host, doing: Work["doing"]): Promise<void> {
  doing(`copying tailmox ${VERSION}`);
  await copyProgram(host, await programFor(host), VERSION);
  if (!(await isInstalled(host))) return;
  await host.change({ what: "start the monitor anew", undo: "nothing" }, (writer) =>
    writer.run([PROGRAM, "monitor", "on", "--yes"], { timeoutMs: 180_000 }),
  );
}

/** A moment later, so that the order is answered; here, so that this run can say its last words. */
async function reboot(host: Host, isHere: boolean): Promise<void> {
  const timer = [`--on-active=${isHere ? 10 : 1}`, "--timer-property=AccuracySec=1"];
  const { exitCode, stderr } = await host.change({ what: "reboot", undo: "nothing" }, (writer) =>
    writer.run(["systemd-run", "--quiet", ...timer, "--", "systemctl", "reboot"], { timeoutMs: 30_000 }),
  );
  if (exitCode === 0) return;
  throw new UserError("E_UPGRADE", `${host.name} did not take the order to reboot`, {
    likely: stderr.trim() || "it gave no reason",
    fix: `on ${host.name}: systemctl reboot; then tailmox upgrade`,
  });
}

/** Until it runs, in another boot than `ended`, as a member with quorum that has started its guests. Throws E_UPGRADE. */
async function untilBack(
  { here, waitMs, doing }: Work,
  node: string,
  ended: string | undefined,
): Promise<{ readonly host: Host; readonly bootId: string }> {
  let missing = "";
  const back = await poll(waitMs, 3_000, async () => {
    const found = await lookAt(here, node, ended).catch(() => "it does not answer");
    if (typeof found !== "string") return found;
    missing = found;
    doing(`waiting for ${node}: ${found}`);
    return undefined;
  });
  if (back) return back;
  throw new UserError("E_UPGRADE", `${node} is not back after ${timeSpan(waitMs)}: ${missing}`, {
    likely: "it is slow, or does not boot with its new kernel; no other host was touched since",
    fix:
      "look at its console, where the boot menu has the kernel of before; when it is back, tailmox upgrade goes on. " +
      `To start its guests elsewhere: tailmox takeover ${node}`,
  });
}

/** In words what is missing. */
async function lookAt(here: Host, node: string, ended: string | undefined) {
  const host = await reach(await readClusterFiles(here), node);
  const [bootId = "", system, guests, quorum] = await Promise.all([
    host.text("/proc/sys/kernel/random/boot_id").then((text) => text?.trim()),
    host.run(["systemctl", "show", "--property=SystemState"], { timeoutMs: 20_000 }),
    host.run(["systemctl", "show", "pve-guests", "--property=Job"], { timeoutMs: 20_000 }),
    host.run(["corosync-quorumtool", "-s"], { timeoutMs: 20_000 }),
  ]);
  if (bootId === ended || !/=(?:starting|running|degraded)$/m.test(system.stdout)) return "it shuts down";
  if (quorum.exitCode !== 0) return "it has no quorum";
  return guests.stdout.trim() === "Job=" ? { host, bootId } : "it starts its guests";
}
