/**
 * tailmox-start-guests.service starts the covered guests of a node that boots without quorum, in their start order.
 *
 * 1. The guests that the node needs for its connection start at once. If such a start fails, it is repeated.
 * 2. The others wait for contact with the other nodes (src/start-guests/internet.ts), and briefly for quorum, because
 *    only a start with quorum applies pending changes and is sure of the guest's node.
 * 3. As soon as there is quorum, Proxmox's `pve-guests` takes over. It leaves running guests alone.
 * 4. `pve-guests` gives up if quorum is lost again, so this watches until it has ended, and starts what it has left.
 * 5. A router that was failed over starts after all if the node gets no internet without it
 *    (src/start-guests/stranded-routers.ts).
 *
 * A node that has quorum without that contact waits for it too, and holds `pve-guests` back meanwhile. If it lacks
 * internet, this starts the guests that it needs for its connection, whether they are covered or not. HA does not wait, so
 * this also removes the locks of interrupted backups from HA's guests, which `pve-guests` would have done by then.
 *
 * Whatever the owner has put before `pve-guests`, or has done to keep it from running, also holds here
 * (src/start-guests/boot-order.ts).
 */

import { findLeftLock } from "../activity/left-locks.ts";
import type { Cluster } from "../cluster/cluster.ts";
import { reasonOf } from "../errors.ts";
import { clock } from "../host/clock.ts";
import type { Reader } from "../host/host.ts";
import { mapPerNode } from "../host/limit.ts";
import { commandFailed, runOrThrow, waitFor } from "../host/run.ts";
import { because } from "../host/unattended.ts";
import { unix } from "../host/unix-text.ts";
import { isSet, startupOf } from "../pve/guests/config.ts";
import { byBootOrder, type GuestSetup } from "../pve/guests/guest.ts";
import { order } from "../pve/guests/guests.ts";
import { lacksQuorum, listRunning, readMembers } from "../pve/membership.ts";
import { isCovered } from "../quorum/no-quorum/coverage.ts";
import { allowGuests, whyModuleUnfit, withModule } from "../quorum/no-quorum/module.ts";
import { hasCurrentFiles } from "../quorum/splits/current-files.ts";
import {
  QUORUM_WAIT_MS,
  ROUTER_PATIENCE_MS,
  readPreparations,
  readProxmoxStart,
  readUrgent,
  runningAmong,
} from "../start-guests/boot-order.ts";
import { unfitError } from "../start-guests/fit.ts";
import { awaitInternet, readInternetWait } from "../start-guests/internet.ts";
import { startStrandedRouters } from "../start-guests/stranded-routers.ts";
import { askNodes, type NodeView, type Witnesses, watchNodes, whyNotNow } from "../start-guests/witnesses.ts";
import { GUESTS_UNIT } from "../state/records/no-quorum.ts";
import { START_WITHOUT_QUORUM } from "../state/settings/keys.ts";
import { readSettings } from "../state/settings/settings.ts";

/** Time enough for a node on the same LAN to answer. */
const ASK_MS = 5_000;
/** The guests other than a router wait no longer than this for a unit that may be waiting for quorum. */
const CLUSTER_PATIENCE_MS = 300_000;
/** Without quorum, the attempts go on, because nobody else may be able to reach the node. */
const ATTEMPTS_WITH_QUORUM = 5;
/** systemd ends a unit that has not become ready within two hours. */
const RELEASE_MS = 3_600_000;
/** Proxmox may be updated during a long wait, so the module's check expires. */
const CHECKED_MS = 300_000;

interface Turn {
  readonly guest: GuestSetup;
  readonly isUrgent: boolean;
  /** It is not covered, and has a turn only because Proxmox would start it if it were not held back. */
  readonly needsQuorum: boolean;
  isStarting?: boolean;
  failures: number;
  notBeforeMs: number;
}

interface Boot {
  readonly cluster: Cluster;
  readonly beganMs: number;
  /** In start order. A guest leaves it once it has run, so one that the owner has shut down since stays off. */
  readonly turns: Set<Turn>;
  /** The guests whose turn has ended with a refusal. */
  readonly withheld: Set<string>;
  /** The lines that the journal has already. */
  readonly said: Set<string>;
  /** The wait for contact with the other nodes. */
  contact: "awaited" | "offline" | "over";
  isListed?: true;
  /** `pve-guests` is released as soon as the wait for contact is over. */
  isReleaseDue?: true;
  isReleased?: true;
  hadQuorum?: true;
  hasLostQuorum?: true;
  /** Since when the guests that are not urgent have been waiting for quorum. */
  waitingSinceMs: number;
  checkedUntilMs: number;
  witnesses?: Witnesses;
}

