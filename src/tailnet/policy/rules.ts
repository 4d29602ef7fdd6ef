import { type Prefix, parsePrefix } from "../../ip.ts";
import { type Dialect, itemsOf, type Node, type Note, propertiesOf, propertyOf, stringsOf } from "./text.ts";

/** One entry of `acls` or `grants`. Rules can only allow. */
export interface Rule {
  readonly line: number;
  readonly sources: readonly PolicyTerm[];
  readonly grants: readonly Grant[];
  /** It applies only to devices with a posture, which is not in the policy file. */
  readonly posture: boolean;
}

/** A term of the file, with its meaning. */
export interface PolicyTerm {
  readonly text: string;
  readonly selector: Selector;
}

/** Traffic to one destination. */
export interface Grant {
  readonly to: PolicyTerm;
  readonly protocols: readonly number[];
  readonly ports: readonly PortRange[];
  /** The line of the ports. */
  readonly line: number;
}

interface Sections {
  readonly acls: Node | undefined;
  readonly grants: Node | undefined;
  readonly dialect: Dialect;
  lineOf(offset: number): number;
  readonly note: Note;
}

/** Parses the rules of both sections. A rule that cannot be parsed is noted, and allows nothing. */
export function parseRules(sections: Sections): readonly Rule[] {
  const { acls, grants, note } = sections;
  for (const section of [acls, grants]) {
    if (section && section.type !== "array" && section.type !== "null")
      note(section, "this must be a list of rules");
  }
  return [
    ...itemsOf(acls).map((node) => aclRule(node, sections)),
    ...itemsOf(grants).map((node) => grantRule(node, sections)),
  ];
}

function aclRule(node: Node, sections: Sections): Rule {
  const { note, dialect, lineOf } = sections;
  noteUnknownFields(
    node,
    sections,
    dialect === "headscale" ? ACL_FIELDS : [...ACL_FIELDS, ...HOSTED_ACL_FIELDS],
  );
  const action = propertyOf(node, "action");
  if (action?.value !== "accept") {
    note(
      action ?? node,
      `action: "${String(action?.value ?? "")}" is not a valid action; only "accept" is allowed`,
    );
  }
  const proto = propertyOf(node, "proto");
  const protocols = aclProtocols(proto, note);
  const grants: Grant[] = [];
  for (const { value, node: where } of stringsOf(propertyOf(node, ...destinationNames(dialect)))) {
    const parts = splitDestination(value);
    if (!parts) {
      note(where, `"${value}" has no port after a colon`);
      continue;
    }
    const ports = parsePorts(parts.ports);
    if (typeof ports === "string") note(where, `"${value}": ${ports}`);
    else if (protocols.length === 1 && !protocols.some(hasPorts) && ports.some(isPart)) {
      note(where, `"${value}": the protocol "${String(proto?.value)}" has no ports, only "*" is allowed`);
    } else {
      grants.push({ to: termOf(parts.target), protocols, ports, line: lineOf(where.offset) });
    }
  }
  return { ...common(node, sections), grants };
}

function grantRule(node: Node, sections: Sections): Rule {
  const { note, dialect, lineOf } = sections;
  noteUnknownFields(node, sections, dialect === "headscale" ? GRANT_FIELDS : [...GRANT_FIELDS, "srcposture"]);
  const ip = stringsOf(propertyOf(node, "ip"));
  if (ip.length === 0 && propertiesOf(propertyOf(node, "app")).length === 0) {
    note(node, "ip and app can not both be empty");
  }
  noteInvalidCapabilities(node, note);
  const traffic = ip.flatMap(({ value, node: where }) => {
    const read = grantTraffic(value);
    if (typeof read !== "string") return [{ ...read, line: lineOf(where.offset) }];
    note(where, read);
    return [];
  });
  // A grant with `via` reaches the networks behind a router, and never the devices themselves.
  const via = stringsOf(propertyOf(node, "via")).length > 0;
  const targets = stringsOf(propertyOf(node, "dst")).map(({ value }) => termOf(value));
  const grants = via ? [] : traffic.flatMap((each) => targets.map((to) => ({ to, ...each })));
  return { ...common(node, sections), grants };
}

