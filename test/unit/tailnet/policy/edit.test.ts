import { describe, expect, test } from "bun:test";
import * as fc from "fast-check";
import { parse, visit } from "jsonc-parser";
import { accessOf, deviceNamed } from "../../../../src/tailnet/policy/access.ts";
import { type EditOptions, editPolicy } from "../../../../src/tailnet/policy/edit.ts";
import { printPolicy } from "../../../../src/tailnet/policy/print.ts";
import { readPolicy } from "../../../../src/tailnet/policy/read-policy.ts";
import { reportOn } from "../../../../src/tailnet/policy/report.ts";
import { parsePolicyText } from "../../../../src/tailnet/policy/text.ts";
import { FEATURES, policyTexts } from "./policies.ts";

const OPTIONS: EditOptions = { features: FEATURES, dialect: "hosted", style: undefined, tests: true };

describe("editing a policy", () => {
  test("a policy that allows nothing gets what tailmox prints, and works", () => {
    const { text } = editPolicy('{ "grants": [] }', { ...OPTIONS, tests: false });
    expect(parse(text)).toEqual(parse(printPolicy(FEATURES, "grants", "hosted")));
    expect(verdict(text)).toBe("works");
  });

  test("existing text stays as it is, to the byte, and new lines have its indentation", () => {
    const { text, added } = editPolicy(OWN, OPTIONS);
    expect(text).toMatchSnapshot();
    expect(added).toContain("members -> members: udp 5405-5412");
    expect(isSubsequence(OWN, text)).toBe(true);
    expect(verdict(text)).toBe("works");
  });

  test.each([
    ["*", "*"],
    ["*", "tag:tailmox"],
    ["tag:tailmox", "*"],
    ["autogroup:tagged", "autogroup:tagged"],
    ["100.64.0.0/10", "100.64.0.0/10"],
  ])("the cluster outlasts the catch-all rule from %s to %s", (from, to) => {
    const rule = `{ "action": "accept", "src": ["${from}"], "dst": ["${to}:*"] },`;
    const { text } = editPolicy(`{ "acls": [${rule}] }`, OPTIONS);
    expect(verdict(text.replace(rule, ""))).toBe("works");
  });

  test("the owner's own rule between the nodes is enough", () => {
    const own = '{ "grants": [{ "src": ["*", "tag:tailmox"], "dst": ["tag:tailmox"], "ip": ["*"] }] }';
    expect(editPolicy(own, OPTIONS).added.filter((one) => one.startsWith("members"))).toEqual([]);
  });

  test.each(["hosted", "headscale"] as const)("the first rules lock no other device out (%s)", (dialect) => {
    for (const style of ["grants", "acls"] as const) {
      const { text, added } = editPolicy("{}", { ...OPTIONS, dialect, style });
      const policy = readPolicy(parsePolicyText(text), dialect);
      const [laptop, nas] = [deviceNamed("anna@example.com"), deviceNamed("tag:nas")];
      expect(accessOf(policy, laptop, nas, { protocol: "tcp", port: 445 }).answer).toBe("yes");
      expect(added).toContain("members -> members: udp 5405-5412");
    }
  });

  test.each([
    ["a default posture", '{ "defaultSrcPosture": ["posture:x"], "grants": [] }', FEATURES],
    ["everybody as an administrator", '{ "grants": [] }', { ...FEATURES, admins: ["*"] }],
  ])("a second edit adds nothing with %s", (_, old, features) => {
    const options = { ...OPTIONS, features };
    expect(editPolicy(editPolicy(old, options).text, options).added).toEqual([]);
  });

  test("only single identities become the source of a test", () => {
    const admins = ["autogroup:admin", "*", "10.0.0.0/8", "ipset:x", "user:*@example.com", "group:ops"];
    const { text } = editPolicy('{ "grants": [] }', { ...OPTIONS, features: { ...FEATURES, admins } });
    expect(parse(text).tests).toMatchObject([
      { src: "tag:tailmox" },
      { src: "tag:tailmox" },
      { src: "group:ops" },
    ]);
  });

  test("a comment after the last entry stays there", () => {
    const commented =
      '{\n  "grants": [\n    { "src": ["a@b"], "dst": ["*"], "ip": ["1"] } // the owner\n  ]\n}\n';
    expect(editPolicy(commented, OPTIONS).text).toContain('"ip": ["1"] }, // the owner\n');
  });

  test("a policy that uses ACLs gets ACLs, except for a Service or if grants are requested", () => {
    const acls = '{ "tagOwners": {}, "acls": [] }';
    expect(parse(editPolicy(acls, OPTIONS).text).grants).toMatchObject([{ dst: ["svc:tailmox"] }]);
    expect(parse(editPolicy(acls, { ...OPTIONS, style: "grants" }).text).acls).toEqual([]);
  });

  test("approval of another tag for the Service is kept, and ours is added", () => {
    const other =
      '{ "autoApprovers": { "services": { "svc:tailmox": ["tag:x"], }, }, "tagOwners": { "tag:x": [] } }';
    const { text } = editPolicy(other, OPTIONS);
    expect(parse(text).autoApprovers.services["svc:tailmox"]).toEqual(["tag:x", "tag:tailmox"]);
  });

  test("headscale gets neither Service nor tests, which it would refuse", () => {
    const features = { ...FEATURES, admins: ["autogroup:member"] };
    const { text } = editPolicy('{ "acls": [] }', { ...OPTIONS, dialect: "headscale", features });
    expect(parse(text)).not.toHaveProperty("autoApprovers");
    expect(parse(text)).not.toHaveProperty("tests");
    expect(readPolicy(parsePolicyText(text), "headscale").problems).toEqual([]);
  });

  test("a section that is null is reported with its line, and is not overwritten", () => {
    expect(() => editPolicy('{\n "tagOwners": null }', OPTIONS)).toThrow(
      'line 2: "tagOwners" is not an object',
    );
  });

  test("a file with Windows line endings keeps them throughout", () => {
    const { text } = editPolicy('{\r\n  "acls": [],\r\n}\r\n', OPTIONS);
    expect(text.replaceAll("\r\n", "")).not.toContain("\n");
  });

  test("for any HuJSON an edit only puts text in, the result works, and a second edit finds nothing to do", async () => {
    await fc.assert(
      fc.property(policyTexts(), fc.boolean(), (old, tests) => {
        const { text } = editPolicy(old, { ...OPTIONS, tests });
        expect(isSubsequence(old, text)).toBe(true);
        expect(commentsOf(text).filter((comment) => !commentsOf(OUR_COMMENTS).includes(comment))).toEqual(
          commentsOf(old),
        );
        expect(["works", "too open"]).toContain(verdict(text));
        expect(keepsAll(parsed(old), parsed(text))).toBe(true);
        expect(editPolicy(text, { ...OPTIONS, tests })).toEqual({ text, added: [], shown: [] });
      }),
      { numRuns: 400 },
    );
  });
});

