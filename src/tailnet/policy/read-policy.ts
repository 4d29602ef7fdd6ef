import { type Prefix, parsePrefix } from "../../ip.ts";
import { parseRules, type Rule, splitDestination } from "./rules.ts";
import type { Note } from "./text.ts";
import {
  type Dialect,
  itemsOf,
  type Node,
  type PolicyText,
  type Problem,
  propertiesOf,
  propertyOf,
  stringsOf,
} from "./text.ts";

/** The parts of a policy file that decide who can reach whom. */
export interface Policy {
  readonly dialect: Dialect;
  readonly groups: ReadonlyMap<string, readonly string[]>;
  readonly hosts: ReadonlyMap<string, Prefix>;
  /** The entries of each ipset, such as "add 10.0.0.0/8", "remove host:x" or "192.0.2.1". */
  readonly ipsets: ReadonlyMap<string, readonly string[]>;
  readonly tagOwners: ReadonlyMap<string, readonly string[]>;
  /** Who may advertise a Service without an administrator's approval. */
  readonly serviceApprovers: ReadonlyMap<string, readonly string[]>;
  /** Who may advertise a subnet, or any part of it, without an administrator's approval. */
  readonly routeApprovers: ReadonlyMap<string, readonly string[]>;
  readonly rules: readonly Rule[];
  /** This is false if the file has neither `acls` nor `grants`, not even an empty one. */
  readonly hasRules: boolean;
  /** Whether the rules that name no posture require one all the same. */
  readonly hasDefaultPosture: boolean;
  /** What the control server would reject, and what tailmox does not understand, ordered by line. */
  readonly problems: readonly Problem[];
}

/** Reads a policy. Mistakes in it are not thrown but listed in `problems`. */
export function readPolicy(source: PolicyText, dialect: Dialect): Policy {
  const { root, lineOf } = source;
  const problems: Problem[] = [];
  const note: Note = (node, message, severity = "refused") =>
    problems.push({ line: lineOf(node.offset), words: message, severity });

  for (const { name, key } of propertiesOf(root)) {
    const known = name.toLowerCase();
    if (dialect === "headscale" && !HEADSCALE_SECTIONS.has(known))
      note(key, `Headscale does not support "${name}"`);
    else if (!SECTIONS.has(known)) note(key, `tailmox does not recognize the section "${name}"`, "note");
  }
  const approvers = propertyOf(root, "autoapprovers");
  const services = propertyOf(approvers, "services");
  if (services && dialect === "headscale")
    note(services, 'Headscale does not support "autoApprovers.services"');

  const groups = namedLists(propertyOf(root, "groups"));
  const hosts = new Map<string, Prefix>();
  for (const { name, value } of propertiesOf(propertyOf(root, "hosts"))) {
    const prefix = typeof value.value === "string" ? parsePrefix(value.value) : undefined;
    if (prefix) hosts.set(name, prefix);
    else note(value, `the host "${name}" has no valid address`);
  }
  const tagOwners = namedLists(propertyOf(root, "tagowners"));
  const acls = propertyOf(root, "acls");
  const grants = propertyOf(root, "grants");
  const rules = parseRules({ acls, grants, dialect, lineOf, note });
  const policy: Policy = {
    dialect,
    groups,
    hosts,
    ipsets: namedLists(propertyOf(root, "ipsets")),
    tagOwners,
    serviceApprovers: namedLists(services),
    routeApprovers: namedLists(propertyOf(approvers, "routes")),
    rules,
    hasRules: [acls, grants].some((section) => section !== undefined && section.type !== "null"),
    hasDefaultPosture: stringsOf(propertyOf(root, "defaultsrcposture")).length > 0,
    problems,
  };
  noteUndefinedNames(policy, root, note);
  problems.sort((a, b) => a.line - b.line);
  return policy;
}

/** Whether a rule or an approver names this Service. */
export function namesService({ rules, serviceApprovers }: Policy, service: string): boolean {
  return (
    serviceApprovers.has(service) || rules.some(({ grants }) => grants.some(({ to }) => to.text === service))
  );
}

function namedLists(node: Node | undefined): Map<string, readonly string[]> {
  return new Map(
    propertiesOf(node).map(({ name, value }) => [name, stringsOf(value).map((each) => each.value)]),
  );
}

const HEADSCALE_SECTIONS = new Set([
  ...["groups", "hosts", "tagowners", "acls", "grants", "nodeattrs", "autoapprovers", "ssh", "tests"],
  ...["sshtests", "randomizeclientport"],
]);

const SECTIONS = new Set([
  ...HEADSCALE_SECTIONS,
  ...["ipsets", "postures", "defaultsrcposture", "derpmap", "disableipv4", "onecgnatroute"],
]);

