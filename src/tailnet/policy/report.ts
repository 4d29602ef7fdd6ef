import { parsePrefix } from "../../ip.ts";
import { type Answer, accessBy, type Device, type Match, matchesOf } from "./access.ts";
import { type Features, formatNeed, grantWords, type Need, needsOf } from "./needs.ts";
import type { Policy } from "./read-policy.ts";
import { type Grant, type PolicyTerm, type PortRange, type Rule, rangeWords } from "./rules.ts";
import type { Problem } from "./text.ts";

/** What a policy means for a cluster. */
export interface PolicyReport {
  /**
   * broken: hosts cannot form a cluster, or the control server would refuse the policy. incomplete: they can, and
   * something else that was asked for is missing. unsure: it depends on facts that are not in the policy.
   */
  readonly verdict: "works" | "too open" | "unsure" | "incomplete" | "broken";
  readonly needs: readonly NeedReport[];
  /** What is allowed that a cluster does not need. */
  readonly excess: readonly Excess[];
  readonly problems: readonly Problem[];
  /** Whether members may offer the Service without an administrator; undefined without Service. */
  readonly serviceApproved: boolean | undefined;
}

export interface NeedReport {
  readonly need: Need;
  readonly answer: Answer;
  /** The lines that allow it. */
  readonly lines: readonly number[];
  /** Ports of the need that are not open to all who need them. */
  readonly missing: readonly PortRange[];
  /** Why not, or what it depends on; one sentence, empty when the answer is yes. */
  readonly why: string;
}

/** Says whether a cluster works with a policy. `members`: the hosts that are known; may be empty. */
export function reportOn(policy: Policy, features: Features, members: readonly Device[] = []): PolicyReport {
  const found = new Map<string, readonly Match[]>();
  const matches = (from: Device, to: Device) => {
    const pair = `${from.name} -> ${to.name}`;
    const known = found.get(pair) ?? matchesOf(policy, from, to);
    found.set(pair, known);
    return known;
  };
  const needs = needsOf(features).map((need) =>
    reportNeed(policy, need, pairsOf(need, features, members), matches),
  );
  const excess = excessOf(policy, features, members);
  const { service, tag } = features;
  return {
    verdict: verdictOf(needs, excess, policy),
    needs,
    excess,
    problems: policy.problems,
    serviceApproved:
      service === undefined ? undefined : (policy.serviceApprovers.get(service) ?? []).includes(tag),
  };
}

function verdictOf(
  needs: readonly NeedReport[],
  excess: readonly Excess[],
  { problems }: Policy,
): PolicyReport["verdict"] {
  const core = needs.filter(({ need }) => need.essential);
  const has = (of: readonly NeedReport[], wanted: Answer) => of.some(({ answer }) => answer === wanted);
  if (has(core, "no") || problems.some(({ severity }) => severity === "refused")) return "broken";
  const asked = needs.filter(({ need }) => !need.optional);
  if (has(asked, "no")) return "incomplete";
  if (has(core, "maybe")) return "unsure";
  return excess.some(({ level }) => level !== "spare") ? "too open" : "works";
}

/** The devices to check for a need. Without known members two made-up ones are enough. */
function pairsOf({ from, to }: Need, features: Features, members: readonly Device[]): [Device, Device][] {
  const { tag, admins, qdevice = "", service = "" } = features;
  const [one, other] = [
    { name: "a node", tags: [tag] },
    { name: "another node", tags: [tag] },
  ];
  const hosts = members.length > 0 ? members : [one];
  const sources = from === "members" ? hosts : admins.map(adminDevice);
  const address = parsePrefix(qdevice);
  const targets = {
    members: from === "members" && members.length === 0 ? [other] : hosts,
    qdevice: [
      { name: qdevice, tags: qdevice.startsWith("tag:") ? [qdevice] : [], ...(address && { address }) },
    ],
    service: [{ name: service, tags: [], service }],
  }[to];
  return sources.flatMap((source) =>
    targets.filter((target) => target !== source).map((target): [Device, Device] => [source, target]),
  );
}

/** A device of which only its name in the policy is known. */
export function adminDevice(word: string): Device {
  if (word.startsWith("tag:")) return { name: word, tags: [word] };
  const address = parsePrefix(word);
  return {
    name: word,
    tags: [],
    is: [word],
    ...(word.includes("@") && { user: word }),
    ...(address && { address }),
  };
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
    const near = matches.filter(({ grant }) => touches(grant, need));
    for (let port = first; port <= last; port++) {
      const access = accessBy(policy, near, { protocol: need.protocol, port });
      for (const { grant, answer: given } of access.by) if (given === access.answer) lines.add(grant.line);
      if (access.answer === "yes") continue;
      addPort(missing, port);
      if (answer === "yes" || (answer === "maybe" && access.answer === "no")) {
        answer = access.answer;
        why = access.answer === "maybe" ? maybeWords(access.by) : nothingWords(need, from, to, matches);
      }
    }
  }
  return { need, answer, lines: [...lines].sort((a, b) => a - b), missing, why };
}

