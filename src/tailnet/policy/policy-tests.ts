/** Runs the `tests` section of a policy as Tailscale's hosted service does (docs/dev/facts/tailscale.md#policy-tests). */

import { parsePrefix } from "../../ip.ts";
import { accessOf, type Device, deviceNamed, type Match, type Traffic } from "./access.ts";
import type { Policy } from "./read-policy.ts";
import { parseSelector, splitDestination } from "./rules.ts";
import { itemsOf, type Node, type PolicyText, type Problem, propertyOf, stringsOf } from "./text.ts";

/** Returns the tests that certainly fail. A test whose result depends on the tailnet's devices is not among them. */
export function failingTests({ root, lineOf }: PolicyText, policy: Policy): Problem[] {
  if (policy.dialect !== "hosted") return [];
  return itemsOf(propertyOf(root, "tests")).flatMap((test) =>
    failuresOf(test, policy).map((why) => ({
      line: lineOf(test.offset),
      words: `this test fails: ${why}`,
      severity: "refused" as const,
    })),
  );
}

/** Only a term that stands for one identity can be the source of a test. */
export function canBeTested(term: string): boolean {
  return !/[*/]/.test(term) && ["user", "group", "tag", "host", "prefix"].includes(parseSelector(term).kind);
}

function failuresOf(test: Node, policy: Policy): string[] {
  const source = String(propertyOf(test, "src")?.value ?? "");
  if (!canBeTested(source)) return [`its source must be a user, group, tag or host, and not "${source}"`];
  if (parseSelector(source).kind === "group" && !policy.groups.has(source))
    return [`${source} is not defined`];
  const claims = [
    ...stringsOf(propertyOf(test, "accept", "allow")).map(({ value }) => ({ value, isAllowed: true })),
    ...stringsOf(propertyOf(test, "deny")).map(({ value }) => ({ value, isAllowed: false })),
  ];
  if (claims.length === 0) return ['it has neither "accept" nor "deny"'];
  const protocols = PROTOCOLS.get(String(propertyOf(test, "proto")?.value ?? ""));
  return claims.flatMap(({ value, isAllowed }) => {
    const { target = "", ports = "" } = splitDestination(value) ?? {};
    if (!/^\d+$/.test(ports) || Number(ports) > 65_535) return `"${value}" must end in a single port`;
    if (!canBeTested(target) && !target.startsWith("svc:")) return `"${target}" cannot be tested`;
    const [from, to] = [source, target].map((term) => identityOf(term, policy));
    if (!from || !to || !protocols) return [];
    const all = protocols.map((protocol) => accessOf(policy, from, to, { protocol, port: Number(ports) }));
    if (isAllowed) return all.every(({ answer }) => answer === "no") ? `${source} cannot reach ${value}` : [];
    // The user of a test may be somebody from outside, whom a rule for the tailnet's members does not admit.
    const isCertain = ({ answer, rule }: Match) =>
      answer === "yes" && !rule.sources.some(({ text }) => text.startsWith("autogroup:member"));
    return !policy.hasRules || all.some(({ by }) => by.some(isCertain)) ? `${source} can reach ${value}` : [];
  });
}

/** A device that is named by its address may have any owner or tags, so nothing is known about its access. */
function identityOf(term: string, { hosts }: Policy): Device | undefined {
  return hosts.has(term) || parsePrefix(term) || term.startsWith("svc:") ? undefined : deviceNamed(term);
}

const PROTOCOLS = new Map<string, readonly Traffic["protocol"][]>([
  ["", ["tcp", "udp"]],
  ["tcp", ["tcp"]],
  ["udp", ["udp"]],
]);
