import { contains, parsePrefix } from "../../ip.ts";
import {
  type Answer,
  accessBy,
  allowsAny,
  type Device,
  deviceNamed,
  type Match,
  matchesOf,
  targetFits,
} from "./access.ts";
import { type Features, formatGrant, formatNeed, type Need, needsOf, sourcesOf } from "./needs.ts";
import type { Policy } from "./read-policy.ts";
import { formatPortRange, type Grant, type PolicyTerm, type PortRange } from "./rules.ts";
import type { Problem } from "./text.ts";

/** What a policy means for a cluster. */
export interface PolicyReport {
  /**
   * "broken": hosts cannot form a cluster, or the control server would reject the policy. "incomplete": a cluster
   * works, but a requested feature does not. "unsure": the answer depends on facts outside the policy.
   */
  readonly verdict: "works" | "too open" | "unsure" | "incomplete" | "broken";
  readonly needs: readonly NeedReport[];
  /** What is allowed that a cluster does not need. */
  readonly excess: readonly Excess[];
  readonly problems: readonly Problem[];
  /** Whether the nodes may advertise the Service without approval. It is undefined without a Service. */
  readonly serviceApproved: boolean | undefined;
  /** The guests' subnets in which the nodes' routes need an administrator's approval. It is absent without such subnets. */
  readonly unapprovedSubnets?: readonly string[];
}

export interface NeedReport {
  readonly need: Need;
  readonly answer: Answer;
  /** The lines that allow it. */
  readonly lines: readonly number[];
  /** The ports of this need that are closed to at least one source. */
  readonly missing: readonly PortRange[];
  /** A sentence that says why the need is not met, or what that depends on. It is empty if the answer is "yes". */
  readonly why: string;
  /**
   * This is set if the need is met, but would not be without the catch-all rules that begin in these lines. It is empty
   * for a policy that allows everything because it has no rules.
   */
  readonly catchAll?: readonly number[];
}

/** Reports whether a cluster works with a policy. `members` are the known nodes, and may be empty. */
export function reportOn(policy: Policy, features: Features, members: readonly Device[] = []): PolicyReport {
  const found = new Map<string, readonly Match[]>();
  const matches = (from: Device, to: Device) => {
    const pair = `${from.name} -> ${to.name}`;
    const known = found.get(pair) ?? matchesOf(policy, from, to);
    found.set(pair, known);
    return known;
  };
  const named = (from: Device, to: Device) => matches(from, to).filter(({ isCatchAll }) => !isCatchAll);
  const needs = needsOf(features).map((need): NeedReport => {
    const pairs = pairsOf(need, features, members);
    const report = reportNeed(policy, need, pairs, matches);
    if (report.answer !== "yes") return report;
    if (policy.hasRules && reportNeed(policy, need, pairs, named).answer === "yes") return report;
    const used = pairs
      .flatMap((pair) => matches(...pair))
      .filter(({ isCatchAll, grant }) => isCatchAll && allowsAny(grant, need.protocol, need.ports));
    return { ...report, catchAll: [...new Set(used.map(({ rule }) => rule.line))] };
  });
  const excess = excessOf(policy, features, members);
  const unapproved = unapprovedSubnets(policy, features);
  return {
    verdict: verdictOf(needs, excess, policy, unapproved),
    needs,
    excess,
    problems: policy.problems,
    serviceApproved: features.service === undefined ? undefined : isApproved(policy, features),
    ...(features.guests && { unapprovedSubnets: unapproved }),
  };
}

/** An approver of a subnet may also advertise any part of it (docs/dev/facts/guest-network.md#policy-and-routes). */
export function unapprovedSubnets({ routeApprovers }: Policy, { guests, tag }: Features): string[] {
  const approved = [...routeApprovers].flatMap(([route, who]) => (who.includes(tag) ? route : []));
  return (guests?.subnets ?? []).filter((subnet) => !approved.some((route) => contains(route, subnet)));
}

/** Returns whether the nodes may advertise the Service without an administrator's approval. */
export function isApproved({ serviceApprovers }: Policy, { service, tag }: Features): boolean {
  return service !== undefined && (serviceApprovers.get(service) ?? []).includes(tag);
}

