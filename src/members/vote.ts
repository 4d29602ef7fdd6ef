import { isIPv4 } from "node:net";
import { voteHost, withVote } from "../cluster/corosync-conf.ts";
import { fencingWarnings, HA_RESOURCES, hasHaResources } from "../cluster/fencing.ts";
import { majorityOf, mayFailWords, spareOf } from "../cluster/spare.ts";
import { type Cluster, type Member, sameName } from "../cluster/types.ts";
import { UserError } from "../errors.ts";
import { BACKUPS, type Gate, type Host } from "../host/host.ts";
import { isMissing } from "../host/run.ts";
import { RECEIVE_STREAM } from "../host/stream-programs.ts";
import { allReached, reachHost } from "../peers/shell.ts";
import { armHaAgain } from "../proxmox/ha.ts";
import { underJoinLock } from "../proxmox/join-lock.ts";
import { readLocalNode } from "../proxmox/node.ts";
import { assertSameMembers, noCluster, readPlace } from "../proxmox/place.ts";
import { applySteps, type Step } from "../steps/step.ts";
import { readTailnet } from "../tailscale/tailnet.ts";
import { MASTER_CONF } from "../tune/tune-guard.ts";
import { agreed, type Ui } from "../ui.ts";
import { type Seat, seatWords, type Votes, votesNow, votesOfSeats, votesWords } from "./remove-plan.ts";
import {
  assertPortOpen,
  CONNECT_S,
  copyState,
  giveVote,
  installPackages,
  makeCertificates,
  removeVote,
  untilVoting,
  VOTE_PORT,
  type Witness,
} from "./vote-steps.ts";

/** What --yes does not cover. */
const VOTE_RISKS = ["guest"] as const;

interface VoteOptions {
  readonly yes: boolean;
  readonly dryRun: boolean;
}

interface AddOptions extends VoteOptions {
  /** Where the members reach the vote host; undefined: at its tailnet address. */
  readonly address: string | undefined;
  readonly acceptRisks: readonly (typeof VOTE_RISKS)[number][];
}

type VoteUi = Ui & { readonly gate: Gate };

/** The `result` of `tailmox vote add --json` and `tailmox vote remove --json`. */
export interface VoteResult {
  readonly outcome: "added" | "removed" | "nothing to do" | "dry run";
  readonly cluster: string;
  /** Whose vote it is; null where there is none. */
  readonly address: string | null;
  readonly votes: { readonly before: Votes; readonly after: Votes };
  /** Which side goes on after a cut. */
  readonly sides: readonly string[];
  /** What stood before; null where nothing was changed. */
  readonly copies: string | null;
}

/**
 * Gives an even number of members one more vote, of a host outside of the cluster. Run again it begins anew, unless
 * every member gets the vote already. Source: docs/facts/proxmox.md#third-vote.
 */
export async function addVote(here: Host, there: Host, options: AddOptions, ui: VoteUi): Promise<VoteResult> {
  const phase = ui.progress.phase("Cluster", "looking at the members");
  const known = await readCluster(here);
  const { cluster, conf } = known;
  if (cluster.members.length % 2 === 1) throw isOdd(cluster);
  phase.ok(`"${cluster.name}", ${votesWords(votesNow(cluster))}`);
  const looking = ui.progress.phase("Vote host", `looking at ${there.name}`);
  const witness = { host: there, address: await assertFit(here, there, cluster, options) };
  const present = voteHost(conf);
  if (present !== undefined && present !== witness.address) throw hasAnother(present);
  // Throws where it cannot be edited.
  withVote(conf, witness.address);
  const members = await reachAll(here, known, ui);
  const seats = [...seatsOf(cluster), { name: there.name, votes: 1, online: true }];
  const result = {
    cluster: cluster.name,
    address: witness.address,
    votes: { before: votesNow(cluster), after: votesOfSeats(seats) },
    sides: sidesOf(cluster, there.name),
    copies: null,
  };
  if (present !== undefined && (await untilVoting(members, 0)).length === 0) {
    looking.ok(`${there.name} has its vote already, and every member gets it`);
    return { outcome: "nothing to do", ...result };
  }
  looking.doing(`does TCP ${VOTE_PORT} get there from each member (usually 8 s)`);
  const missing = await missingPackages(witness, members);
  await assertWayOpen(witness, members);
  looking.ok(`${there.name}, ${witness.address}; each member reaches TCP ${VOTE_PORT} there`);
  const copies = copiesOf("vote-add");
  const plan = {
    command: `vote add ${there.name}`,
    title: `Plan for a third vote in "${cluster.name}"`,
    steps: [
      copyState(copies),
      ...(missing.size > 0 ? [installPackages(witness, members, missing)] : []),
      makeCertificates(witness, members, cluster.name),
      giveVote(witness, members),
    ],
    forecast: `Votes then: ${seatWords(seats)}.`,
    losses: result.sides,
  };
  if (!(await agreed(plan, options, ui))) return { outcome: "dry run", ...result };
  await underLock(here, { ...known, members }, plan.steps, ui);
  const silent = await untilVoting(members, 10_000);
  if (silent.length > 0) throw notVoting(there.name, silent);
  return { outcome: "added", ...result, copies };
}

