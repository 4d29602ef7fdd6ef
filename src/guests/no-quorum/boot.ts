/**
 * Starts the covered guests of a node that boots without quorum, in their start order.
 *
 * 1. The guests that the node needs for its connection start at once, after those that their order puts first.
 * 2. The others wait briefly, because only a start with quorum applies pending changes and is sure of the guest's node.
 * 3. As soon as there is quorum, Proxmox's `pve-guests` takes over. It leaves running guests alone.
 * 4. `pve-guests` gives up if quorum is lost again, so this watches until the boot is over, and then begins again.
 */

import { reasonOf } from "../../errors.ts";
import { clock } from "../../host/clock.ts";
import type { Host, Reader } from "../../host/host.ts";
import { mapPerNode } from "../../host/limit.ts";
import { commandFailed, runOrThrow, waitFor } from "../../host/run.ts";
import { usableState } from "../../host/state-file.ts";
import { unix } from "../../host/unix-text.ts";
import type { Cluster } from "../../pve/cluster.ts";
import { startupOf } from "../../pve/guests/config.ts";
import type { GuestSetup } from "../../pve/guests/guest.ts";
import { order } from "../../pve/guests/guests.ts";
import { lacksQuorum, listRunning, readMembers } from "../../pve/membership.ts";
import { isCovered } from "../../pve/no-quorum/coverage.ts";
import { allowGuests, whyModuleUnfit, withModule } from "../../pve/no-quorum/module.ts";
import { START_WITHOUT_QUORUM } from "../../pve/settings/keys.ts";
import { readSettings } from "../../pve/settings/settings.ts";
import { NEEDED_STATE } from "../../pve/state/no-quorum.ts";
import { unfitError } from "./fit.ts";
import { type Witnesses, watchNodes, whyNotNow } from "./witnesses.ts";

export const QUORUM_WAIT_MS = 45_000;
/** Time enough for a node on the same LAN to answer. */
const ASK_MS = 5_000;

interface Boot {
  readonly cluster: Cluster;
  /** The guests that have had their turn. One that the owner has shut down since stays off. */
  readonly handled: Set<string>;
  /** When the node's "Start on boot delay" ends. */
  readonly earliestMs: number;
}

/** If it throws, the guests wait for quorum as usual. */
export async function startAtBoot(cluster: Cluster): Promise<void> {
  const { here } = cluster;
  // systemd restarts a pve-cluster that failed at first.
  await waitFor(60_000, 500, async () => (await readMembers(here)) !== undefined);
  const boot = {
    cluster,
    handled: new Set<string>(),
    earliestMs: clock.monotonic() + (await readBootDelayMs(here)),
  };
  let isDone = await startUntilQuorum(boot);
  await releaseProxmox(here);
  while (!isDone) {
    const isOver = await isBootOver(here);
    for (const id of await listRunning(here)) boot.handled.add(id);
    if (await lacksQuorum(here)) isDone = await startUntilQuorum(boot);
    else if (isOver) return;
    else await clock.sleep(2_000);
  }
}

/** Returns false if quorum came before every guest had its turn. */
async function startUntilQuorum(boot: Boot): Promise<boolean> {
  const { cluster, handled } = boot;
  const { here } = cluster;
  const guests = (await readCovered(cluster)).filter(({ id }) => !handled.has(id));
  if (guests.length === 0) return true;
  const urgent = urgentGuests(guests, await readNeeded(here));
  const others = guests.filter((guest) => !urgent.includes(guest));
  const witnesses = await watchNodes(cluster);
  try {
    if (!(await startAfter(0, boot, urgent, witnesses))) return false;
    return await startAfter(QUORUM_WAIT_MS, boot, others, witnesses);
  } finally {
    witnesses.close();
  }
}

