import { describe, expect, test } from "bun:test";
import { closedGate } from "../../../../src/host/gate.ts";
import { openHost } from "../../../../src/host/host.ts";
import { noJournal } from "../../../../src/host/log.ts";
import { chooseWeb, readPort, type WebFacts } from "../../../../src/membership/up/web.ts";
import { fakeHost } from "../../fake-host.ts";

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

test.each([
  [["tailscaled"], "free"],
  [["nginx"], "foreign"],
  [["tailscaled", "nginx"], "foreign"],
  // A firewall rule forwards the port.
  [[], "foreign"],
])(
  "an open port 443 on which Tailscale serves nothing, with the listeners %j, is %s",
  async (programs, kind) => {
    const ss = programs.map(
      (name) => `LISTEN 0 4096 100.64.0.1:443 0.0.0.0:* users:(("${name}",pid=7,fd=9))\n`,
    );
    const { transport } = fakeHost({}, { "tailscale serve status": "{}", "ss -Hltnp": ss.join("") });
    const tryTcp = async () => ({ kind: "open", ms: 1 }) as const;
    const host = { ...openHost(transport, closedGate, noJournal), tryTcp };
    expect(await readPort(host, "pve1.example.ts.net", "100.64.0.1")).toMatchObject({ kind });
  },
);
