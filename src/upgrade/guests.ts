import { UserError } from "../errors.ts";
import { formatGuests } from "../format.ts";
import type { Host } from "../host/host.ts";
import { assertNotStopped } from "../host/interrupt.ts";
import { poll } from "../host/run.ts";
import {
  byBootOrder,
  type GuestSetup,
  isRunning,
  order,
  readSetup,
  startupOf,
} from "../pve/guests/guests.ts";
import { endedWell, listTasks } from "../pve/guests/qm.ts";
import { readHaStatus } from "../pve/ha/status.ts";
import { listRunning } from "../pve/membership.ts";
import { reach, readClusterConfig } from "../pve/nodes.ts";
import type { Work } from "./context.ts";
import { requestStart, serviceId } from "./ha.ts";

/** The guests that run on a member, in the order in which they start. */
export async function readRunning(here: Host, host: Host): Promise<GuestSetup[]> {
  const all = await readGuests(here, host, await listRunning(host));
  const runs = await Promise.all(all.map((guest) => isRunning(host, guest)));
  return all.filter((_, index) => runs[index]);
}

/** Those of `ids` that are on this node, in the order in which they start. */
export async function readGuests(here: Host, host: Host, ids: readonly string[]): Promise<GuestSetup[]> {
  const cluster = await readClusterConfig(here);
  const own = ids.filter((id) => cluster.homes.get(id) === host.name);
  return (await Promise.all(own.map((id) => readSetup(cluster, id)))).sort(byBootOrder);
}

/** sshd allows ten sessions on one connection. */
const AT_ONCE = 6;
/** HA answers a request to stop or start a guest only by acting on it, which takes it a few rounds of 10 s. */
const HA_MS = 300_000;

/**
 * Shuts guests down as Proxmox does at a reboot: in reverse boot order, and by force after the guest's shutdown
 * timeout. Throws E_GUEST_FAILED or E_INTERRUPTED.
 */
export async function shutDown(work: Work, host: Host, guests: readonly GuestSetup[]): Promise<void> {
  for (const group of Map.groupBy(guests.toReversed(), (guest) => startupOf(guest).order).values()) {
    for (let first = 0; first < group.length; first += AT_ONCE) {
      assertNotStopped();
      const batch = group.slice(first, first + AT_ONCE);
      work.onProgress(`shutting down ${formatGuests(batch.map(({ id }) => id))}`);
      // All of them must have ended before a failure makes the caller start the guests again.
      const results = await Promise.allSettled(batch.map((guest) => shutDownOne(host, guest)));
      for (const result of results) if (result.status === "rejected") throw result.reason;
    }
  }
}

async function shutDownOne(host: Host, guest: GuestSetup): Promise<void> {
  const { id, tool, title, settings } = guest;
  const seconds = /down=(\d+)/.exec(settings.get("startup") ?? "")?.[1] ?? "180";
  const timeoutMs = Number(seconds) * 1_000 + HA_MS;
  await order(host, [tool, "shutdown", id, "--timeout", seconds, "--forceStop", "1"], timeoutMs);
  const waitMs = guest.ha === undefined ? 10_000 : timeoutMs;
  if (await poll(waitMs, 2_000, async () => !(await isRunning(host, guest)) || undefined)) return;
  throw new UserError("E_GUEST_FAILED", `${title} did not shut down`, {
    likely: `the task history of ${host.name} says why`,
    fix: "shut it down manually, then run tailmox upgrade again",
  });
}

/** Starts a guest unless it runs, and waits for HA if that manages it. Throws E_GUEST_FAILED or E_UPGRADE. */
export async function start({ here, onProgress }: Work, host: Host, guest: GuestSetup): Promise<void> {
  if (guest.ha === "disabled") return;
  // This comes first, because HA may still be about to act on the request to stop.
  if (guest.ha === "stopped") await requestStart(host, guest);
  if (await isRunning(host, guest)) return;
  onProgress(`starting ${guest.title}`);
  if (guest.ha === undefined) return order(host, [guest.tool, "start", guest.id]);
  const hasStarted = await poll(HA_MS, 3_000, async () => {
    const cluster = await readClusterConfig(here);
    const home = await reach(cluster, cluster.homes.get(guest.id) ?? guest.home);
    if (await isRunning(home, guest).catch(() => false)) return true;
    const service = (await readHaStatus(here)).services.find(({ sid }) => sid === serviceId(guest));
    return service?.state === "error" ? false : undefined;
  });
  if (hasStarted) return;
  throw new UserError("E_UPGRADE", `HA has not started ${guest.title}`, {
    likely: "its task history says why",
    fix: "ha-manager status",
  });
}

/** Whether a guest was started in this boot, by Proxmox's list of tasks. If it is off again, somebody wants that. */
export async function wasStarted(host: Host, { id, tool }: GuestSetup): Promise<boolean> {
  const booted = ["systemctl", "show", "--property=UserspaceTimestamp", "--timestamp=unix"] as const;
  const since = /=@(\d+)$/m.exec((await host.run(booted, { timeoutMs: 20_000 })).stdout)?.[1];
  if (since === undefined) return false;
  const starts = await listTasks(host, host.name, tool === "qm" ? "qmstart" : "vzstart", Number(since), [
    "--vmid",
    id,
  ]);
  return starts.some(({ status = "" }) => endedWell(status));
}
