import { UserError } from "../../errors.ts";
import { clock } from "../../host/clock.ts";
import { BACKUPS, type Gate, type Host, type Reader } from "../../host/host.ts";
import { pingHost } from "../../host/ping.ts";
import { presentedHostKey } from "../../host/ssh.ts";
import { applySteps } from "../../host/step.ts";
import { agreed, type Ui } from "../../host/ui.ts";
import { fencingWarnings, HA_RESOURCES, hasHaResources } from "../../pve/ha/fencing.ts";
import { armHaAgain } from "../../pve/ha/ha.ts";
import { readBlock } from "../../pve/hosts-file.ts";
import { withClusterLock } from "../../pve/lock.ts";
import { assertSameNodes, noCluster, readMembership } from "../../pve/membership.ts";
import { readLocalNode } from "../../pve/node.ts";
import { formatAway, STAYS_BEHIND } from "../../pve/planned-absence.ts";
import { reachHost } from "../../pve/ssh.ts";
import { failoversWith, isOpen } from "../../pve/state/failovers.ts";
import { type ClusterNode, type ClusterStatus, sameName } from "../../pve/types.ts";
import type { ControlPlane, Device } from "../../tailnet/api/server.ts";
import { readClusterKeys } from "../steps/authorize.ts";
import type { ReachNode } from "../steps/names-everywhere.ts";
import { letHaFinish, takenWithoutDisks, waitingForHa } from "./forget-ha.ts";
import { namedEntries, readRootKeys, whoKnows } from "./forget-node.ts";
import { forgetRights } from "./forget-rights.ts";
import {
  formatVotes,
  planRemoval,
  type RemovalFacts,
  seatsWithout,
  type Votes,
  votesNow,
  votesOfVoters,
} from "./plan.ts";
import { HA_FILES, JOB_FILES, type Parting } from "./references.ts";
import { type StrandedGuest, strandedGuests } from "./stranded-guests.ts";

/** What --yes does not cover. */
const REMOVE_RISKS = ["alive", "alone", "away"] as const;

export interface RemoveOptions {
  readonly node: string;
  readonly acceptRisks: readonly (typeof REMOVE_RISKS)[number][];
  readonly yes: boolean;
  readonly dryRun: boolean;
  /** The control server's API; undefined without a credential for it. */
  readonly plane: ControlPlane | undefined;
}

/** The `result` of `tailmox remove --json`. */
export interface RemoveResult {
  readonly outcome: "removed" | "dry run";
  readonly node: string;
  readonly cluster: string;
  readonly votes: { readonly before: Votes; readonly after: Votes };
  readonly guests: readonly StrandedGuest[];
  /** What stood before: the database of /etc/pve, and its files. */
  readonly copies: string;
  /** Of its device in the tailnet; null where there is no credential for the control server, or no such device. */
  readonly device: string | null;
}

/**
 * Takes a host that is off out of this member's cluster, with all that it leaves behind; its guests go to a member that
 * has their disks. Run again it goes on where it stopped. Source: docs/facts/proxmox.md#removing-a-node.
 */
