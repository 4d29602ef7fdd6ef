import { readMembership } from "../../cluster/membership.ts";
import { messageOf } from "../../errors.ts";
import { advised } from "../../host/advised.ts";
import type { Host } from "../../host/host.ts";
import { poll, pollUntil, withDeadline } from "../../host/run.ts";
import { votesOf } from "../../links/index.ts";
import { readCorosyncFiles } from "../../pve/node.ts";
import { type ClusterStatus, sameName } from "../../pve/types.ts";
import { writeState } from "../../state/records/access.ts";
import {
  GUARD_SERVICE,
  type GuardReport,
  notAsBefore,
  REPORT_STATE,
  RUN_FILE,
  readArmed,
  readReport,
} from "../../state/records/join-guard.ts";
import { disarmGuard, postponeGuard } from "./arm.ts";
import { endUnits, restoreOutside } from "./restore.ts";

export interface UndoSpec {
  readonly node: string;
  /** This host's address on link 0. */
  readonly address: string;
  readonly through: { readonly name: string };
  /** Asks the node in `through` for the state of the cluster. */
  readonly readCluster: () => Promise<ClusterStatus | undefined>;
  /** Removes this host from the cluster's node list, through the node that it tried to join. */
  readonly removeFromCluster: () => Promise<void>;
  /** Removes or limits the root key that pvecm added to the cluster. */
  readonly revokeKey: () => Promise<void>;
}

interface Outcome {
  /** Describes the resulting state. */
  readonly message: string;
  /** What the user has to do manually. It is undefined if the rollback is complete. */
  readonly manualFix: string | undefined;
}

/**
 * Rolls back a failed join in the only safe order: pvecm and corosync are verifiably stopped on this host, then the
 * cluster removes the host, and then the host gets its own /etc/pve back. Failures are returned, not thrown. Sources:
 * docs/dev/facts/proxmox.md#a-failed-join, docs/dev/facts/proxmox.md#leaving-a-cluster. `unit` is the one in which pvecm ran.
 */
export async function undoJoin(host: Host, spec: UndoSpec, unit: string): Promise<Outcome> {
  const state = await readJoinState(host, spec);
  if (!state.hereTouched && state.listed === false) {
    const here = await rollBackHost(host, spec.node, false);
    const nothing = "The join left nothing behind.";
    return {
      message: `${state.message}\n${here.manualFix === undefined ? nothing : here.message}`,
      manualFix: here.manualFix,
    };
  }
  const ended = await host
    .change({ what: "end what the join started", undo: "tailmox up" }, async (writer) => {
      await postponeGuard(writer);
      await endUnits(writer, [unit]);
      if (state.hereTouched) await endUnits(writer, ["pve-cluster", "corosync"]);
    })
    .then(() => undefined, messageOf);
  if (ended !== undefined)
    return { message: `${state.message}\nNot rolled back: ${ended}`, manualFix: MANUAL_RESTORE };
  // A node whose /etc/pve hangs because of the join answers again only now, once it has formed a ring of its own.
  const listed = state.listed ?? (await poll(ANSWER_MS, 2_000, () => readListed(spec)));
  const there = await rollBackCluster(spec, listed);
  const here = await rollBackHost(host, spec.node, state.hereTouched);
  const key = there.manualFix ?? (await spec.revokeKey().then(() => undefined, messageOf));
  return { message: `${there.message}\n${here.message}`, manualFix: here.manualFix ?? key };
}

const ANSWER_MS = 45_000;

/** Returns undefined if the node does not respond. */
async function readListed(spec: UndoSpec): Promise<boolean | undefined> {
  const cluster = await spec.readCluster().catch(() => undefined);
  return cluster && isListed(cluster, spec);
}

/** Removes this host from the node list, and waits until the cluster is quorate without it. */
async function rollBackCluster(spec: UndoSpec, listed: boolean | undefined): Promise<Outcome> {
  const { node, through } = spec;
  if (listed === undefined) {
    return {
      message: `${through.name} did not respond, so it is unknown whether it still lists ${node}; a single node removes that entry by itself`,
      manualFix: `when ${through.name} responds again, run ${advised("up")} here; it removes the stale entry first`,
    };
  }
  const failure = listed
    ? await withDeadline(spec.removeFromCluster(), 90_000, () => new Error("no response within 90 s")).then(
        () => undefined,
        messageOf,
      )
    : undefined;
  const cluster = await untilRemoved(spec);
  if (cluster?.quorate && !isListed(cluster, spec)) {
    const how = listed ? `${node} removed from the cluster` : `${node} is not in the cluster`;
    return { message: `${how} (${votesOf(cluster)})`, manualFix: undefined };
  }
  const state = cluster
    ? `${isListed(cluster, spec) ? "lists" : "does not list"} ${node} (${votesOf(cluster)})`
    : "does not respond";
  return {
    message: `${through.name} ${state}${failure === undefined ? "" : `: ${failure}`}`,
    manualFix: `bring all other nodes online (tailmox doctor on ${through.name} shows what is missing), then run ${advised("up")} here; it removes the stale entry first`,
  };
}

/** Waits until the cluster is quorate without this host, and returns its last state. */
export function untilRemoved(spec: Pick<UndoSpec, "node" | "address" | "readCluster">) {
  const read = () => spec.readCluster().catch(() => undefined);
  return pollUntil(20_000, 1_000, read, (now) => now?.quorate === true && !isListed(now, spec));
}

