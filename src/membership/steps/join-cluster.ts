// A join replaces this host's /etc/pve, so it must either complete or be rolled back, even if tailmox is killed or the
// power fails. The plan (src/membership/up/plan.ts) runs three steps for it, and holds the cluster lock throughout.
//
// 1. `armGuardStep` takes the lock, checks the cluster again, makes a backup and arms the automatic rollback.
// 2. `joinCluster` authorizes this host's key, imports its guests, and runs `pvecm add` in a systemd unit.
// 3. `updateNodeNames` updates /etc/hosts on all nodes and releases the lock.
//
// The host moves through these states, which are recorded in /var/lib/tailmox/guard:
//
// - Joining: armed.json and the file `joining` exist. If pvecm fails, `undoJoin` rolls back the cluster and this host.
//   If tailmox or the host dies, a timer runs `runGuard`, which restores this host unless it is a working node or is
//   still unchanged. A single node then removes the host's entry itself (`awaitJoin`), because it has no quorum with
//   it. In a larger cluster, the next `up` does.
// - Joined: systemd removes `joining` as soon as pvecm reports success. From then on, nothing restores this host.
// - Done: `up` has verified the cluster and disarmed the rollback. The backup is kept.

import { readMembership } from "../../cluster/membership.ts";
import type { RingPosition } from "../../cluster/peers.ts";
import { UserError } from "../../errors.ts";
import { timeSpan } from "../../format.ts";
import { advised } from "../../host/advised.ts";
import { clock } from "../../host/clock.ts";
import type { Host, HostKey, Writer } from "../../host/host.ts";
import type { Step } from "../../host/step.ts";
import { runInUnit, type UnitResult } from "../../host/transient.ts";
import { idAtTheEnd, votesOf } from "../../links/index.ts";
import { linkPort } from "../../pve/corosync/conf.ts";
import { syncDisk, untilProxmoxAnswers } from "../../pve/publish-address.ts";
import { joinCommand, readJoinOutput } from "../../pve/pvecm.ts";
import { type ClusterNode, type ClusterStatus, isSameCluster } from "../../pve/types.ts";
import { AFTER_BOOT_S, AFTER_TIMEOUT_S, readArmed } from "../../state/records/join-guard.ts";
import type { ArchiveSurvey } from "../import/archives.ts";
import { importIntoCluster, revertImport } from "../import/import.ts";
import {
  armGuard,
  freezeServices,
  type GuardSpec,
  postponeGuard,
  THAW,
  thawServices,
} from "../rollback/arm.ts";
import { awaitJoin, stopAwaitingJoin } from "../rollback/await-join.ts";
import { isListed, type UndoSpec, undoJoin, untilRemoved } from "../rollback/failed-join.ts";
import { AFTER_QUORUM_MS, commitIfJoined, finishJoin, isWorkingNode } from "../rollback/service.ts";
import { acceptKey, prepareKeyRevocation, readRootKey, withdrawKey } from "./authorize.ts";

export interface JoinSpec extends Omit<UndoSpec, "revokeKey"> {
  readonly cluster: ClusterStatus;
  readonly through: { readonly name: string; readonly address: string };
  /** A root connection to the node in `through`, and the host key of its sshd. */
  readonly member: Host;
  readonly hostKey: HostKey;
  /** Connections to other hosts. An earlier, failed join may have left imported files in one of their clusters. */
  readonly others?: readonly Host[];
  readonly archives?: ArchiveSurvey | undefined;
  readonly timeoutMs: number;
  /** The lock is already held. This step releases it only if the join fails. */
  readonly lock: Pick<JoinLock, "release" | "members">;
  /** The node ID that gives the shortest ring. Without it, Proxmox chooses one. */
  readonly ringPosition?: RingPosition;
  /** Names the imported guests in the step's title, such as "guests 100, 101". */
  readonly importedGuests?: string | undefined;
}

/** The systemd unit in which pvecm runs. Each run of tailmox has its own. */
export const JOIN_UNIT = `tailmox-join-${process.pid}`;

