import { messageOf } from "../../errors.ts";
import type { Host } from "../../host/host.ts";
import { poll, withDeadline } from "../../host/run.ts";
import { votesOf } from "../../links/discovery/claims.ts";
import { readMembership } from "../../pve/membership.ts";
import {
  GUARD_SERVICE,
  type GuardReport,
  notAsBefore,
  REPORT_FILE,
  RUN_FILE,
  readArmed,
  readReport,
} from "../../pve/state/join-guard.ts";
import { type ClusterStatus, sameName } from "../../pve/types.ts";
import { disarmGuard } from "./arm.ts";
import { endUnits, restoreOutside } from "./restore.ts";

export interface UndoSpec {
  readonly node: string;
  /** This host's address on link 0. */
  readonly address: string;
  readonly through: { readonly name: string };
  /** The unit in which pvecm ran. */
  readonly unit: string;
  readonly askMember: () => Promise<ClusterStatus | undefined>;
  /** Removes this host from the cluster's node list, through the node that it tried to join. */
  readonly takeOut: () => Promise<void>;
  /** Removes the root key that pvecm added to the cluster. */
  readonly forgetKey: () => Promise<void>;
}

interface Undone {
  /** Describes the resulting state, with one line for the cluster and one for this host. */
  readonly words: string;
  /** What the user has to do manually. It is undefined if the rollback is complete. */
  readonly left: string | undefined;
}

/**
 * Rolls back a failed join in the only safe order: pvecm and corosync are verifiably stopped on this host, then the
 * cluster removes the host, and then the host gets its own /etc/pve back. Failures are returned, not thrown. Sources:
 * docs/facts/proxmox.md#a-failed-join, docs/facts/proxmox.md#leaving-a-cluster.
 */
export async function undoJoin(host: Host, spec: UndoSpec): Promise<Undone> {
  const seen = await readJoinState(host, spec);
  if (!seen.hereTouched && seen.listed === false) {
    const here = await restore(host, spec.node, false);
    const nothing = "The join left nothing behind.";
    return { words: `${seen.words}\n${here.left === undefined ? nothing : here.words}`, left: here.left };
  }
  const ended = await host
    .change({ what: "end what the join started", undo: "tailmox up" }, async (writer) => {
      await endUnits(writer, [spec.unit]);
      if (seen.hereTouched) await endUnits(writer, ["pve-cluster", "corosync"]);
    })
    .then(() => undefined, messageOf);
  if (ended !== undefined) return { words: `${seen.words}\nNot rolled back: ${ended}`, left: BY_HAND };
  const there = await forget(spec, seen.listed);
  const here = await restore(host, spec.node, seen.hereTouched);
  const key = there.left ?? (await spec.forgetKey().then(() => undefined, messageOf));
  return { words: `${there.words}\n${here.words}`, left: here.left ?? key };
}

interface Side {
  readonly words: string;
  readonly left: string | undefined;
}

/** Removes this host from the node list, and waits until the cluster is quorate without it. */
async function forget(spec: UndoSpec, listed: boolean | undefined): Promise<Side> {
  const { node, through } = spec;
  if (listed === undefined) {
    return {
      words: `${through.name} did not respond, so it is unknown whether it still lists ${node}`,
      left: `when ${through.name} responds again, run tailmox up here; it removes the stale entry first`,
    };
  }
  const trouble = listed
    ? await withDeadline(spec.takeOut(), 90_000, () => new Error("no response within 90 s")).then(
        () => undefined,
        messageOf,
      )
    : undefined;
  let cluster: ClusterStatus | undefined;
  const whole = await poll(20_000, 1_000, async () => {
    cluster = await spec.askMember().catch(() => undefined);
    return cluster?.quorate && !isListed(cluster, spec) ? true : undefined;
  });
  if (whole && cluster) {
    const how = listed ? `${node} removed from the cluster` : `${node} is not in the cluster`;
    return { words: `${how} (${votesOf(cluster)})`, left: undefined };
  }
  const state = cluster
    ? `${isListed(cluster, spec) ? "lists" : "does not list"} ${node} (${votesOf(cluster)})`
    : "does not respond";
  return {
    words: `${through.name} ${state}${trouble === undefined ? "" : `: ${trouble}`}`,
    left: `on ${through.name}, run pvecm expected 1 (only if it has no quorum), then: pvecm delnode ${node}`,
  };
}

function restore(host: Host, node: string, touched: boolean): Promise<Side> {
  const restored = touched ? byGuard(host, node) : withoutGuard(host, node);
  return restored.catch((error: unknown) => ({
    words: `${node} could not be restored: ${messageOf(error)}`,
    left: BY_HAND,
  }));
}

