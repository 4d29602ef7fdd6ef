import type { Cluster } from "../../cluster/cluster.ts";
import { readBlock } from "../../cluster/hosts-file.ts";
import { assertSameNodes } from "../../cluster/membership.ts";
import { resolveNode } from "../../cluster/names.ts";
import { formatAway } from "../../cluster/planned-absence.ts";
import { withShownLock } from "../../cluster/shown-lock.ts";
import {
  currentVoters,
  fencingWarnings,
  formatVotes,
  type Votes,
  votersWith,
  votesNow,
  votesOfVoters,
} from "../../cluster/votes.ts";
import { UserError } from "../../errors.ts";
import { backupPath, type Reader } from "../../host/host.ts";
import { applySteps } from "../../host/step.ts";
import { agreed, type Consent, type Ui } from "../../host/ui.ts";
import { type StrandedGuest, strandedGuests } from "../../placement/stranded.ts";
import { HA_RESOURCES, hasHaResources } from "../../pve/ha/resources.ts";
import { noCluster } from "../../pve/membership.ts";
import { readLocalNode } from "../../pve/node.ts";
import { primaryOf } from "../../pve/quorum.ts";
import { type ClusterStatus, sameName } from "../../pve/types.ts";
import { failoversWith } from "../../state/records/failover-file.ts";
import { isOpen } from "../../state/records/failovers.ts";
import { QDEVICE_STATE } from "../../state/records/qdevice.ts";
import { SETTINGS_STATE } from "../../state/records/settings.ts";
import { START_WITHOUT_QUORUM } from "../../state/settings/keys.ts";
import { parseSettings } from "../../state/settings/settings.ts";
import type { ControlPlane, Device } from "../../tailnet/api/server.ts";
import { planTableRemoval } from "../guest-network.ts";
import { planQdevice } from "../qdevice/set-aside.ts";
import type { Parting } from "../shared-steps.ts";
import { readClusterKeys } from "../steps/authorize.ts";
import { copiesLostWith } from "./backup-copies.ts";
import { letHaFinish, takenWithoutDisks, waitingForHa } from "./forget-ha.ts";
import { namedEntries, readRootKeys, whoKnows } from "./forget-node.ts";
import { forgetRights } from "./forget-rights.ts";
import { mirrorsLostWith } from "./mirrors.ts";
import { planCutOff, planRemoval, type RemovalFacts } from "./plan.ts";
import { HA_FILES, JOB_FILES, partingResources } from "./references.ts";
import { assertRemovable, hasReturned, noSuchNode, ownNode, type RemoveRisk } from "./refusals.ts";
import { equipTargets, rememberJobs } from "./remember-jobs.ts";
import { gatherRemaining, listOwnerSteps, listRemoved, type OwnerStep } from "./stolen.ts";
import { promotionSteps } from "./thin-guests.ts";

export interface RemoveOptions extends Consent {
  readonly node: string;
  /** Also replaces the keys that the node had. It may then be running, and even online. */
  readonly stolen?: boolean;
  readonly acceptRisks: readonly RemoveRisk[];
  /** It is undefined without a credential for the control server's API. */
  readonly plane: ControlPlane | undefined;
}

/** The `result` of `tailmox remove --json`. */
export interface RemoveResult {
  /** "cut off" is for a stolen node that was online with guests, which the owner should fail over before its removal. */
  readonly outcome: "removed" | "cut off" | "dry run";
  readonly node: string;
  readonly cluster: string;
  readonly votes: { readonly before: Votes; readonly after: Votes };
  readonly guests: readonly StrandedGuest[];
  /** The directory of the configuration backup. */
  readonly copies: string;
  /** The name of its tailnet device. It is null without a credential, or if there is no such device. */
  readonly device: string | null;
  /** What is left to do after a theft. */
  readonly ownerSteps: readonly OwnerStep[];
}

/**
 * Removes a node that is powered off, together with everything that refers to it, and gives each of its guests to a node
 * that has the disks. A second run resumes an interrupted one (docs/dev/facts/proxmox.md#removing-a-node).
 */
