/**
 * Only one process executes the failover of a node: the owner's command, or else the service. Each names itself in a
 * file in /run, which counts only while that process lives, so a killed holder blocks nobody.
 *
 * The command has priority, because the service may be following a restore that takes hours:
 *
 * 1. The command writes `COMMAND_FILE`, and then a new text into `REQUEST_FILE`.
 * 2. That ends the service's `Turn`. The service compares the text before each change, and begins no further one.
 * 3. If the service was executing the failover, it completes the changes that it has begun, and releases its lock.
 * 4. The command waits for that, and rewrites the records. The service then begins a new turn from those records.
 *
 * Each side writes its own file before it reads that of the other side, so they cannot both miss each other.
 */

import { type Cluster, withEachChange } from "../cluster/cluster.ts";
import { UserError } from "../errors.ts";
import { clock } from "../host/clock.ts";
import type { Host, Reader } from "../host/host.ts";
import { assertNotStopped } from "../host/interrupt.ts";
import { identify } from "../host/process-id.ts";
import { waitFor } from "../host/run.ts";
import { restartService } from "../host/service.ts";
import { readOpenFailovers } from "../state/records/failover-file.ts";
import { willBeStarted } from "../state/records/failovers.ts";
import { SERVICE } from "./service-unit.ts";

const COMMAND_FILE = "/run/tailmox/failover-run";
const REQUEST_FILE = "/run/tailmox/failover-request";
const serviceFile = (failed: string) => `/run/tailmox/failover-service-${failed}`;

interface Holder {
  readonly pid: string;
  /** The failed nodes. */
  readonly nodes: readonly string[];
  /** "holding": the command is rewriting the records. "idle": the service does not have the lock at present. */
  readonly state: string;
}

/** The `tailmox failover` or `tailmox failback` that has the lock on this node, if there is one. */
export function readCommand(here: Reader): Promise<Holder | undefined> {
  return readHolder(here, COMMAND_FILE);
}

/**
 * Gives the failover of `nodes` to this command until its process ends. This node's service also leaves all other records
 * alone until `releaseRecords`. `hosts` are the nodes whose services may be executing that failover. Throws E_RUN_LOCKED.
 */
export async function lockForCommand(
  here: Host,
  nodes: readonly string[],
  hosts: readonly Host[],
  onWait: (message: string) => void,
): Promise<void> {
  await writeHolder(here, COMMAND_FILE, nodes, "holding");
  const pending = (await readOpenFailovers(here)).filter(willBeStarted);
  const failedNodesOf = ({ name }: Host) =>
    nodes.filter((node) => pending.some((one) => one.fromNode === node && one.serviceNode === name));
  const others = hosts.filter((host) => host.name !== here.name && failedNodesOf(host).length > 0);
  const request = `${here.name} ${await identifySelf(here)} ${clock.monotonic()}\n`;
  for (const host of [here, ...others]) {
    await write(host, REQUEST_FILE, request);
    const holders = await Promise.all(failedNodesOf(host).map((node) => readHolder(host, serviceFile(node))));
    // A service with the release 8f9cf9ed writes no such file, and drops its work only when it is restarted.
    if (holders.includes(undefined)) await restartService(host, SERVICE);
    for (const node of nodes) await untilServiceReleases(host, node, onWait);
  }
}

/** Lets the service save data again. It still leaves the starts of the guests of `nodes` to this command. */
export function releaseRecords(here: Host, nodes: readonly string[]): Promise<void> {
  return writeHolder(here, COMMAND_FILE, nodes, "working");
}

const LONGEST_CHANGE_MINUTES = 5;

async function untilServiceReleases(host: Host, failed: string, onWait: (message: string) => void) {
  const isFree = async () => {
    assertNotStopped();
    return (await readHolder(host, serviceFile(failed)))?.state !== "working";
  };
  const holder = await readHolder(host, serviceFile(failed));
  if (holder?.state !== "working") return;
  const service = `${SERVICE.unit} on ${host.name} (process ${holder.pid})`;
  onWait(`waiting until ${service} has completed its present change`);
  if (await waitFor(LONGEST_CHANGE_MINUTES * 60_000, 500, isFree)) return;
  throw new UserError("E_RUN_LOCKED", `${service} is still working on the failover from ${failed}`, {
    likely: `one of its commands has not ended within ${LONGEST_CHANGE_MINUTES} min`,
    fix: `on ${host.name}, systemctl status ${SERVICE.unit} shows that command, and systemctl restart ${SERVICE.unit} ends it. Then run the same command again`,
  });
}