export async function startAtBoot(cluster: Cluster): Promise<void> {
  const { here } = cluster;
  // systemd restarts a pve-cluster that failed at first.
  await waitFor(60_000, 500, async () => (await readMembers(here)) !== undefined);
  const beganMs = clock.monotonic();
  const boot: Boot = {
    cluster,
    beganMs,
    turns: new Set(),
    withheld: new Set(),
    said: new Set(),
    contact: "awaited",
    waitingSinceMs: beganMs,
    checkedUntilMs: 0,
  };
  const contact = awaitContact(boot);
  const routers = startStrandedRouters(cluster, boot.withheld);
  const unlocking = unlockForHa(boot);
  let failures = 0;
  try {
    while (!boot.isListed || boot.turns.size > 0) {
      await advance(boot).catch(async (error: unknown) => {
        await releaseProxmox(boot);
        if (++failures >= ATTEMPTS_WITH_QUORUM && (await hasQuorum(here))) throw error;
        sayOnce(boot, reasonOf(error));
        await pause(boot, pauseAfter(failures));
      });
    }
    await releaseProxmox(boot);
  } finally {
    boot.witnesses?.close();
    await Promise.all([contact, routers, unlocking]);
  }
}

/** Runs beside the starts, because the contact may depend on one of them. A fault in it must not keep the guests off. */
async function awaitContact(boot: Boot): Promise<void> {
  const { cluster } = boot;
  const report = (error: unknown) => console.error(reasonOf(error));
  const noteOffline = () => {
    boot.contact = "offline";
  };
  try {
    const wait = await readInternetWait(cluster.here, await readSettings(cluster.here));
    if (wait) await awaitInternet(cluster, wait, noteOffline);
  } catch (error) {
    report(error);
  }
  boot.contact = "over";
  if (boot.isReleaseDue) await releaseProxmox(boot).catch(report);
}

/** A start that fails on a lock puts a guest into HA's error state, which only the owner can end. It never throws. */
async function unlockForHa(boot: Boot): Promise<void> {
  const { here, guests } = boot.cluster;
  for (; boot.contact !== "over"; await clock.sleep(500)) {
    try {
      if (!(await hasQuorum(here))) continue;
      const locked = (await guests.list(here.name)).filter(
        ({ ha, settings }) => ha !== undefined && settings.get("lock") === "backup",
      );
      if (locked.length === 0 || (await readProxmoxStart(here)) === "off") return;
      for (const guest of locked)
        if (await findLeftLock(here, guest))
          await because(`a reboot has interrupted its backup, and ${GUESTS_UNIT} is being held back`, () =>
            guests.unlock(here, guest),
          );
    } catch (error) {
      sayOnce(boot, reasonOf(error));
      await clock.sleep(5_000);
    }
  }
}

/** Starts the next batch of guests, or waits a moment. */
async function advance(boot: Boot): Promise<void> {
  const { cluster, turns } = boot;
  const { here } = cluster;
  if (!boot.isListed) return listTurns(boot);
  await dropRunning(boot);
  const isOver = boot.contact === "over";
  for (const turn of turns) if (isOver && turn.needsQuorum) turns.delete(turn);
  if (await hasQuorum(here)) return isOver ? followProxmox(boot) : startConnection(boot);
  if (boot.hadQuorum) boot.hasLostQuorum = true;
  if (clock.monotonic() - boot.beganMs > RELEASE_MS) await releaseProxmox(boot);
  boot.witnesses ??= await watchNodes(cluster);
  const { views, hasAskedAll } = boot.witnesses;
  const hasWaited = isOver && clock.monotonic() - boot.waitingSinceMs >= QUORUM_WAIT_MS;
  const batch = nextBatch([...turns].filter((turn) => !turn.needsQuorum && (turn.isUrgent || hasWaited)));
  if (batch.length === 0) return clock.sleep(500);
  if (await awaitsUnits(boot, batch)) return clock.sleep(2_000);
  // This comes second, because a required unit may just have failed.
  if ((await readProxmoxStart(here)) === "off") return startNone(boot);
  await Promise.all([prepareModule(boot), waitFor(ASK_MS, 200, async () => hasAskedAll())]);
  // A router needs time to connect, but one that keeps failing must not hold back the others.
  const restartsWait = batch.some(({ isUrgent, failures }) => isUrgent && failures === 0);
  await mapPerNode(batch, async (turn) => {
    if (!(await hasQuorum(here))) await takeTurn(boot, turn, views.values());
  });
  if (restartsWait) boot.waitingSinceMs = clock.monotonic();
}

