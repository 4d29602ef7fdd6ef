import { alignColumns } from "../../format.ts";
import { type Features, type Need, needsOf, sourcesOf } from "./needs.ts";
import { canBeTested } from "./policy-tests.ts";
import { formatPortRange } from "./rules.ts";
import type { Dialect } from "./text.ts";

/**
 * Returns the minimal policy for a cluster with these features, as HuJSON with comments. Each construct has its evidence
 * in docs/dev/facts/tailscale.md#what-tailmox-writes-into-a-policy.
 */
export function printPolicy(features: Features, style: Style, dialect: Dialect): string {
  const { owners, approvers } = partsFor(features, dialect);
  const { tag } = features;
  return [
    `// The minimal policy for a Proxmox VE cluster whose nodes have ${tag}.`,
    "// To add it to the policy that you have: tailmox tailnet policy print FILE",
    "{",
    dialect === "headscale"
      ? "  // The auth key assigns the tag: headscale preauthkeys create --tags"
      : "  // Who may assign the tag to a host.",
    '  "tagOwners": {',
    ...entryLines(Object.values(owners)),
    "  },",
    "",
    "  // Who may reach whom. Everything else is blocked.",
    ...(features.guests
      ? ["  // A rule for the guests' subnet also opens that LAN if a subnet router serves it."]
      : []),
    ...rulesFor(needsOf(features), features, style).flatMap(({ section, rules }) => [
      `  "${section}": [`,
      ...entryLines(rules),
      "  ],",
    ]),
    ...approverLines(approvers, features),
    "}",
    "",
  ].join("\n");
}

function approverLines(approvers: readonly Approver[], { service }: Features): string[] {
  const sections = [...Map.groupBy(approvers, ({ section }) => section)];
  if (sections.length === 0) return [];
  const what = sections.map(([section]) => (section === "services" ? service : "guests' addresses"));
  return [
    "",
    `  // Nodes may advertise ${what.join(" and ")} without an administrator's approval.`,
    '  "autoApprovers": {',
    ...sections.flatMap(([section, of]) => [
      `    "${section}": {`,
      ...entryLines(
        of.map(({ entry }) => entry),
        "      ",
      ),
      "    },",
    ]),
    "  },",
  ];
}

/** A property of `autoApprovers.services` or `autoApprovers.routes`. */
export interface Approver {
  readonly section: "services" | "routes";
  /** The Service or the subnet. */
  readonly name: string;
  readonly entry: Entry;
}

/** The lines of these entries, with a comma after each entry. */
export function entryLines(all: readonly Entry[], indent = "    "): string[] {
  return all.flatMap((entry) =>
    entry.map((line, index) => `${indent}${line}${index === entry.length - 1 ? "," : ""}`),
  );
}

/** The two syntaxes for rules. A policy can use both. */
export type Style = "grants" | "acls";

/** The lines of one list entry in a policy, without a trailing comma. */
export type Entry = readonly string[];

/** What a policy needs besides its rules. */
interface Parts {
  /** The properties of `tagOwners`, by tag. */
  readonly owners: Readonly<Record<string, Entry>>;
  readonly approvers: readonly Approver[];
}

/** Returns the rules for these needs by section. Tailscale documents a Service as a destination only for grants. */
export function rulesFor(
  needs: readonly Need[],
  features: Features,
  style: Style,
): { section: Style; rules: readonly Entry[] }[] {
  const sections = Map.groupBy(needs, ({ to }): Style => (to === "service" ? "grants" : style));
  return [...sections].map(([section, of]) => ({ section, rules: rulesIn(section, of, features) }));
}

/** Each source and destination gets one rule. */
function rulesIn(style: Style, needs: readonly Need[], features: Features): readonly Entry[] {
  const { tag, qdevice = "", service = "" } = features;
  const sides = [...Map.groupBy(needs, ({ from, to, subnet }) => `${from} ${to} ${subnet}`).values()];
  // An ACL entry has only one protocol, so each protocol gets its own entry.
  const groups =
    style === "grants" ? sides : sides.flatMap((of) => [...Map.groupBy(of, (one) => one.protocol).values()]);
  return groups.flatMap((of) => {
    const [first] = of;
    if (!first) return [];
    const sources = list(sourcesOf(first.from, features));
    const target = { members: tag, qdevice, service, guests: first.subnet }[first.to];
    const head =
      style === "grants"
        ? `{ "src": ${sources}, "dst": ["${target}"], "ip": [`
        : `{ "action": "accept", "proto": "${first.protocol}", "src": ${sources}, "dst": [`;
    const rows = of.map(({ protocol, ports, why }) => {
      const range = ports.first <= 1 && ports.last === 65_535 ? "*" : formatPortRange(ports);
      return [`  "${style === "grants" ? protocol : target}:${range}",`, `// ${why}`];
    });
    return [[head, ...alignColumns(rows, 1), "] }"]];
  });
}

/** Returns policy tests that the needs are met (docs/dev/facts/tailscale.md#policy-tests). */
export function testsFor(needs: readonly Need[], features: Features): readonly Entry[] {
  const { tag } = features;
  const accept = (from: string, protocol: string, targets: readonly string[]): Entry[] =>
    targets.length === 0 ? [] : [test(from, protocol, targets)];
  const ports = (from: Need["from"], protocol: string) =>
    needs
      .filter((need) => need.from === from && need.to === "members" && need.protocol === protocol)
      .flatMap(({ ports: { first, last } }) => (first === last ? [first] : [first, last]))
      .map((port) => `${tag}:${port}`);
  return [
    ...accept(tag, "tcp", ports("members", "tcp")),
    ...accept(tag, "udp", ports("members", "udp")),
    ...sourcesOf("admins", features)
      .filter(canBeTested)
      .flatMap((admin) => accept(admin, "tcp", ports("admins", "tcp"))),
  ];
}

export function partsFor(features: Features, dialect: Dialect): Parts {
  const { tag, service, qdevice, guests } = features;
  const approver = (section: Approver["section"], name: string) => ({
    section,
    name,
    entry: [`"${name}": ["${tag}"]`],
  });
  const owners = dialect === "headscale" ? "[]" : '["autogroup:admin", "autogroup:owner"]';
  const tags = [tag, ...(qdevice?.startsWith("tag:") ? [qdevice] : [])];
  return {
    owners: Object.fromEntries(tags.map((each) => [each, [`"${each}": ${owners}`]])),
    approvers: [
      ...(service === undefined || dialect === "headscale" ? [] : [approver("services", service)]),
      ...(guests?.subnets ?? []).map((subnet) => approver("routes", subnet)),
    ],
  };
}

function test(from: string, protocol: string, targets: readonly string[]): Entry {
  const start = `{ "src": "${from}", "proto": "${protocol}", "accept": [`;
  const items = targets.map((target) => `"${target}"`);
  if (items.length < 4) return [`${start}${items.join(", ")}] }`];
  const rows = Array.from({ length: Math.ceil(items.length / 4) }, (_, row) =>
    items.slice(4 * row, 4 * row + 4),
  );
  return [start, ...rows.map((row) => `  ${row.join(", ")},`), "] }"];
}

function list(items: readonly string[]): string {
  return `[${items.map((item) => JSON.stringify(item)).join(", ")}]`;
}
