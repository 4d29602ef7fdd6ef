import { describe, expect, test } from "bun:test";
import { chooseWeb, type WebFacts } from "../../../../src/membership/up/web.ts";

const FACTS: WebFacts = {
  certifiable: true,
  port443: { kind: "free" },
  proxyCertificate: "own authority",
  acme: false,
  renews: false,
};
const FOREIGN = { kind: "foreign", message: "nginx" } as const;

describe("the web interface", () => {
  test("is served if the tailnet supports it, and then counts as set up", () => {
    expect(chooseWeb(FACTS, undefined)).toEqual({ kind: "serve", isSetUp: false });
    expect(chooseWeb({ ...FACTS, port443: { kind: "web page" } }, undefined)).toEqual({
      kind: "serve",
      isSetUp: true,
    });
  });

  test("keeps the certificate that an earlier run installed", () => {
    const set: WebFacts = { ...FACTS, proxyCertificate: "tailmox", renews: true };
    expect(chooseWeb(set, undefined)).toEqual({ kind: "cert", isSetUp: true });
    expect(chooseWeb({ ...set, renews: false }, undefined)).toEqual({ kind: "cert", isSetUp: false });
  });

  test.each([
    ["a tailnet without HTTPS", { certifiable: false }, undefined],
    ["a tailnet without HTTPS, though asked for", { certifiable: false }, "cert"],
    ["a foreign handler on 443", { port443: FOREIGN }, undefined],
    ["a foreign handler on 443, though asked for", { port443: FOREIGN }, "serve"],
    ["a certificate that somebody set for pveproxy", { proxyCertificate: "foreign" }, "cert"],
    ["an ACME configuration", { acme: true }, "cert"],
  ] as const)("is none, with the reason, on a host with %s", (_, change, wanted) => {
    expect(chooseWeb({ ...FACTS, ...change }, wanted)).toMatchObject({
      kind: "none",
      why: expect.stringMatching(/.{4}/),
    });
  });

  test("can be served despite a custom certificate or ACME, and can use a certificate despite port 443", () => {
    const own: WebFacts = { ...FACTS, proxyCertificate: "foreign", acme: true };
    expect(chooseWeb(own, undefined).kind).toBe("serve");
    expect(chooseWeb({ ...FACTS, port443: FOREIGN }, "cert").kind).toBe("cert");
  });

  test("is not set up with --web none", () => {
    expect(chooseWeb(FACTS, "none").kind).toBe("none");
  });
});
