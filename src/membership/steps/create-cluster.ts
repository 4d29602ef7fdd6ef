import { withClusterLock } from "../../cluster/lock.ts";
import { readMembership } from "../../cluster/membership.ts";
import { messageOf, UserError } from "../../errors.ts";
import { lastLines } from "../../format.ts";
import { clock, isoNow } from "../../host/clock.ts";
import type { Host, Reader } from "../../host/host.ts";
import { poll } from "../../host/run.ts";
import { readState } from "../../host/state-file.ts";
import type { Step, StepResult } from "../../host/step.ts";
import { runInUnit } from "../../host/transient.ts";
import { unix } from "../../host/unix-text.ts";
import { FIRST_ID, FOUNDERS_SETTINGS, settingsEdit, tuneTexts } from "../../links/index.ts";
import { AUTHKEY, MASTER_CONF } from "../../pve/corosync/files.ts";
import { openCorosyncConfig } from "../../pve/corosync/publish.ts";
import { generateAuthKey, restartCorosync } from "../../pve/corosync/runtime.ts";
import { gaveUp, readGivenUp } from "../../pve/pmxcfs.ts";
import { syncDisk, untilProxmoxAnswers } from "../../pve/publish-address.ts";
import { createCommand } from "../../pve/pvecm.ts";
import type { ClusterStatus, Membership } from "../../pve/types.ts";
import { writeState } from "../../state/records/access.ts";
import { CREATED_STATE } from "../../state/records/created.ts";
import { untilQuorate } from "../own-cluster.ts";
import { SMALL_MESSAGES, startSmallMessages } from "./message-size.ts";

const WHY_TIMEOUTS =
  "the default timeouts assume a LAN; over the internet, even slight packet loss makes nodes drop out";

interface CreateSpec {
  readonly node: string;
  readonly clusterName: string;
  readonly address: string;
  /** Checks again that no other host has created a cluster. If it throws, nothing is created. */
  readonly assertStillFirst: () => Promise<void>;
}

/**
 * Creates a single-node cluster with link 0 on the tailnet address. The cluster lock is held until the timeouts are
 * set, because a host that joined in between would start with an outdated corosync.conf, and its corosync would exit.
 * Sources: docs/dev/facts/proxmox.md#create, docs/dev/facts/proxmox.md#a-failed-join.
 */
export function createCluster(spec: CreateSpec): Step {
  const { node, clusterName, address } = spec;
  return {
    name: "create",
    code: "create-cluster",
    title: `create the cluster "${clusterName}" (link0 ${address}, node ID ${FIRST_ID}) with corosync timeouts for a WAN`,
    why: WHY_TIMEOUTS,
    usually: "usually 5 s",
    check: async (host) => isQuorateIn(await readMembership(host), clusterName),
    do: (host, onProgress) => {
      const holder = { name: node, address, work: "is creating this cluster" };
      return withClusterLock(host, holder, { waitMs: 30_000, onProgress }, () =>
        create(host, spec, onProgress),
      );
    },
  };
}

async function create(
  host: Host,
  { node, clusterName, address, assertStillFirst }: CreateSpec,
  onProgress: (message: string) => void,
): Promise<StepResult> {
  await untilProxmoxAnswers(host);
  await assertStillFirst();
  const output = await host.change(
    { what: `pvecm create ${clusterName}`, undo: "tailmox help recovery" },
    async (writer) => {
      // This is recorded first, so that the next run recognizes the cluster if this one is interrupted.
      await writeState(writer, CREATED_STATE, { cluster: clusterName, by: "tailmox up", at: isoNow() });
      const output = await runInUnit(writer, createCommand(clusterName, address, FIRST_ID), {
        unit: `tailmox-create-${process.pid}`,
        timeoutMs: 60_000,
      });
      await syncDisk(writer);
      return output;
    },
  );
  onProgress("waiting for quorum");
  // pvecm exits with 0 even if it fails, so only the resulting state counts.
  const end = await poll(30_000, 500, () => membershipAfterCreate(host, clusterName));
  const done = end?.kind === "member";
  const timers = done ? await trySetTimeouts(host) : "";
  await host.change({ what: "flush the changes to disk", undo: "nothing" }, async (writer) => {
    // pvecm creates the key first. If it stayed, the next run would refuse it as a leftover of an earlier cluster.
    if (end?.kind === "standalone") await writer.remove(AUTHKEY);
    // If the state is unknown, the cluster may exist, and the next run still has to set its timeouts.
    if (end?.kind === "standalone") await writeState(writer, CREATED_STATE, undefined);
    await syncDisk(writer);
  });
  // If pmxcfs has given up on corosync, the cluster is quorate but unusable.
  if (await readGivenUp(host, done ? FIRST_ID : undefined)) throw gaveUp("E_CREATE_FAILED", node);
  const result = `"${clusterName}" is quorate, 1 of 1 votes${timers}`;
  if (done) return timers === "" ? result : { warning: result };
  const likely = lastLines(`${output.stdout}\n${output.stderr}`, 4) || "pvecm printed nothing";
  throw failed(`the cluster "${clusterName}" was not created, or has no quorum`, likely);
}

/** Returns the membership once the host is either standalone or quorate in the new cluster. */
async function membershipAfterCreate(host: Host, clusterName: string): Promise<Membership | undefined> {
  // /etc/pve is missing while pmxcfs restarts.
  const membership = await readMembership(host).catch(() => undefined);
  return membership && (membership.kind === "standalone" || isQuorateIn(membership, clusterName))
    ? membership
    : undefined;
}

