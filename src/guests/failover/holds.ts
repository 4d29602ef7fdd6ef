import { basename, dirname } from "node:path/posix";
import { reasonOf } from "../../errors.ts";
import { clock } from "../../host/clock.ts";
import type { Host, Reader } from "../../host/host.ts";
import { parseMembers } from "../../pve/membership.ts";
import type { ClusterConfig } from "../../pve/nodes.ts";
import { readClusterConfig } from "../../pve/nodes.ts";
import { FAILOVERS_FILE, type Failover, isOpen, nameOf } from "../../pve/state/failovers.ts";
import { type HeldGuest, HOLDS_FILE } from "../../pve/state/holds.ts";
import { REPLICATED_FILE } from "../../pve/zfs/protection.ts";
import { readDatasets } from "../../pve/zfs/zfs.ts";
import { runTime } from "../replication/compare.ts";
import { startService } from "../replication/unit.ts";
import { deletePins, isPin, VOLUME } from "./pins.ts";
import { reconcile } from "./reconcile.ts";
import { editRecords, hasCurrentFiles, readRecords } from "./records.ts";
import { keptVolumes } from "./save.ts";
import { SERVICE } from "./service.ts";

/*
 * ZFS on each node is the truth about unreplicated data; the records in /etc/pve can be replaced by another node's.
 *
 * 1. src/pve/zfs/protect.sh takes a snapshot with a hold (a "pin") of the replicated volumes at boot, on loss of quorum,
 *    and when a guest changes its node without a migration. No replication run can roll a volume back past a pin.
 * 2. It then starts this loop, which hands each pinned guest to `reconcile` until no pin is left.
 * 3. `reconcile` releases the pins, or opens a record.
 * 4. service.ts works through a record: away -> saving -> saved -> kept. It releases the pins only in "saved".
 *
 * If a record is lost at any stage, the pins are still there, and step 2 opens a new one. If it is lost after the data
 * has been saved, `adoptKept` finds the saved datasets by their names.
 */

/** The loop of tailmox-compare.service. It may be killed at any moment. */
export async function compareHolds(here: Host): Promise<void> {
  for (let pauseMs = FIRST_PAUSE_MS; ; pauseMs = Math.min(2 * pauseMs, LONGEST_PAUSE_MS)) {
    const before = await clusterDigest(here);
    const held = await comparePass(here);
    await report(here, held ?? []);
    if (held === undefined) return;
    const until = clock.monotonic() + pauseMs;
    do await clock.sleep(1_500);
    while (clock.monotonic() < until && (await clusterDigest(here)) === before);
    if ((await clusterDigest(here)) !== before) pauseMs = FIRST_PAUSE_MS / 2;
  }
}

const FIRST_PAUSE_MS = 4_000;
const LONGEST_PAUSE_MS = 60_000;

/** Changes when something happens that a waiting hold may be waiting for. */
async function clusterDigest(here: Reader): Promise<string> {
  const paths = ["/etc/pve/.members", "/etc/pve/.vmlist", FAILOVERS_FILE];
  return (await Promise.all(paths.map((path) => here.text(path).catch(() => "")))).join("\n");
}

/** Each guest takes a dozen short commands, some of them over a slow link. */
const AT_ONCE = 3;

/** Returns the guests whose holds stay, or undefined when there is nothing left to do. */
export async function comparePass(here: Host): Promise<HeldGuest[] | undefined> {
  const pools = [...((await here.text(REPLICATED_FILE)) ?? "").matchAll(/^pool (.+)$/gm)].map(
    ([, one = ""]) => one,
  );
  const pinned = await readPinned(here, pools);
  const members = parseMembers((await here.text("/etc/pve/.members").catch(() => "")) ?? "");
  if (members && !members.cluster && (await here.text("/etc/corosync/corosync.conf")) === undefined) {
    // Nothing replicates to a standalone host.
    for (const [guest, own] of pinned) await deletePins(here, { guest, pools: own });
    return undefined;
  }
  const all = (state: HeldGuest["state"], reason: string) =>
    [...pinned.keys()].map((guest) => ({ guest, isOwn: false, state, reason }));
  if (!members?.cluster?.quorate || !(await hasCurrentFiles(here)))
    return pinned.size === 0 && !(await hasKept(here, pools))
      ? undefined
      : all("waiting", "the node has no quorum");
  const held: HeldGuest[] = [];
  const queue = [...pinned];
  const work = async () => {
    for (let next = queue.shift(); next; next = queue.shift()) {
      const [guest, own] = next;
      try {
        const cluster = await readClusterConfig(here);
        const pending = await reconcile(cluster, here, guest, own);
        if (pending) held.push({ guest, isOwn: cluster.homes.get(guest) === here.name, ...pending });
      } catch (error) {
        console.error(`guest ${guest}: ${reasonOf(error)}`);
        held.push({ guest, isOwn: false, state: "failed", reason: reasonOf(error) });
      }
    }
  };
  await Promise.all(Array.from({ length: AT_ONCE }, work));
  await adoptKept(await readClusterConfig(here), pools);
  await startSaving(here);
  return held.length > 0 ? held : undefined;
}

