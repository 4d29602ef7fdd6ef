import { covers, type Prefix, parsePrefix, TAILNET_RANGE } from "../../ip.ts";
import type { Policy } from "./read-policy.ts";
import type { Grant, PolicyTerm, PortRange, Rule } from "./rules.ts";

/** "maybe" means that the answer depends on something outside the policy file. */
export type Answer = "yes" | "maybe" | "no";

/** One kind of traffic from one device to another. */
export interface Traffic {
  readonly protocol: "tcp" | "udp" | "icmp";
  /** The port is ignored for ICMP. */
  readonly port: number;
}

/** Whether traffic passes, and by which rules. */
interface Access {
  readonly answer: Answer;
  /** The rules that allow it, or may allow it. */
  readonly by: readonly Match[];
}

/** A part of a rule that matches a pair of devices, regardless of ports. */
export interface Match {
  readonly rule: Rule;
  readonly grant: Grant;
  readonly answer: Exclude<Answer, "no">;
  /** What a "maybe" depends on. */
  readonly why: readonly string[];
  /** It matches one of the two devices only through a term such as "*", which owners remove when they restrict access. */
  readonly isCatchAll: boolean;
}

/**
 * Returns whether one device may initiate this traffic to another. Rules can only allow, so the default is "no". The
 * packet filter lets pings through if a rule for any protocol lets the source reach the destination
 * (docs/dev/facts/tailscale.md#policy-file).
 */
export function accessOf(policy: Policy, from: Device, to: Device, traffic: Traffic): Access {
  return accessBy(policy, matchesOf(policy, from, to), traffic);
}

/** Like `accessOf`, for a pair of devices whose matches are already known. */
export function accessBy(policy: Policy, matches: readonly Match[], traffic: Traffic): Access {
  // A policy without a section for rules allows everything (docs/dev/facts/tailscale.md#policy-file).
  if (!policy.hasRules) return { answer: "yes", by: [] };
  const { protocol, port } = traffic;
  const by = matches.filter(({ grant }) => allowsAny(grant, protocol, { first: port, last: port }));
  return { answer: best(by.map(({ answer }) => answer)), by };
}

/** Returns every part of a rule that lets one device reach another on any port. */
export function matchesOf(policy: Policy, from: Device, to: Device): readonly Match[] {
  return policy.rules.flatMap((rule) => {
    const source = best(rule.sources.map(({ selector }) => sourceFits(policy, selector, from)));
    if (source === "no") return [];
    const needsPosture = rule.posture || policy.hasDefaultPosture;
    const namesSource = rule.sources.some(
      (term) => !isCatchAll(policy, term, from) && sourceFits(policy, term.selector, from) === source,
    );
    return rule.grants.flatMap((grant) => {
      const target = targetFits(policy, grant.to.selector, from, to);
      const answer = worst([source, target, needsPosture ? "maybe" : "yes"]);
      if (answer === "no") return [];
      const why = [
        ...(source === "maybe" ? [`whether ${from.name} is ${quoted(rule.sources)}`] : []),
        ...(target === "maybe" ? [describeUnknownTarget(to, grant.to)] : []),
        ...(needsPosture ? [`the posture of ${from.name}`] : []),
      ];
      return [{ rule, grant, answer, why, isCatchAll: !namesSource || isCatchAll(policy, grant.to, to) }];
    });
  });
}

/** A catch-all also matches a device that the policy never mentions. A term that the user has asked for is none. */
function isCatchAll(policy: Policy, { text, selector }: PolicyTerm, device: Device): boolean {
  return text !== device.name && sourceFits(policy, selector, { name: "", tags: [""] }) === "yes";
}

function describeUnknownTarget({ name, service }: Device, { text }: PolicyTerm): string {
  return service === undefined ? `whether ${name} is "${text}"` : `whether "${text}" includes Services`;
}

/** Returns whether a grant allows any of these ports. Every protocol also allows pings. */
export function allowsAny(
  { protocols, ports }: Grant,
  protocol: Traffic["protocol"],
  wanted: PortRange,
): boolean {
  if (protocol === "icmp") return protocols.length > 0;
  const number = protocol === "tcp" ? 6 : 17;
  return (
    protocols.includes(number) &&
    ports.some(({ first, last }) => first <= wanted.last && wanted.first <= last)
  );
}

function sourceFits(policy: Policy, selector: PolicyTerm["selector"], device: Device): Answer {
  if (selector.kind === "autogroup" && selector.name === "autogroup:danger-all") return "yes";
  return fits(policy, selector, device);
}

export function targetFits(
  policy: Policy,
  selector: PolicyTerm["selector"],
  from: Device,
  to: Device,
): Answer {
  if (to.service !== undefined) return serviceFits(selector, to.service);
  // A subnet has neither an owner nor tags.
  if (to.isSubnet && ["user", "group", "autogroup"].includes(selector.kind)) return "no";
  if (selector.kind === "autogroup" && selector.name === "autogroup:self") return sameOwner(from, to);
  return fits(policy, selector, to);
}

/** Reports differ on whether "*" includes Services (docs/dev/facts/tailscale.md#services). */
function serviceFits(selector: PolicyTerm["selector"], service: string): Answer {
  if (selector.kind === "service") return selector.name === service ? "yes" : "no";
  return selector.kind === "everybody" ? "maybe" : "no";
}

