/**
 * corosync forgets a forced quorum at a reboot. The owner's decision that one node works alone lasts as long as its failover,
 * so the service forces quorum again, once in each boot, and Proxmox then starts the guests.
 *
 * While this node was off, the others may have returned and taken over its guests. The service therefore acts only if:
 *
 * 1. No other node has been seen since the decision: in corosync, by an answer, or in the tailnet. That ends it for good.
 * 2. This node has been in the tailnet for a minute. Without that, silence says nothing about the others.
 * 3. Nothing here would be destroyed by a second instance, which rules out HA and shared storage.
 * 4. The copies of /etc/pve are being kept, from which a merge gets the failover back.
 *
 * What remains is a node that runs without internet, which the failover's plan has named and the merge deals with.
 */

import type { Cluster } from "../cluster/cluster.ts";
import { type Partition, readPartitions } from "../cluster/inspection/partitions.ts";
import { reasonOf } from "../errors.ts";
import { listed } from "../format.ts";
import { clock } from "../host/clock.ts";
import type { Host, Reader } from "../host/host.ts";
import { usableState } from "../host/state-file.ts";
import { ensureStep, type Step } from "../host/step.ts";
import { isActive } from "../host/unit.ts";
import { parseCorosyncConf } from "../pve/corosync/conf.ts";
import { readGuestNumbers } from "../pve/files/pve-files.ts";
import { hasTag, isSet } from "../pve/guests/config.ts";
import type { GuestSetup } from "../pve/guests/guest.ts";
import { HA_RESOURCES, hasHaResources } from "../pve/ha/resources.ts";
import { onlineNames, readMembers } from "../pve/membership.ts";
import { syncNode } from "../pve/publish-address.ts";
import { majorityOf, sumVotes } from "../pve/quorum.ts";
import { whyNeverWithoutQuorum } from "../quorum/no-quorum/coverage.ts";
import { type Absence, formatAbsence, hasAnswered, probeMissingNodes } from "../quorum/splits/absence.ts";
import { forceQuorum } from "../quorum/splits/force-quorum.ts";
import { replaceState } from "../state/records/access.ts";
import { readOpenFailovers } from "../state/records/failover-file.ts";
import { type Failover, nameOf, willBeStarted } from "../state/records/failovers.ts";
import { PROTECT_UNIT } from "../state/records/hold-units.ts";
import { BOOT_ID } from "../state/records/join-guard.ts";
import { WAIT_TAG } from "../state/records/no-quorum.ts";
import { WORKING_ALONE_STATE, type WorkingAlone } from "../state/records/working-alone.ts";
import { readConnection } from "../tailnet/cli/tailnet.ts";
import type { Turn } from "./lock.ts";

/** Time enough for corosync to find a node that is running. */
const CONNECTED_MS = 60_000;
/** For this long after the decision, the control server may still be listing the node from before its failure. */
const STALE_LISTING_MS = 1_800_000;
const ROUND_MS = 3_000;
const RETRY_MS = 60_000;

/** Whether the partition has quorum only if that is forced, or has been forced already. */
export function isMinority({ quorate, votes, members: [{ facts }] }: Partition): boolean {
  const conf = parseCorosyncConf(facts.conf ?? "");
  return !quorate || (conf !== undefined && votes < majorityOf(sumVotes(conf.nodes) + Number(conf.qdevice)));
}

/** Why only the owner may force the partition's quorum again, once it has the `arriving` guests too. */
export async function whyNotUnattended(
  { here, guests }: Cluster,
  partition: Partition,
  arriving: readonly GuestSetup[] = [],
): Promise<string | undefined> {
  // One of several nodes may have met the failed ones while this one was off.
  if (partition.names.length > 1) return "more than one node remains";
  if (hasHaResources(await here.text(HA_RESOURCES))) return "HA is in use";
  // Even a guest that does not start at boot is opened by a scheduled backup.
  const reasons = [...(await guests.list(here.name)), ...arriving]
    .filter((guest) => !isSet(guest, "template"))
    .filter((guest) => hasTag(guest, WAIT_TAG) || whyNeverWithoutQuorum(guest).length > 0)
    .map(({ title }) => title);
  return reasons.length > 0 ? `${listed(new Set(reasons))} must never run twice` : undefined;
}

/** It follows the step that records the failover. */
export function keepWorkingAlone(own: string, missing: readonly string[]): Step {
  return {
    name: "reboots",
    title: `let ${own} work alone again after a reboot, until it sees ${missing.join(" or ")} or you undo the failover`,
    why: "it then starts its guests by itself, after a minute in the tailnet without an answer",
    usually: "usually 1 s",
    do: async (here) => {
      const failovers = (await readAwaiting(here)).map(nameOf);
      await store(here, { failovers, decidedMs: clock.now(), boot: await readBoot(here) });
      return "recorded";
    },
  };
}

/** A damaged file allows nothing, and `doctor` reports it. */
export async function readWorkingAlone(here: Reader): Promise<WorkingAlone | undefined> {
  return usableState(WORKING_ALONE_STATE, await here.text(WORKING_ALONE_STATE.path));
}