function isQuorateIn(membership: Membership, clusterName: string): boolean {
  return (
    membership.kind === "member" && membership.cluster.name === clusterName && membership.cluster.quorate
  );
}

function failed(what: string, likely: string): UserError {
  return new UserError("E_CREATE_FAILED", what, {
    likely,
    fix: "check journalctl -u corosync -u pve-cluster; to start over, see tailmox help recovery",
  });
}

/**
 * Replaces the lost key of a single-node cluster. `pvecm create` does not flush the key to disk, so a power failure can
 * leave the file empty, and corosync then fails to start (seen in the lab). No other node has the old key.
 */
export function repairCorosyncKey(cluster: ClusterStatus): Step {
  return {
    name: "corosync key",
    title: "generate a new corosync key, because a power failure left the key file empty",
    why: "corosync cannot start without a key, and no other node depends on the old one",
    usually: "usually 5 s",
    check: async (host) => !(await lacksKey(host, cluster)),
    do: async (host, onProgress) => {
      await host.change({ what: `write ${AUTHKEY}`, undo: "nothing" }, async (writer) => {
        await generateAuthKey(writer);
        await syncDisk(writer);
        await restartCorosync(writer);
      });
      onProgress("waiting for quorum");
      if (await untilQuorate(host)) return "generated; the cluster is quorate";
      const likely = "corosync fails to start for another reason";
      throw failed("corosync has a new key, but the cluster has no quorum after 30 s", likely);
    },
  };
}

/** Reports whether `up` created this single-node cluster and its key never reached the disk. */
async function lacksKey(reader: Reader, cluster: ClusterStatus): Promise<boolean> {
  if (!(await wasCreatedByUp(reader, cluster))) return false;
  const { stdout } = await reader.run(["stat", "--dereference", "--format=%s", AUTHKEY]);
  return stdout.trim() === "0";
}

async function wasCreatedByUp(reader: Reader, { name, members }: ClusterStatus): Promise<boolean> {
  return members.length === 1 && (await readState(reader, CREATED_STATE))?.cluster === name;
}

/** How long to retry while corosync.conf is locked, and after any other error. */
interface RetryLimits {
  readonly lockMs: number;
  readonly otherMs: number;
}

/** /etc/pve becomes writable a moment after corosync has quorum. */
const RETRY_MS = 20_000;
/** pmxcfs releases a lock 120 s after its holder has died. */
const LOCK_MS = 150_000;

interface InitialTimeoutsSpec {
  readonly name: string;
  readonly address: string;
  readonly waitMs: number;
  readonly cluster: ClusterStatus;
}

/** Sets the timeouts if an earlier run was interrupted after `pvecm create`. */
export function setInitialTimeouts(
  { name, address, waitMs, cluster }: InitialTimeoutsSpec,
  timeouts: RetryLimits = { lockMs: LOCK_MS, otherMs: RETRY_MS },
): Step {
  return {
    name: "corosync timeouts",
    title: "set corosync timeouts for a WAN, which an earlier run did not complete",
    why: WHY_TIMEOUTS,
    usually: "usually 1 s; 2 min if a power failure left corosync.conf locked",
    check: async (host) => !((await wasCreatedByUp(host, cluster)) && (await hasDefaultTimeouts(host))),
    do: (host, onProgress) => {
      const holder = { name, address, work: "is setting the corosync timeouts" };
      return withClusterLock(host, holder, { waitMs, onProgress }, async () => {
        const lastError = await publishWithRetries(host, timeouts, onProgress);
        if (lastError !== undefined) throw lastError;
        return "set";
      });
    },
  };
}

/** The caller holds the cluster lock. A failure leaves a working cluster, so it is returned as text for the result. */
async function trySetTimeouts(host: Host): Promise<string> {
  const lastError = await publishWithRetries(host, { lockMs: RETRY_MS, otherMs: RETRY_MS }, () => undefined);
  if (lastError !== undefined)
    return `, but still has the default corosync timeouts (${messageOf(lastError)})`;
  return startSmallMessages(host).then(
    () => "",
    (error: unknown) => `, but ${messageOf(error)}`,
  );
}

/** Retries until it succeeds or the time is up, and returns the last error in that case. */
async function publishWithRetries(
  host: Host,
  { lockMs, otherMs }: RetryLimits,
  onProgress: (message: string) => void,
): Promise<unknown> {
  const begun = clock.monotonic();
  for (;;) {
    const lastError = await publishTimeouts(host).then(
      () => undefined,
      (error: unknown) => error,
    );
    const isLock = lastError instanceof UserError && lastError.code === "E_TUNE_UNDERWAY";
    if (lastError === undefined || clock.monotonic() - begun >= (isLock ? lockMs : otherMs)) return lastError;
    if (isLock) onProgress("waiting for the lock on corosync.conf; a stale lock expires after 2 min");
    await clock.sleep(1_000);
  }
}

async function publishTimeouts(host: Host): Promise<void> {
  const old = (await host.text(MASTER_CONF)) ?? "";
  const { totem, link } = settingsEdit(FOUNDERS_SETTINGS);
  const { texts } = tuneTexts(old, { totem: { ...totem, ...SMALL_MESSAGES }, link });
  await openCorosyncConfig(host).publish(old, texts.new, {
    what: "corosync timeouts for a WAN",
    undo: "tailmox tune --to pve-9",
  });
}

/** Proxmox may write `token_coefficient`, but never `token` (docs/dev/facts/proxmox.md#create). */
async function hasDefaultTimeouts(reader: Pick<Reader, "text">): Promise<boolean> {
  const text = await reader.text(MASTER_CONF);
  return text !== undefined && !unix(/^\s*token:/m).test(text);
}