function sameOwner(from: Device, to: Device): Answer {
  if (from.tags.length > 0 || to.tags.length > 0) return "no";
  if (from.user === undefined || to.user === undefined) return "maybe";
  return from.user === to.user ? "yes" : "no";
}

function fits(policy: Policy, selector: PolicyTerm["selector"], device: Device): Answer {
  switch (selector.kind) {
    case "tag":
      return device.tags.includes(selector.name) ? "yes" : "no";
    case "user":
      return userFits(selector.name, device);
    case "group":
      return groupFits(policy, selector.name, device);
    case "autogroup":
      return autogroupFits(selector.name, device);
    case "host": {
      const prefix = policy.hosts.get(selector.name);
      return prefix ? addressFits(prefix, device) : "no";
    }
    case "prefix":
      return addressFits(selector.prefix, device);
    case "ipset":
      return setFits(policy, selector.name, device, 0);
    case "everybody":
      return "yes";
    case "service":
      return "no";
    case "unknown":
      return "maybe";
  }
}

/** A tagged device belongs to its tags and to no user (docs/dev/facts/tailscale.md#tags-and-keys). */
function userFits(name: string, { tags, user, is = [] }: Device): Answer {
  if (tags.length > 0) return "no";
  if (is.includes(name)) return "yes";
  if (user === undefined) return "maybe";
  const pattern = /^user:\*@(.+)$/.exec(name) ?? /^\*@(.+)$/.exec(name);
  if (pattern) return user.endsWith(`@${pattern[1]}`) ? "yes" : "no";
  // Headscale writes a user without a domain as "name@".
  return user.replace(/@$/, "") === name.replace(/@$/, "") ? "yes" : "no";
}

function groupFits(policy: Policy, name: string, device: Device): Answer {
  if (device.is?.includes(name)) return "yes";
  return best((policy.groups.get(name) ?? []).map((member) => userFits(member, device)));
}

function autogroupFits(name: string, { tags, is }: Device): Answer {
  if (is?.includes(name)) return "yes";
  const tagged = tags.length > 0;
  if (name === "autogroup:tagged") return tagged ? "yes" : "no";
  if (name === "autogroup:member" || name === "autogroup:members") return tagged ? "no" : "yes";
  if (name === "autogroup:internet" || name === "autogroup:self" || tagged) return "no";
  return "maybe";
}

/** The cluster's links use IPv4, so an IPv6 prefix never matches. */
function addressFits(prefix: Prefix, { address }: Device): Answer {
  if (prefix.family === "ipv6") return "no";
  if (address) return covers(prefix, address) ? "yes" : "no";
  if (covers(prefix, TAILNET_RANGE)) return "yes";
  return covers(TAILNET_RANGE, prefix) ? "maybe" : "no";
}

/** The entries of an ipset are added and removed in order. Nested sets are followed only a few levels deep. */
function setFits(policy: Policy, name: string, device: Device, depth: number): Answer {
  let inside: Answer = "no";
  for (const entry of policy.ipsets.get(name) ?? []) {
    const [, verb, term = ""] = /^(?:(add|remove)\s+)?(.*)$/.exec(entry.trim()) ?? [];
    const answer = entryFits(policy, term.replace(/^host:/, ""), device, depth);
    if (verb !== "remove") inside = best([inside, answer]);
    else if (inside !== "no")
      inside = answer === "yes" ? "no" : worst([inside, answer === "no" ? "yes" : "maybe"]);
  }
  return inside;
}

function entryFits(policy: Policy, term: string, device: Device, depth: number): Answer {
  if (term.startsWith("ipset:")) return depth > 5 ? "maybe" : setFits(policy, term, device, depth + 1);
  const prefix = parsePrefix(term) ?? policy.hosts.get(term);
  return prefix ? addressFits(prefix, device) : "maybe";
}

const RANK = { no: 0, maybe: 1, yes: 2 } as const;

function best(answers: readonly Answer[]): Answer {
  return answers.reduce<Answer>((a, b) => (RANK[b] > RANK[a] ? b : a), "no");
}

function worst(answers: readonly Answer[]): Answer {
  return answers.reduce<Answer>((a, b) => (RANK[b] < RANK[a] ? b : a), "yes");
}

function quoted(terms: readonly PolicyTerm[]): string {
  return terms.map(({ text }) => `"${text}"`).join(" or ");
}

/**
 * A device, or a kind of device, whose access is checked. An undefined property is unknown, and a rule that depends on
 * it answers "maybe".
 */
export interface Device {
  /** The name that reports use for it. */
  readonly name: string;
  readonly tags: readonly string[];
  /** The login of an untagged device's owner. */
  readonly user?: string;
  /** Policy terms that are known to match its owner, such as "autogroup:admin" or "group:ops". */
  readonly is?: readonly string[];
  /** Its IPv4 address in the tailnet. */
  readonly address?: Prefix;
  /** This is set if it is a Service, such as "svc:tailmox", rather than a device. */
  readonly service?: string;
  /** This is set if it stands for all addresses of a subnet behind a router. */
  readonly isSubnet?: true;
}

/** Returns a device about which nothing is known but the policy term that names it. */
export function deviceNamed(term: string): Device {
  if (term.startsWith("tag:")) return { name: term, tags: [term] };
  const address = parsePrefix(term);
  return {
    name: term,
    tags: [],
    is: [term],
    ...(term.includes("@") && { user: term }),
    ...(address && { address }),
  };
}