export async function removeFromCluster(
  cluster: Cluster,
  options: RemoveOptions,
  ui: Ui,
): Promise<RemoveResult> {
  const { here } = cluster;
  if (options.stolen) await gatherRemaining(cluster, await findNode(cluster, options), options, ui);
  const phase = ui.progress.phase("Cluster", `checking ${options.node} and the remaining nodes`);
  const facts = await readFacts(cluster, options, phase.update);
  const { status, node, listed, guests, staying, votersAfter: voters } = facts;
  const votes = { before: votesNow(status), after: votesOfVoters(voters) };
  phase.ok(
    `"${status.name}", ${formatVotes(votes.before)}; ${node} is ${listed?.online ? "online" : "offline"}`,
  );
  const backup = backupPath(`remove-${node}`);
  const isOnlyCutOff = listed?.online === true && guests.length > 0;
  const plan = (isOnlyCutOff ? planCutOff : planRemoval)(cluster, facts, backup, options.plane);
  const startMode = parseSettings(await here.text(SETTINGS_STATE.path)).peek(START_WITHOUT_QUORUM) ?? "off";
  const failovers = await failoversWith(here, node);
  const isPrimary = primaryOf(status.members, status.qdevice)?.name === node;
  const losses = [
    ...plan.losses,
    ...(listed && !facts.isStolen && (isPrimary || startMode !== "off")
      ? [
          `!! If ${node} ever boots again, it starts its guests ${isPrimary ? "with its own two votes" : "without quorum"}, and tailmox can only alert you. Keep it off the network until it is reinstalled.`,
        ]
      : []),
    ...failovers
      .filter((failover) => isOpen(failover) && failover.fromNode === node)
      .map(({ guest }) => `The unreplicated changes of guest ${guest} on ${node} will not be saved.`),
    ...failovers
      .filter(({ cause, savedDisks }) => cause === "deleted" && savedDisks.some((one) => one.node === node))
      .map(({ guest }) => `The deleted guest ${guest} can no longer be restored from its disks on ${node}.`),
    ...(await copiesLostWith(here, node)),
    ...(await mirrorsLostWith(here, node)),
    ...formatAway(listed ? staying.filter(({ away }) => away?.catchesUp) : []),
    ...fencingWarnings(hasHaResources(await here.text(HA_RESOURCES), facts.parting.outOfHa), voters),
  ];
  const result = {
    node,
    cluster: status.name,
    votes,
    guests,
    copies: backup,
    device: facts.device?.name ?? null,
    ownerSteps: facts.isStolen ? await readOwnerSteps(cluster, facts) : [],
  };
  if (!(await agreed(isOnlyCutOff ? plan : { ...plan, losses }, options, ui)))
    return { outcome: "dry run", ...result };
  const reached = facts.reached.map(({ host }) => host);
  const lock = { purpose: `is removing ${node}`, nodes: status.members, without: node, reached };
  await withShownLock(cluster, ui.progress, lock, async () => {
    await assertSameNodes(here, status.members);
    // The node may have been powered on while the plan waited for consent.
    const isOnline = (await cluster.status()).members.some(({ name, online }) => name === node && online);
    if (isOnline && !listed?.online) throw hasReturned(node);
    if (isOnlyCutOff) return applySteps(here, plan.steps, ui.progress);
    await applySteps(here, plan.steps.slice(0, -1), ui.progress, plan.steps);
    // A run that was killed may have left HA disarmed. After the last step, another run would find nothing to do.
    await cluster.ha.armAgain(() => undefined);
    await applySteps(here, plan.steps.slice(-1), ui.progress, plan.steps);
  });
  if (isOnlyCutOff) return { outcome: "cut off", ...result };
  await verify(cluster, node);
  return { outcome: "removed", ...result };
}

async function readOwnerSteps(cluster: Cluster, { going, keys, listed, device, qdevice }: RemovalFacts) {
  const deletesDevice = device !== undefined;
  return listOwnerSteps(cluster.here, {
    going,
    keys,
    address: listed?.link0,
    deletesDevice,
    qdevice: qdevice?.address ?? (await cluster.state(QDEVICE_STATE).read())?.address,
  });
}

async function findNode(cluster: Cluster, { node: wanted, stolen }: RemoveOptions) {
  const { here } = cluster;
  const local = await readLocalNode(here);
  const status = await cluster.status();
  const own = status.members.find(({ name }) => sameName(name, local.name));
  if (!own) throw noCluster(local.name);
  // A node that an interrupted run has taken off the list still has its directory, and keeps its name.
  const known = [
    ...status.members.map(({ name, link0 }) => ({ name, address: link0 })),
    ...(await here.list("/etc/pve/nodes")).map((name) => ({ name })),
    ...(stolen ? await listRemoved(here) : []).map((name) => ({ name })),
  ];
  const meant = await resolveNode(here, wanted, known);
  const node = known.find(({ name }) => sameName(name, meant))?.name;
  if (node === undefined) throw noSuchNode(wanted, status);
  if (node === own.name) throw ownNode(own.name, status);
  return { status, own, node };
}