function verdictOf(
  needs: readonly NeedReport[],
  excess: readonly Excess[],
  { problems }: Policy,
  unapproved: readonly string[],
): PolicyReport["verdict"] {
  const core = needs.filter(({ need }) => need.essential);
  const has = (of: readonly NeedReport[], wanted: Answer) => of.some(({ answer }) => answer === wanted);
  if (has(core, "no") || problems.some(({ severity }) => severity === "refused")) return "broken";
  const asked = needs.filter(({ need }) => !need.optional);
  if (has(asked, "no") || unapproved.length > 0) return "incomplete";
  if (has(core, "maybe")) return "unsure";
  return excess.some(({ level }) => level !== "spare") ? "too open" : "works";
}

/** Returns the pairs of devices to check for a need. If no nodes are known, two fictitious ones stand in. */
function pairsOf(
  { from, to, subnet = "" }: Need,
  features: Features,
  members: readonly Device[],
): [Device, Device][] {
  const { tag, qdevice = "", service = "" } = features;
  const [one, other] = [
    { name: "a node", tags: [tag] },
    { name: "another node", tags: [tag] },
  ];
  const hosts = members.length > 0 ? members : [one];
  const sources = from === "members" ? hosts : sourcesOf(from, features).map(deviceNamed);
  const address = parsePrefix(to === "guests" ? subnet : qdevice);
  const targets = {
    members: from === "members" && members.length === 0 ? [other] : hosts,
    qdevice: [
      { name: qdevice, tags: qdevice.startsWith("tag:") ? [qdevice] : [], ...(address && { address }) },
    ],
    service: [{ name: service, tags: [], service }],
    guests: [{ name: subnet, tags: [], isSubnet: true as const, ...(address && { address }) }],
  }[to];
  return sources.flatMap((source) =>
    targets.filter((target) => target !== source).map((target): [Device, Device] => [source, target]),
  );
}

function reportNeed(
  policy: Policy,
  need: Need,
  pairs: readonly [Device, Device][],
  matchesBetween: (from: Device, to: Device) => readonly Match[],
): NeedReport {
  const { first, last } = need.protocol === "icmp" ? { first: 0, last: 0 } : need.ports;
  const lines = new Set<number>();
  const missing: PortRange[] = [];
  let answer: Answer = "yes";
  let why = "";
  for (const [from, to] of pairs) {
    const matches = matchesBetween(from, to);
    // In a policy with thousands of rules, few can affect a need at all.
    const near = matches.filter(({ grant }) => allowsAny(grant, need.protocol, need.ports));
    for (const range of splitAtRules({ first, last }, near)) {
      const access = accessBy(policy, near, { protocol: need.protocol, port: range.first });
      for (const { grant, answer: given } of access.by) if (given === access.answer) lines.add(grant.line);
      if (access.answer === "yes") continue;
      missing.push(range);
      if (answer === "yes" || (answer === "maybe" && access.answer === "no")) {
        answer = access.answer;
        why = access.answer === "maybe" ? explainMaybe(access.by) : explainDenial(need, from, to, matches);
      }
    }
  }
  return { need, answer, lines: [...lines].sort((a, b) => a - b), missing: joinRanges(missing), why };
}

/** Splits a range wherever a rule's ports begin or end, so that all ports of a part get the same answer. */
function splitAtRules({ first, last }: PortRange, matches: readonly Match[]): PortRange[] {
  const edges = matches.flatMap(({ grant }) => grant.ports.flatMap((one) => [one.first, one.last + 1]));
  const starts = [...new Set([first, ...edges.filter((port) => port > first && port <= last)])];
  starts.sort((a, b) => a - b);
  return starts.map((start, index) => ({ first: start, last: (starts[index + 1] ?? last + 1) - 1 }));
}

function explainMaybe(by: readonly Match[]): string {
  const [first] = by;
  return first ? `line ${first.grant.line} allows it, depending on ${first.why.join(" and ")}` : "";
}

/** The explanation lists the rules that connect the same two devices on other ports. */
function explainDenial(need: Need, from: Device, to: Device, matches: readonly Match[]): string {
  const sides = `${from.name} -> ${to.name}`;
  if (matches.length === 0) return `no rule lets ${from.name} reach ${to.name} at all`;
  // One rule may name several hosts.
  const near = new Set(
    matches.slice(0, 20).map(({ grant }) => `line ${grant.line} allows ${formatGrant(grant)}`),
  );
  return `no rule allows ${formatNeed(need)}; for ${sides}, ${[...near].slice(0, 3).join(", ")}`;
}