/** Returns the pools in which each guest has a pin. */
async function readPinned(here: Reader, pools: readonly string[]): Promise<Map<string, string[]>> {
  const names = (await namesIn(here, pools)).filter((name) => guestOf(name) !== undefined);
  const pinned = [...(await readDatasets(here, names)).values()].filter(
    ({ name, snapshots }) => names.includes(name) && snapshots.some((one) => isPin(one) && one.isHeld),
  );
  return new Map(
    [...Map.groupBy(pinned, ({ name }) => guestOf(name) ?? "")].map(([guest, volumes]) => [
      guest,
      [...new Set(volumes.map(({ name }) => dirname(name)))],
    ]),
  );
}

async function namesIn(here: Reader, pools: readonly string[]): Promise<string[]> {
  const found = await readDatasets(
    here,
    pools.map((pool) => `${pool}/any`),
  );
  return [...found.keys()].filter((name) => pools.includes(dirname(name)));
}

function guestOf(dataset: string): string | undefined {
  return new RegExp(`^${VOLUME}-(\\d+)-`).exec(basename(dataset))?.[1];
}

const KEPT = /\/kept-(\d{1,9})-(\d{4})(\d\d)(\d\d)-(\d\d)(\d\d)(\d\d)-[\w.-]+$/;

async function hasKept(here: Reader, pools: readonly string[]): Promise<boolean> {
  return (await namesIn(here, pools)).some((name) => KEPT.test(name));
}

/** Lists saved datasets again whose record has been lost. */
async function adoptKept({ here }: ClusterConfig, pools: readonly string[]): Promise<void> {
  const isListed = (takeovers: readonly Failover[], name: string, dataset: string) =>
    takeovers.some(
      (one) =>
        nameOf(one) === name &&
        (isOpen(one) || one.kept.some((kept) => kept.node === here.name && kept.dataset === dataset)),
    );
  // The records are read first: a deletion removes the dataset before its record.
  const before = (await readRecords(here)).takeovers;
  for (const dataset of await namesIn(here, pools)) {
    const [, guest, year, month, day, hour, minute, second] = KEPT.exec(dataset) ?? [];
    const takenMs = Date.parse(`${year}-${month}-${day}T${hour}:${minute}:${second}Z`);
    if (guest === undefined || Number.isNaN(takenMs)) continue;
    const name = nameOf({ guest, takenMs });
    if (isListed(before, name, dataset)) continue;
    const scope = { guest, takenMs, pools: [], otherPools: [...pools] };
    const kept = (await keptVolumes([here], scope)).filter((one) => one.dataset === dataset);
    const origin = (await readDatasets(here, [dataset])).get(dataset)?.origin?.split("@")[1] ?? "";
    const copiedMs = 1000 * runTime({ name: origin }) || takenMs;
    await editRecords(here, `list ${dataset} again`, ({ takeovers }) => {
      if (isListed(takeovers, name, dataset)) return {};
      const record: Failover = takeovers.find((one) => nameOf(one) === name) ?? {
        ...{ ...scope, copiedMs, lost: here.name, keeper: here.name, jobs: [] },
        ...{ mustStart: false, stage: "kept", kept: [], detected: true },
      };
      return {
        takeovers: [
          ...takeovers.filter((one) => one !== record),
          { ...record, kept: [...record.kept, ...kept] },
        ],
      };
    });
  }
}

/** The service removes itself when it finds no work, which may have been just before a record was opened. */
async function startSaving(here: Host): Promise<void> {
  const { takeovers } = await readRecords(here);
  if (!takeovers.some((one) => one.keeper === here.name && isOpen(one))) return;
  const { exitCode } = await here.run(["systemctl", "is-active", SERVICE.unit], { timeoutMs: 10_000 });
  if (exitCode !== 0) await startService(here, SERVICE);
}

async function report(here: Host, guests: readonly HeldGuest[]): Promise<void> {
  await here.change({ what: `write ${HOLDS_FILE}`, undo: "nothing" }, (writer) =>
    writer.write(HOLDS_FILE, `${JSON.stringify({ schemaVersion: 1, guests })}\n`, 0o644),
  );
}
