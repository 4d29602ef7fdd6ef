import { isIPv4 } from "node:net";
import { UserError } from "../../errors.ts";
import { clock } from "../../host/clock.ts";
import { BACKUPS, type Gate, type Host } from "../../host/host.ts";
import { isMissing } from "../../host/run.ts";
import { applySteps, type Step } from "../../host/step.ts";
import { RECEIVE_STREAM } from "../../host/stream-programs.ts";
import { agreed, type Ui } from "../../host/ui.ts";
import { MASTER_CONF } from "../../links/tune/tune-guard.ts";
import { qdeviceAddress, withQdevice } from "../../pve/corosync/conf.ts";
import { fencingWarnings, HA_RESOURCES, hasHaResources } from "../../pve/ha/fencing.ts";
import { armHaAgain } from "../../pve/ha/ha.ts";
import { withClusterLock } from "../../pve/lock.ts";
import { assertSameNodes, noCluster, readMembership } from "../../pve/membership.ts";
import { readLocalNode } from "../../pve/node.ts";
import { formatMayFail, majorityOf, spareOf } from "../../pve/quorum.ts";
import { allReached, reachHost } from "../../pve/ssh.ts";
import { type ClusterNode, type ClusterStatus, sameName } from "../../pve/types.ts";
import { readTailnet } from "../../tailnet/cli/tailnet.ts";
import { counted } from "../import/format.ts";
import {
  formatVoters,
  formatVotes,
  type Voter,
  type Votes,
  votesNow,
  votesOfVoters,
} from "../remove/plan.ts";
import {
  assertPortOpen,
  CONNECT_S,
  copyState,
  giveVote,
  installPackages,
  makeCertificates,
  removeQdevice,
  untilVoting,
  VOTE_PORT,
  type Witness,
} from "./steps.ts";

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
export interface QdeviceResult {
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
export async function addQdevice(
  here: Host,
  there: Host,
  options: AddOptions,
  ui: VoteUi,
): Promise<QdeviceResult> {
  const phase = ui.progress.phase("Cluster", "checking all nodes");
  const known = await readCluster(here);
  const { cluster, conf } = known;
  if (cluster.members.length % 2 === 1) throw isOdd(cluster);
  phase.ok(`"${cluster.name}", ${formatVotes(votesNow(cluster))}`);
  const looking = ui.progress.phase("QDevice", `checking ${there.name}`);
  const witness = { host: there, address: await assertFit(here, there, cluster, options) };
  const present = qdeviceAddress(conf);
  if (present !== undefined && present !== witness.address) throw hasAnother(present);
  // Throws where it cannot be edited.
  withQdevice(conf, witness.address);
  const members = await reachAll(here, known);
  const seats = [...seatsOf(cluster), { name: there.name, votes: 1, online: true }];
  const result = {
    cluster: cluster.name,
    address: witness.address,
    votes: { before: votesNow(cluster), after: votesOfVoters(seats) },
    sides: sidesOf(cluster, there.name),
    copies: null,
  };
  if (present !== undefined && (await untilVoting(members, 0)).length === 0) {
    looking.ok(`${there.name} is already the QDevice, and its vote reaches every node`);
    return { outcome: "nothing to do", ...result };
  }
  looking.update(`testing TCP ${VOTE_PORT} from each node (usually 8 s)`);
  const missing = await missingPackages(witness, members);
  await assertWayOpen(witness, members);
  looking.ok(`${there.name}, ${witness.address}; every node can reach TCP ${VOTE_PORT}`);
  const copies = copiesOf("vote-add");
  const plan = {
    command: `qdevice add ${there.name}`,
    title: `Plan to add a QDevice to "${cluster.name}"`,
    steps: [
      copyState(copies),
      ...(missing.size > 0 ? [installPackages(witness, members, missing)] : []),
      makeCertificates(witness, members, cluster.name),
      giveVote(witness, members),
    ],
    forecast: `Votes afterwards: ${formatVoters(seats)}.`,
    losses: result.sides,
  };
  if (!(await agreed(plan, options, ui))) return { outcome: "dry run", ...result };
  await underLock(here, { ...known, members }, plan.steps, ui);
  const silent = await untilVoting(members, 10_000);
  if (silent.length > 0) throw notVoting(there.name, silent);
  return { outcome: "added", ...result, copies };
}

/** Takes the third vote away, whoever gave it. What a broken attempt has left goes, too. */
export async function removeQdeviceHere(
  here: Host,
  options: VoteOptions,
  ui: VoteUi,
): Promise<QdeviceResult> {
  const phase = ui.progress.phase("Cluster", "checking all nodes");
  const known = await readCluster(here);
  const { cluster, conf } = known;
  const address = qdeviceAddress(conf);
  withQdevice(conf, undefined);
  const members = await reachAll(here, known);
  const before = votesNow(cluster);
  const seats = seatsOf(cluster);
  const after = votesOfVoters(seats);
  const result = { cluster: cluster.name, address: address ?? null, votes: { before, after }, copies: null };
  const isClean = address === undefined && (await leftOvers(members)).length === 0;
  phase.ok(`"${cluster.name}", ${formatVotes(before)}; ${address ? `QDevice at ${address}` : "no QDevice"}`);
  if (isClean) return { outcome: "nothing to do", ...result, sides: [] };
  const copies = copiesOf("vote-remove");
  const plan = {
    command: "qdevice remove",
    title: `Plan to remove the QDevice from "${cluster.name}"`,
    steps: [copyState(copies), removeQdevice(members)],
    forecast: `Votes afterwards: ${formatVoters(seats)}.`,
    losses: fencingWarnings(address !== undefined && hasHaResources(await here.text(HA_RESOURCES)), seats),
  };
  if (!(await agreed(plan, options, ui))) return { outcome: "dry run", ...result, sides: [] };
  await underLock(here, { ...known, members }, plan.steps, ui);
  if (qdeviceAddress((await here.text(MASTER_CONF)) ?? "") !== undefined) throw stillThere();
  return { outcome: "removed", ...result, sides: [], copies };
}

interface Known {
  readonly own: ClusterNode;
  readonly cluster: ClusterStatus;
  /** The cluster's corosync.conf. */
  readonly conf: string;
}

/** Throws where not all members are there: one that is away would come back with an old corosync.conf. */
async function readCluster(here: Host): Promise<Known> {
  const local = await readLocalNode(here);
  const place = await readMembership(here);
  const cluster = place.kind === "member" ? place.cluster : undefined;
  const own = cluster?.members.find(({ name }) => sameName(name, local.name));
  if (!cluster || !own) throw noCluster(local.name);
  const away = cluster.members.filter(({ online }) => !online).map(({ name }) => name);
  if (!cluster.quorate || away.length > 0) throw notWhole(cluster, away);
  return { own, cluster, conf: (await here.text(MASTER_CONF)) ?? "" };
}

/** All members, this host among them. Throws E_MEMBER_UNREACHED. */
async function reachAll(here: Host, { own, cluster }: Known): Promise<readonly Host[]> {
  const reached = cluster.members.map(async ({ name, link0 }) => {
    const host = { name, address: link0, here: name === own.name };
    return [name, await reachHost(here, host)] as const;
  });
  return [...allReached(new Map(await Promise.all(reached))).values()];
}

/** Gives the address at which the members reach it. Throws E_VOTE_HOST, E_RISK. */
async function assertFit(
  here: Host,
  there: Host,
  cluster: ClusterStatus,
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
    throw unfit(`is a node of "${cluster.name}"`, {
      likely: "a node already has a vote; the QDevice must run on a host outside the cluster",
      fix: "use a host at another site, such as a VPS or a Raspberry Pi",
    });
  }
  if (isMissing(apt) || apt.exitCode !== 0) {
    throw unfit("does not have apt", {
      likely:
        "it does not run Debian, Ubuntu or Raspberry Pi OS, and tailmox installs corosync-qnetd with apt",
      fix: `use another host, or a Debian container on ${there.name}`,
    });
  }
  const self = tailnet.kind === "answers" ? tailnet.status.self : undefined;
  if (self?.tags.includes("tag:tailmox")) {
    throw unfit("has the tag tag:tailmox", {
      likely: "the nodes would treat it as an unreachable Proxmox host, and refuse new nodes",
      fix: `give it another tag or no tag: run tailscale up --reset on ${there.name}, or use the control server's admin console`,
    });
  }
  const guest = [...nested].find(([mac]) => links.stdout.toLowerCase().includes(`"${mac}"`))?.[1];
  if (guest !== undefined && !acceptRisks.includes("guest")) {
    throw new UserError("E_RISK", `${there.name} is guest ${guest} of this cluster`, {
      likely: "it goes down together with its node, so two votes are lost at once",
      fix: "use a host outside the cluster. To use this guest anyway, add --accept-risk guest",
    });
  }
  const found = address ?? self?.address;
  if (found !== undefined && isIPv4(found)) return found;
  throw unfit("has no tailnet address", {
    likely: "Tailscale is not running on it, or is not logged in",
    fix: `run tailscale up on ${there.name}, or give the address at which the nodes can reach it with --address ADDRESS`,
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
  const holder = { name: own.name, address: own.link0, work: "is changing the QDevice" };
  const waiting = progress.phase("Lock", "acquiring the cluster's join lock");
  await withClusterLock(keeper, holder, { waitMs: 120_000, doing: waiting.update }, async () => {
    waiting.ok(`acquired on ${keeper.name}; joins to "${cluster.name}" are blocked until this is done`);
    await assertSameNodes(here, cluster.members);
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
  return `${BACKUPS}/${what}-${new Date(clock.now()).toISOString().replace(/[:.]/g, "-")}`;
}

/** Of the members alone, all of them present. */
function seatsOf({ members }: ClusterStatus): readonly Voter[] {
  return members.map((member) => ({ ...member, online: true }));
}

/** Measured: docs/facts/proxmox.md#third-vote. */
function sidesOf({ members }: ClusterStatus, witness: string): string[] {
  const [first, second] = members;
  const isPair = members.length === 2;
  const [one, other] = isPair
    ? [first?.name, second?.name]
    : [`the half with ${first?.name}`, "the other half"];
  return [
    `If the ${isPair ? "nodes" : "two halves"} lose contact and both reach ${witness}, ${one} keeps quorum, and ${other} is read-only until they reconnect.`,
    `If only one side reaches ${witness}, that side keeps quorum. Writes to /etc/pve then pause once, for about 20 s.`,
  ];
}

function notWhole({ name, presentVotes, expectedVotes }: ClusterStatus, away: readonly string[]): UserError {
  const who =
    away.length > 0
      ? `${away.join(", ")} ${away.length === 1 ? "is" : "are"} offline`
      : `it has ${presentVotes} of ${expectedVotes} votes`;
  return new UserError("E_CLUSTER_NOT_WHOLE", `all nodes of "${name}" must be online: ${who}`, {
    likely: "a node that starts later with an outdated corosync.conf can freeze /etc/pve on all nodes",
    fix: `bring all nodes online first. Only if ${away[0] ?? "a node"} will never return, remove it permanently: tailmox remove ${away[0] ?? "NODE"} (guests whose disks exist only there are lost)`,
  });
}

function isOdd({ name, members }: ClusterStatus): UserError {
  const { length } = members;
  const votes = members.reduce((sum, member) => sum + member.votes, 0);
  const why =
    length === 1 ? "a single node always has quorum" : formatMayFail(spareOf(members, majorityOf(votes)));
  return new UserError(
    "E_VOTE_ODD",
    `"${name}" has ${counted(length, "node")} and does not need a QDevice: ${why}`,
    {
      likely:
        "a QDevice only helps an even number of nodes; with an odd number it is just one more thing that can fail",
      fix: "no action is needed; tailmox help qdevice explains when a QDevice is worthwhile",
    },
  );
}

function hasAnother(address: string): UserError {
  return new UserError("E_VOTE_THERE", `the cluster already has a QDevice, at ${address}`, {
    likely: "corosync supports only one QDevice",
    fix: "to replace it, run tailmox qdevice remove on this node, then run the same command again",
  });
}

function notVoting(name: string, silent: readonly string[]): UserError {
  return new UserError("E_VERIFY_FAILED", `the vote of ${name} no longer reaches ${silent.join(", ")}`, {
    likely: `${name} or its internet connection has just gone down`,
    fix: "on this node, run tailmox doctor, or remove the QDevice again with tailmox qdevice remove",
  });
}

function stillThere(): UserError {
  return new UserError("E_VERIFY_FAILED", "corosync.conf still lists a QDevice", {
    likely: "another program changed it at the same time",
    fix: "run tailmox qdevice remove on this node again",
  });
}