/** A capability has the form domain/path, and some are reserved. Source: the hosted service's error messages. */
function noteInvalidCapabilities(node: Node, note: Note): void {
  const capabilities = propertiesOf(propertyOf(node, "app"));
  for (const { name, key } of capabilities) {
    if (name.includes("://")) note(key, `app: "${name}" does not have the form domain/path`);
    else if (OWN_CAPABILITIES.test(name)) note(key, `app: "${name}" cannot be used in a policy`);
  }
  const internet = stringsOf(propertyOf(node, "dst")).find(({ value }) => value === "autogroup:internet");
  if (capabilities.length > 0 && internet) note(internet.node, "app cannot be given to autogroup:internet");
}

const OWN_CAPABILITIES = /^tailscale\.com\/cap\/(?:funnel|ingress|relay-target|drive-sharer)$/;

function common(node: Node, { lineOf, dialect }: Sections): Omit<Rule, "grants"> {
  const sources = stringsOf(propertyOf(node, ...(dialect === "headscale" ? ["src"] : ["src", "users"])));
  return {
    line: lineOf(node.offset),
    sources: sources.map(({ value }) => termOf(value)),
    posture: stringsOf(propertyOf(node, "srcposture")).length > 0,
  };
}

/** A protocol is a name in any case, or a number. Without one, a rule covers the default protocols. */
function aclProtocols(node: Node | undefined, note: Note): readonly number[] {
  const name = String(node?.value ?? "").toLowerCase();
  if (!node || name === "") return DEFAULT_PROTOCOLS;
  const number = protocolNumber(name);
  if (number !== undefined) return [number];
  note(node, `"${name}" is not a protocol`);
  return [];
}

/** Parses "*", "22", "tcp:22,443" or "icmp:*". For invalid text, it returns the error message. */
function grantTraffic(text: string): { protocols: readonly number[]; ports: readonly PortRange[] } | string {
  const [protocol = "", portText, ...more] = text.split(":");
  if (more.length > 0) return `"${text}" has more than one colon`;
  const number = portText === undefined ? undefined : protocolNumber(protocol);
  if (portText !== undefined && number === undefined) return `"${text}": "${protocol}" is not a protocol`;
  const ports = parsePorts(portText ?? protocol);
  if (typeof ports === "string") return `"${text}": ${ports}`;
  return { protocols: number === undefined ? DEFAULT_PROTOCOLS : [number], ports };
}

function termOf(text: string): PolicyTerm {
  return { text, selector: parseSelector(text) };
}

function isPart({ first, last }: PortRange): boolean {
  return first !== 0 || last !== 65_535;
}

/** Older policies use `users` and `ports`, which the hosted service still accepts. */
function destinationNames(dialect: Dialect): readonly string[] {
  return dialect === "headscale" ? ["dst"] : ["dst", "ports"];
}

function noteUnknownFields(node: Node, { note, dialect }: Sections, known: readonly string[]): void {
  for (const { name, key } of propertiesOf(node)) {
    if (known.includes(name.toLowerCase()) || name.startsWith("#")) continue;
    if (dialect === "headscale") note(key, `Headscale does not support "${name}" in a rule`);
    else note(key, `tailmox does not recognize "${name}" in a rule`, "note");
  }
}

const ACL_FIELDS = ["action", "src", "dst", "proto"];
const HOSTED_ACL_FIELDS = ["users", "ports", "srcposture"];
const GRANT_FIELDS = ["src", "dst", "ip", "app", "via"];

/** What a term in `src` or `dst` means. */
type Selector =
  | { readonly kind: "everybody" }
  | { readonly kind: "prefix"; readonly prefix: Prefix }
  | {
      readonly kind: "tag" | "group" | "user" | "autogroup" | "host" | "ipset" | "service" | "unknown";
      readonly name: string;
    };