/** Notes every name that is undefined or not allowed where it is used, because control servers reject those. */
function noteUndefinedNames(policy: Policy, root: Node, note: Note): void {
  for (const rule of itemsOf(propertyOf(root, "acls"))) {
    const sources = stringsOf(propertyOf(rule, "src", "users"));
    // `parseRules` has already reported a destination without a port.
    const targets = stringsOf(propertyOf(rule, "dst", "ports")).flatMap(({ value, node }) => {
      const parts = splitDestination(value);
      return parts ? [{ value: parts.target, node }] : [];
    });
    for (const { value, node } of sources) checkTerm(value, node, "src", policy, note);
    for (const { value, node } of targets) checkTerm(value, node, "dst", policy, note);
    checkSelf(sources, targets, ["*"], note);
  }
  for (const grant of itemsOf(propertyOf(root, "grants"))) {
    const [sources, targets] = [stringsOf(propertyOf(grant, "src")), stringsOf(propertyOf(grant, "dst"))];
    for (const { value, node } of sources) checkTerm(value, node, "src", policy, note);
    for (const { value, node } of targets) {
      checkTerm(value, node, "dst", policy, note);
      if (parsePrefix(value)?.bits === 0) note(node, `dst: "${value}": for all addresses use "*"`);
    }
    for (const { value, node } of stringsOf(propertyOf(grant, "via"))) {
      if (!policy.tagOwners.has(value)) note(node, `via: tag not found: "${value}"`);
    }
    checkSelf(sources, targets, [], note);
  }
  for (const { name, key, value } of propertiesOf(propertyOf(root, "tagowners"))) {
    if (!/^tag:[A-Za-z]/.test(name)) note(key, `"${name}": tag names must start with a letter, after 'tag:'`);
    else if (policy.dialect === "hosted" && !/^tag:[A-Za-z0-9-]*$/.test(name))
      note(key, `"${name}": tag names can only contain numbers, letters, or dashes`);
    for (const { value: owner, node } of stringsOf(value)) checkTerm(owner, node, "owner", policy, note);
  }
}

function checkTerm(term: string, node: Node, side: Side, policy: Policy, note: Note): void {
  const missing = DEFINED.find(([start, defined]) => term.startsWith(start) && !defined(policy).has(term));
  if (missing) note(node, `${side}: ${missing[2]}: "${term}"`);
  else if (term.startsWith("autogroup:")) checkAutogroup(term, node, side, policy, note);
  else if (isHostName(term) && !policy.hosts.has(term)) note(node, `${side}: host not defined: "${term}"`);
}

type Side = "src" | "dst" | "owner";

const DEFINED: readonly (readonly [string, (policy: Policy) => { has(name: string): boolean }, string])[] = [
  ["tag:", ({ tagOwners }) => tagOwners, "tag not found"],
  ["group:", ({ groups }) => groups, "group not defined"],
  ["ipset:", ({ ipsets }) => ipsets, "ipset not defined"],
];

function checkAutogroup(name: string, node: Node, side: Side, { dialect }: Policy, note: Note): void {
  const known = dialect === "headscale" ? HEADSCALE_AUTOGROUPS : HOSTED_AUTOGROUPS;
  const where = known[name];
  if (!where) note(node, `${side}: there is no "${name}"${dialect === "headscale" ? " in Headscale" : ""}`);
  else if (!where.includes(side)) note(node, `${side}: "${name}" is not allowed here`);
}

/** autogroup:self means the devices of the same user, so the sources must be users. */
function checkSelf(
  sources: readonly { value: string }[],
  targets: readonly { value: string; node: Node }[],
  alsoAllowed: readonly string[],
  note: Note,
): void {
  const self = targets.find(({ value }) => value === "autogroup:self");
  const fits = (term: string) => /@|^group:|^autogroup:members?$/.test(term) || alsoAllowed.includes(term);
  if (!self || sources.every(({ value }) => fits(value))) return;
  note(self.node, "autogroup:self can only be used with users, groups, or supported autogroups");
}

/**
 * Where each autogroup is allowed. Sources: the checks of Headscale 0.29, docs/dev/facts/tailscale.md#headscale, and
 * Tailscale's list of autogroups.
 */
const HEADSCALE_AUTOGROUPS: Readonly<Record<string, readonly Side[]>> = {
  "autogroup:member": ["src", "dst"],
  "autogroup:tagged": ["src", "dst"],
  "autogroup:danger-all": ["src"],
  "autogroup:self": ["dst"],
  "autogroup:internet": ["dst"],
};

const HOSTED_AUTOGROUPS: Readonly<Record<string, readonly Side[]>> = {
  ...HEADSCALE_AUTOGROUPS,
  "autogroup:member": ["src", "dst", "owner"],
  "autogroup:members": ["src", "dst", "owner"],
  "autogroup:owner": ["src", "dst", "owner"],
  "autogroup:admin": ["src", "dst", "owner"],
  "autogroup:it-admin": ["src", "dst", "owner"],
  "autogroup:network-admin": ["src", "dst", "owner"],
  "autogroup:billing-admin": ["src", "dst", "owner"],
  "autogroup:auditor": ["src", "dst", "owner"],
  "autogroup:shared": ["src", "dst"],
};

function isHostName(term: string): boolean {
  return term !== "*" && !/[@:]/.test(term) && !parsePrefix(term);
}
