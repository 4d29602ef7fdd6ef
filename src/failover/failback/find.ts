/** Finds the guests that a failback is about, and waits until their nodes are ready for them. It changes nothing. */

import type { Cluster } from "../../cluster/cluster.ts";
import { failbackNodeOf, leftOutOn } from "../../cluster/guests/left-out.ts";
import { findNodeOrSite } from "../../cluster/sites/arguments.ts";
import { summaryOf, UserError } from "../../errors.ts";
import { formatGuests } from "../../format.ts";
import { assertNotStopped } from "../../host/interrupt.ts";
import { pollUntil } from "../../host/run.ts";
import { byBootOrder, type GuestSetup, readSetups } from "../../pve/guests/guest.ts";
import { jobsOf } from "../../pve/replication/jobs.ts";
import { readOpenFailovers } from "../../state/records/failover-file.ts";
import {
  describeObstacle,
  type Failover,
  isOfOutage,
  nameOf,
  spaceAdvice,
} from "../../state/records/failovers.ts";
import { readMigrationRecords } from "../../state/records/migration.ts";
import { readOpenSwitches } from "../../state/records/switches.ts";
import { readFailoverOverview } from "../report.ts";

export interface Selection {
  /** Only the guests that return to this node or site. */
  readonly node?: string | undefined;
  /** An empty list means all guests that were failed over. */
  readonly guests: readonly string[];
  /** Continue from the original node's data, and save what was written since the failover. */
  readonly undo?: boolean;
}

/** A guest and the node to which it returns. It may be there already, with something left to finish. */
export interface Returning {
  readonly guest: GuestSetup;
  readonly target: string;
}

/** A guest that does not fail back. This is part of --json. */
export interface Staying {
  readonly guest: string;
  readonly why: string;
  readonly fix: string;
}

/** Returns the guests in their start order. Throws for a node or a guest that does not exist. */
export async function findReturning(cluster: Cluster, { node, guests: named, undo }: Selection) {
  const [config, overview] = await Promise.all([cluster.config(), readFailoverOverview(cluster)]);
  const wanted = node === undefined ? undefined : await findNodeOrSite(config, node);
  const isWanted = (name: string) => wanted?.nodes.includes(name) ?? true;
  const moves = await readMigrationRecords(cluster.here, [...config.homes.keys()]);
  const undos = (undo ? await readOpenSwitches(config) : []).filter(({ kind }) => kind === "undo");
  const switches = new Map(undos.map((one) => [one.guest, one]));
  const isNamed = named.length > 0;
  const ids = new Set(
    isNamed ? named : [...overview.guests.map(({ id }) => id), ...moves.keys(), ...switches.keys()],
  );
  const guests = await readSetups(config, ids);
  const returning: Returning[] = [];
  const staying: Staying[] = [];
  for (const guest of guests.sort(byBootOrder)) {
    const { id, home } = guest;
    const move = moves.get(id);
    const origin = switches.get(id)?.node ?? (move?.isFailback ? move.to : failbackNodeOf(overview, guest));
    // After several failovers, a guest returns to an intermediate node only if the owner names the guest and that node.
    const mayStopOver = isNamed && !switches.has(id) && !(origin && isWanted(origin));
    const stopover =
      mayStopOver && wanted?.nodes.find((name) => leftOutOn(overview.adjustments, guest, name));
    const target = stopover || origin;
    const saved = overview.failovers.findLast((one) => one.guest === id);
    // After an undo that has kept the original instance, the last record is about the stopped copy, and is no failback.
    const hasFailedBack =
      saved && isOfOutage(saved) && saved.failedBack && !(saved.isChosen && saved.fromNode !== home);
    if (target !== undefined && isWanted(target)) returning.push({ guest, target });
    else if (isNamed && wanted && !isWanted(home))
      staying.push({
        guest: id,
        why: origin
          ? `it failed over from ${origin}, not from ${wanted.title}`
          : `no failover from ${wanted.title} is recorded for it`,
        fix: origin
          ? `tailmox failback ${origin} ${id}`
          : `to move it there anyway: tailmox migrate ${id} ${wanted.nodes[0]}`,
      });
    else if (isNamed && undo && hasFailedBack)
      staying.push({
        guest: id,
        why: "it has failed back already, so its failover can no longer be undone",
        fix: `to copy files from its saved changes: tailmox failover --unreplicated ${nameOf(saved)}`,
      });
  }
  return { returning, staying };
}

