import { alignColumns } from "../../format.ts";
import { type Features, type Need, needsOf } from "./needs.ts";
import { formatPortRange } from "./rules.ts";
import type { Dialect } from "./text.ts";

/** Returns the minimal policy for a cluster with these features, as HuJSON with comments. */
export function printPolicy(features: Features, style: Style, dialect: Dialect): string {
  const { owners, rules, approvers, tests } = partsFor(features, style, dialect);
  const { tag } = features;
  return [
    `// The minimal policy for a Proxmox VE cluster whose nodes have ${tag}.`,
    "// Merge it into your policy, or run: tailmox tailnet policy apply",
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
    `  "${style}": [`,
    ...entryLines(rules),
    "  ],",
    ...approverLines(approvers, features),
    ...(tests.length > 0
      ? [
          "",
          "  // The control server rejects later edits that make these tests fail.",
          '  "tests": [',
          ...entryLines(tests),
          "  ],",
        ]
      : []),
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

/** The parts of the smallest policy for these features. */
interface Parts {
  /** The properties of `tagOwners`, by tag. */
  readonly owners: Readonly<Record<string, Entry>>;
  readonly rules: readonly Entry[];
  readonly approvers: readonly Approver[];
  readonly tests: readonly Entry[];
}

/** Returns the rules for these needs, grouped by source and destination. */
export function rulesFor(needs: readonly Need[], features: Features, style: Style): readonly Entry[] {
  const { tag, admins, qdevice = "", service = "", guests } = features;
  const sides = [...Map.groupBy(needs, ({ from, to, subnet }) => `${from} ${to} ${subnet}`).values()];
  // An ACL entry has only one protocol, so each protocol gets its own entry.
  const groups =
    style === "grants" ? sides : sides.flatMap((of) => [...Map.groupBy(of, (one) => one.protocol).values()]);
  return groups.flatMap((of) => {
    const [first] = of;
    if (!first) return [];
    const sources = list({ members: [tag], admins, users: guests?.users ?? [] }[first.from]);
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

/**
 * Returns policy tests that the needs are met, and that outsiders cannot reach SSH or corosync
 * (docs/facts/tailscale.md#policy-tests).
 */
export function testsFor(
  needs: readonly Need[],
  features: Features,
  outsider: string | undefined,
): readonly Entry[] {
  const { tag, admins } = features;
  const accept = (from: string, protocol: string, targets: readonly string[]): Entry[] =>
    targets.length === 0 ? [] : [test(from, protocol, "accept", targets)];
  const ports = (from: Need["from"], protocol: string) =>
    needs
      .filter((need) => need.from === from && need.to === "members" && need.protocol === protocol)
      .flatMap(({ ports: { first, last } }) => (first === last ? [first] : [first, last]))
      .map((port) => `${tag}:${port}`);
  return [
    ...accept(tag, "tcp", ports("members", "tcp")),
    ...accept(tag, "udp", ports("members", "udp")),
    // It is not documented whether the roles of administrators can be the source of a test.
    ...admins
      .filter((admin) => !admin.startsWith("autogroup:"))
      .flatMap((admin) => accept(admin, "tcp", ports("admins", "tcp"))),
    ...(outsider === undefined
      ? []
      : [
          test(outsider, "tcp", "deny", [`${tag}:22`]),
          test(outsider, "udp", "deny", [`${tag}:5405`, `${tag}:5412`]),
        ]),
  ];
}

export function partsFor(features: Features, style: Style, dialect: Dialect): Parts {
  const needs = needsOf(features);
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
    rules: rulesFor(needs, features, style),
    approvers: [
      ...(service === undefined || dialect === "headscale" ? [] : [approver("services", service)]),
      ...(guests?.subnets ?? []).map((subnet) => approver("routes", subnet)),
    ],
    // Headscale needs a device for every name in a test, so it would reject these tests in an empty tailnet.
    tests: dialect === "headscale" ? [] : testsFor(needs, features, outsiderOf(features)),
  };
}

/** Returns a source that must not reach the cluster: the tailnet's users, unless they are all administrators. */
export function outsiderOf({ admins }: Features): string | undefined {
  return admins.includes("autogroup:member") || admins.includes("*") ? undefined : "autogroup:member";
}

function test(from: string, protocol: string, verb: "accept" | "deny", targets: readonly string[]): Entry {
  const start = `{ "src": "${from}", "proto": "${protocol}", "${verb}": [`;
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
