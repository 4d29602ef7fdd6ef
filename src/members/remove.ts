import { awayWords, STAYS_BEHIND } from "../cluster/away.ts";
import { fencingWarnings, HA_RESOURCES, hasHaResources } from "../cluster/fencing.ts";
import { readBlock } from "../cluster/hosts-file.ts";
import { type Cluster, type Member, sameName } from "../cluster/types.ts";
import type { ControlPlane, Device } from "../control/server.ts";
import { UserError } from "../errors.ts";
import { isOpen, takeoversWith } from "../health/takeovers.ts";
import { BACKUPS, type Gate, type Host, type Reader } from "../host/host.ts";
import { pingHost } from "../host/ping.ts";
import { presentedHostKey } from "../host/ssh.ts";
import { reachHost } from "../peers/shell.ts";
import { armHaAgain } from "../proxmox/ha.ts";
import { underJoinLock } from "../proxmox/join-lock.ts";
import { readLocalNode } from "../proxmox/node.ts";
import { assertSameMembers, noCluster, readPlace } from "../proxmox/place.ts";
import { readClusterKeys } from "../steps/let-in.ts";
import type { ReachMember } from "../steps/names-everywhere.ts";
import { applySteps } from "../steps/step.ts";
import { agreed, type Ui } from "../ui.ts";
import { letHaFinish, takenWithoutDisks, waitingForHa } from "./forget-ha.ts";
import { namedEntries, readRootKeys, whoKnows } from "./forget-node.ts";
import { forgetRights } from "./forget-rights.ts";
import { HA_FILES, JOB_FILES, type Parting } from "./references.ts";
import {
  planRemoval,
  type RemovalFacts,
  seatsWithout,
  type Votes,
  votesNow,
  votesOfSeats,
  votesWords,
} from "./remove-plan.ts";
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
export async function removeMember(
  here: Host,
  options: RemoveOptions,
  ui: Ui & { readonly gate: Gate },
): Promise<RemoveResult> {
  const phase = ui.progress.phase("Cluster", `looking at ${options.node} and the members`);
  const facts = await readFacts(here, options, ui, phase.doing);
  const { cluster, node, guests, own, staying } = facts;
  const votes = { before: votesNow(cluster), after: votesOfSeats(seatsWithout(cluster, facts.listed)) };
  phase.ok(`"${cluster.name}", ${votesWords(votes.before)}; ${node} does not answer`);
  const copies = `${BACKUPS}/remove-${node}-${new Date().toISOString().replace(/[:.]/g, "-")}`;
  const plan = planRemoval(facts, { copies, votes, plane: options.plane });
  const unsaved = (await takeoversWith(here, node))
    .filter((one) => isOpen(one) && one.lost === node)
    .map(({ guest }) => `What guest ${guest} last wrote on ${node} will not be saved.`);
  const result = {
    node,
    cluster: cluster.name,
    votes,
    guests,
    copies,
    device: facts.device?.name ?? null,
  };
  const away = awayWords(facts.listed ? staying.filter((member) => member.away?.catchesUp) : []);
  const usesHa = hasHaResources(await here.text(HA_RESOURCES), facts.parting.outOfHa);
  const fencing = fencingWarnings(usesHa, seatsWithout(cluster, facts.listed));
  if (!(await agreed({ ...plan, losses: [...plan.losses, ...unsaved, ...away, ...fencing] }, options, ui)))
    return { outcome: "dry run", ...result };
  const keeper = await keeperOf(staying, facts.reach);
  const holder = { name: own.name, address: own.link0, work: `is removing ${node}` };
  const waiting = ui.progress.phase("Lock", "taking the cluster's join lock");
  await underJoinLock(keeper, holder, { waitMs: 120_000, doing: waiting.doing }, async () => {
    waiting.ok(`no host joins meanwhile (${keeper.name})`);
    await assertSameMembers(here, cluster.members);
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
  ui: Ui & { readonly gate: Gate },
  doing: (words: string) => void,
): Promise<RemovalFacts> {
  const local = await readLocalNode(here);
  const place = await readPlace(here);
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
  const reach = reacher(here, own, ui);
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
function reacher(here: Host, own: Member, { gate, journal }: Ui & { readonly gate: Gate }): ReachMember {
  const asked = new Map<string, ReturnType<ReachMember>>();
  return (member) => {
    const known = asked.get(member.name);
    if (known) return known;
    const host = { name: member.name, address: member.link0, here: member.name === own.name };
    const reaching = reachHost(here, host, { gate, journal }).then((reached) =>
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
    if (listed.online) throw alive(listed.name, "it is an active member", false);
    const sign = await signOfLife(here, listed.link0);
    if (sign !== undefined && !acceptRisks.includes("alive")) throw alive(listed.name, sign, true);
  }
  if (listed && away.length > 0 && !acceptRisks.includes("away")) {
    const names = away.map(({ name }) => name).join(", ");
    throw new UserError("E_RISK", `${names} is away, too, and would not learn of this change`, {
      likely: away.every((member) => member.away)
        ? STAYS_BEHIND
        : "a member that starts with an old node list can freeze /etc/pve on all members",
      fix: `start ${names} first; or, if it stays off until it is removed itself: --accept-risk away`,
    });
  }
}

/** Between the plan and somebody's yes it may have been switched on. */
async function assertStillOff(here: Reader, node: string): Promise<void> {
  const place = await readPlace(here);
  const members = place.kind === "member" ? place.cluster.members : [];
  if (members.some(({ name, online }) => name === node && online)) {
    throw alive(node, "it has become an active member since the plan was made", false);
  }
}

/** What shows that a host runs, in words; undefined where nothing does, which is no proof that it is off. */
async function signOfLife(here: Reader, address: string): Promise<string | undefined> {
  const [echoes, key] = await Promise.all([pingHost(here, address, 3), presentedHostKey(here, address)]);
  if (key) return "its sshd answers";
  return echoes.rttMs.length > 0 ? "it answers to ping" : undefined;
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

async function keeperOf(staying: readonly Member[], reach: ReachMember): Promise<Host> {
  const keeper = staying.find(({ online }) => online) ?? staying[0];
  const shell = keeper && (await reach(keeper));
  if (typeof shell === "object") return shell;
  throw new UserError("E_MEMBER_UNREACHED", `cannot log in to ${keeper?.name}: ${shell}`, {
    likely: "the member with the lowest number keeps the lock under which members come and go",
    fix: "run pvecm updatecerts here and there, then try again",
  });
}

/** The facts once more: an exit status alone proves nothing. */
async function verify(here: Host, node: string): Promise<void> {
  const place = await readPlace(here);
  const isListed = place.kind !== "member" || place.cluster.members.some(({ name }) => name === node);
  const hasFolder = (await here.list("/etc/pve/nodes")).includes(node);
  if (!isListed && !hasFolder && place.cluster.quorate) return;
  const what = isListed
    ? "the node list has it"
    : hasFolder
      ? "its folder is there"
      : "the cluster has no quorum";
  throw new UserError("E_VERIFY_FAILED", `${node} is not removed yet: ${what}`, {
    likely: "another program changed the cluster at the same time",
    fix: `pvecm status; then tailmox remove ${node} again, which goes on from there`,
  });
}

function ownNode(node: string, { members }: Cluster): UserError {
  const last = members.length === 1 ? ", and the last member" : "";
  return new UserError("E_OWN_NODE", `${node} is this host${last}; a member removes others`, {
    likely: "the wrong name, or the wrong host",
    fix: "if this host is to leave: tailmox leave",
  });
}

function noSuchNode(wanted: string, { name, members }: Cluster): UserError {
  return new UserError("E_NO_SUCH_NODE", `"${name}" has no member ${wanted}, and nothing is left of one`, {
    likely: `its members are ${members.map((member) => member.name).join(", ")}`,
    fix: "give one of these names",
  });
}

function noQuorum({ name, presentVotes, expectedVotes }: Cluster, listed: Member | undefined): UserError {
  return new UserError(
    "E_CLUSTER_NOT_WHOLE",
    `"${name}" has ${presentVotes} of ${expectedVotes} votes, and no quorum`,
    {
      likely: `more hosts than ${listed?.name ?? "one"} are off, or cut off from here`,
      fix: "start one of the others first: nothing can be changed without a majority",
    },
  );
}

function alone(own: string, node: string): UserError {
  return new UserError("E_RISK", `${own} has 1 of 2 votes: to remove ${node} it has to decide alone`, {
    likely: `if ${node} runs and is only cut off, both change on their own, and one side's changes are lost later`,
    fix: `make sure that ${node} is switched off; then: --accept-risk alone`,
  });
}

function alive(node: string, sign: string, canBeAccepted: boolean): UserError {
  const anyway = canBeAccepted ? "; or, if it cannot leave any more: --accept-risk alive" : "";
  return new UserError("E_NODE_ALIVE", `${node} is alive: ${sign}`, {
    likely: "a host that runs would go on with its guests, and they could run twice",
    fix: `on ${node}: tailmox leave; or switch it off${anyway}`,
  });
}
