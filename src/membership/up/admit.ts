import { readMembership } from "../../cluster/membership.ts";
import { type Called, calledOf, isCalled } from "../../cluster/peers.ts";
import { isWhole } from "../../cluster/planned-absence.ts";
import { UserError } from "../../errors.ts";
import { timeSpan } from "../../format.ts";
import { clock } from "../../host/clock.ts";
import type { Host } from "../../host/host.ts";
import { interrupted, stopAsked } from "../../host/interrupt.ts";
import { fingerprint } from "../../host/ssh.ts";
import { agreed, type Consent, type Ui } from "../../host/ui.ts";
import {
  type Beacon,
  type BeaconAnswer,
  formatGuestCount,
  formatMembership,
  startBeacon,
} from "../../links/index.ts";
import { readLocalNode } from "../../pve/node.ts";
import type { ClusterStatus } from "../../pve/types.ts";
import { assertFit } from "../../tailnet/cli/fit.ts";
import { readTailnet, withTag } from "../../tailnet/cli/tailnet.ts";
import { tryReadCluster } from "../own-cluster.ts";
import { acceptKey, isKeyPermanent, withdrawKey } from "../steps/authorize.ts";

export interface AdmitOptions extends Consent {
  readonly tag: string;
  /** Restricts the request to the host with this tailnet name or address. */
  readonly peer: string | undefined;
  /** Restricts the request to the host with this root key, as `ssh-keygen -l` prints it. */
  readonly fingerprint: string | undefined;
  /** How long to wait for a request, and then again for the join. */
  readonly waitMs: number;
  /** The version of this tailmox, which peers compare with their own. */
  readonly version: string;
}

/** The `result` of `tailmox admit --json`. */
export interface AdmitResult {
  readonly node: string;
  readonly outcome: "joined" | "dry run";
  readonly admitted: Pick<Applicant, "name" | "address" | "node" | "fingerprint">;
  readonly cluster: ClusterStatus;
}

/**
 * Lets a tagged host join without a password, by accepting its root key while it joins. If this throws
 * E_ADMIT_NO_MEMBER, E_ADMIT_NOBODY, E_NOT_AGREED or E_ADMIT_FAILED, the key is no longer accepted.
 */
export async function admit(host: Host, options: AdmitOptions, ui: Ui): Promise<AdmitResult> {
  const phase = ui.progress.phase("Host", "checking this node");
  const own = await readLocalNode(host);
  const [membership, tailnet] = await Promise.all([readMembership(host), readTailnet(host)]);
  const { address } = assertFit(tailnet, { tag: options.tag, loginServer: undefined });
  if (membership.kind !== "member" || !membership.cluster.quorate) throw notQuorate(own.name);
  phase.ok(`${own.name}, ${formatMembership(membership)}`);
  const { tag, version } = options;
  const beacon = await startBeacon(host, { node: own.name, pve: own.pve.version, version, address, tag });
  beacon.announce({ admits: true });
  try {
    const { cluster } = membership;
    const inspect = () => readApplicants(host, { tag, cluster }, beacon.askFacts);
    const applicant = await findApplicant(inspect, cluster, options, ui);
    const { name, node, fingerprint } = applicant;
    const admitted = { name, address: applicant.address, node, fingerprint };
    if (options.dryRun) return { node: own.name, outcome: "dry run", admitted, cluster };
    const joined = await authorizeAndWatch(host, applicant, beacon, options, ui);
    return { node: own.name, outcome: "joined", admitted, cluster: joined };
  } finally {
    beacon.close();
  }
}

/**
 * Returns the first host whose request the user approves. A refused address is ignored from then on, so that it cannot
 * block other hosts.
 */
export async function findApplicant(
  inspect: () => Promise<Requests>,
  cluster: ClusterStatus,
  options: AdmitOptions,
  ui: Ui,
): Promise<Applicant> {
  const { progress, ask } = ui;
  const wanted = options.peer ?? "a host";
  const time = timeSpan(options.waitMs);
  let phase = progress.phase("Peers", `waiting up to ${time} for ${wanted}; run tailmox up on that host`);
  const deadline = clock.monotonic() + options.waitMs;
  const refused = new Set<string>();
  for (;;) {
    const requests = await inspect();
    const asking = requests.applicants.filter(({ address }) => !refused.has(address));
    const applicant = asking.find((one) => isWanted(options, one));
    if (applicant) {
      phase.ok(`${applicant.name} is asking to join (${describe(applicant)})`);
      const plan = planFor(applicant, cluster, options);
      // If the user named a host, refusing it ends the command.
      if (!ask || options.yes || options.dryRun || options.peer !== undefined) {
        await agreed(plan, options, ui);
        return applicant;
      }
      progress.plan(plan);
      if (await ask.goOn(`Authorize ${applicant.name} to join?`)) return applicant;
      refused.add(applicant.address);
      phase = progress.phase(
        "Peers",
        `${applicant.name} was refused; waiting for other hosts (Ctrl-C to stop)`,
      );
    } else if (clock.monotonic() >= deadline) {
      phase.warn(refused.size === 0 ? "no host asked to join" : "no other host asked to join");
      throw noRequest(
        refused.size === 0 ? wanted : "another host",
        { ...requests, applicants: asking },
        options,
      );
    } else {
      await clock.sleep(1_000);
    }
  }
}