async function readFacts(
  cluster: Cluster,
  options: RemoveOptions,
  onProgress: (message: string) => void,
): Promise<RemovalFacts> {
  const { here } = cluster;
  const { acceptRisks, plane, dryRun, stolen: isStolen = false } = options;
  const { status, own, node } = await findNode(cluster, options);
  const listed = status.members.find(({ name }) => name === node);
  const staying = status.members.filter((one) => one !== listed);
  await assertRemovable(here, { status, listed, own, isStolen }, acceptRisks);
  // HA does nothing without quorum, so there is nothing to wait for until this node has lowered the expected votes.
  if (status.quorate && !dryRun && !listed?.online) await letHaFinish(here, node, onProgress);
  const takenByHa = status.quorate && dryRun ? await waitingForHa(here, node) : [];
  // This node comes first, so that it gets the guests for which no other node is better.
  const online = [own, ...staying.filter((one) => one !== own && one.online)];
  const logins = await cluster.tryNodes(
    online.map(({ name, link0 }) => ({ name, address: link0, here: name === own.name })),
  );
  const hosts = new Map(
    [...logins].map(([name, login]) => [name, login.kind === "host" ? login.host : login.why]),
  );
  const reached = staying.flatMap((one) => {
    const host = hosts.get(one.name);
    return typeof host === "object" ? [{ node: one, host }] : [];
  });
  const guests = await strandedGuests(here, node, hosts);
  const parting = { ...(await partingOf(cluster, node, guests)), remaining: staying.map(({ name }) => name) };
  const [ha, jobs, rights, knownBy, device, rootKeys, keys, diskless] = await Promise.all([
    namedEntries(here, HA_FILES, parting),
    namedEntries(here, JOB_FILES, parting),
    forgetRights(here, parting),
    whoKnows(node, reached),
    plane && findDevice(plane, listed?.link0 ?? (await addressInHosts(here, node))),
    readRootKeys(reached),
    readClusterKeys(here),
    status.quorate ? takenWithoutDisks(here, hosts) : [],
  ]);
  const going = { node, names: staying.map(({ name }) => name), keys: rootKeys };
  const network = await planTableRemoval(here, parting);
  const nodes = {
    status,
    node,
    isStolen,
    listed,
    staying,
    reached,
    network,
    promotions: await promotionSteps(cluster, node, guests, hosts),
    replicas: [...(await equipTargets(here, parting, reached)), ...(await rememberJobs(here, parting))],
    ...(await planVotes(cluster, status, staying, reached)),
  };
  const outOfHa = partingResources((await here.text(HA_RESOURCES)) ?? "", parting);
  return {
    ...nodes,
    guests,
    parting,
    ha,
    outOfHa,
    jobs,
    takenByHa,
    diskless,
    rights,
    going,
    keys,
    knownBy,
    device,
  };
}

async function planVotes(
  cluster: Cluster,
  status: ClusterStatus,
  staying: RemovalFacts["staying"],
  reached: RemovalFacts["reached"],
): Promise<Pick<RemovalFacts, "qdevice" | "votersAfter">> {
  // The QDevice cannot be changed on a node that refuses the login.
  const nodes = staying.map((one) => ({ ...one, online: reached.some(({ node }) => node === one) }));
  const qdevice = await planQdevice(
    cluster,
    nodes,
    reached.map(({ host }) => host),
  );
  const isVoting = qdevice?.change === "put back" || currentVoters(status).at(-1)?.online;
  const after = staying.map((one) => (staying.length === 1 && one.votes === 2 ? { ...one, votes: 1 } : one));
  return { qdevice, votersAfter: votersWith(after, qdevice?.isIn ?? false, isVoting) };
}

async function partingOf(cluster: Cluster, node: string, guests: readonly StrandedGuest[]): Promise<Parting> {
  const homes = new Map([...(await cluster.config()).homes].filter(([, owner]) => owner !== node));
  for (const { id, home } of guests) if (home !== undefined) homes.set(id, home);
  const gone = new Set(guests.flatMap(({ id, home }) => (home === undefined ? [id] : [])));
  return { node, gone, homes, outOfHa: new Set(guests.map(({ id }) => id)) };
}

async function addressInHosts(here: Reader, node: string): Promise<string | undefined> {
  const block = readBlock((await here.text("/etc/hosts")) ?? "") ?? [];
  return block.find(({ name }) => sameName(name, node))?.address;
}

/** Matches only the address, because the name may belong to a host that has been reinstalled since. */
async function findDevice(plane: ControlPlane, address: string | undefined): Promise<Device | undefined> {
  const devices = await plane.devices();
  return devices.find(({ addresses }) => address !== undefined && addresses.includes(address));
}

async function verify(cluster: Cluster, node: string): Promise<void> {
  const membership = await cluster.membership();
  const isListed =
    membership.kind !== "member" || membership.cluster.members.some(({ name }) => name === node);
  const hasDirectory = (await cluster.here.list("/etc/pve/nodes")).includes(node);
  if (!isListed && !hasDirectory && membership.cluster.quorate) return;
  const what = isListed
    ? "it is still in the node list"
    : hasDirectory
      ? "its directory is still in /etc/pve/nodes"
      : "the cluster has no quorum";
  throw new UserError("E_VERIFY_FAILED", `${node} has not been removed yet: ${what}`, {
    likely: "another program changed the cluster at the same time",
    fix: `on this node, check pvecm status, then run tailmox remove ${node} again to resume`,
  });
}