/** Runs `pvecm add` with a deadline, and rolls back if it fails. Source: docs/dev/facts/proxmox.md#join. */
export function joinCluster(spec: JoinSpec): Step {
  const { cluster, through, ringPosition, importedGuests } = spec;
  const nodeId = ringPosition ? ` (node ID ${ringPosition.nodeid})` : "";
  return {
    name: `join through ${through.name}`,
    code: "join-cluster",
    title: `join "${cluster.name}" through ${through.name}${nodeId}${importedGuests === undefined ? "" : `, importing ${importedGuests}`}`,
    ...(ringPosition?.why !== undefined && { why: ringPosition.why }),
    usually: "usually 10-20 s",
    check: async (host) => {
      const membership = await readMembership(host);
      // The host's own single-node cluster, which an earlier step dissolves, may have the same name.
      return (
        membership.kind === "member" &&
        isSameCluster(membership.cluster, cluster) &&
        membership.cluster.quorate
      );
    },
    do: async (host, onProgress) => {
      // The join and its rollback are one change, so that Ctrl-C cannot stop them halfway.
      const change = { what: `join "${cluster.name}"`, undo: "systemctl start tailmox-guard" };
      return await host
        .change(change, () => join(host, spec, onProgress))
        .catch(async (error: unknown) => {
          // If the release fails, the lock expires by itself.
          await spec.lock.release().catch(() => undefined);
          throw error;
        });
    },
  };
}

async function join(host: Host, spec: JoinSpec, onProgress: (message: string) => void): Promise<string> {
  const { through, hostKey, address, node, member, timeoutMs } = spec;
  await untilProxmoxAnswers(host);
  const key = await host.change({ what: "ensure root has an SSH key", undo: "nothing" }, ensureRootKey);
  const revokeKey = await prepareKeyRevocation(host, member, node);
  const authorize = { what: `accept the root key of ${node}`, undo: "a timer removes it automatically" };
  const forMs = timeoutMs + 600_000;
  const grant = await member.change(authorize, (there) => acceptKey(there, { address, key, forMs }));
  let joined: { readonly node: string } | false = false;
  try {
    const guests = await importIntoCluster(host, member, spec, onProgress);
    const isSingle = spec.lock.members().length === 1;
    if (isSingle) await awaitJoin(member, spec);
    const { result, hasJoined } = await host.change(
      { what: `pvecm add ${through.address}`, undo: "systemctl start tailmox-guard" },
      async (writer) => {
        await trustHostKey(writer, through.address, hostKey);
        await freezeServices(writer);
        // pvecm gets more time once it has quorum.
        const stopPostponing = clock.every(timeoutMs, () => void postponeGuard(writer));
        const result = await runPvecmAdd(writer, { ...spec, force: guests.length > 0 }, onProgress)
          .finally(stopPostponing)
          .finally(() => thawServices(writer));
        await syncDisk(writer);
        // pvecm exits with 0 even if it fails, so only its last line counts (docs/dev/facts/proxmox.md#join). A working
        // node that lacks only its certificate is completed instead of being rolled back.
        return { result, hasJoined: readJoinOutput(result.stdout).added || (await isWorkingNode(writer)) };
      },
    );
    if (!hasJoined) throw await rollBack(host, { ...spec, revokeKey }, result, onProgress);
    joined = { node };
    const imported = await importRootKeys(host);
    if (isSingle) await stopAwaitingJoin(member);
    return `joined${imported}`;
  } finally {
    // This comes after the rollback, because /etc/pve may be read-only while the cluster still counts this host's vote.
    // If it fails, the grant's timer removes the key.
    const revoke = { what: `take the root key of ${node} away`, undo: "nothing" };
    await member.change(revoke, (there) => withdrawKey(there, grant, { joined })).catch(() => undefined);
  }
}

/**
 * Returns the key with which pvecm logs in. Proxmox creates it at boot; if it is missing, this creates it in the same
 * way (docs/dev/facts/proxmox.md#create).
 */