function describe({ pve, guests }: Applicant): string {
  return `Proxmox VE ${pve}${guests === undefined ? "" : `, ${formatGuestCount(guests)}`}`;
}

function planFor(applicant: Applicant, cluster: ClusterStatus, { waitMs }: AdmitOptions) {
  const { name, address, node } = applicant;
  return {
    command: `admit --peer ${address}`,
    title: `Plan to let ${name} (${address}) join`,
    steps: [
      {
        title: `accept its SSH key ${applicant.fingerprint} from ${address} until it has joined`,
        why: `for up to ${timeSpan(waitMs)}; tailmox up on ${name} shows the same key`,
      },
    ],
    losses: [`As a node of "${cluster.name}", ${node} can log in to all other nodes as root.`],
  };
}

/** Accepting and removing the key are one change, so the key is removed even if Ctrl-C ends the wait. */
function authorizeAndWatch(
  host: Host,
  applicant: Applicant,
  beacon: Beacon,
  { waitMs }: AdmitOptions,
  { progress }: Ui,
): Promise<ClusterStatus> {
  const { node, name, address, key } = applicant;
  const change = {
    what: `accept the root key of ${name} (${applicant.fingerprint})`,
    undo: 'the key is removed automatically: systemctl list-timers "tailmox-admit-*"',
  };
  return host.change(change, async (writer) => {
    const phase = progress.phase("Join", `accepting the key of ${name}`);
    const grant = await acceptKey(writer, { address, key, forMs: waitMs });
    beacon.announce({ admitted: address });
    let end: JoinEnd | undefined;
    try {
      end = await watchJoin(applicant, {
        untilMs: waitMs,
        inspect: () => tryReadCluster(host),
        isKeyPermanent: () => isKeyPermanent(host, key),
        ask: beacon.askFacts,
        onProgress: phase.update,
      });
    } finally {
      beacon.announce({ admitted: undefined });
      await withdrawKey(writer, grant, { joined: end?.kind === "joined" && { node } });
    }
    if (end.kind !== "joined") {
      phase.warn(`${node} did not join; its key was removed`);
      throw end.kind === "stopped" ? interrupted("between") : failed(node, end);
    }
    const { presentVotes, expectedVotes } = end.cluster;
    phase.ok(`${node} has joined, ${presentVotes} of ${expectedVotes} votes`);
    return end.cluster;
  });
}

function isWanted({ peer, fingerprint }: AdmitOptions, applicant: Applicant): boolean {
  const isNamed = peer === undefined || isCalled(applicant, peer);
  return isNamed && (fingerprint === undefined || fingerprint === applicant.fingerprint);
}

function notQuorate(node: string): UserError {
  return new UserError("E_ADMIT_NO_MEMBER", `${node} is not in a quorate cluster`, {
    likely: "tailmox up has not run on this host yet, or too many nodes are offline",
    fix: "run tailmox admit on a cluster node that has quorum; pvecm status shows whether it does",
  });
}

function noRequest(
  wanted: string,
  { applicants, silent }: Requests,
  { tag, waitMs }: AdmitOptions,
): UserError {
  const others = [
    ...applicants.map(
      (one) =>
        `${one.name} (${one.address}, ${one.fingerprint}) is asking to join, but does not match --peer or --fingerprint`,
    ),
    ...(silent.length > 0 ? [`visible: ${silent.join(", ")}`] : []),
  ];
  const visible = others.length === 0 ? `no other host with ${tag} is visible` : others.join("; ");
  return new UserError("E_ADMIT_NOBODY", `${wanted} did not ask to join within ${timeSpan(waitMs)}`, {
    likely: `tailmox up is not running on the new host, or UDP 5405-5412 is blocked; ${visible}`,
    fix: "run tailmox up on the new host while tailmox admit is waiting on this node; tailmox check HOST tests the network between them",
  });
}

