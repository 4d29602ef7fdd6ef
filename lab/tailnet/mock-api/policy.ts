import { createHash } from "node:crypto";
import { type ParseError, parse } from "jsonc-parser";
import { failingTests } from "../../../src/tailnet/policy/policy-tests.ts";
import { readPolicy } from "../../../src/tailnet/policy/read-policy.ts";
import { parsePolicyText } from "../../../src/tailnet/policy/text.ts";
import { refuse } from "./refuse.ts";
import type { Asked } from "./state.ts";
import { DEFAULT_POLICY, type TailnetState } from "./state.ts";

/** The policy file: read, validate, write (docs/dev/facts/tailscale.md#policy-by-api). */
export function answerPolicy(asked: Asked, state: TailnetState): Response | undefined {
  const { method, path, body } = asked;
  if (path === "/acl" && method === "GET") return asked.need("policy_file:read") ?? read(asked, state);
  if (path === "/acl" && method === "POST") return asked.need("policy_file") ?? write(asked, state);
  if (path !== "/acl/validate" || method !== "POST") return undefined;
  // 200, whatever comes of it.
  return asked.need("policy_file") ?? Response.json(refusalOf(body, tagsInUse(state)) ?? failedTests(state));
}

function read({ headers }: Asked, state: TailnetState): Response {
  const { policy } = state;
  const asText = headers.get("Accept") === "application/hujson";
  const answer = new Response(asText ? policy : JSON.stringify(parse(policy)), {
    headers: { ETag: etagOf(policy), "Content-Type": asText ? "application/hujson" : "application/json" },
  });
  state.afterPolicyRead?.();
  return answer;
}

function write({ body, headers }: Asked, state: TailnetState): Response {
  const match = headers.get("If-Match");
  const current = [etagOf(state.policy), ...(state.policy === DEFAULT_POLICY ? ['"ts-default"'] : [])];
  if (match !== null && !current.includes(match)) return refuse(412, "precondition failed, invalid old hash");
  const text = body === "" ? DEFAULT_POLICY : body;
  const refusal = refusalOf(text, tagsInUse(state));
  if (refusal) return refuse(400, refusal.message, { data: refusal.data });
  const failed = failedTests(state);
  if (failed.message === FAILED) return refuse(400, FAILED, { data: failed.data });
  state.policy = text;
  return new Response(text, { headers: { ETag: etagOf(text), "Content-Type": "application/hujson" } });
}

export function etagOf(policy: string): string {
  return `"${createHash("sha256").update(policy).digest("hex")}"`;
}

function failedTests({ failingTests }: TailnetState): { message?: string; data?: unknown } {
  if (failingTests.length === 0) return {};
  const isRefused = failingTests.some(({ errors = [] }) => errors.length > 0);
  return { message: isRefused ? FAILED : "warning(s) found", data: failingTests };
}

const FAILED = "test(s) failed";

function tagsInUse({ devices }: TailnetState): string[] {
  return devices.flatMap(({ tags = [] }) => tags);
}

/**
 * Why the hosted service would not save a policy. It uses tailmox's own reader, which test/lab/policy/recorded.test.ts
 * compares with the service's recorded answers. No recording has a test of a tag without devices, so the mock assumes
 * the worse case and rejects it, as Headscale does.
 */
export function refusalOf(
  text: string,
  usedTags: readonly string[],
): { message: string; data?: unknown } | undefined {
  const fault = faultOf(text);
  if (fault) return { message: fault };
  const source = parsePolicyText(text);
  const policy = readPolicy(source, "hosted");
  const problem = policy.problems.find(({ severity }) => severity === "refused");
  if (problem) return { message: problem.words };
  const tested = new Set(JSON.stringify(listOf(objectOf(parse(text)).tests)).match(/tag:[\w-]+/g));
  const errors = [
    ...failingTests(source, policy).map(({ words }) => words),
    ...[...tested].filter((tag) => !usedTags.includes(tag)).map((tag) => `no device has ${tag}`),
  ];
  return errors.length === 0 ? undefined : { message: FAILED, data: [{ user: "tests", errors }] };
}

function definedTags(policy: string): string[] {
  return Object.keys(objectOf(objectOf(parse(policy)).tagOwners));
}

/** An OAuth client may assign exactly its own tags, or tags that those own (docs/dev/facts/tailscale.md#control-api). */
export function refuseTags(
  tags: readonly string[],
  { clientTags }: Asked,
  policy: string,
): Response | undefined {
  const owners = objectOf(objectOf(parse(policy)).tagOwners);
  const isOwned = (tag: string) => clientTags?.some((own) => [owners[tag]].flat().includes(own));
  const isPermitted =
    !clientTags || clientTags.toSorted().join() === tags.toSorted().join() || tags.every(isOwned);
  if (isPermitted && tags.every((tag) => tag in owners)) return undefined;
  return refuse(400, `requested tags [${tags.join(" ")}] are invalid or not permitted`);
}

/** Some of what the hosted service looks at, in its words (docs/dev/facts/tailscale.md#policy-tests). */
function faultOf(text: string): string | undefined {
  const errors: ParseError[] = [];
  const policy: unknown = parse(text, errors, { allowTrailingComma: true });
  const [first] = errors;
  if (first) {
    const before = text.slice(0, first.offset).split("\n");
    return `line ${before.length}, column ${(before.at(-1)?.length ?? 0) + 1}: invalid HuJSON`;
  }
  const owners = definedTags(text);
  for (const rule of [...listOf(objectOf(policy).acls), ...listOf(objectOf(policy).grants)]) {
    const { src, dst } = objectOf(rule);
    for (const [side, words] of [
      ["src", src],
      ["dst", dst],
    ] as const) {
      for (const word of listOf(words)) {
        const [tag] = /^tag:[^:]*/.exec(String(word)) ?? [];
        if (tag !== undefined && !owners.includes(tag)) return `${side}=tag not found: "${tag}"`;
      }
    }
  }
  return undefined;
}

function objectOf(value: unknown): Record<string, unknown> {
  return value !== null && typeof value === "object" ? Object.fromEntries(Object.entries(value)) : {};
}

function listOf(value: unknown): readonly unknown[] {
  return Array.isArray(value) ? value : [];
}
