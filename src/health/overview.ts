import type { Host } from "../host/host.ts";
import { rttFigures } from "../host/ping.ts";
import { inspectCluster } from "../pve/inspect.ts";
import { readMembership } from "../pve/membership.ts";
import { readLocalNode } from "../pve/node.ts";
import type { ClusterFacts, NodeFacts } from "../pve/probes.ts";
import { formatGuard } from "../pve/state/join-guard.ts";
import { plannedOffline, qdeviceHost, spareVotes, votesOf, whoMayFail } from "../pve/votes.ts";
import { type NewerVersion, type Path, readTailnet, type TailnetStatus } from "../tailnet/cli/tailnet.ts";
import { readLocalStateFindings } from "./checks/state.ts";
import { CHECKS, diagnose } from "./diagnose.ts";
import { type Finding, type FindingReport, reportOf } from "./finding.ts";

export interface NodeStatus {
  readonly id: number;
  readonly name: string;
  readonly here: boolean;
  /** Corosync sees it; null when no corosync answered in time. */
  readonly online: boolean | null;
  /** It is off, and may be: `tailmox away`. */
  readonly offOnPurpose: boolean;
  readonly address: string;
  /** What Proxmox publishes for it; null when it has not. */
  readonly published: string | null;
  readonly path: Path;
  /** Median round trip from here in ms, else corosync's mean; null without an answer. */
  readonly rttMs: number | null;
  /** Lost share of the echoes, 0..1; null for this host, and where none was sent. */
  readonly loss: number | null;
  /** As knet of this host sees it; null for this host, and where corosync does not say. */
  readonly link: "up" | "down" | null;
  /** Of Proxmox; null when it did not answer in time. */
  readonly version: string | null;
  /** null when it did not answer in time. */
  readonly tailscale: { readonly version: string; readonly newer: NewerVersion | null } | null;
}

/** The `result` of `tailmox status --json`. */
export interface StatusReport {
  readonly node: string;
  readonly pve: string;
  readonly tailnet: {
    readonly state: string;
    readonly address: string | null;
    readonly version: string | null;
  };
  /** For a join that has not finished: what its guard does next, and what to do; null when none is armed. */
  readonly guard: string | null;
  /** Only for a host in no cluster. A member has its findings in `cluster`. */
  readonly findings?: readonly FindingReport[];
  /** null when this host is in no cluster, and where an unfinished join has left no configuration. */
  readonly cluster: {
    readonly name: string;
    /** This and the votes are null when no corosync answered in time. */
    readonly quorate: boolean | null;
    readonly presentVotes: number | null;
    readonly expectedVotes: number | null;
    /** How many votes may be lost before the rest is no majority. */
    readonly mayLose: number | null;
    /** How many hosts may fail at once, whichever they are; null as above. */
    readonly mayFail: number | null;
    /** Hosts that may not fail, where any other one may: they have more votes. */
    readonly mayNotFail: readonly string[];
    /** The host outside of the cluster that has a vote in it; null where there is none. */
    readonly thirdVote: string | null;
    readonly members: readonly NodeStatus[];
    readonly findings: readonly FindingReport[];
  } | null;
}

/** Looks at the cluster from this host, all members at once, and gives what came in time. Changes nothing. */
export async function readStatus(here: Host, withinMs: number): Promise<StatusReport> {
  const [guard = null, local, seen] = await Promise.all([
    formatGuard(here),
    readLocalStateFindings(here),
    inspectCluster(here, { withinMs }),
  ]);
  const own = seen?.facts.members.find((member) => member.here);
  if (!seen || !own) {
    const alone = await readAlone(here, guard !== null || local.length > 0);
    return { ...alone, guard, findings: local.map(reportOf), cluster: null };
  }
  return {
    node: own.name,
    pve: own.packages.get("pve-manager") ?? "?",
    tailnet: tailnetOf(own.tailnet, lacksTailscale(own) ? "not installed" : "does not answer"),
    guard,
    cluster: clusterStatus(seen.facts, own, local),
  };
}

/** dpkg answered, and does not know it. */
function lacksTailscale({ packages }: NodeFacts): boolean {
  return packages.size > 0 && !packages.has("tailscale");
}

/** A host in no cluster. Throws where Proxmox does not run here, unless an unfinished run may explain that. */
async function readAlone(
  here: Host,
  isUnfinished: boolean,
): Promise<Pick<StatusReport, "node" | "pve" | "tailnet">> {
  // Where this is no Proxmox host, that is what to say, and not that its file system is away.
  const [own, tailnet, failure] = await Promise.all([
    readLocalNode(here),
    readTailnet(here),
    readMembership(here).then(
      () => undefined,
      (error: unknown) => (isUnfinished ? undefined : error),
    ),
  ]);
  if (failure !== undefined) throw failure;
  const status = tailnet.kind === "answers" ? tailnet.status : undefined;
  return { node: own.name, pve: own.pve.version, tailnet: tailnetOf(status, tailnet.kind) };
}

function tailnetOf(status: TailnetStatus | undefined, without: string): StatusReport["tailnet"] {
  if (!status) return { state: without, address: null, version: null };
  return { state: status.state, address: status.self.address ?? null, version: release(status) };
}

function clusterStatus(
  facts: ClusterFacts,
  own: NodeFacts,
  local: readonly Finding[],
): StatusReport["cluster"] {
  const votes = votesOf(facts);
  const spareHosts = plannedOffline(facts);
  const spare = votes && whoMayFail(facts, votes);
  return {
    name: facts.name,
    quorate: votes?.quorate ?? null,
    presentVotes: votes?.totalVotes ?? null,
    expectedVotes: votes?.expectedVotes ?? null,
    mayLose: votes ? Math.max(0, spareVotes(votes)) : null,
    mayFail: spare?.count ?? null,
    mayNotFail: spare?.needed ?? [],
    thirdVote: qdeviceHost(facts) ?? null,
    members: facts.members.map((member) => ({
      ...memberStatus(member, own),
      online: votes?.presentIds.includes(member.id) ?? null,
      offOnPurpose: spareHosts.includes(member),
    })),
    findings: diagnose(facts, [...CHECKS, () => local]).map(reportOf),
  };
}

/** What this host sees of a member, and what that says of itself. */
function memberStatus(member: NodeFacts, own: NodeFacts): Omit<NodeStatus, "online" | "offOnPurpose"> {
  const { id, name, here, address, packages, tailnet } = member;
  const echoes = own.echoes.get(id);
  const link = own.links?.get(id);
  return {
    ...{ id, name, here, address },
    published: own.published?.get(name) ?? null,
    path: own.tailnet?.peers.find((peer) => peer.address === address)?.path ?? { kind: "unknown" },
    rttMs: rttFigures(echoes?.rttMs ?? [])?.median ?? link?.rttMs ?? null,
    loss: echoes ? 1 - echoes.rttMs.length / echoes.sent : null,
    link: link ? (link.connected ? "up" : "down") : null,
    version: packages.get("pve-manager") ?? null,
    tailscale: tailnet ? { version: release(tailnet), newer: tailnet.newer ?? null } : null,
  };
}

/** Without the commit that it was built from. */
function release({ version }: TailnetStatus): string {
  return version.split("-")[0] ?? version;
}
