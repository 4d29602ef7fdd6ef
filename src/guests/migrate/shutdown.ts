/**
 * A shutdown request cannot be withdrawn. When Proxmox stops waiting for it, the guest may still power off at any later
 * time, for example after it has installed updates (docs/facts/proxmox.md#shutting-down-and-migrating-a-guest).
 */

import { reasonOf, UserError } from "../../errors.ts";
import { longTime } from "../../format.ts";
import { clock } from "../../host/clock.ts";
import type { Host } from "../../host/host.ts";
import { assertNotStopped, stopAsked } from "../../host/interrupt.ts";
import { poll } from "../../host/run.ts";
import { type GuestSetup, isRunning, order } from "../../pve/guests/guests.ts";
import { migrationState, removeMigrationRecord } from "../../pve/state/migration.ts";
import type { Migration } from "./plan.ts";
import RESTART_WATCHER from "./restart-watcher.sh" with { type: "text" };

/** How long `move` itself waits. Proxmox's task gets less, because it locks the guest against `qm stop` meanwhile. */
const SHUTDOWN_MS = 10 * 60_000;
const TASK_S = 180;
/** How long the source node watches the guest afterwards. */
const WATCH_MS = 6 * 3_600_000;

/**
 * Returns when the guest is off, and never forces it off. If it still runs in the end, this leaves a unit on its node
 * that starts it again should it power off later, and throws E_GUEST_FAILED.
 */
export async function shutDown(here: Host, move: Migration, doing: (words: string) => void): Promise<void> {
  const { guest, source, target, unfinished } = move;
  const { id, tool, title } = guest;
  if (unfinished) await stopWatcher(source, guest);
  doing("shutting it down");
  const beganMs = clock.monotonic();
  const failure = await order(source, [tool, "shutdown", id, "--timeout", String(TASK_S)]).then(
    () => undefined,
    (error: unknown) => error,
  );
  // Proxmox refuses in these cases before it sends anything to the guest.
  if (!unfinished && /\bis (?:paused|locked)\b/.test(reasonOf(failure))) {
    await removeMigrationRecord(here, id);
    throw failure;
  }
  if (await untilOff(source, guest, SHUTDOWN_MS - (clock.monotonic() - beganMs), doing)) return;
  const isWatched = await startWatcher(source, guest).then(
    () => true,
    () => false,
  );
  const later = isWatched
    ? `If it powers off within ${longTime(WATCH_MS)}, ${source.name} starts it again`
    : `If it powers off later, it stays OFF until you run: tailmox migrate ${id} ${source.name}`;
  throw new UserError("E_GUEST_FAILED", `${title} has not shut down, and was not migrated. ${later}`, {
    likely: failure === undefined ? "it was started again" : reasonOf(failure),
    fix:
      `run tailmox migrate ${id} ${target.name} again. If the guest ignores the request, shut it down from its ` +
      `console while tailmox waits. To leave it on ${source.name}: tailmox migrate ${id} ${source.name}`,
  });
}

/** For a guest that is to stay where an interrupted run has asked it to shut down: it may be doing so right now. */
export async function outlastShutdown(
  { guest, target, unfinished }: Migration,
  doing: (words: string) => void,
): Promise<void> {
  if (unfinished?.way !== "restart" || unfinished.from !== target.name) return;
  const leftMs = Math.min(SHUTDOWN_MS, unfinished.startedMs + SHUTDOWN_MS - clock.now());
  if (!(await untilOff(target, guest, leftMs, doing))) assertNotStopped();
}

/** Returns false when the time is over, or after Ctrl-C. */
async function untilOff(
  host: Host,
  guest: GuestSetup,
  withinMs: number,
  doing: (words: string) => void,
): Promise<boolean> {
  const isOff = await poll(withinMs, 3_000, async () => {
    if (!(await isRunning(host, guest).catch(() => true))) return true;
    doing(`waiting up to ${longTime(SHUTDOWN_MS)} for it to shut down`);
    return stopAsked() ? false : undefined;
  });
  return isOff === true;
}

async function startWatcher(host: Host, { id, tool }: GuestSetup): Promise<void> {
  await order(host, [
    "systemd-run",
    ...["--quiet", "--collect", `--unit=${unitOf(id)}`, "--property=KillMode=process"],
    `--description=tailmox: starts guest ${id} again after a late shutdown`,
    ...["sh", "-c", RESTART_WATCHER, "tailmox", tool, id, migrationState(id).path, String(WATCH_MS / 10_000)],
  ]);
}

/** systemctl fails if there is no such unit, which is the usual case. */
async function stopWatcher(host: Host, { id }: GuestSetup): Promise<void> {
  await host.change({ what: `stop ${unitOf(id)}`, undo: "nothing" }, (writer) =>
    writer.run(["systemctl", "stop", unitOf(id)]),
  );
}

function unitOf(id: string): string {
  return `tailmox-restart-${id}.service`;
}