/** Waits while the failover service saves the guests' unreplicated changes. Returns the guests that are not ready. */
export async function untilReady(
  cluster: Cluster,
  returning: readonly Returning[],
  waitMs: number,
  onProgress: (message: string) => void,
): Promise<Staying[]> {
  const check = async () => {
    assertNotStopped();
    const found = await findUnready(cluster, returning);
    const awaited = found.filter(({ isPassing }) => isPassing).map(({ guest }) => guest);
    if (awaited.length > 0)
      onProgress(`waiting until the unreplicated changes of ${formatGuests(awaited)} are saved`);
    return found;
  };
  const unready = await pollUntil(waitMs, 3_000, check, (found) => !found.some(({ isPassing }) => isPassing));
  return unready.map(({ guest, why, fix }) => ({ guest, why, fix }));
}

async function findUnready(cluster: Cluster, returning: readonly Returning[]) {
  const [config, failovers] = await Promise.all([cluster.config(), readOpenFailovers(cluster.here)]);
  // Nothing may delay a guest that is locked in the middle of --undo.
  const locked = (await readOpenSwitches(config)).filter(({ stage }) => stage === "switching");
  const online = new Set<string>();
  for (const name of config.members.keys()) if (await cluster.isOnline(name)) online.add(name);
  return returning.flatMap(({ guest: { id, home }, target }) => {
    const unready = (why: string, fix: string, isPassing = false) => [{ guest: id, why, fix, isPassing }];
    if (!config.members.has(target))
      return unready(
        `${target} has left the cluster`,
        `to keep it on ${home}: tailmox failover --keep-settings ${id}`,
      );
    const open = failovers.filter((one) => one.guest === id && online.has(one.fromNode));
    const offline = [target, home].find((name) => !online.has(name));
    if (offline)
      return unready(
        `${offline} is offline`,
        `bring ${offline} back online, then run the same command again`,
      );
    if (locked.some(({ guest }) => guest === id)) return [];
    // running.ts has taken the guests that still run on the target. For any other guest, the obstacle "instance runs" is
    // outdated, and the service is about to clear it.
    const isStalled = ({ obstacle, fromNode }: Failover) =>
      obstacle !== undefined && !(obstacle.kind === "instance runs" && fromNode === target);
    const stalled = open.find((one) => isStalled(one) || !online.has(one.serviceNode));
    const state =
      stalled?.stage === "saved"
        ? "are saved, but its disks there cannot become a replica"
        : "cannot be saved";
    if (stalled)
      return unready(
        `its unreplicated changes on ${stalled.fromNode} ${state}: ${stalled.obstacle ? describeObstacle(stalled.obstacle) : `${stalled.serviceNode} is offline`}`,
        spaceAdvice(stalled) ?? "tailmox doctor",
      );
    const again = "run the same command again. Except in a dry run, it waits for this";
    if (open[0])
      return unready(`its unreplicated changes on ${open[0].fromNode} are still being saved`, again, true);
    return jobsOf(config, id).some(({ awaitsReversal }) => awaitsReversal)
      ? unready("its replication job has not been reversed yet", again, true)
      : [];
  });
}

/** Turns a refusal into the reason why one guest stays. Any other error is thrown again. */
export function stayingFor({ id }: GuestSetup, error: unknown): Staying {
  if (!(error instanceof UserError)) throw error;
  const { message, fix } = summaryOf(error);
  return { guest: id, why: ["E_MOVE", "E_RESTORE_POINT"].includes(error.code) ? error.likely : message, fix };
}