/** Parses a term in `src`, or in a grant's `dst`. It tries the forms in the same order as both control servers. */
export function parseSelector(term: string): Selector {
  const prefix = parsePrefix(term);
  if (prefix) return { kind: "prefix", prefix };
  if (term === "*") return { kind: "everybody" };
  if (term.includes("@")) return { kind: "user", name: term };
  const [, kind] = Object.entries(KINDS).find(([start]) => term.startsWith(start)) ?? [];
  if (kind) return { kind, name: term };
  return term.includes(":") || term === "" ? { kind: "unknown", name: term } : { kind: "host", name: term };
}

/**
 * Splits the `dst` of an ACL entry at its last colon, or returns undefined if it has no port. IPv6 addresses may be in
 * brackets.
 */
export function splitDestination(text: string): { target: string; ports: string } | undefined {
  const bare = /^\[([0-9a-fA-F:.]+)\](.*)$/.exec(text);
  const whole = bare ? `${bare[1]}${bare[2]}` : text;
  const colon = whole.lastIndexOf(":");
  if (colon <= 0 || colon === whole.length - 1) return undefined;
  // The colon in "tag:tailmox" is part of the name.
  if (whole.slice(0, colon + 1) in KINDS) return undefined;
  return { target: whole.slice(0, colon), ports: whole.slice(colon + 1) };
}

const KINDS: Readonly<Record<string, "group" | "tag" | "autogroup" | "ipset" | "service">> = {
  "group:": "group",
  "tag:": "tag",
  "autogroup:": "autogroup",
  "ipset:": "ipset",
  "svc:": "service",
};

/** Ports from `first` to `last`, both included. */
export interface PortRange {
  readonly first: number;
  readonly last: number;
}

const ALL_PORTS: PortRange = { first: 0, last: 65_535 };

/** Parses "22", "80,443", "5405-5412" or "*". For invalid text, it returns the error message. */
export function parsePorts(text: string): readonly PortRange[] | string {
  if (text === "*") return [ALL_PORTS];
  const ranges: PortRange[] = [];
  for (const part of text.split(",")) {
    const [from = "", to = from, ...more] = part.split("-");
    const range = { first: portOf(from), last: portOf(to) };
    if (more.length > 0 || range.first === undefined || range.last === undefined) {
      return `"${part}" is neither a port nor a range of ports`;
    }
    if (range.first > range.last) return `"${part}": the first port is greater than the last`;
    if (range.last === 0) return `"${part}": the first port must be > 0, or use "*"`;
    ranges.push({ first: range.first, last: range.last });
  }
  return ranges;
}

/**
 * Returns the number of a protocol that is given by name or number, or undefined if there is none. Source: the list
 * that Headscale 0.29 and the hosted service share.
 */
export function protocolNumber(name: string): number | undefined {
  const known = PROTOCOLS[name];
  if (known !== undefined) return known;
  if (!/^[1-9]\d{0,2}$/.test(name)) return undefined;
  return Number(name) <= 255 ? Number(name) : undefined;
}

/** A rule without a protocol covers TCP, UDP, ICMP and ICMPv6 (docs/dev/facts/tailscale.md#policy-file). */
const DEFAULT_PROTOCOLS: readonly number[] = [6, 17, 1, 58];

/** Only TCP, UDP and SCTP have ports. */
function hasPorts(protocol: number): boolean {
  return protocol === 6 || protocol === 17 || protocol === 132;
}

export function formatPortRange({ first, last }: PortRange): string {
  if (first === 0 && last === 65_535) return "every port";
  return first === last ? String(first) : `${first}-${last}`;
}

const PROTOCOLS: Readonly<Record<string, number>> = {
  icmp: 1,
  igmp: 2,
  ipv4: 4,
  "ip-in-ip": 4,
  tcp: 6,
  egp: 8,
  igp: 9,
  udp: 17,
  gre: 47,
  esp: 50,
  ah: 51,
  "ipv6-icmp": 58,
  sctp: 132,
  fc: 133,
};

function portOf(text: string): number | undefined {
  return /^\d{1,5}$/.test(text) && Number(text) <= 65_535 ? Number(text) : undefined;
}
