import { type Cluster, sameName } from "../cluster/types.ts";
import { UserError } from "../errors.ts";
import { readHolds } from "../health/protection.ts";
import { isOpen, nameOf, type Takeover, takeoversWith } from "../health/takeovers.ts";
import { BACKUPS, type Host } from "../host/host.ts";
import { underJoinLock } from "../proxmox/join-lock.ts";
import { forgetLeaving, type Leaving } from "../proxmox/leave-record.ts";
import { assertSameMembers } from "../proxmox/place.ts";
import { applySteps } from "../steps/step.ts";
import { agreed, type Ui } from "../ui.ts";
import { isListed } from "./forget-node.ts";
import { findKeeper, type Keeper, readMembership } from "./leave-facts.ts";
import { isStandalone } from "./leave-here.ts";
import { planLeaving, sharedStorages } from "./leave-plan.ts";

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
  const phase = ui.progress.phase("Cluster", "looking at this host and the members");
  const copies = `${BACKUPS}/leave-${new Date().toISOString().replace(/[:.]/g, "-")}`;
  const leaving = await readMembership(here, copies);
  const { node, place, guests } = leaving;
  const cluster = place.kind === "member" ? place.cluster : undefined;
  if (!cluster) throw new Error("the note of a leaving host is of no member");
  const keeper = await keeperFor(here, leaving, cluster, options);
  phase.ok(
    `${node} is in "${cluster.name}"; ${keeper ? `${keeper.host.name} takes it out there` : "on its own"}`,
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
    const waiting = ui.progress.phase("Lock", "taking the cluster's join lock");
    await underJoinLock(keeper.host, holder, { waitMs: 120_000, doing: waiting.doing }, async () => {
      waiting.ok(`no host joins meanwhile (${keeper.host.name})`);
      await assertSameMembers(keeper.host, keeper.cluster.members);
      await apply();
    });
  } else await apply();
  await verify(here, node, keeper);
  await here.change({ what: "forget that this host was leaving", undo: "nothing" }, forgetLeaving);
  return { outcome: "left", ...result };
}

/** undefined where there is nobody who would have to forget it, or that risk was taken. Throws E_RISK and others. */
async function keeperFor(
  here: Host,
  leaving: Leaving,
  cluster: Cluster,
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
      `no member can take ${leaving.node} out of "${cluster.name}": ${found.words}`,
      {
        likely: found.refused
          ? `${leaving.node} was removed already; its guests may live on a member now, and would be here, too`
          : "members are off, or cut off from here; they would wait for this host's vote",
        fix: `start another member first; or, if this host was removed or the others are gone: --accept-risk alone`,
      },
    );
  }
  if (found.cluster.qdevice) throw hasQdevice(cluster.name);
  const [takeover] = await takeoversWith(found.host, leaving.node);
  if (takeover) throw hasTakeover(takeover);
  const held = (await readHolds(here)).find(({ isOwn }) => !isOwn);
  if (held) {
    throw new UserError(
      "E_COPY_IN_THE_WAY",
      `${leaving.node} may have unreplicated data of guest ${held.guest}`,
      {
        likely: `leaving deletes replicas, and this one has not been compared yet: ${held.reason}`,
        fix: "wait until tailmox takeover no longer lists its hold",
      },
    );
  }
  const away = found.cluster.members.filter(({ name, online }) => !online && !sameName(name, leaving.node));
  if (away.length > 0 && !acceptRisks.includes("away")) {
    const names = away.map(({ name }) => name).join(", ");
    throw new UserError("E_RISK", `${names} is away, and would not learn that ${leaving.node} has left`, {
      likely: "a member that starts with an old node list can freeze /etc/pve on all members",
      fix: `start ${names} first; or, if it never comes back: on a member, tailmox remove ${away[0]?.name} (guests with disks only there are lost)`,
    });
  }
  return found;
}

async function verify(here: Host, node: string, keeper: Keeper | undefined): Promise<void> {
  const left = (await isStandalone(here)) ? [] : [`${node} is not standalone`];
  // Its root key is not accepted there any more: only over a connection that is still open.
  const isThere = keeper && (await isListed(keeper.host, node).catch(() => false));
  const listed = isThere ? [`${keeper.host.name} still lists it`] : [];
  const folders = (await here.list("/etc/pve/nodes")).filter((name) => name !== node);
  const foreign = folders.length === 0 ? [] : [`folders of ${folders.join(", ")} are here`];
  const wrong = [...left, ...listed, ...foreign];
  if (wrong.length === 0) return;
  throw new UserError("E_VERIFY_FAILED", `${node} has not left yet: ${wrong.join(", ")}`, {
    likely: "another program changed the cluster at the same time",
    fix: "run tailmox leave again, which goes on from there",
  });
}

function hasTakeover(takeover: Takeover): UserError {
  return new UserError("E_COPY_IN_THE_WAY", `the takeover of guest ${takeover.guest} is not over`, {
    likely: `leaving deletes copies, and with them what it last wrote on ${takeover.lost}`,
    fix: isOpen(takeover)
      ? "wait until tailmox takeover says that it is kept"
      : `copy what you need from the unreplicated changes, then delete them permanently: tailmox takeover --kept ${nameOf(takeover)} --delete`,
  });
}

function hasQdevice(cluster: string): UserError {
  return new UserError("E_CLUSTER_NOT_WHOLE", `"${cluster}" has a third vote (qdevice)`, {
    likely: "it is set up for the present members, and Proxmox wants it removed before their number changes",
    fix: "here: tailmox vote remove; then tailmox leave; if an even number stays, on one of them: tailmox vote add HOST",
  });
}

function hasCeph(node: string): UserError {
  return new UserError("E_CEPH", `${node} is part of the cluster's Ceph`, {
    likely: "/etc/pve/ceph.conf is there, and its disks may hold data of the others",
    fix: "take its monitors and OSDs out first: https://pve.proxmox.com/wiki/Deploy_Hyper-Converged_Ceph_Cluster",
  });
}