/**
 * pvecm did not get as far as replacing /etc/pve, but it changes sshd's configuration before it logs in to the node.
 */
async function withoutGuard(host: Host, node: string): Promise<Side> {
  const armed = await readArmed(host);
  const change = {
    what: "restore the SSH configuration, and disarm the automatic rollback",
    undo: "nothing",
  };
  return host.change(change, async (writer) => {
    const wrong = armed && notAsBefore(await restoreOutside(writer, armed));
    await disarmGuard(writer);
    return wrong === undefined
      ? { words: `${node} is standalone, and its configuration was not replaced`, left: undefined }
      : {
          words: `${node} is standalone; ${wrong}`,
          left: `compare these files with the backup in ${armed?.copies}`,
        };
  });
}

/** Restores this host through the same service that would restore it if tailmox had been killed. */
async function byGuard(host: Host, node: string): Promise<Side> {
  if (!(await readArmed(host)))
    return { words: `${node} cannot be restored, because no automatic rollback is armed`, left: BY_HAND };
  const change = { what: "start the automatic rollback of this host", undo: "tailmox up" };
  return host.change(change, async (writer) => {
    // The service stops the run that this file names. This run has to stay alive to report the result.
    await writer.remove(RUN_FILE);
    await writer.run(["systemctl", "start", GUARD_SERVICE], { timeoutMs: 330_000 });
    const report = await readReport(writer);
    if (report?.outcome === "restored") await writer.remove(REPORT_FILE);
    // The rollback disarms itself only when it has finished. On a full disk, it cannot write a report.
    if (!report && !(await readArmed(writer))) {
      const left = `check what the rollback did: journalctl -u ${GUARD_SERVICE}`;
      return { words: `${node} was rolled back, but the rollback could not write a report`, left };
    }
    return restoredSide(node, report);
  });
}

function restoredSide(node: string, report: GuardReport | undefined): Side {
  if (report?.outcome !== "restored") {
    const why = report?.trouble ?? "the automatic rollback left no report";
    return {
      words: `${node} has not been rolled back yet: ${why}`,
      left: `check journalctl -u ${GUARD_SERVICE}, then ${BY_HAND}`,
    };
  }
  const { files, copies } = report;
  const wrong = notAsBefore(report);
  return wrong === undefined
    ? {
        words: `${node} is standalone again with its original /etc/pve (${files} files verified)`,
        left: undefined,
      }
    : {
        words: `${node} is standalone again; ${wrong}`,
        left: `compare these files with the backup in ${copies}`,
      };
}

const BY_HAND = "restore this host manually, as described in tailmox help recovery";

interface JoinState {
  /** Describes the state of this host and of the cluster, with one line for each. */
  readonly words: string;
  /** Whether the join has replaced anything on this host. */
  readonly hereTouched: boolean;
  /** Whether the cluster lists this host. It is undefined if the node did not respond. */
  readonly listed: boolean | undefined;
}

/** Reads the state of this host and of the cluster after a failed join. */
async function readJoinState(
  host: Host,
  spec: {
    node: string;
    address: string;
    through: { name: string };
    askMember: () => Promise<ClusterStatus | undefined>;
  },
): Promise<JoinState> {
  const [here, member] = await Promise.all([
    describeHere(host, spec.node),
    spec.askMember().catch(() => undefined),
  ]);
  const listed = member && isListed(member, spec);
  const there =
    member === undefined
      ? `${spec.through.name} did not respond, so its state is unknown`
      : `${spec.through.name} ${listed ? "lists" : "does not list"} ${spec.node} (${votesOf(member)})`;
  return { words: `${here.words}\n${there}`, hereTouched: here.touched, listed };
}

/** Reports whether the cluster lists this host. Another host with the same name does not count. */
export function isListed(
  { members }: ClusterStatus,
  { node, address }: { node: string; address: string },
): boolean {
  return members.some(({ name, link0 }) => sameName(name, node) && link0 === address);
}

async function describeHere(host: Host, node: string): Promise<{ words: string; touched: boolean }> {
  const [place, conf] = await Promise.all([
    readMembership(host).catch(() => undefined),
    host.list("/etc/corosync"),
  ]);
  const leftovers = conf.includes("authkey") || conf.includes("corosync.conf");
  if (place?.kind === "standalone") {
    const rest = leftovers ? ", but cluster files remain in /etc/corosync" : " and unchanged";
    return { words: `${node} is standalone${rest}`, touched: leftovers };
  }
  if (place === undefined) return { words: `/etc/pve is not mounted on ${node}`, touched: true };
  const readOnly = place.cluster.quorate ? "" : " with a read-only /etc/pve";
  return {
    words: `${node} is configured as a cluster node${readOnly} (${votesOf(place.cluster)})`,
    touched: true,
  };
}