function rollBackHost(host: Host, node: string, touched: boolean): Promise<Outcome> {
  const restored = touched ? restoreByService(host, node) : restoreSshFiles(host, node);
  return restored.catch((error: unknown) => ({
    message: `${node} could not be restored: ${messageOf(error)}`,
    manualFix: MANUAL_RESTORE,
  }));
}

/**
 * pvecm did not get as far as replacing /etc/pve, but it changes sshd's configuration before it logs in to the node.
 */
async function restoreSshFiles(host: Host, node: string): Promise<Outcome> {
  const armed = await readArmed(host);
  const change = {
    what: "restore the SSH configuration, and disarm the automatic rollback",
    undo: "nothing",
  };
  return host.change(change, async (writer) => {
    const differences = armed && notAsBefore(await restoreOutside(writer, armed));
    await disarmGuard(writer);
    return differences === undefined
      ? { message: `${node} is standalone, and its configuration was not replaced`, manualFix: undefined }
      : {
          message: `${node} is standalone; ${differences}`,
          manualFix: `compare these files with the backup in ${armed?.copies}`,
        };
  });
}

/** Restores this host through the same service that would restore it if tailmox had been killed. */
async function restoreByService(host: Host, node: string): Promise<Outcome> {
  if (!(await readArmed(host)))
    return {
      message: `${node} cannot be restored, because no automatic rollback is armed`,
      manualFix: MANUAL_RESTORE,
    };
  const change = { what: "start the automatic rollback of this host", undo: "tailmox up" };
  return host.change(change, async (writer) => {
    // The service stops the run that this file names. This run has to stay alive to report the result.
    await writer.remove(RUN_FILE);
    await writer.run(["systemctl", "start", GUARD_SERVICE], { timeoutMs: 330_000 });
    const report = await readReport(writer);
    if (report?.outcome === "restored") await writeState(writer, REPORT_STATE, undefined);
    // The rollback disarms itself only when it has finished. On a full disk, it cannot write a report.
    if (!report && !(await readArmed(writer))) {
      const manualFix = `check what the rollback did: journalctl -u ${GUARD_SERVICE}`;
      return { message: `${node} was rolled back, but the rollback could not write a report`, manualFix };
    }
    return restoredSide(node, report);
  });
}

function restoredSide(node: string, report: GuardReport | undefined): Outcome {
  if (report?.outcome !== "restored") {
    const why = report?.trouble ?? "the automatic rollback left no report";
    return {
      message: `${node} has not been rolled back yet: ${why}`,
      manualFix: `check journalctl -u ${GUARD_SERVICE}, then ${MANUAL_RESTORE}`,
    };
  }
  const { files, copies } = report;
  const differences = notAsBefore(report);
  return differences === undefined
    ? {
        message: `${node} is standalone again with its original /etc/pve (${files} files verified)`,
        manualFix: undefined,
      }
    : {
        message: `${node} is standalone again; ${differences}`,
        manualFix: `compare these files with the backup in ${copies}`,
      };
}

const MANUAL_RESTORE = "restore this host manually, as described in tailmox help recovery";

interface JoinState {
  /** Describes the state of this host and of the cluster, with one line for each. */
  readonly message: string;
  /** Whether the join has replaced anything on this host. */
  readonly hereTouched: boolean;
  /** Whether the cluster lists this host. It is undefined if the node did not respond. */
  readonly listed: boolean | undefined;
}

/** Reads the state of this host and of the cluster after a failed join. */
async function readJoinState(host: Host, spec: UndoSpec): Promise<JoinState> {
  const [here, member] = await Promise.all([
    describeHere(host, spec.node),
    spec.readCluster().catch(() => undefined),
  ]);
  const listed = member && isListed(member, spec);
  const there =
    member === undefined
      ? `${spec.through.name} did not respond, so its state is unknown`
      : `${spec.through.name} ${listed ? "lists" : "does not list"} ${spec.node} (${votesOf(member)})`;
  return { message: `${here.message}\n${there}`, hereTouched: here.touched, listed };
}

/** Reports whether the cluster lists this host. Another host with the same name does not count. */
export function isListed(
  { members }: ClusterStatus,
  { node, address }: { node: string; address: string },
): boolean {
  return members.some(({ name, link0 }) => sameName(name, node) && link0 === address);
}

async function describeHere(host: Host, node: string): Promise<{ message: string; touched: boolean }> {
  const [membership, files] = await Promise.all([
    readMembership(host).catch(() => undefined),
    readCorosyncFiles(host),
  ]);
  const leftovers = files.length > 0;
  if (membership?.kind === "standalone") {
    const rest = leftovers ? ", but cluster files remain in /etc/corosync" : " and unchanged";
    return { message: `${node} is standalone${rest}`, touched: leftovers };
  }
  if (membership === undefined) return { message: `/etc/pve is not mounted on ${node}`, touched: true };
  const readOnly = membership.cluster.quorate ? "" : " with a read-only /etc/pve";
  return {
    message: `${node} is configured as a cluster node${readOnly} (${votesOf(membership.cluster)})`,
    touched: true,
  };
}