export async function removeFromCluster(
  here: Host,
  options: RemoveOptions,
  ui: Ui & { readonly gate: Gate },
): Promise<RemoveResult> {
  const phase = ui.progress.phase("Cluster", `checking ${options.node} and the remaining nodes`);
  const facts = await readFacts(here, options, phase.update);
  const { cluster, node, guests, own, staying } = facts;
  const votes = { before: votesNow(cluster), after: votesOfVoters(seatsWithout(cluster, facts.listed)) };
  phase.ok(`"${cluster.name}", ${formatVotes(votes.before)}; ${node} is offline`);
  const copies = `${BACKUPS}/remove-${node}-${new Date(clock.now()).toISOString().replace(/[:.]/g, "-")}`;
  const plan = planRemoval(facts, { copies, votes, plane: options.plane });
  const unsaved = (await failoversWith(here, node))
    .filter((one) => isOpen(one) && one.lost === node)
    .map(({ guest }) => `The unreplicated changes of guest ${guest} on ${node} will not be saved.`);
  const result = {
    node,
    cluster: cluster.name,
    votes,
    guests,
    copies,
    device: facts.device?.name ?? null,
  };
  const away = formatAway(facts.listed ? staying.filter((member) => member.away?.catchesUp) : []);
  const usesHa = hasHaResources(await here.text(HA_RESOURCES), facts.parting.outOfHa);
  const fencing = fencingWarnings(usesHa, seatsWithout(cluster, facts.listed));
  if (!(await agreed({ ...plan, losses: [...plan.losses, ...unsaved, ...away, ...fencing] }, options, ui)))
    return { outcome: "dry run", ...result };
  const keeper = await keeperOf(staying, facts.reach);
  const holder = { name: own.name, address: own.link0, work: `is removing ${node}` };
  const waiting = ui.progress.phase("Lock", "acquiring the cluster's join lock");
  await withClusterLock(keeper, holder, { waitMs: 120_000, doing: waiting.update }, async () => {
    waiting.ok(`acquired on ${keeper.name}; joins are blocked until this is done`);
    await assertSameNodes(here, cluster.members);
    await assertStillOff(here, node);
    await applySteps(here, plan.steps, ui.progress);
    // A run that was killed may have left HA disarmed.
    await armHaAgain(here, () => undefined);
  });
  await verify(here, node);
  return { outcome: "removed", ...result };
}

async function readFacts(
  here: Host,
  { node: wanted, acceptRisks, plane, dryRun }: RemoveOptions,
  doing: (words: string) => void,
): Promise<RemovalFacts> {
  const local = await readLocalNode(here);
  const place = await readMembership(here);
  if (place.kind !== "member") throw noCluster(local.name);
  const { cluster } = place;
  const own = cluster.members.find(({ name }) => sameName(name, local.name));
  if (!own) throw noCluster(local.name);
  if (sameName(wanted, own.name) || wanted === own.link0) throw ownNode(own.name, cluster);
  const listed = cluster.members.find(({ name, link0 }) => sameName(name, wanted) || link0 === wanted);
  const folders = await here.list("/etc/pve/nodes");
  const node = listed?.name ?? folders.find((name) => sameName(name, wanted));
  if (node === undefined) throw noSuchNode(wanted, cluster);
  const staying = cluster.members.filter((member) => member !== listed);
  await assertRemovable(here, { cluster, listed, own, acceptRisks });
  // Without quorum HA does nothing yet; it begins when this host has been let decide alone.
  if (cluster.quorate && !dryRun) await letHaFinish(here, node, doing);
  const takenByHa = cluster.quorate && dryRun ? await waitingForHa(here, node) : [];
  const reach = reacher(here, own);
  const shells = await Promise.all(
    [own, ...staying.filter((member) => member !== own && member.online)].map(
      async ({ name, ...member }) => [name, await reach({ name, ...member })] as const,
    ),
  );
  const guests = await strandedGuests(here, node, new Map(shells));
  const reached = shells.flatMap(([, shell]) => (typeof shell === "string" ? [] : [shell]));
  const parting = await partingOf(here, node, guests);
  const online = staying.filter((member) => member === own || member.online);
  const [ha, jobs, rights, knownBy, device, rootKeys, keys, diskless] = await Promise.all([
    namedEntries(here, HA_FILES, parting),
    namedEntries(here, JOB_FILES, parting),
    forgetRights(here, parting),
    whoKnows(node, online, reach),
    plane && findDevice(plane, listed?.link0 ?? (await addressInHosts(here, node))),
    readRootKeys(online, reach),
    readClusterKeys(here),
    cluster.quorate ? takenWithoutDisks(here, new Map(shells)) : [],
  ]);
  const going = { node, names: staying.map(({ name }) => name), keys: rootKeys };
  const known = { own, cluster, node, listed, staying, reach, shells: reached };
  return { ...known, guests, parting, ha, jobs, takenByHa, diskless, rights, going, keys, knownBy, device };
}