/** Returns when the decision has ended, or when the turn is over. */
export async function workAlone({ cluster, isOver }: Turn): Promise<void> {
  const { here } = cluster;
  let connectedMs: number | undefined;
  let said = "";
  const sayOnce = (line: string) => {
    if (line !== said) console.error(line);
    said = line;
  };
  const advance = async (decision: WorkingAlone): Promise<string | undefined> => {
    const [members, boot] = await Promise.all([readMembers(here), readBoot(here)]);
    if (!members) return undefined;
    const others = (await onlineNames(here)).filter((name) => name !== here.name);
    if (others.length > 0) return `it has seen ${listed(others)} again`;
    if (!(await readAwaiting(here)).some((one) => decision.failovers.includes(nameOf(one))))
      return "its failover no longer waits for the failed node";
    // A quorum that ends without a reboot was ended by somebody, as `recover --keep` does.
    if (decision.boot === boot) return undefined;
    if (members.cluster?.quorate) {
      await store(here, { ...decision, boot });
      return undefined;
    }
    const isConnected = (await readConnection(here))?.status.self.online === true;
    connectedMs = isConnected ? (connectedMs ?? clock.monotonic()) : undefined;
    if (connectedMs === undefined) sayOnce(`${here.name} waits for the tailnet before it works alone again`);
    else if (members.cluster && clock.monotonic() - connectedMs >= CONNECTED_MS)
      return resume(cluster, decision);
    return undefined;
  };
  for (let decision = await readWorkingAlone(here); decision; decision = await readWorkingAlone(here)) {
    if (await isOver()) return;
    try {
      const ending = await advance(decision);
      if (ending === undefined) await clock.sleep(ROUND_MS);
      else {
        await store(here, undefined);
        console.error(`${here.name} no longer restores its quorum after a reboot, because ${ending}`);
      }
    } catch (error) {
      sayOnce(`${here.name} cannot work alone again yet: ${reasonOf(error)}`);
      // The tailnet may be lost during this pause, in which nothing watches it.
      connectedMs = undefined;
      await clock.sleep(RETRY_MS);
    }
  }
}

/** Forces quorum, or returns why the decision ends instead. */
async function resume(cluster: Cluster, decision: WorkingAlone): Promise<string | undefined> {
  const { here } = cluster;
  const inspection = await cluster.inspect({ withinMs: 45_000 });
  const [partition, ...others] = inspection ? await readPartitions(inspection) : [];
  if (!inspection || !partition || partition.votes === 0) throw new Error("corosync is not running");
  const { facts } = inspection;
  if (others.length > 0) return `it has reached ${listed(others.flatMap(({ names }) => names))} again`;
  if (partition.quorate) return undefined;
  // The probes take the listing from this reading.
  if (!partition.members[0].facts.tailnet?.self.online) throw new Error("it has lost the tailnet");
  const missing = await probeMissingNodes(here, facts, partition);
  const why =
    missing.map((one) => whySeen(one, decision)).find(Boolean) ??
    (await whyNotUnattended(cluster, partition));
  if (why) return why;
  if (!(await isActive(here, PROTECT_UNIT))) throw new Error(`${PROTECT_UNIT} is not running`);
  try {
    await ensureStep(forceQuorum(partition), here);
  } catch (error) {
    // A QDevice that withholds its vote has seen the other side.
    return reasonOf(error);
  }
  await store(here, { ...decision, boot: await readBoot(here) });
  console.error(`${here.name} works alone again, as the owner has decided for its failover`);
  return undefined;
}

function whySeen(absence: Absence, { decidedMs }: WorkingAlone): string | undefined {
  if (hasAnswered(absence)) return formatAbsence(absence);
  const seenMs = absence.isListed ? clock.now() : absence.seenMs;
  // A clock that has been set back must not make a listing look stale.
  const isRecent = seenMs !== undefined && (seenMs - decidedMs > STALE_LISTING_MS || clock.now() < decidedMs);
  return isRecent ? `${absence.name} has been in the tailnet since the failover` : undefined;
}

/** The failovers to this node whose failed node has not returned, and that have not been undone. */
async function readAwaiting(here: Reader): Promise<Failover[]> {
  const [open, owners] = await Promise.all([readOpenFailovers(here), readGuestNumbers(here)]);
  return open
    .filter(
      ({ serviceNode, stage, cause }) =>
        serviceNode === here.name && stage === "away" && cause === "failover",
    )
    .filter((one) => !one.isBeingUndone && (owners.get(one.guest) === here.name || willBeStarted(one)));
}

async function readBoot(here: Reader): Promise<string> {
  return ((await here.text(BOOT_ID)) ?? "").trim();
}

/** The next boot may follow a power failure. */
async function store(here: Host, decision: WorkingAlone | undefined): Promise<void> {
  await replaceState(here, WORKING_ALONE_STATE, decision, `rm ${WORKING_ALONE_STATE.path}`);
  await syncNode(here);
}
