import { UserError } from "../../errors.ts";
import { clock } from "../../host/clock.ts";
import { BACKUPS, type Host } from "../../host/host.ts";
import { applySteps } from "../../host/step.ts";
import { agreed, type Ui } from "../../host/ui.ts";
import { withClusterLock } from "../../pve/lock.ts";
import { assertSameNodes } from "../../pve/membership.ts";
import { type Failover, failoversWith, isOpen, nameOf } from "../../pve/state/failovers.ts";
import { readHolds } from "../../pve/state/holds.ts";
import { forgetLeaving, type Leaving } from "../../pve/state/leave.ts";
import { type ClusterStatus, sameName } from "../../pve/types.ts";
import { isListed } from "../remove/forget-node.ts";
import { findKeeper, type Keeper, readLeaveFacts } from "./facts.ts";
import { planLeaving, sharedStorages } from "./plan.ts";
import { isStandalone } from "./standalone.ts";

/** What --yes does not cover. */
const LEAVE_RISKS = ["alone", "away"] as const;

interface LeaveOptions {
  readonly acceptRisks: readonly (typeof LEAVE_RISKS)[number][];
  readonly yes: boolean;
  readonly dryRun: boolean;
}

/** The `result` of `tailmox leave --json`. */
export interface LeaveResult {
  readonly outcome: "left" | "dry run";
  readonly node: string;
  readonly cluster: string;
  /** The numbers of the guests that stay here. */
  readonly guests: readonly string[];
  /** The member that forgot this host; null where none could be asked, or there is none. */
  readonly forgottenBy: string | null;
  /** What stood before. */
  readonly copies: string;
}

/**
 * Makes this member standalone with its own guests and settings; the others forget it. Run again it goes on where it
 * stopped. Source: docs/facts/proxmox.md#leaving-a-cluster.
 */
export async function leaveCluster(here: Host, options: LeaveOptions, ui: Ui): Promise<LeaveResult> {
  const phase = ui.progress.phase("Cluster", "checking all nodes");
  const copies = `${BACKUPS}/leave-${new Date(clock.now()).toISOString().replace(/[:.]/g, "-")}`;
  const leaving = await readLeaveFacts(here, copies);
  const { node, place, guests } = leaving;
  const cluster = place.kind === "member" ? place.cluster : undefined;
  if (!cluster) throw new Error("the record of an unfinished leave describes no cluster");
  const keeper = await keeperFor(here, leaving, cluster, options);
  phase.ok(
    `${node} is in "${cluster.name}"; ${keeper ? `${keeper.host.name} will remove it from the cluster` : "no other node is involved"}`,
  );
  const facts = { leaving, cluster, keeper, shared: await sharedStorages(here, node) };
  const plan = await planLeaving(here, facts);
  const result = {
    node,
    cluster: cluster.name,
    guests,
    forgottenBy: keeper?.host.name ?? null,
    copies: leaving.copies,
  };
  if (!(await agreed(plan, options, ui))) return { outcome: "dry run", ...result };
  const apply = () => applySteps(here, plan.steps, ui.progress);
  if (keeper) {
    const holder = { name: node, address: leaving.address, work: "is leaving" };
    const waiting = ui.progress.phase("Lock", "acquiring the cluster's join lock");
    await withClusterLock(keeper.host, holder, { waitMs: 120_000, doing: waiting.update }, async () => {
      waiting.ok(`acquired on ${keeper.host.name}; joins are blocked until this is done`);
      await assertSameNodes(keeper.host, keeper.cluster.members);
      await apply();
    });
  } else await apply();
  await verify(here, node, keeper);
  await here.change({ what: "delete the record of the unfinished leave", undo: "nothing" }, forgetLeaving);
  return { outcome: "left", ...result };
}