/** Whether a grant can have to do with a need at all: of thousands of rules few have. */
function touches({ protocols, ports }: Match["grant"], { protocol, ports: needed }: Need): boolean {
  if (protocol === "icmp") return true;
  const number = protocol === "tcp" ? 6 : 17;
  return (
    protocols.includes(number) &&
    ports.some(({ first, last }) => first <= needed.last && needed.first <= last)
  );
}

function maybeWords(by: readonly Match[]): string {
  const [first] = by;
  return first ? `line ${first.grant.line} allows it, depending on ${first.why.join(" and ")}` : "";
}

/** With the rules for the same two sides on other ports. */
function nothingWords(need: Need, from: Device, to: Device, matches: readonly Match[]): string {
  const sides = `${from.name} -> ${to.name}`;
  if (matches.length === 0) return `no rule lets ${from.name} reach ${to.name} at all`;
  // One rule may name several hosts.
  const near = new Set(
    matches.slice(0, 20).map(({ grant }) => `line ${grant.line} allows ${grantWords(grant)}`),
  );
  return `no rule allows ${formatNeed(need)}; for ${sides}, ${[...near].slice(0, 3).join(", ")}`;
}

function addPort(ranges: PortRange[], port: number): void {
  if (ranges.some(({ first, last }) => first <= port && port <= last)) return;
  const last = ranges.at(-1);
  if (last && last.last === port - 1) ranges[ranges.length - 1] = { first: last.first, last: port };
  else ranges.push({ first: port, last: port });
}

/** "5409-5412" of the ports that are missing, empty when all are. */
export function formatMissing({ need, missing }: NeedReport): string {
  const [only] = missing;
  const all = missing.length === 1 && only?.first === need.ports.first && only.last === need.ports.last;
  return all || need.protocol === "icmp" ? "" : missing.map(rangeWords).join(", ");
}

/** Something that a policy allows and a cluster does not need. */
interface Excess {
  readonly line: number;
  /** The source: "*", "group:dev", "tag:tailmox". */
  readonly who: string;
  /** The destination, which includes members. */
  readonly to: string;
  /** What is allowed. */
  readonly what: string;
  /**
   * danger: others than members reach more than the web page. web: others than the named administrators reach the
   * web page, where they need a password. spare: members reach more of each other than they need.
   */
  readonly level: "danger" | "web" | "spare";
}

/** Who else reaches the members, or reaches more than is needed, rule by rule. */
function excessOf(policy: Policy, features: Features, members: readonly Device[]): readonly Excess[] {
  if (!policy.hasRules && policy.dialect === "headscale") {
    return [{ line: 1, who: "*", to: "*", what: "everything, since there are no rules", level: "danger" }];
  }
  const needs = needsOf(features);
  const targets = members.length > 0 ? members : [{ name: "a node", tags: [features.tag] }];
  return policy.rules.flatMap((rule) => {
    const grants = rule.grants.filter((grant) => targets.some((to) => reaches(policy, grant, to)));
    return rule.sources.flatMap((source) => grants.flatMap((grant) => judge(source, grant, features, needs)));
  });
}

/** Whether the destination of a grant is this member for sure, whoever asks. */
function reaches(policy: Policy, grant: Grant, to: Device): boolean {
  const anybody = { kind: "everybody" } as const;
  const rule: Rule = {
    kind: "grant",
    line: 0,
    sources: [{ text: "*", selector: anybody, line: 0 }],
    grants: [grant],
    posture: false,
  };
  const from = { name: "anybody", tags: [], user: "" };
  return matchesOf({ ...policy, rules: [rule], hasRules: true }, from, to).some(
    ({ answer }) => answer === "yes",
  );
}

function judge(source: PolicyTerm, grant: Grant, features: Features, needs: readonly Need[]): Excess[] {
  const { tag, admins } = features;
  const own = source.text === tag;
  const allowed = needs.filter(
    ({ from, to }) =>
      to === "members" && (own ? from === "members" : from === "admins" && admins.includes(source.text)),
  );
  if (isWithin(grant, allowed)) return [];
  const level = own ? "spare" : isWithin(grant, WEB_PAGE) ? "web" : "danger";
  return [{ line: grant.line, who: source.text, to: grant.to.text, what: grantWords(grant), level }];
}

/**
 * Whether a rule allows only what the needs ask for. Every rule allows ping, too (docs/facts/tailscale.md#policy-file).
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
  let next = first;
  for (const range of [...open].sort((a, b) => a.first - b.first)) {
    if (range.first <= next && range.last >= next) next = range.last + 1;
  }
  return next > last;
}

const WEB_PAGE: readonly Pick<Need, "protocol" | "ports">[] = [443, 8006].map((port) => ({
  protocol: "tcp",
  ports: { first: port, last: port },
}));