function failed(node: string, end: Exclude<JoinEnd, { kind: "joined" }>): UserError {
  const left = end.listed
    ? ` The cluster still lists ${node}; running tailmox up on ${node} again removes that entry.`
    : "";
  return new UserError("E_ADMIT_FAILED", `${node} did not join; its key was removed`, {
    likely:
      end.kind === "given up"
        ? `tailmox up has exited on ${node}, and its output gives the reason.${left}`
        : `the join took too long.${left}`,
    fix: `fix the problem that tailmox up reported on ${node}, then run tailmox admit on this node and tailmox up on ${node} again`,
  });
}

/** A host that asks to join, as it describes itself. */
export interface Applicant extends Called {
  /** Its Proxmox node name. */
  readonly node: string;
  readonly pve: string;
  readonly guests: number | undefined;
  /** Root's public key, with its type. */
  readonly key: string;
  readonly fingerprint: string;
}

interface Requests {
  readonly applicants: readonly Applicant[];
  /** The tagged hosts that are neither in the cluster nor asking to join. */
  readonly silent: readonly string[];
}

/** Finds the tagged hosts that ask to join. The tunnel authenticates the address from which each answer comes. */
async function readApplicants(
  host: Host,
  { tag, cluster }: { tag: string; cluster: ClusterStatus },
  ask: (address: string) => Promise<BeaconAnswer>,
): Promise<Requests> {
  const facts = await readTailnet(host);
  const peers = facts.kind === "answers" ? withTag(facts.status.peers, tag) : [];
  const others = peers.flatMap(({ address, ...device }) =>
    address === undefined || cluster.members.some(({ link0 }) => link0 === address)
      ? []
      : [calledOf({ ...device, address })],
  );
  const answers = await Promise.all(
    others.map(async (host) => ({ ...host, applicant: applicantOf(host, await ask(host.address)) })),
  );
  return {
    applicants: answers.flatMap(({ applicant }) => applicant ?? []),
    silent: answers.flatMap(({ name, applicant }) => (applicant ? [] : [name])),
  };
}

function applicantOf(host: Called, { facts }: BeaconAnswer): Applicant | undefined {
  if (facts?.rootKey === undefined) return undefined;
  const { node, pve, place: membership, rootKey: key } = facts;
  const guests = membership?.kind === "standalone" ? membership.guests : undefined;
  return { ...host, node, pve, guests, key, fingerprint: fingerprint(key) };
}

/** The outcome of an authorized join. */
export type JoinEnd =
  | { readonly kind: "joined"; readonly cluster: ClusterStatus }
  /** "given up" means that tailmox has exited on the host. */
  | { readonly kind: "given up" | "time over" | "stopped"; readonly listed: boolean };

interface Watch {
  readonly untilMs: number;
  /** Reads the cluster's state on this node. Returns undefined while it is unavailable. */
  readonly inspect: () => Promise<ClusterStatus | undefined>;
  /** Reports whether pvecm has added the host's key to the cluster permanently, which is its last step. */
  readonly isKeyPermanent: () => Promise<boolean>;
  readonly ask: (address: string) => Promise<BeaconAnswer>;
  readonly onProgress: (message: string) => void;
  readonly everyMs?: number;
}

/** Watches a join until it ends or the time is up. */
export async function watchJoin({ node, address }: Applicant, watch: Watch): Promise<JoinEnd> {
  const deadline = clock.monotonic() + watch.untilMs;
  let refusals = 0;
  let listed = false;
  for (;;) {
    const [cluster, answer] = await Promise.all([watch.inspect(), watch.ask(address)]);
    const member = cluster?.members.find(({ link0 }) => link0 === address);
    listed = cluster ? member !== undefined : listed;
    // A refusal shows that the host is up and that tailmox has exited there. Silence proves nothing.
    refusals = isRefused(answer) ? refusals + 1 : 0;
    const isOver = refusals >= REFUSALS;
    if (cluster && member?.online && isWhole(cluster) && (isOver || (await watch.isKeyPermanent()))) {
      return { kind: "joined", cluster };
    }
    if (isOver) return { kind: "given up", listed };
    if (stopAsked()) return { kind: "stopped", listed };
    if (clock.monotonic() >= deadline) return { kind: "time over", listed };
    watch.onProgress(formatJoinProgress(node, cluster, listed));
    await clock.sleep(watch.everyMs ?? 2_000);
  }
}

/** A single refusal may only mean that the port is being released. */
const REFUSALS = 3;

function isRefused({ echoes }: BeaconAnswer): boolean {
  const all = [...echoes.values()];
  return all.includes("refused") && !all.includes("echoed");
}

function formatJoinProgress(node: string, cluster: ClusterStatus | undefined, listed: boolean): string {
  if (!cluster) return "waiting for the cluster to respond";
  if (!listed) return `waiting for ${node} to join`;
  return `${node} was added, ${cluster.presentVotes} of ${cluster.expectedVotes} votes`;
}