/** undefined where there is nobody who would have to forget it, or that risk was taken. Throws E_RISK and others. */
async function keeperFor(
  here: Host,
  leaving: Leaving,
  cluster: ClusterStatus,
  { acceptRisks }: LeaveOptions,
): Promise<Keeper | undefined> {
  if ((await here.text("/etc/pve/ceph.conf")) !== undefined) throw hasCeph(leaving.node);
  if (cluster.members.length === 1) return undefined;
  const found = await findKeeper(here, leaving);
  if (!("host" in found)) {
    // It has left, and was cut off between the last change there and the end.
    if ((found.refused && (await isStandalone(here))) || acceptRisks.includes("alone")) return undefined;
    throw new UserError(
      "E_RISK",
      `no other node can remove ${leaving.node} from "${cluster.name}": ${found.words}`,
      {
        likely: found.refused
          ? `${leaving.node} has already been removed; its guests may now be on another node, and would then exist twice`
          : "the other nodes are powered off or unreachable; they would keep expecting this node's vote",
        fix: "bring another node online first. If this node has been removed, or the others will never return, run on this node: tailmox leave --accept-risk no-contact",
      },
    );
  }
  if (found.cluster.qdevice) throw hasQdevice(cluster.name);
  const [takeover] = await failoversWith(found.host, leaving.node);
  if (takeover) throw hasTakeover(takeover);
  const held = (await readHolds(here)).find(({ isOwn }) => !isOwn);
  if (held) {
    throw new UserError(
      "E_COPY_IN_THE_WAY",
      `${leaving.node} may have unreplicated data of guest ${held.guest}`,
      {
        likely: `leaving deletes replicas, and this one has not been compared yet: ${held.reason}`,
        fix: "wait until tailmox failover (without arguments) no longer lists this snapshot hold",
      },
    );
  }
  const away = found.cluster.members.filter(({ name, online }) => !online && !sameName(name, leaving.node));
  if (away.length > 0 && !acceptRisks.includes("away")) {
    const names = away.map(({ name }) => name).join(", ");
    throw new UserError(
      "E_RISK",
      `${names} ${away.length === 1 ? "is" : "are"} offline, and would not learn that ${leaving.node} has left`,
      {
        likely: "a node that starts with an outdated node list can freeze /etc/pve on all nodes",
        fix: `bring ${names} online first. Only if ${away[0]?.name} will never return, remove it permanently on another node: tailmox remove ${away[0]?.name} (guests whose disks exist only there are lost)`,
      },
    );
  }
  return found;
}

async function verify(here: Host, node: string, keeper: Keeper | undefined): Promise<void> {
  const left = (await isStandalone(here)) ? [] : [`${node} is not standalone`];
  // Its root key is not accepted there any more: only over a connection that is still open.
  const isThere = keeper && (await isListed(keeper.host, node).catch(() => false));
  const listed = isThere ? [`${keeper.host.name} still lists it`] : [];
  const folders = (await here.list("/etc/pve/nodes")).filter((name) => name !== node);
  const foreign =
    folders.length === 0 ? [] : [`the directories of ${folders.join(", ")} are still in /etc/pve/nodes`];
  const wrong = [...left, ...listed, ...foreign];
  if (wrong.length === 0) return;
  throw new UserError("E_VERIFY_FAILED", `${node} has not left yet: ${wrong.join(", ")}`, {
    likely: "another program changed the cluster at the same time",
    fix: "run tailmox leave on this node again to resume",
  });
}

function hasTakeover(takeover: Failover): UserError {
  return new UserError("E_COPY_IN_THE_WAY", `the failover of guest ${takeover.guest} is not finished`, {
    likely: `leaving deletes replicas, and with them the guest's unreplicated changes on ${takeover.lost}`,
    fix: isOpen(takeover)
      ? "wait until tailmox failover (without arguments) shows that the unreplicated changes are saved"
      : `copy what you need from the unreplicated changes, then delete them permanently: tailmox failover --unreplicated ${nameOf(takeover)} --delete`,
  });
}

function hasQdevice(cluster: string): UserError {
  return new UserError("E_CLUSTER_NOT_WHOLE", `"${cluster}" has a QDevice`, {
    likely:
      "it is set up for the current nodes, and Proxmox requires removing it before the number of nodes changes",
    fix: "on this node, run tailmox qdevice remove, then tailmox leave. If an even number of nodes remains, run tailmox qdevice add HOST on one of them",
  });
}

function hasCeph(node: string): UserError {
  return new UserError("E_CEPH", `${node} is in a cluster that uses Ceph`, {
    likely: "/etc/pve/ceph.conf exists, and this node's disks may hold data of the other nodes",
    fix: "remove this node's Ceph monitors and OSDs first: https://pve.proxmox.com/wiki/Deploy_Hyper-Converged_Ceph_Cluster",
  });
}
