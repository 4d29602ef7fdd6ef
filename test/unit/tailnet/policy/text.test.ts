import { describe, expect, test } from "bun:test";
import { covers, parsePrefix } from "../../../../src/ip.ts";
import {
  parsePorts,
  parseSelector,
  protocolNumber,
  splitDestination,
} from "../../../../src/tailnet/policy/rules.ts";
import { parsePolicyText } from "../../../../src/tailnet/policy/text.ts";

describe("text that is not a policy", () => {
  for (const [what, text, where] of [
    ["a missing comma", '{\n  "a": 1\n  "b": 2\n}', "line 3, column 3: a comma is expected"],
    ["a missing value", '{\n  "a": }', "line 2, column 8: a value is expected"],
    ["a brace that is left open", '{\n  "a": [1]\n', "a closing brace is expected"],
    ["a comment without end", '{ "a": 1 /* b', "this comment is not closed"],
    ["a string without end", '{ "a": "b\n}', "line 1, column 8: this string is not closed"],
    ["two values", "{} {}", "line 1, column 4: the file should end here"],
    ["a byte order mark", "\uFEFF{}", "line 1, column 1"],
    ["no object", "[]", "not a JSON object"],
    ["nothing", " \n", "the policy is empty"],
    ["a name twice", '{ "a": 1,\n "a": 2 }', 'line 2, column 2: "a" appears twice'],
    ["single quotes", "{ 'a': 1 }", "line 1, column 3"],
  ] as const) {
    test(`${what} is reported with its position`, () => {
      expect(() => parsePolicyText(text)).toThrow(where);
      expect(() => parsePolicyText(text)).toThrow(expect.objectContaining({ code: "E_POLICY_SYNTAX" }));
    });
  }

  test("endlessly nested brackets are refused", () => {
    expect(() => parsePolicyText("[".repeat(500_000))).toThrow(
      expect.objectContaining({ code: "E_POLICY_SYNTAX" }),
    );
  });

  test("comments and trailing commas are accepted", () => {
    expect(parsePolicyText('// a\n{ "x": [1, /* b */ 2, ], }\n').root.type).toBe("object");
  });
});

describe("policy terms", () => {
  test("ports are single, in lists and in ranges; anything else is an error", () => {
    expect(parsePorts("22,80-90")).toEqual([
      { first: 22, last: 22 },
      { first: 80, last: 90 },
    ]);
    expect(parsePorts("*")).toEqual([{ first: 0, last: 65_535 }]);
    for (const wrong of ["", "0", "a", "70000", "9-8", "1-2-3", "22,", "-5"])
      expect(parsePorts(wrong)).toBeString();
  });

  test("protocols have names and numbers", () => {
    expect([protocolNumber("udp"), protocolNumber("17"), protocolNumber("ipv6-icmp")]).toEqual([17, 17, 58]);
    for (const wrong of ["smtp", "0", "06", "256", "*", ""]) expect(protocolNumber(wrong)).toBeUndefined();
  });

  test("an acl's destination is split at its last colon, also after an IPv6 address", () => {
    expect(splitDestination("tag:x:22,80")).toEqual({ target: "tag:x", ports: "22,80" });
    expect(splitDestination("[fd7a::1]:22")).toEqual({ target: "fd7a::1", ports: "22" });
    expect(splitDestination("fd7a::/48:22")).toEqual({ target: "fd7a::/48", ports: "22" });
    for (const bare of ["pve1", "10.0.0.0/8", "tag:x", "group:crew"])
      expect(splitDestination(bare)).toBeUndefined();
  });

  test("addresses, host names and users are distinguished", () => {
    expect(parseSelector("100.64.0.1").kind).toBe("prefix");
    expect(parseSelector("pve1").kind).toBe("host");
    expect(parseSelector("anna@").kind).toBe("user");
    expect(parseSelector("what:ever").kind).toBe("unknown");
  });

  test("a network covers the addresses in it, of its own family", () => {
    const inside = (outer: string, inner: string) => {
      const [a, b] = [parsePrefix(outer), parsePrefix(inner)];
      return a && b && covers(a, b);
    };
    expect(inside("100.64.0.0/10", "100.127.255.255")).toBe(true);
    expect(inside("100.64.0.0/10", "100.128.0.0")).toBe(false);
    expect(inside("fd7a:115c:a1e0::/48", "fd7a:115c:a1e0:ab12::1")).toBe(true);
    expect(inside("::/0", "100.64.0.1")).toBe(false);
    for (const wrong of ["1.2.3", "1.2.3.4/33", "01.2.3.4", "1.2.3.4/8/8", "::1::", "12345::", ""]) {
      expect(parsePrefix(wrong)).toBeUndefined();
    }
  });
});