async function startAfter(
  waitMs: number,
  boot: Boot,
  guests: readonly GuestSetup[],
  witnesses: Witnesses,
): Promise<boolean> {
  const { here } = boot.cluster;
  const hasQuorum = async () => !(await lacksQuorum(here));
  if (guests.length === 0) return true;
  if (await waitFor(Math.max(waitMs, boot.earliestMs - clock.monotonic()), 500, hasQuorum)) return false;
  const [unfit] = await Promise.all([
    whyModuleUnfit(here),
    waitFor(ASK_MS, 200, async () => witnesses.hasAskedAll()),
  ]);
  if (unfit) throw unfitError(here.name, unfit);
  await allowGuests(here, guests);
  for (const batch of batchesOf(guests)) {
    await mapPerNode(batch, async (guest) => {
      if (await hasQuorum()) return;
      await startOne(boot, guest, witnesses).catch((error: unknown) =>
        console.error(`${guest.title} did not start: ${reasonOf(error)}`),
      );
    });
  }
  return guests.every(({ id }) => boot.handled.has(id));
}

async function startOne(
  { cluster, handled }: Boot,
  { id, title }: GuestSetup,
  { views }: Witnesses,
): Promise<void> {
  const { here } = cluster;
  handled.add(id);
  if ((await listRunning(here)).includes(id)) return;
  // /etc/pve also catches up with nodes that are too few for quorum.
  const [guest] = await readCovered(cluster, [id]);
  const why = guest ? await whyNotNow(here, guest, views.values()) : "its configuration has changed or moved";
  if (!guest || why) return console.error(`${title} is not started without quorum, because ${why}`);
  await order(here, withModule(guest, "start"));
  if (!(await waitFor(10_000, 500, async () => (await listRunning(here)).includes(id))))
    return console.error(`${title} did not start, although ${guest.tool} reported success`);
  // `pve-guests` would skip the delay of a guest that runs already.
  await clock.sleep(startupOf(guest).upMs);
}

/** The guests that start without waiting for quorum. `guests` are in start order. */
export function urgentGuests(guests: readonly GuestSetup[], needed: readonly string[]): GuestSetup[] {
  const last = guests.findLast(({ id }) => needed.includes(id));
  return guests.filter(
    (guest) => needed.includes(guest.id) || (last && startupOf(guest).order < startupOf(last).order),
  );
}

/** Guests of the same order start together, up to one that has a delay. */
function batchesOf(guests: readonly GuestSetup[]): GuestSetup[][] {
  const batches: GuestSetup[][] = [];
  for (const [index, guest] of guests.entries()) {
    const before = guests[index - 1];
    if (!before || startupOf(before).upMs > 0 || startupOf(before).order !== startupOf(guest).order)
      batches.push([]);
    batches.at(-1)?.push(guest);
  }
  return batches;
}

async function readCovered({ here, guests }: Cluster, ids?: readonly string[]): Promise<GuestSetup[]> {
  const mode = (await readSettings(here)).get(START_WITHOUT_QUORUM);
  return (await guests.list(here.name, ids)).filter((guest) => isCovered(mode, guest));
}

/** Without the record, a router merely waits like any other guest. */
export async function readNeeded(here: Reader, node = here.name): Promise<string[]> {
  const needs = usableState(NEEDED_STATE, await here.text(NEEDED_STATE.path))?.neededGuests ?? [];
  return needs.filter((need) => need.node === node).map(({ guest }) => guest);
}

async function readBootDelayMs(here: Reader): Promise<number> {
  const config = (await here.text(`/etc/pve/nodes/${here.name}/config`)) ?? "";
  return 1_000 * Number(unix(/^startall-onboot-delay:\s*(\d{1,4})/m).exec(config)?.[1] ?? 0);
}

async function releaseProxmox(here: Host): Promise<void> {
  await here.change({ what: "leave the remaining guests to pve-guests.service", undo: "nothing" }, (writer) =>
    runOrThrow(writer, ["systemd-notify", "--ready"], commandFailed(here)),
  );
}

async function isBootOver(here: Reader): Promise<boolean> {
  return (
    (await here.run(["systemctl", "is-system-running"], { timeoutMs: 20_000 })).stdout.trim() !== "starting"
  );
}
