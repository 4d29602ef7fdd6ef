/** Records which guests are running, because a failover has to know that when their node can no longer be asked. */

import { clock } from "../../host/clock.ts";
import type { Reader } from "../../host/host.ts";
import { unix } from "../../host/unix-text.ts";
import type { Part, PartStep } from "../../parts/part.ts";
import { isSet } from "../../pve/guests/config.ts";
import { type GuestSetup, isMeantToRun } from "../../pve/guests/guest.ts";
import { listRunning } from "../../pve/membership.ts";
import { syncNode } from "../../pve/publish-address.ts";
import { onlineNodes } from "../../quorum/splits/online.ts";
import { type GuestPower, RUNNING_STATE } from "../../state/records/running.ts";
import { AUTO_REPLICATE, BACKUP_COPIES, TEST_FAILOVER } from "../../state/settings/keys.ts";
import { isClone } from "../../versions/clone-config.ts";

export const runningPart: Part = {
  id: "running-guests",
  title: "the record of its running guests",
  // A guest must not be promised a failover before this is on record.
  settings: [AUTO_REPLICATE, BACKUP_COPIES, TEST_FAILOVER],
  async plan({ cluster, node }) {
    const state = cluster.state(RUNNING_STATE);
    const [stored, { homes }, own] = await Promise.all([
      state.read(),
      cluster.config(),
      cluster.guests.list(node),
    ]);
    const seen = await observe(cluster.here, own, stored?.guestPower ?? []);
    const updated = (before: readonly GuestPower[] = []) => {
      const others = before.filter(
        ({ guest }) => homes.has(guest) && !seen.some((one) => one.guest === guest),
      );
      const guestPower = [...others, ...seen].sort((a, b) => Number(a.guest) - Number(b.guest));
      return guestPower.length > 0 ? { guestPower } : undefined;
    };
    const title = `record which guests are running on ${node}`;
    const step: PartStep = {
      title,
      async do(here) {
        await state.update({ what: title, undo: "nothing" }, (now) => updated(now?.guestPower));
        // pmxcfs does not flush its database, and the node that takes over may lose power too. The record is valid
        // without that, so a node that does not answer is no failure.
        await Promise.allSettled((await onlineNodes(cluster).catch(() => [here])).map(syncNode));
      },
    };
    return { steps: Bun.deepEquals(updated(stored?.guestPower), stored) ? [] : [step], isBookkeeping: true };
  },
};

/** Returns the entries of this node's guests, without those that stay as they are because the guest is off only for now. */
async function observe(
  here: Reader,
  own: readonly GuestSetup[],
  stored: readonly GuestPower[],
): Promise<GuestPower[]> {
  const entryOf = ({ id }: GuestSetup) => stored.find(({ guest }) => guest === id);
  // A failover turns "Start at boot" on until the failback, which must find the entry up to date.
  const guests = own.filter(
    (one) =>
      entryOf(one) ??
      (one.ha === undefined && !isSet(one, "onboot") && !isSet(one, "template") && !isClone(one)),
  );
  if (guests.length === 0) return [];
  const running = await listRunning(here);
  const stopped = guests.filter((one) => entryOf(one)?.isRunning && !running.includes(one.id));
  const expected = own.filter((one) => isMeantToRun(one) || entryOf(one)?.isRunning);
  const isAllOff = expected.length > 1 && !expected.some(({ id }) => running.includes(id));
  const isGoingDown = stopped.length > 0 && (await mayBeShuttingDown(here, isAllOff));
  return guests
    .filter((one) => !(stopped.includes(one) && (isGoingDown || isStoppedForTask(one))))
    .map(({ id }) => ({ guest: id, isRunning: running.includes(id) }));
}

/** A backup in stop mode, a migration or a rollback starts the guest again. Hibernation does not. */
function isStoppedForTask({ settings }: GuestSetup): boolean {
  return !["suspended", undefined].includes(settings.get("lock"));
}

/** For this long after it has stopped the guests, the script of a UPS may still be about to power the node off. */
const SHUTDOWN_MS = 900_000;

/**
 * Whether the guests have been stopped for the node's sake: by its shutdown, by a bulk action, or one by one until none
 * was left (docs/dev/facts/proxmox.md#tasks).
 */
async function mayBeShuttingDown(here: Reader, isAllOff: boolean): Promise<boolean> {
  const { stdout: system } = await here.run(["systemctl", "is-system-running"], { timeoutMs: 10_000 });
  if (system.trim() === "stopping") return true;
  const types = `stopall|suspendall${isAllOff ? "|(qm|vz)(stop|shutdown|suspend)" : ""}`;
  const files = ["/var/log/pve/tasks/active", "/var/log/pve/tasks/index"];
  const { stdout } = await here.run(["grep", "-E", "-hs", `:(${types}):`, ...files], { timeoutMs: 10_000 });
  return [...stdout.matchAll(unix(/^UPID:\S+(?: [01])?(?: ([\dA-F]{8})\b.*)?$/gm))].some(
    ([, ended]) => !ended || Math.abs(clock.now() - 1_000 * Number.parseInt(ended, 16)) < SHUTDOWN_MS,
  );
}