/** One connection to each member, asked for once. */
function reacher(here: Host, own: ClusterNode): ReachNode {
  const asked = new Map<string, ReturnType<ReachNode>>();
  return (member) => {
    const known = asked.get(member.name);
    if (known) return known;
    const host = { name: member.name, address: member.link0, here: member.name === own.name };
    const reaching = reachHost(here, host).then((reached) =>
      reached.kind === "host" ? reached.host : reached.why,
    );
    asked.set(member.name, reaching);
    return reaching;
  };
}

/** Throws where it must not be removed, and E_RISK where that may cost something and nobody accepted it. */
async function assertRemovable(
  here: Reader,
  {
    cluster,
    listed,
    own,
    acceptRisks,
  }: Pick<RemovalFacts, "cluster" | "listed" | "own"> & Pick<RemoveOptions, "acceptRisks">,
): Promise<void> {
  const away = cluster.members.filter(
    (member) => member !== listed && member !== own && !member.online && !member.away?.catchesUp,
  );
  if (!cluster.quorate) {
    const isAlone = listed && cluster.members.length === 2 && cluster.presentVotes === own.votes;
    if (!isAlone) throw noQuorum(cluster, listed);
    if (!acceptRisks.includes("alone")) throw alone(own.name, listed.name);
  }
  if (listed) {
    if (listed.online) throw alive(listed.name, "it is online in the cluster", false);
    const sign = await signOfLife(here, listed.link0);
    if (sign !== undefined && !acceptRisks.includes("alive")) throw alive(listed.name, sign, true);
  }
  if (listed && away.length > 0 && !acceptRisks.includes("away")) {
    const names = away.map(({ name }) => name).join(", ");
    throw new UserError(
      "E_RISK",
      `${names} ${away.length === 1 ? "is" : "are"} also offline, and would not learn of this change`,
      {
        likely: away.every((member) => member.away)
          ? STAYS_BEHIND
          : "a node that starts with an outdated node list can freeze /etc/pve on all nodes",
        fix: `bring ${names} online first. If every offline node stays powered off until you have removed it as well, add --accept-risk away`,
      },
    );
  }
}

/** Between the plan and somebody's yes it may have been switched on. */
async function assertStillOff(here: Reader, node: string): Promise<void> {
  const place = await readMembership(here);
  const members = place.kind === "member" ? place.cluster.members : [];
  if (members.some(({ name, online }) => name === node && online)) {
    throw alive(node, "it has come online since the plan was made", false);
  }
}

/** What shows that a host runs, in words; undefined where nothing does, which is no proof that it is off. */
async function signOfLife(here: Reader, address: string): Promise<string | undefined> {
  const [echoes, key] = await Promise.all([pingHost(here, address, 3), presentedHostKey(here, address)]);
  if (key) return "its SSH server responds";
  return echoes.rttMs.length > 0 ? "it responds to ping" : undefined;
}

async function partingOf(here: Reader, node: string, guests: readonly StrandedGuest[]): Promise<Parting> {
  const homes = new Map<string, string>();
  const nodes = (await here.list("/etc/pve/nodes")).filter((name) => name !== node);
  await Promise.all(
    nodes.flatMap((name) =>
      ["qemu-server", "lxc"].map(async (kind) => {
        for (const file of await here.list(`/etc/pve/nodes/${name}/${kind}`)) {
          homes.set(file.replace(/\.conf$/, ""), name);
        }
      }),
    ),
  );
  for (const { id, home } of guests) if (home !== undefined) homes.set(id, home);
  const gone = new Set(guests.flatMap(({ id, home }) => (home === undefined ? [id] : [])));
  return { node, gone, homes, outOfHa: new Set(guests.map(({ id }) => id)) };
}

async function addressInHosts(here: Reader, node: string): Promise<string | undefined> {
  const block = readBlock((await here.text("/etc/hosts")) ?? "") ?? [];
  return block.find(({ name }) => sameName(name, node))?.address;
}