const OUR_COMMENTS = editPolicy("{}", OPTIONS).text;

const OWN = `// Our tailnet.
{
	"groups": { "group:ops": ["anna@example.com"], }, // on call
	/* owners */
	"tagOwners": {
		"tag:web": ["group:ops"]
	},
	"acls": [
		// the shop
		{ "action": "accept", "src": ["group:ops"], "dst": ["tag:web:443"] } // https only
		// nothing below
	],
	"ssh": [],
}
`;

function verdict(text: string): string {
  return reportOn(readPolicy(parsePolicyText(text), "hosted"), FEATURES).verdict;
}

function isSubsequence(part: string, whole: string): boolean {
  let at = 0;
  for (const character of whole)
    if (character === part.slice(at, at + character.length)) at += character.length;
  return at === part.length;
}

function commentsOf(text: string): string[] {
  const comments: string[] = [];
  visit(text, {
    onComment: (offset, length) => void comments.push(text.slice(offset, offset + length).trim()),
  });
  return comments;
}

function parsed(text: string): unknown {
  return parse(text, [], { allowTrailingComma: true });
}

/** Whether everything of `old` is in `now`, in its order: objects have more names, arrays more items at their end. */
function keepsAll(old: unknown, now: unknown): boolean {
  if (Array.isArray(old)) return Array.isArray(now) && old.every((item, index) => keepsAll(item, now[index]));
  if (old === null || typeof old !== "object") return old === now;
  if (now === null || typeof now !== "object") return false;
  const names = Object.keys(old);
  const values = new Map(Object.entries(now));
  const inOrder = Object.keys(now).filter((name) => names.includes(name));
  return (
    inOrder.join("\n") === names.join("\n") &&
    Object.entries(old).every(([name, value]) => keepsAll(value, values.get(name)))
  );
}