async function ensureRootKey(writer: Writer): Promise<string> {
  const before = await readRootKey(writer);
  if (before !== undefined) return before;
  const made = await writer.run(["ssh-keygen", "-q", "-t", "rsa", "-b", "4096", "-N", "", "-f", ROOT_KEY]);
  const key = await readRootKey(writer);
  if (key !== undefined) return key;
  throw new UserError("E_JOIN_FAILED", "root has no SSH key on this host, and none could be generated", {
    likely: made.stderr.trim() || `${ROOT_KEY} exists, but ${ROOT_KEY}.pub is missing`,
    fix: `ssh-keygen -y -f ${ROOT_KEY} > ${ROOT_KEY}.pub; then run ${advised("up")} again`,
  });
}

const ROOT_KEY = "/root/.ssh/id_rsa";

/** Without `force`, Proxmox refuses a host that has guests. Their VMIDs have been reserved in the cluster by now. */
async function runPvecmAdd(
  writer: Writer,
  spec: JoinSpec & { readonly force: boolean },
  onProgress: (message: string) => void,
): Promise<UnitResult> {
  const { through, address, force } = spec;
  const nodeid = spec.ringPosition && freeNodeId(spec.ringPosition.nodeid, spec.lock.members());
  const argv = joinCommand({
    through: through.address,
    address,
    link: spec.cluster.firstLink ?? 0,
    nodeid,
    force,
  });
  return runInUnit(writer, argv, {
    unit: JOIN_UNIT,
    timeoutMs: spec.timeoutMs,
    moreMs: (stdout) => (readJoinOutput(stdout).quorate ? AFTER_QUORUM_MS : 0),
    afterwards: (output) => [...THAW, ...commitIfJoined(output)],
    onOutput: (stdout) => onProgress(readJoinOutput(stdout).stage),
  });
}

/**
 * Returns the planned node ID, unless another host has taken it since. Proxmox accepts a duplicate ID, which can bring
 * the whole cluster down (docs/dev/facts/proxmox.md#never-do-this). `members` must have been read under the lock.
 */
function freeNodeId(planned: number, members: readonly ClusterNode[]): number | undefined {
  return members.some(({ id }) => id === planned) ? idAtTheEnd(members) : planned;
}

/** pvecm runs ssh with root's own settings, which reject an unknown host key when there is no terminal. */
async function trustHostKey(writer: Writer, address: string, { type, key }: HostKey): Promise<void> {
  const text = (await writer.text(KNOWN_HOSTS)) ?? "";
  const line = `${address} ${type} ${key}`;
  if (text.split("\n").includes(line)) return;
  // An older key for the same address would make ssh refuse the connection.
  const others = text.split("\n").filter((other) => other !== "" && !other.startsWith(`${address} `));
  await writer.write(KNOWN_HOSTS, `${[...others, line].join("\n")}\n`, 0o600);
}

const KNOWN_HOSTS = "/root/.ssh/known_hosts";

/** Completes the join, and imports root's previous authorized keys from the backup. */
async function importRootKeys(host: Host): Promise<string> {
  const armed = await readArmed(host);
  if (!armed) return "";
  const change = { what: "carry root's authorized keys over", undo: "edit /etc/pve/priv/authorized_keys" };
  const added = await host.change(change, (writer) => finishJoin(writer, armed));
  return added === 0 ? "" : `; imported ${added} of root's authorized keys`;
}