async function listTurns(boot: Boot): Promise<void> {
  const { here } = boot.cluster;
  const covered = await readCovered(boot.cluster);
  const onBoot = await readOnBoot(boot.cluster);
  const urgent = await readUrgent(boot.cluster, covered);
  const isCoveredId = ({ id }: GuestSetup) => covered.some((one) => one.id === id);
  const uncovered = (await readUrgent(boot.cluster, onBoot)).filter((guest) => !isCoveredId(guest));
  const first = [...urgent, ...uncovered].sort(byBootOrder);
  const notBeforeMs = boot.beganMs + (await readBootDelayMs(here));
  for (const guest of new Set([...first, ...covered])) {
    const [isUrgent, needsQuorum] = [first.includes(guest), uncovered.includes(guest)];
    boot.turns.add({ guest, isUrgent, needsQuorum, failures: 0, notBeforeMs });
  }
  boot.isListed = true;
}

/** With quorum but without contact, only the guests on which that contact depends start. */
async function startConnection(boot: Boot): Promise<void> {
  const { cluster, turns } = boot;
  const batch = nextBatch([...turns].filter(({ isUrgent }) => isUrgent));
  if (boot.contact !== "offline" || batch.length === 0) return clock.sleep(500);
  if (await awaitsUnits(boot, batch)) return clock.sleep(2_000);
  if ((await readProxmoxStart(cluster.here)) === "off") return startNone(boot);
  const views = await askNodes(cluster);
  await mapPerNode(batch, (turn) => takeTurn(boot, turn, views, true));
}

/** With quorum, it starts only what `pve-guests` has left off after a loss of quorum, or what it was retrying. */
async function followProxmox(boot: Boot): Promise<void> {
  const { cluster, turns } = boot;
  boot.hadQuorum = true;
  boot.waitingSinceMs = clock.monotonic();
  boot.witnesses?.close();
  delete boot.witnesses;
  await releaseProxmox(boot);
  const proxmox = await readProxmoxStart(cluster.here);
  if (proxmox === "off") return startNone(boot);
  if (proxmox === "pending" || !(await hasQuorum(cluster.here))) return clock.sleep(1_000);
  for (const turn of turns)
    if (turn.failures === 0 ? !boot.hasLostQuorum : turn.failures >= ATTEMPTS_WITH_QUORUM) turns.delete(turn);
  const batch = nextBatch([...turns]);
  if (batch.length === 0 || !(await hasCurrentFiles(cluster))) return clock.sleep(2_000);
  await prepareModule(boot);
  const views = await askNodes(cluster);
  await mapPerNode(batch, (turn) => takeTurn(boot, turn, views));
}

function startNone(boot: Boot): void {
  sayOnce(boot, `no guest is started, because ${GUESTS_UNIT} is masked, is disabled or lacks a requirement`);
  boot.turns.clear();
}

/** Any other unit may take as long as Proxmox would give it, because it may be asking for a disk's passphrase. */
async function awaitsUnits(boot: Boot, batch: readonly Turn[]): Promise<boolean> {
  const waitedMs = clock.monotonic() - boot.beganMs;
  const awaited = (await readPreparations(boot.cluster.here)).filter(({ awaitsConnection, usesCluster }) =>
    batch.some(({ isUrgent }) => isUrgent)
      ? !awaitsConnection && waitedMs < ROUTER_PATIENCE_MS
      : !usesCluster || waitedMs < CLUSTER_PATIENCE_MS,
  );
  for (const { name } of awaited)
    sayOnce(boot, `waiting for ${name}, which is ordered before ${GUESTS_UNIT}`);
  return awaited.length > 0;
}

async function prepareModule(boot: Boot): Promise<void> {
  const { here } = boot.cluster;
  if (clock.monotonic() < boot.checkedUntilMs) return;
  const unfit = await whyModuleUnfit(here);
  if (unfit) throw unfitError(here.name, unfit);
  await allowGuests(
    here,
    [...boot.turns].flatMap(({ guest, needsQuorum }) => (needsQuorum ? [] : guest)),
  );
  boot.checkedUntilMs = clock.monotonic() + CHECKED_MS;
}

/** `isPlain` starts the guest as Proxmox would, without the module. */
async function takeTurn(boot: Boot, turn: Turn, views: Iterable<NodeView>, isPlain = false): Promise<void> {
  const { here } = boot.cluster;
  const hadQuorum = await hasQuorum(here);
  try {
    await startOne(boot, turn, views, isPlain);
    boot.turns.delete(turn);
  } catch (error) {
    turn.isStarting = false;
    console.error(`${turn.guest.title} did not start: ${reasonOf(error)}`);
    // The module does nothing for a start that began with quorum.
    if (turn.isUrgent || (hadQuorum && !(await hasQuorum(here))))
      turn.notBeforeMs = clock.monotonic() + pauseAfter(++turn.failures);
    else boot.turns.delete(turn);
  }
}

