import { type Features, grantWord, type Need, needsOf } from "./needs.ts";
import { rangeWords } from "./rules.ts";
import type { Dialect } from "./text.ts";

/** The smallest policy that a cluster with these features needs, as HuJSON with comments. */
export function printPolicy(features: Features, style: Style, dialect: Dialect): string {
  const { owners, rules, approver, tests } = partsFor(features, style, dialect);
  const { tag, service } = features;
  return [
    `// The minimal policy for a Proxmox VE cluster whose nodes have ${tag}.`,
    "// Merge it into your policy, or run: tailmox tailnet policy apply",
    "{",
    dialect === "headscale"
      ? "  // The auth key assigns the tag: headscale preauthkeys create --tags"
      : "  // Who may assign the tag to a host.",
    '  "tagOwners": {',
    ...entries(Object.values(owners)),
    "  },",
    "",
    "  // Who may reach whom. Everything else is blocked.",
    `  "${style}": [`,
    ...entries(rules),
    "  ],",
    ...(approver
      ? [
          "",
          `  // Nodes may advertise ${service ?? ""} without an administrator's approval.`,
          '  "autoApprovers": {',
          '    "services": {',
          ...entries([approver], "      "),
          "    },",
          "  },",
        ]
      : []),
    ...(tests.length > 0
      ? [
          "",
          "  // The control server rejects later edits that make these tests fail.",
          '  "tests": [',
          ...entries(tests),
          "  ],",
        ]
      : []),
    "}",
    "",
  ].join("\n");
}

function entries(all: readonly Entry[], indent = "    "): string[] {
  return all.flatMap((entry) =>
    entry.map((line, index) => `${indent}${line}${index === entry.length - 1 ? "," : ""}`),
  );
}

/** The two ways to write a rule; one policy can have both. */
export type Style = "grants" | "acls";

/** One entry of a list in a policy, as lines, without a comma at its end. */
export type Entry = readonly string[];

/** The parts of the smallest policy for these features. */
interface Parts {
  /** Properties of `tagOwners`, by tag. */
  readonly owners: Readonly<Record<string, Entry>>;
  readonly rules: readonly Entry[];
  /** Property of `autoApprovers.services`; undefined without Service, and for headscale. */
  readonly approver: Entry | undefined;
  readonly tests: readonly Entry[];
}

/** The rules that these needs ask for: one for each pair of sides. */
export function rulesFor(needs: readonly Need[], features: Features, style: Style): readonly Entry[] {
  const sides = [...new Set(needs.map(({ from, to }) => `${from} ${to}`))];
  return sides.flatMap((side) => {
    const of = needs.filter(({ from, to }) => `${from} ${to}` === side);
    const [first] = of;
    if (!first) return [];
    const [sources, target] = [sourcesOf(first, features), targetOf(first, features)];
    return style === "grants" ? [grant(sources, target, of)] : aclsOf(sources, target, of);
  });
}

/**
 * Policy tests for the needs, and for outsiders that must not reach corosync (docs/facts/tailscale.md#policy-tests).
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

/** Everything that a cluster with these features needs. */
export function partsFor(features: Features, style: Style, dialect: Dialect): Parts {
  const needs = needsOf(features);
  const { tag, service, qdevice } = features;
  const owners = dialect === "headscale" ? "[]" : '["autogroup:admin", "autogroup:owner"]';
  const tags = [tag, ...(qdevice?.startsWith("tag:") ? [qdevice] : [])];
  return {
    owners: Object.fromEntries(tags.map((each) => [each, [`"${each}": ${owners}`]])),
    rules: rulesFor(needs, features, style),
    approver: service === undefined || dialect === "headscale" ? undefined : [`"${service}": ["${tag}"]`],
    // headscale needs a device for every name in a test: it would refuse the policy of an empty tailnet.
    tests: dialect === "headscale" ? [] : testsFor(needs, features, outsiderOf(features)),
  };
}

/** A source that must not reach the cluster: members of the tailnet, unless they are the administrators. */
export function outsiderOf({ admins }: Features): string | undefined {
  return admins.includes("autogroup:member") || admins.includes("*") ? undefined : "autogroup:member";
}

function grant(sources: readonly string[], target: string, needs: readonly Need[]): Entry {
  const words = needs.map((need) => `"${grantWord(need)}",`);
  const width = Math.max(...words.map((word) => word.length));
  return [
    `{ "src": ${list(sources)}, "dst": ["${target}"], "ip": [`,
    ...needs.map(({ why }, index) => `  ${(words[index] ?? "").padEnd(width)} // ${why}`),
    "] }",
  ];
}

/** An acl has one protocol: the ports of each make an entry. */
function aclsOf(sources: readonly string[], target: string, needs: readonly Need[]): Entry[] {
  return [...new Set(needs.map(({ protocol }) => protocol))].map((protocol) => {
    const of = needs.filter((need) => need.protocol === protocol);
    const words = of.map(({ ports }) => `"${target}:${protocol === "icmp" ? "*" : rangeWords(ports)}",`);
    const width = Math.max(...words.map((word) => word.length));
    return [
      `{ "action": "accept", "proto": "${protocol}", "src": ${list(sources)}, "dst": [`,
      ...of.map(({ why }, index) => `  ${(words[index] ?? "").padEnd(width)} // ${why}`),
      "] }",
    ];
  });
}

function sourcesOf({ from }: Need, { tag, admins }: Features): readonly string[] {
  return from === "members" ? [tag] : admins;
}

function targetOf({ to }: Need, { tag, qdevice, service }: Features): string {
  return { members: tag, qdevice: qdevice ?? "", service: service ?? "" }[to];
}

function test(from: string, protocol: string, verb: "accept" | "deny", targets: readonly string[]): Entry {
  const start = `{ "src": "${from}", "proto": "${protocol}", "${verb}": [`;
  const words = targets.map((target) => `"${target}"`);
  if (words.length < 4) return [`${start}${words.join(", ")}] }`];
  const rows = Array.from({ length: Math.ceil(words.length / 4) }, (_, row) =>
    words.slice(4 * row, 4 * row + 4),
  );
  return [start, ...rows.map((row) => `  ${row.join(", ")},`), "] }"];
}

function list(words: readonly string[]): string {
  return `[${words.map((word) => JSON.stringify(word)).join(", ")}]`;
}