function joinRanges(ranges: readonly PortRange[]): PortRange[] {
  const joined: PortRange[] = [];
  for (const range of ranges.toSorted((a, b) => a.first - b.first)) {
    const before = joined.at(-1);
    if (!before || before.last + 1 < range.first) joined.push(range);
    else joined[joined.length - 1] = { first: before.first, last: Math.max(before.last, range.last) };
  }
  return joined;
}

/** Formats the missing ports, for example "5409-5412". The result is empty if all of them are missing. */
export function formatMissing({ need, missing }: NeedReport): string {
  const [only] = missing;
  const all = missing.length === 1 && only?.first === need.ports.first && only.last === need.ports.last;
  return all || need.protocol === "icmp" ? "" : missing.map(formatPortRange).join(", ");
}

/** Something that a policy allows and a cluster does not need. */
interface Excess {
  readonly line: number;
  /** The source, such as "*", "group:dev" or "tag:tailmox". */
  readonly who: string;
  /** The destination, which includes cluster nodes. */
  readonly to: string;
  /** What is allowed. */
  readonly what: string;
  /**
   * "danger": outsiders can reach more than the web interface. "web": outsiders can reach the web interface, which
   * requires a login. "spare": the nodes can reach more ports on each other than they need.
   */
  readonly level: "danger" | "web" | "spare";
}

/** Lists each rule that lets an outsider reach the nodes, or opens more ports than are needed. */
function excessOf(policy: Policy, features: Features, members: readonly Device[]): readonly Excess[] {
  if (!policy.hasRules) {
    return [{ line: 1, who: "*", to: "*", what: "everything, since there are no rules", level: "danger" }];
  }
  // SSH for administrators is their choice, and no excess, unless everybody counts as an administrator.
  const admins = sourcesOf("admins", features);
  const isEverybody = admins.some((admin) => /^(?:\*|autogroup:(?:members?|danger-all))$/.test(admin));
  const needs = needsOf(isEverybody ? features : { ...features, sshAdmins: admins });
  const targets = members.length > 0 ? members : [{ name: "a node", tags: [features.tag] }];
  return policy.rules.flatMap((rule) => {
    const grants = rule.grants.filter((grant) => targets.some((to) => reaches(policy, grant, to)));
    return rule.sources.flatMap((source) => grants.flatMap((grant) => judge(source, grant, features, needs)));
  });
}

/** Returns whether the destination of a grant certainly includes this node, whatever the source is. */
function reaches(policy: Policy, grant: Grant, to: Device): boolean {
  return targetFits(policy, grant.to.selector, { name: "anybody", tags: [], user: "" }, to) === "yes";
}

function judge(source: PolicyTerm, grant: Grant, features: Features, needs: readonly Need[]): Excess[] {
  const admins = sourcesOf("admins", features);
  const own = source.text === features.tag;
  const allowed = needs.filter(
    ({ from, to }) =>
      to === "members" && (own ? from === "members" : from === "admins" && admins.includes(source.text)),
  );
  if (isWithin(grant, allowed)) return [];
  const level = own ? "spare" : isWithin(grant, WEB_INTERFACE) ? "web" : "danger";
  return [{ line: grant.line, who: source.text, to: grant.to.text, what: formatGrant(grant), level }];
}

/**
 * Returns whether a rule allows only what the needs ask for. Every rule also allows pings
 * (docs/dev/facts/tailscale.md#policy-file).
 */
function isWithin({ protocols, ports }: Grant, needs: readonly Pick<Need, "protocol" | "ports">[]): boolean {
  return protocols.every((protocol) => {
    if (protocol === 1 || protocol === 58) return needs.length > 0;
    const name = { 6: "tcp", 17: "udp" }[protocol];
    const open = needs.filter((need) => need.protocol === name).map((need) => need.ports);
    return ports.every((range) => isCovered(range, open));
  });
}

function isCovered({ first, last }: PortRange, open: readonly PortRange[]): boolean {
  return joinRanges(open).some((range) => range.first <= first && last <= range.last);
}

const WEB_INTERFACE: readonly Pick<Need, "protocol" | "ports">[] = [443, 8006].map((port) => ({
  protocol: "tcp",
  ports: { first: port, last: port },
}));
