import { UserError } from "../errors.ts";
import { clock } from "../host/clock.ts";
import type { Host, Reader, Writer } from "../host/host.ts";
import { assertNotStopped } from "../host/interrupt.ts";
import { poll } from "../host/run.ts";
import { runTransient } from "../host/transient.ts";
import { stopUnit } from "../host/unit.ts";
import { unix } from "../host/unix-text.ts";
import { linkAddress } from "../pve/corosync/conf.ts";
import { readNodeList } from "../pve/corosync/files.ts";
import { readQuorum } from "../pve/corosync/runtime.ts";
import { noCluster } from "../pve/membership.ts";
import type { Nodes } from "../pve/nodes.ts";
import { type ClusterNode, sameName } from "../pve/types.ts";

/** By default it waits 2 minutes. */
export interface LockOptions extends Partial<LockTimeouts> {
  /** A node that cannot hold the lock, because it is leaving, being removed or changing its address. */
  readonly without?: string;
  /** The node list, if the caller has read it already or has to use another node's view of it. */
  readonly nodes?: readonly LockCandidate[];
  /** Nodes that the caller has logged in to already. Their connections are reused. */
  readonly reached?: readonly Host[];
  /** The address that identifies this host as the holder. The default is its address on the first link. */
  readonly address?: string;
}

type LockCandidate = Pick<ClusterNode, "name" | "id" | "link0" | "online">;

/** Implements `Cluster.withLock`. */
export async function withLock<T>(
  cluster: Nodes,
  purpose: string,
  work: (lockNode: Host) => Promise<T>,
  { waitMs = 120_000, onProgress = () => undefined, ...options }: LockOptions = {},
): Promise<T> {
  const name = await cluster.ownName();
  const nodes = options.nodes ?? (await readCandidates(cluster.here));
  const chosen = lockNodeOf(nodes, options.without);
  if (!chosen) throw noCluster(name);
  const lockNode =
    options.reached?.find((host) => sameName(host.name, chosen.name)) ??
    (await cluster.node({ name: chosen.name, address: chosen.link0 }));
  const address = options.address ?? nodes.find((node) => sameName(node.name, name))?.link0 ?? "";
  const holder = { name, address, work: purpose };
  return withClusterLock(lockNode, holder, { waitMs, onProgress }, () => work(lockNode));
}

/**
 * The lock is on the online node with the lowest node ID. Every release of tailmox has to choose the same node, so a
 * node that is online but cannot be logged in to is never skipped.
 */
export function lockNodeOf<Node extends Omit<LockCandidate, "link0">>(
  nodes: readonly Node[],
  without = "",
): Node | undefined {
  const candidates = nodes.filter(({ name }) => !sameName(name, without)).sort((a, b) => a.id - b.id);
  return candidates.find(({ online }) => online) ?? candidates[0];
}

async function readCandidates(here: Reader): Promise<LockCandidate[]> {
  const [nodes, quorum] = await Promise.all([readNodeList(here), readQuorum(here)]);
  // A node without quorum cannot tell which of the others are online.
  const isOnline = (id: number) => !quorum?.quorate || quorum.presentIds.includes(id);
  return nodes.map(({ name, id, links }) => ({
    name,
    id,
    link0: linkAddress({ links }),
    online: isOnline(id),
  }));
}

export interface HeldLock {
  release(): Promise<void>;
}

/** Who wants the lock, and what for. Hosts that wait for the lock show this. */
export interface LockHolder {
  readonly name: string;
  /** The address tells apart two hosts that have the same name. */
  readonly address: string;
  /** A phrase such as "is joining". */
  readonly work: string;
}

interface LockTimeouts {
  /** How long to wait for another holder. */
  readonly waitMs: number;
  /** Told who holds the lock, while waiting for it. */
  readonly onProgress: (message: string) => void;
}

/**
 * Takes the lock on the node that `lockNodeOf` has chosen. The lock is a transient unit, because systemd starts only
 * one unit of a name. It expires 20 s after its last renewal, so a holder that has died blocks nobody. Throws
 * E_JOIN_LOCKED, naming the holder, if the lock is not free in time.
 */
