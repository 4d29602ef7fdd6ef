import { describe, expect, test } from "bun:test";
import type { InspectedNode } from "../../../../src/cluster/inspection/inspected.ts";
import { bandwidthChecks } from "../../../../src/health/checks/bandwidth.ts";
import { diagnose } from "../../../../src/health/diagnose.ts";
import { wantedShaper } from "../../../../src/links/bandwidth/shaper.ts";
import { NO_UPLINKS, parseRouter, withMeasured } from "../../../../src/state/uplinks.ts";
import { parseStatus } from "../../../../src/tailnet/cli/tailnet.ts";
import { clusterOf } from "../cluster-of.ts";

const ROUTER = "02:00:00:00:00:01";
const ways = [
  { from: "pve1", to: "pve2", mbit: 40 },
  { from: "pve2", to: "pve1", mbit: 200 },
  { from: "pve3", to: "pve1", mbit: 200 },
  { from: "pve1", to: "pve3", mbit: 40 },
];
const when = { time: "2026-12-17T12:00:00.000Z", routers: new Map([["pve1", ROUTER]]) };
const lines = withMeasured(NO_UPLINKS, ways, when);

type Line = InspectedNode["uplink"];

/** Three members that share their lines, and what is different about some. */
function shared(different: Readonly<Record<string, Partial<Line>>>, known = lines) {
  const names = ["pve1", "pve2", "pve3"];
  const members = names.map((name) => {
    const shaper = wantedShaper(name, lines);
    const line: Line = { known: JSON.stringify(known), shaping: "ours", shaper, router: ROUTER };
    return [name, { uplink: { ...line, ...different[name] } }] as const;
  });
  return diagnose(clusterOf(Object.fromEntries(members)), bandwidthChecks);
}

describe("a line that no longer fits its figures", () => {
  test("is noticed by another router, where one was known", () => {
    const moved = { router: "02:00:00:00:00:99" };
    expect(shared({})).toEqual([]);
    expect(shared({ pve2: moved })).toEqual([]);
    const [finding] = shared({ pve1: moved });
    expect(finding?.what).toContain(
      "the router of pve1 has changed since its uplink speed was measured on 2026-12-17",
    );
    expect(finding?.fix).toBe("tailmox bandwidth measure pve1");
  });

  test.each([
    [
      "a queue on a direct path",
      1069,
      "1.2.3.4:41641",
      "the round-trip time to pve2 is 1069 ms, up from 21 ms at best",
    ],
    ["nothing at 60 ms", 60, "1.2.3.4:41641", undefined],
    ["nothing on a relay, which is another way", 1069, "", undefined],
  ])("is noticed by answers that wait: %s", (_, ms, CurAddr, words) => {
    const peer = {
      DNSName: "pve2.ts.test.",
      TailscaleIPs: ["100.64.0.2"],
      Online: true,
      Active: true,
      Relay: "fra",
      CurAddr,
    };
    const self = { DNSName: "pve1.ts.test.", TailscaleIPs: ["100.64.0.1"] };
    const link = { connected: true, rttMs: ms, bestRttMs: 21, downs: 0, dataMtu: 1100 };
    const own = {
      echoes: new Map([[2, { sent: 1, rttMs: [ms], big: undefined }]]),
      links: new Map([[2, link]]),
      tailnet: parseStatus(
        JSON.stringify({ Version: "1.102.3", BackendState: "Running", Self: self, Peer: { a: peer } }),
      ),
    };
    const [finding] = diagnose(clusterOf({ pve1: own }), bandwidthChecks);
    expect(finding?.what).toEqual(words === undefined ? undefined : expect.stringContaining(words));
  });
});

describe("a member that does not share its line as the others do", () => {
  test("is named with the command that fixes it", () => {
    const [finding] = shared({ pve2: { shaping: "nothing" } });
    expect(finding?.what).toContain("a backup on pve2 can slow down the whole cluster");
    expect(finding?.fix).toBe("tailmox bandwidth apply");
    expect(shared({ pve2: { shaper: "older" } })).toHaveLength(1);
  });

  test("that joined later is measured first", () => {
    const { pve3: _, ...others } = lines.lines;
    const [finding] = shared({ pve3: { shaping: "nothing" } }, { ...lines, lines: others });
    expect(finding?.fix).toBe("tailmox bandwidth measure, then tailmox bandwidth apply");
  });

  test("is no finding where nobody wants it, nor where it did not answer", () => {
    const nothing = { shaping: "nothing" } as const;
    expect(shared({ pve1: nothing, pve2: nothing, pve3: nothing })).toEqual([]);
    expect(shared({ pve2: { shaping: undefined } })).toEqual([]);
  });
});

test("the router of a host is the neighbour that its default route names", () => {
  const routes = '[{"dst":"default","gateway":"192.168.1.1","dev":"vmbr0"}]';
  const neighbours = `[{"dst":"192.168.1.7","lladdr":"02:00:00:00:00:07"},{"dst":"192.168.1.1","lladdr":"${ROUTER}"}]`;
  expect(parseRouter(routes, neighbours)).toBe(ROUTER);
  expect(parseRouter("[]", neighbours)).toBeNull();
});