/** Takes the third vote away, whoever gave it. What a broken attempt has left goes, too. */
export async function removeVoteHere(here: Host, options: VoteOptions, ui: VoteUi): Promise<VoteResult> {
  const phase = ui.progress.phase("Cluster", "looking at the members");
  const known = await readCluster(here);
  const { cluster, conf } = known;
  const address = voteHost(conf);
  withVote(conf, undefined);
  const members = await reachAll(here, known, ui);
  const before = votesNow(cluster);
  const seats = seatsOf(cluster);
  const after = votesOfSeats(seats);
  const result = { cluster: cluster.name, address: address ?? null, votes: { before, after }, copies: null };
  const isClean = address === undefined && (await leftOvers(members)).length === 0;
  phase.ok(`"${cluster.name}", ${votesWords(before)}; ${address ? `one is of ${address}` : "no third vote"}`);
  if (isClean) return { outcome: "nothing to do", ...result, sides: [] };
  const copies = copiesOf("vote-remove");
  const plan = {
    command: "vote remove",
    title: `Plan to remove the third vote from "${cluster.name}"`,
    steps: [copyState(copies), removeVote(members)],
    forecast: `Votes then: ${seatWords(seats)}.`,
    losses: fencingWarnings(address !== undefined && hasHaResources(await here.text(HA_RESOURCES)), seats),
  };
  if (!(await agreed(plan, options, ui))) return { outcome: "dry run", ...result, sides: [] };
  await underLock(here, { ...known, members }, plan.steps, ui);
  if (voteHost((await here.text(MASTER_CONF)) ?? "") !== undefined) throw stillThere();
  return { outcome: "removed", ...result, sides: [], copies };
}

interface Known {
  readonly own: Member;
  readonly cluster: Cluster;
  /** The cluster's corosync.conf. */
  readonly conf: string;
}

/** Throws where not all members are there: one that is away would come back with an old corosync.conf. */
async function readCluster(here: Host): Promise<Known> {
  const local = await readLocalNode(here);
  const place = await readPlace(here);
  const cluster = place.kind === "member" ? place.cluster : undefined;
  const own = cluster?.members.find(({ name }) => sameName(name, local.name));
  if (!cluster || !own) throw noCluster(local.name);
  const away = cluster.members.filter(({ online }) => !online).map(({ name }) => name);
  if (!cluster.quorate || away.length > 0) throw notWhole(cluster, away);
  return { own, cluster, conf: (await here.text(MASTER_CONF)) ?? "" };
}

/** All members, this host among them. Throws E_MEMBER_UNREACHED. */
async function reachAll(
  here: Host,
  { own, cluster }: Known,
  { gate, journal }: VoteUi,
): Promise<readonly Host[]> {
  const reached = cluster.members.map(async ({ name, link0 }) => {
    const host = { name, address: link0, here: name === own.name };
    return [name, await reachHost(here, host, { gate, journal })] as const;
  });
  return [...allReached(new Map(await Promise.all(reached))).values()];
}