export async function takeClusterLock(
  lockNode: Host,
  { name, address, work }: LockHolder,
  { waitMs, onProgress }: LockTimeouts,
): Promise<HeldLock> {
  const what = { what: `the join lock on ${lockNode.name}`, undo: `systemctl stop ${LOCK_UNIT}` };
  const self = `${name} (${address}) `;
  let other: string | undefined;
  const writer = await poll(waitMs, 2_000, async () => {
    assertNotStopped();
    other = await lockHolder(lockNode);
    // Two runs on one host exclude each other, so this host's own lock was left by a run that has just died.
    const isOwn = other?.startsWith(self) ?? false;
    if (other === undefined || isOwn) {
      const taken = await lockNode.change(what, async (writer) => {
        if (isOwn) await stopUnit(writer, LOCK_UNIT);
        other = await start(writer, `${self}${work}`);
        return other === undefined ? writer : undefined;
      });
      if (taken) return taken;
    }
    onProgress(`${other}; waiting for the lock`);
    return undefined;
  });
  if (!writer) throw locked(other ?? "another host", waitMs);
  let renewed: Promise<unknown> = Promise.resolve();
  const stopRenewing = clock.every(RENEW_MS, () => {
    // The renewals belong to the change that took the lock. A single failure does not matter.
    renewed = writer.run(["systemctl", "restart", LOCK_UNIT], { timeoutMs: 10_000 }).catch(() => undefined);
  });
  return {
    release: async () => {
      stopRenewing();
      await renewed;
      await lockNode.change(what, async (writer) => {
        // Another host may hold the lock by now, if the connection was down for 20 s.
        const holder = await lockHolder(writer);
        if (holder?.startsWith(self) ?? true) await stopUnit(writer, LOCK_UNIT);
      });
    },
  };
}

/**
 * Runs `work` under the lock on a given host. It serves hosts that are creating or dissolving a cluster of their own.
 */
export async function withClusterLock<T>(
  lockNode: Host,
  holder: LockHolder,
  timeouts: LockTimeouts,
  work: () => Promise<T>,
): Promise<T> {
  const lock = await takeClusterLock(lockNode, holder, timeouts);
  try {
    return await work();
  } finally {
    // If the release fails, the lock expires by itself.
    await lock.release().catch(() => undefined);
  }
}

/**
 * Returns who holds the lock and what for, such as "pve3 (100.64.0.3) is joining", or undefined if it is free. The
 * automatic rollback of `tailmox tune` also counts as a holder, because it knows only the old node list.
 */
export async function lockHolder(lockNode: Pick<Reader, "run">): Promise<string | undefined> {
  const { stdout } = await lockNode.run(
    ["systemctl", "show", LOCK_UNIT, GUARD_UNIT, "--property=Id,LoadState,Description,UnitFileState"],
    { timeoutMs: 15_000 },
  );
  const units = stdout.split("\n\n");
  const lock = units.find((unit) => unit.includes(`Id=${LOCK_UNIT}`));
  if (lock && unix(/^LoadState=loaded$/m).test(lock)) {
    return unix(/^Description=([ -~]{1,200})$/m).exec(lock)?.[1] ?? "another host is joining";
  }
  const guard = units.find((unit) => unit.includes(`Id=${GUARD_UNIT}`));
  const isGuarded = guard !== undefined && unix(/^UnitFileState=enabled$/m).test(guard);
  return isGuarded ? "new corosync timeouts have not been confirmed yet" : undefined;
}

const LOCK_UNIT = "tailmox-join-lock.service";
/** The automatic rollback of `tailmox tune`. It runs on every node until the new timeouts are confirmed. */
export const GUARD_UNIT = "tailmox-tune.service";

const EXPIRY_S = 20;
const RENEW_MS = 5_000;

/**
 * Returns undefined if this host now has the lock, or else the holder that was faster. Throws E_JOIN_LOCKED if the unit
 * cannot be started at all.
 */
async function start(writer: Writer, description: string): Promise<string | undefined> {
  // Setting the clock does not affect `sleep` (nanosleep(2)).
  const { exitCode, stderr } = await runTransient(writer, ["sleep", `${EXPIRY_S}`], {
    unit: LOCK_UNIT,
    description,
    // Otherwise every renewal would appear in the journal.
    properties: ["LogLevelMax=notice"],
    timeoutMs: 20_000,
  });
  if (exitCode === 0) return undefined;
  const holder = await lockHolder(writer);
  if (holder !== undefined) return holder;
  throw new UserError("E_JOIN_LOCKED", `could not acquire the join lock on ${writer.name}`, {
    likely: stderr.trim() || "systemd-run printed no error message",
    fix: `on ${writer.name}, check systemctl status, then run the same command again`,
  });
}

function locked(other: string, waitMs: number): UserError {
  return new UserError("E_JOIN_LOCKED", `${other}; gave up after ${waitMs / 1000} s`, {
    likely: "only one change to the nodes or the corosync settings of a cluster can run at a time",
    fix: "wait until it has finished, then run the same command again",
  });
}
