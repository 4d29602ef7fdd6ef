import type { Cluster } from "../cluster/cluster.ts";
import { readClusterFacts } from "../cluster/guests/cluster-facts.ts";
import { UserError } from "../errors.ts";
import { formatGuests } from "../format.ts";
import type { Host } from "../host/host.ts";
import { assertNotStopped } from "../host/interrupt.ts";
import { mapPerNode } from "../host/limit.ts";
import { poll, waitFor } from "../host/run.ts";
import { assessGuest } from "../placement/assess.ts";
import { readNodeFacts } from "../placement/node-facts.ts";
import { startupOf } from "../pve/guests/config.ts";
import type { GuestSetup } from "../pve/guests/guest.ts";
import type { Work } from "./context.ts";
import { haFailed } from "./ha.ts";

/** HA answers a request to stop or start a guest only by acting on it, which takes it a few rounds of 10 s. */
const HA_MS = 300_000;

/**
 * Shuts guests down as Proxmox does at a reboot: in reverse boot order, and by force after the guest's shutdown
 * timeout. Throws E_GUEST_FAILED or E_INTERRUPTED.
 */
export async function shutDown(work: Work, host: Host, guests: readonly GuestSetup[]): Promise<void> {
  for (const group of Map.groupBy(guests.toReversed(), (guest) => startupOf(guest).order).values()) {
    const stopping = new Set<string>();
    await mapPerNode(group, async (guest) => {
      assertNotStopped();
      work.onProgress(`shutting down ${formatGuests([...stopping.add(guest.id)])}`);
      await shutDownOne(work.cluster, host, guest);
      stopping.delete(guest.id);
    });
  }
}

async function shutDownOne({ guests }: Cluster, host: Host, guest: GuestSetup): Promise<void> {
  const timeoutS = startupOf(guest).downS;
  await guests.shutdown(host, guest, { timeoutS, force: true });
  const waitMs = guest.ha === undefined ? 10_000 : timeoutS * 1_000 + HA_MS;
  if (await waitFor(waitMs, 2_000, async () => !(await guests.isRunning(host, guest)))) return;
  throw new UserError("E_GUEST_FAILED", `${guest.title} did not shut down`, {
    likely: `the task history of ${host.name} says why`,
    fix: "shut it down manually, then run tailmox upgrade again",
  });
}

/** Starts a guest unless it runs, and waits for HA if that manages it. Throws E_GUEST_FAILED or E_UPGRADE. */
export async function start({ cluster, onProgress }: Work, host: Host, guest: GuestSetup): Promise<void> {
  const { guests, ha } = cluster;
  if (guest.ha === "disabled") return;
  // This comes first, because HA may still be about to act on the request to stop.
  if (guest.ha === "stopped") await ha.requestStart(host, guest, haFailed);
  if (await guests.isRunning(host, guest)) return;
  onProgress(`starting ${guest.title}`);
  if (guest.ha === undefined) return guests.start(host, guest);
  const hasStarted = await poll(HA_MS, 3_000, async () => {
    const owner = await cluster.node((await cluster.config()).homes.get(guest.id) ?? guest.home);
    if (await guests.isRunning(owner, guest).catch(() => false)) return true;
    return (await ha.service(guest))?.state === "error" ? false : undefined;
  });
  if (hasStarted) return;
  throw new UserError("E_UPGRADE", `HA has not started ${guest.title}`, {
    likely: "its task history says why",
    fix: "ha-manager status",
  });
}

/**
 * Warns of the running guests that would not start again on their own node, because a file or a device has gone since
 * their start, or because of their pending changes.
 */
export async function restartWarnings(host: Host, guests: readonly GuestSetup[]): Promise<string[]> {
  if (guests.length === 0) return [];
  const [cluster, node] = await Promise.all([readClusterFacts(host), readNodeFacts(host, [])]);
  return guests.flatMap((guest) =>
    assessGuest(cluster, guest, node, { purpose: "restart", overcommit: true }).obstacles.map(
      ({ why, fix }) => `!! ${guest.title} will not start again after the reboot: ${why}. Fix: ${fix}`,
    ),
  );
}