/** Gives the address at which the members reach it. Throws E_VOTE_HOST, E_RISK. */
async function assertFit(
  here: Host,
  there: Host,
  cluster: Cluster,
  { address, acceptRisks }: AddOptions,
): Promise<string> {
  const [links, tailnet, apt, nested] = await Promise.all([
    there.run(["ip", "-json", "address", "show"], { timeoutMs: 10_000 }),
    readTailnet(there),
    there.run(["dpkg-query", "-W", "apt"], { timeoutMs: 10_000 }),
    guestsWithMac(here),
  ]);
  const unfit = (what: string, why: { likely: string; fix: string }) =>
    new UserError("E_VOTE_HOST", `${there.name} ${what}`, why);
  const member = cluster.members.find(({ link0 }) => links.stdout.includes(`"${link0}"`));
  if (member) {
    throw unfit(`is a member of "${cluster.name}"`, {
      likely: "a member has its vote already; the third one has to be of a host outside",
      fix: "name a host that stands in another place: a rented machine, a Raspberry Pi",
    });
  }
  if (isMissing(apt) || apt.exitCode !== 0) {
    throw unfit("has no apt", {
      likely: "it is no Debian, Ubuntu or Raspberry Pi OS: corosync-qnetd comes as their package",
      fix: "take another host; a container with Debian on that one will do as well",
    });
  }
  const self = tailnet.kind === "answers" ? tailnet.status.self : undefined;
  if (self?.tags.includes("tag:tailmox")) {
    throw unfit("has the tag tag:tailmox", {
      likely: "with it the members take it for a Proxmox host that cannot be reached, and refuse new ones",
      fix: `give it another tag, or none: there, tailscale up --reset; or on the control server's page`,
    });
  }
  const guest = [...nested].find(([mac]) => links.stdout.toLowerCase().includes(`"${mac}"`))?.[1];
  if (guest !== undefined && !acceptRisks.includes("guest")) {
    throw new UserError("E_RISK", `${there.name} is guest ${guest} of this very cluster`, {
      likely: "it is off whenever its member is, and then two votes are missing at once",
      fix: "take a host outside; or, all the same: --accept-risk guest",
    });
  }
  const found = address ?? self?.address;
  if (found !== undefined && isIPv4(found)) return found;
  throw unfit("has no address in the tailnet", {
    likely: "Tailscale does not run there, or is not logged in",
    fix: "there: tailscale up; or say where the members reach it: --address ADDRESS",
  });
}

/** MAC addresses of all VMs and containers of the cluster, in lower case, each with its number. */
async function guestsWithMac(here: Host): Promise<Map<string, string>> {
  const folders = (await here.list("/etc/pve/nodes")).flatMap((node) =>
    ["qemu-server", "lxc"].map((kind) => `/etc/pve/nodes/${node}/${kind}`),
  );
  const found = folders.map(async (folder) => {
    const files = (await here.list(folder)).filter((name) => name.endsWith(".conf"));
    const texts = files.map(async (file): Promise<[string, string][]> => {
      const macs = ((await here.text(`${folder}/${file}`)) ?? "").match(
        /\b(?:[0-9A-Fa-f]{2}:){5}[0-9A-Fa-f]{2}\b/g,
      );
      return (macs ?? []).map((mac) => [mac.toLowerCase(), file.replace(".conf", "")]);
    });
    return (await Promise.all(texts)).flat();
  });
  return new Map((await Promise.all(found)).flat());
}

async function missingPackages({ host }: Witness, members: readonly Host[]): Promise<Map<Host, string>> {
  const wanted = [
    [host, "corosync-qnetd"] as const,
    ...members.map((one) => [one, "corosync-qdevice"] as const),
  ];
  const lacking = wanted.map(async ([one, name]): Promise<[Host, string][]> => {
    // biome-ignore lint/suspicious/noTemplateCurlyInString: dpkg-query's own format, not a template of ours.
    const format = "--showformat=${db:Status-Status}";
    const { stdout } = await one.run(["dpkg-query", "-W", format, name], { timeoutMs: 10_000 });
    return stdout.trim() === "installed" ? [] : [[one, name]];
  });
  return new Map((await Promise.all(lacking)).flat());
}

/** As long as nothing answers there, something is put up for some seconds that takes connections and nothing else. */
async function assertWayOpen(witness: Witness, members: readonly Host[]): Promise<void> {
  // From an address that nobody has: it lets all others go at once.
  const taker = [...RECEIVE_STREAM, "0.0.0.0", String(VOTE_PORT), "0.0.0.0", String(CONNECT_S + 1)] as const;
  const taking = witness.host.run(taker, { timeoutMs: 20_000 });
  try {
    await assertPortOpen(witness, members);
  } finally {
    await taking;
  }
}