/** By its address alone: its name may be that of a host that was installed anew since, and is off. */
async function findDevice(plane: ControlPlane, address: string | undefined): Promise<Device | undefined> {
  const devices = await plane.devices();
  return devices.find(({ addresses }) => address !== undefined && addresses.includes(address));
}

async function keeperOf(staying: readonly ClusterNode[], reach: ReachNode): Promise<Host> {
  const keeper = staying.find(({ online }) => online) ?? staying[0];
  const shell = keeper && (await reach(keeper));
  if (typeof shell === "object") return shell;
  throw new UserError("E_MEMBER_UNREACHED", `cannot log in to ${keeper?.name}: ${shell}`, {
    likely: "the node with the lowest node ID holds the lock for adding and removing nodes",
    fix: `run pvecm updatecerts on this node and on ${keeper?.name}, then try again`,
  });
}

/** The facts once more: an exit status alone proves nothing. */
async function verify(here: Host, node: string): Promise<void> {
  const place = await readMembership(here);
  const isListed = place.kind !== "member" || place.cluster.members.some(({ name }) => name === node);
  const hasFolder = (await here.list("/etc/pve/nodes")).includes(node);
  if (!isListed && !hasFolder && place.cluster.quorate) return;
  const what = isListed
    ? "it is still in the node list"
    : hasFolder
      ? "its directory is still in /etc/pve/nodes"
      : "the cluster has no quorum";
  throw new UserError("E_VERIFY_FAILED", `${node} has not been removed yet: ${what}`, {
    likely: "another program changed the cluster at the same time",
    fix: `on this node, check pvecm status, then run tailmox remove ${node} again to resume`,
  });
}

function ownNode(node: string, { members }: ClusterStatus): UserError {
  const last = members.length === 1 ? ", and the only one in the cluster" : "";
  return new UserError("E_OWN_NODE", `${node} is this node${last}; tailmox remove only removes other nodes`, {
    likely: "you gave the wrong name, or ran the command on the wrong node",
    fix: "to take this node out of the cluster, run tailmox leave",
  });
}

function noSuchNode(wanted: string, { name, members }: ClusterStatus): UserError {
  return new UserError("E_NO_SUCH_NODE", `"${name}" has no node named ${wanted}, and no leftovers of one`, {
    likely: `its nodes are ${members.map((member) => member.name).join(", ")}`,
    fix: "use one of these names",
  });
}

function noQuorum(
  { name, presentVotes, expectedVotes }: ClusterStatus,
  listed: ClusterNode | undefined,
): UserError {
  return new UserError(
    "E_CLUSTER_NOT_WHOLE",
    `"${name}" has ${presentVotes} of ${expectedVotes} votes, and no quorum`,
    {
      likely: `other nodes${listed ? ` besides ${listed.name}` : ""} are powered off or unreachable`,
      fix: "bring another node online first, because nothing can be changed without quorum. If the missing nodes are confirmed to be powered off, tailmox recover on this node restores quorum",
    },
  );
}

function alone(own: string, node: string): UserError {
  return new UserError(
    "E_RISK",
    `${own} has 1 of 2 votes, so it must lower the expected votes to remove ${node}`,
    {
      likely: `if ${node} is unreachable but still running, both nodes make their own changes, and one side's are lost later (split brain)`,
      fix: `confirm that ${node} is powered off, then add --accept-risk node-is-off. Removal is permanent: if ${node} may come back, run tailmox failover ${node} or tailmox recover on this node instead`,
    },
  );
}

function alive(node: string, sign: string, canBeAccepted: boolean): UserError {
  const anyway = canBeAccepted ? ". If it can no longer leave by itself, add --accept-risk alive" : "";
  return new UserError("E_NODE_ALIVE", `${node} is still running: ${sign}`, {
    likely: "a removed node keeps running its guests, so they could run twice",
    fix: `run tailmox leave on ${node}, or power it off${anyway}`,
  });
}