/** Rolls back the join, and returns an error that names the failed stage and the resulting state. */
async function rollBack(
  host: Host,
  spec: JoinSpec & Pick<UndoSpec, "revokeKey">,
  result: UnitResult,
  onProgress: (message: string) => void,
): Promise<UserError> {
  const output = readJoinOutput(result.stdout, result.stderr);
  onProgress(`stopped at "${output.stage}"; rolling back`);
  const undone = await undoJoin(host, spec, JOIN_UNIT);
  if (undone.manualFix === undefined && spec.lock.members().length === 1) await stopAwaitingJoin(spec.member);
  // If the host may still be a node, its guests must stay in the cluster.
  const inCluster = undone.manualFix === undefined ? await revertImport(host, [spec.member]) : undefined;
  const there = inCluster === undefined ? "" : `\n${inCluster}`;
  const now = `${undone.manualFix === undefined ? "Rolled back: " : ""}${undone.message}${there}`;
  const fix = undone.manualFix ?? `fix the cause, then run ${advised("up")} again`;
  const complaints = output.complaints.slice(-6).join("\n");
  if (!result.timedOut) {
    return new UserError("E_JOIN_FAILED", `the join through ${spec.through.name} failed\n${now}`, {
      likely: complaints || `pvecm stopped at "${output.stage}" without giving a reason`,
      fix,
    });
  }
  const after = `${(result.durationMs / 1000).toFixed(0)} s`;
  const dropped = `the tailnet policy or a firewall blocks UDP ${linkPort(spec.cluster.firstLink)} between this host and a cluster node`;
  return new UserError(
    "E_JOIN_TIMEOUT",
    `the join did not get past "${output.stage}" within ${after} and was aborted\n${now}`,
    {
      likely:
        output.stage === "waiting for quorum"
          ? dropped
          : complaints || `${spec.through.name} did not respond`,
      fix,
    },
  );
}

/** Prevents other hosts from joining the same cluster at the same time. */
export interface JoinLock {
  /** Waits for the lock, and then for all votes. Throws if either takes too long. */
  take(onProgress: (message: string) => void): Promise<void>;
  /** Returns the nodes as they were read under the lock, or none before it is taken. */
  members(): readonly ClusterNode[];
  /** Does nothing if the lock is not held. */
  release(): Promise<void>;
}

/** Takes the lock and arms the rollback, which restores this host unless it becomes a quorate node in time. */
export function armGuardStep(spec: GuardSpec, lock: JoinLock): Step {
  const firesAfterMs = spec.joinTimeoutMs + AFTER_TIMEOUT_S * 1000;
  return {
    name: "automatic rollback",
    title: "back up the configuration, and arm the automatic rollback",
    plainTitle: `back up the configuration, and restore it if the join hangs for ${timeSpan(firesAfterMs)}`,
    why: `if the join hangs, ${spec.node} is restored after ${timeSpan(firesAfterMs)}, or ${AFTER_BOOT_S} s after a reboot`,
    usually: "usually 2 s",
    // There is no check: the backup is always made again, because an older one would restore an outdated configuration.
    do: async (host, onProgress) => {
      // The lock is taken before the rollback's timer starts, because another host's join may take minutes.
      await lock.take(onProgress);
      onProgress("backing up the configuration");
      const change = { what: "arm the automatic rollback", undo: "systemctl start tailmox-guard" };
      const armed = await host
        .change(change, (writer) => armGuard(writer, spec))
        .catch(async (error: unknown) => {
          await lock.release();
          throw error;
        });
      return `armed, due at ${new Date(armed.firesAt).toTimeString().slice(0, 8)}`;
    },
  };
}

/**
 * Removes the entry that an earlier join of this host left in the cluster's node list. Sources:
 * docs/dev/facts/proxmox.md#a-failed-join, docs/dev/facts/proxmox.md#removing-a-node.
 */
export function removeOwnEntry(spec: UndoSpec & { readonly cluster: ClusterStatus }): Step {
  const { node, cluster, through, readCluster, removeFromCluster, revokeKey } = spec;
  return {
    name: "stale node entry",
    title: `remove ${node} from the node list of "${cluster.name}", through ${through.name}`,
    why: "an earlier join was rolled back on this host, but the cluster still counts its vote",
    usually: "usually 2 s",
    check: async () => {
      const now = await readCluster();
      return now !== undefined && !isListed(now, spec);
    },
    do: async (_, onProgress) => {
      await removeFromCluster();
      onProgress("waiting for the cluster");
      const now = await untilRemoved(spec);
      if (now?.quorate && !isListed(now, spec)) {
        await revokeKey();
        return `removed; "${cluster.name}" is ${votesOf(now)}`;
      }
      throw new UserError("E_DELNODE", `${through.name} still lists ${node}, or is not quorate`, {
        likely: now ? votesOf(now) : "it no longer responds",
        fix: `on ${through.name}, check pvecm status, then run: pvecm delnode ${node}`,
      });
    },
  };
}