async function startOne(boot: Boot, turn: Turn, views: Iterable<NodeView>, isPlain: boolean): Promise<void> {
  const { cluster, turns } = boot;
  const { here } = cluster;
  const { id, title } = turn.guest;
  await dropRunning(boot);
  if (!turns.has(turn)) return;
  turn.isStarting = true;
  // /etc/pve also catches up with nodes that are too few for quorum.
  const [guest] = await (isPlain ? readOnBoot : readCovered)(cluster, [id]);
  const why = guest ? await whyNotNow(here, guest, views) : "its configuration has changed or moved";
  if (!guest || why) {
    boot.withheld.add(id);
    return console.error(`${title} is not started without ${isPlain ? "contact" : "quorum"}, because ${why}`);
  }
  await because(
    isPlain
      ? `it has "Start at boot", and ${here.name} needs it to reach the other nodes`
      : `${here.name} lacked quorum during its boot, and the setting start-without-quorum covers it`,
    () => order(here, isPlain ? [guest.tool, "start", id] : withModule(guest, "start")),
  );
  if (!(await waitFor(10_000, 500, async () => (await listRunning(here)).includes(id))))
    throw new Error(`${guest.tool} reported success, but it is not running`);
  // `pve-guests` would skip the delay of a guest that runs already.
  await pause(boot, startupOf(guest).upMs);
}

/** Meanwhile the owner may start a guest, and shut it down again. */
async function pause(boot: Boot, ms: number): Promise<void> {
  const untilMs = clock.monotonic() + ms;
  while (clock.monotonic() < untilMs) {
    await clock.sleep(Math.min(1_000, untilMs - clock.monotonic()));
    await dropRunning(boot).catch(() => undefined);
  }
}

/** It passes over the starts of this service, which may still fail. */
async function dropRunning({ cluster: { here }, turns }: Boot): Promise<void> {
  const waiting = [...turns].flatMap(({ guest, isStarting }) => (isStarting ? [] : guest.id));
  const running = await runningAmong(here, waiting);
  for (const turn of turns) if (!turn.isStarting && running.includes(turn.guest.id)) turns.delete(turn);
}

function pauseAfter(failures: number): number {
  return Math.min(5_000 * 2 ** failures, 300_000);
}

function sayOnce({ said }: Boot, line: string): void {
  if (!said.has(line)) console.error(line);
  said.add(line);
}

/** A standalone host has it too. */
async function hasQuorum(here: Reader): Promise<boolean> {
  return (await readMembers(here)) !== undefined && !(await lacksQuorum(here));
}

/** Guests of the same order start together, up to one that has a delay. */
function nextBatch(turns: readonly Turn[]): Turn[] {
  const due = turns.filter(({ notBeforeMs }) => notBeforeMs <= clock.monotonic());
  const last = due.findIndex(({ guest, isUrgent }, index) => {
    const [next, { upMs, order }] = [due[index + 1], startupOf(guest)];
    return upMs > 0 || next?.isUrgent !== isUrgent || startupOf(next.guest).order !== order;
  });
  return due.slice(0, last + 1);
}

async function readCovered({ here, guests }: Cluster, ids?: readonly string[]): Promise<GuestSetup[]> {
  if (!(await readMembers(here))) throw new Error("/etc/pve is not mounted");
  const mode = (await readSettings(here)).get(START_WITHOUT_QUORUM);
  return (await guests.list(here.name, ids)).filter((guest) => isCovered(mode, guest));
}

async function readOnBoot({ here, guests }: Cluster, ids?: readonly string[]): Promise<GuestSetup[]> {
  return (await guests.list(here.name, ids)).filter((guest) => isSet(guest, "onboot"));
}

async function readBootDelayMs(here: Reader): Promise<number> {
  const config = (await here.text(`/etc/pve/nodes/${here.name}/config`)) ?? "";
  return 1_000 * Number(unix(/^startall-onboot-delay:\s*(\d{1,4})/m).exec(config)?.[1] ?? 0);
}

async function releaseProxmox(boot: Boot): Promise<void> {
  const { here } = boot.cluster;
  boot.isReleaseDue = true;
  if (boot.isReleased || boot.contact !== "over") return;
  await here.change({ what: "leave the remaining guests to pve-guests.service", undo: "nothing" }, (writer) =>
    runOrThrow(writer, ["systemd-notify", "--ready"], commandFailed(here)),
  );
  boot.isReleased = true;
}