/** The time in which the service may work, which lasts until a command asks for the lock. */
export interface Turn {
  /** Once the turn is over, each further change through this cluster throws E_PVE_WRITE. */
  readonly cluster: Cluster;
  /** This node, for writing the lock, which the service has to release after its turn too. */
  readonly here: Host;
  isOver(): Promise<boolean>;
}

/** Waits while a command rewrites the records. */
export async function beginTurn(cluster: Cluster): Promise<Turn> {
  const { here } = cluster;
  for (;;) {
    const request = await here.text(REQUEST_FILE);
    if ((await readCommand(here))?.state !== "holding") {
      const isOver = async () => (await here.text(REQUEST_FILE)) !== request;
      const guarded = withEachChange(cluster, async (change) => {
        if (await isOver()) throw takenOver();
        return change();
      });
      return { cluster: guarded, here, isOver };
    }
    await clock.sleep(500);
  }
}

/** Records that the service looks after the failover of `nodes`, without taking the lock. */
export async function markServiceIdle({ here }: Turn, nodes: readonly string[]): Promise<void> {
  for (const node of nodes) await writeHolder(here, serviceFile(node), [node], "idle");
}

/**
 * Runs `work` while the service has the lock for `nodes`. If the turn ends first, this returns undefined without waiting
 * for `work`, which may be in a long pause. `work` then fails at its next change.
 */
export async function withServiceLock<T>(
  turn: Turn,
  nodes: readonly string[],
  work: (cluster: Cluster) => Promise<T>,
): Promise<T | undefined> {
  const changes: Promise<unknown>[] = [];
  let hasLock = true;
  const cluster = withEachChange(turn.cluster, async (change) => {
    if (!hasLock) throw takenOver();
    const running = change();
    changes.push(running);
    return running;
  });
  try {
    for (const node of nodes) await writeHolder(turn.here, serviceFile(node), [node], "working");
    const working = work(cluster).then((result) => ({ result }));
    for (;;) {
      const ended = await Promise.race([working, clock.sleep(500)]);
      if (ended) return ended.result;
      if (await turn.isOver()) return undefined;
    }
  } finally {
    hasLock = false;
    await Promise.allSettled(changes);
    await markServiceIdle(turn, nodes);
  }
}

function takenOver(): UserError {
  return new UserError("E_PVE_WRITE", "a command has taken over", {
    likely: "tailmox failover or tailmox failback is changing the records of the failovers",
    fix: "wait; the service starts again from the present state",
  });
}

async function readHolder(host: Reader, path: string): Promise<Holder | undefined> {
  const [, identity, pid, nodes = "", state = ""] =
    /^((\d+) \d+) (\S+) (\w+)/.exec((await host.text(path)) ?? "") ?? [];
  if (pid === undefined || (await identify(host, pid)) !== identity) return undefined;
  return { pid, nodes: nodes.split(","), state };
}

async function writeHolder(
  here: Host,
  path: string,
  nodes: readonly string[],
  state: "holding" | "working" | "idle",
): Promise<void> {
  await write(here, path, `${await identifySelf(here)} ${nodes.join()} ${state}\n`);
}

async function identifySelf(here: Reader): Promise<string> {
  const identity = await identify(here, "self");
  if (identity !== undefined) return identity;
  throw new UserError("E_TAKEOVER", `/proc/self/stat cannot be read on ${here.name}`, {
    likely: "/proc is not mounted",
    fix: "run mount -t proc proc /proc, then run the same command again",
  });
}

function write(host: Host, path: string, text: string): Promise<void> {
  return host.change({ what: `write ${path}`, undo: "nothing" }, (writer) => writer.write(path, text, 0o600));
}