async function underLock(
  here: Host,
  { own, cluster, members }: Known & { readonly members: readonly Host[] },
  steps: readonly Step[],
  { progress }: VoteUi,
): Promise<void> {
  const [keeper = here] = members;
  const holder = { name: own.name, address: own.link0, work: "is changing the third vote" };
  const waiting = progress.phase("Lock", "taking the cluster's join lock");
  await underJoinLock(keeper, holder, { waitMs: 120_000, doing: waiting.doing }, async () => {
    waiting.ok(`no host joins "${cluster.name}" meanwhile (${keeper.name})`);
    await assertSameMembers(here, cluster.members);
    await applySteps(here, steps, progress);
    // A run that was killed may have left HA disarmed.
    await armHaAgain(here, () => undefined);
  });
}

/** Members where a broken attempt has left certificates. */
async function leftOvers(members: readonly Host[]): Promise<string[]> {
  const found = members.map(async (member) =>
    (await member.list("/etc/corosync")).includes("qdevice") ? [member.name] : [],
  );
  return (await Promise.all(found)).flat();
}

function copiesOf(what: string): string {
  return `${BACKUPS}/${what}-${new Date().toISOString().replace(/[:.]/g, "-")}`;
}

/** Of the members alone, all of them present. */
function seatsOf({ members }: Cluster): readonly Seat[] {
  return members.map((member) => ({ ...member, online: true }));
}

/** Measured: docs/facts/proxmox.md#third-vote. */
function sidesOf({ members }: Cluster, witness: string): string[] {
  const [first, second] = members;
  const isPair = members.length === 2;
  const [one, other] = isPair ? [first?.name, second?.name] : [`the half with ${first?.name}`, "the other"];
  return [
    `If they lose each other, and both see ${witness}: ${one} goes on, ${other} is read-only until they meet again.`,
    `If only one side sees ${witness}, that one goes on. Writes to /etc/pve wait some 20 s then, once.`,
  ];
}

function notWhole({ name, presentVotes, expectedVotes }: Cluster, away: readonly string[]): UserError {
  const who = away.length > 0 ? `${away.join(", ")} is away` : `${presentVotes} of ${expectedVotes} votes`;
  return new UserError("E_CLUSTER_NOT_WHOLE", `"${name}" is not complete: ${who}`, {
    likely: "a member that starts later with an old corosync.conf can freeze /etc/pve on all of them",
    fix: `start it first; or, if it never comes back: tailmox remove ${away[0] ?? "NODE"} (guests with disks only there are lost)`,
  });
}

function isOdd({ name, members }: Cluster): UserError {
  const { length } = members;
  const votes = members.reduce((sum, member) => sum + member.votes, 0);
  const why =
    length === 1 ? "it is alone, and decides alone" : mayFailWords(spareOf(members, majorityOf(votes)));
  return new UserError(
    "E_VOTE_ODD",
    `"${name}" has ${length} ${length === 1 ? "member" : "members"}: ${why}`,
    {
      likely:
        "one more vote pays only where the number of members is even; with an odd one it is one more thing to fail",
      fix: "nothing is to be done; tailmox help vote says when it pays",
    },
  );
}

function hasAnother(address: string): UserError {
  return new UserError("E_VOTE_THERE", `the cluster has a third vote already, of ${address}`, {
    likely: "corosync takes one such vote, not two",
    fix: "to put another in its place: tailmox vote remove; then run the same command again",
  });
}

function notVoting(name: string, silent: readonly string[]): UserError {
  return new UserError(
    "E_VERIFY_FAILED",
    `the vote of ${name} does not arrive on ${silent.join(", ")} any more`,
    {
      likely: `${name}, or the line to it, went down a moment ago`,
      fix: "tailmox doctor; or take it back: tailmox vote remove",
    },
  );
}

function stillThere(): UserError {
  return new UserError("E_VERIFY_FAILED", "corosync.conf still has a third vote", {
    likely: "another program changed it at the same time",
    fix: "run tailmox vote remove again",
  });
}
