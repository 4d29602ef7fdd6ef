import { describe, expect, test } from "bun:test";
import type { TcpAnswer } from "../../../../src/host/host.ts";
import {
  clockWarnings,
  icmpObstacles,
  icmpWarnings,
  mtuObstacles,
  mtuWarnings,
  nameObstacles,
  pathWarnings,
  routeWarnings,
  tcpObstacles,
  versionWarnings,
} from "../../../../src/links/check/checks.ts";
import { parseStatus } from "../../../../src/tailnet/cli/tailnet.ts";

const OPEN: TcpAnswer = { kind: "open", ms: 20 };
const ports = (ssh: TcpAnswer, web: TcpAnswer) =>
  new Map<number, TcpAnswer>([
    [22, ssh],
    [8006, web],
  ]);
const echoes = (back: number) => ({ sent: 20, rttMs: Array.from({ length: back }, () => 20) });

describe("pings", () => {
  test("cause no finding if all are answered, a warning if a few are lost, and a refusal if a quarter are", () => {
    expect([icmpObstacles(echoes(20)), icmpWarnings(echoes(20))]).toEqual([[], []]);
    expect(icmpObstacles(echoes(16))).toEqual([]);
    expect(icmpWarnings(echoes(19))).toMatchObject([{ what: "1 of 20 pings was lost" }]);
    expect(icmpObstacles(echoes(15))).toMatchObject([{ check: "loss" }]);
    expect(icmpWarnings(echoes(15))).toEqual([]);
  });

  test("that are refused are distinguished from those that get no answer", () => {
    const [silence] = icmpObstacles(echoes(0));
    const [refused] = icmpObstacles({ ...echoes(0), refusal: "Packet filtered (from 100.64.0.2)" });
    expect(silence?.what).toContain("no reply");
    expect(silence?.fix).toContain("tailmox tailnet policy check --remote");
    expect(refused?.what).toContain("Packet filtered");
    expect(refused?.fix).toContain("nft");
  });
});

describe("TCP 22 and 8006", () => {
  test("cause no finding if they are open", () => {
    expect(tcpObstacles(ports(OPEN, OPEN), false)).toEqual([]);
  });

  test("that are refused and that are silent have different fixes", () => {
    const [silent, refused] = tcpObstacles(
      ports({ kind: "silent", afterMs: 4_000 }, { kind: "refused" }),
      false,
    );
    expect(silent).toMatchObject({
      what: "TCP 22: no response within 4 s",
      fix: expect.stringContaining("tailmox tailnet policy check --remote"),
    });
    expect(refused?.what).toBe("TCP 8006: connection refused");
    expect(refused?.fix).toContain("systemctl status pveproxy");
  });

  test("that are silent where pings are refused are blocked by the same firewall", () => {
    const [silent] = tcpObstacles(ports({ kind: "silent", afterMs: 4_000 }, OPEN), true);
    expect(silent?.likely).toContain("rejects the pings");
    expect(silent?.fix).toContain("nft");
  });

  test("that could not be tried do not count as closed", () => {
    const [failed, untried] = tcpObstacles(
      new Map([[22, { kind: "failed", reason: "EHOSTUNREACH" }]]),
      false,
    );
    expect(failed?.what).toBe("TCP 22: EHOSTUNREACH");
    expect(untried?.what).toBe("TCP 8006: not tested");
  });
});

describe("packets", () => {
  const sizes = (largest: number | undefined, ownMtu?: number) => ({
    largest,
    ownMtu,
  });

  test("of 1200 bytes pass between nodes with a warning, but a join needs the full size", () => {
    expect([mtuObstacles(sizes(1280), true), mtuWarnings(sizes(1280))]).toEqual([[], []]);
    expect([mtuObstacles(sizes(1200), true, true), mtuObstacles(sizes(1200, 1200), true)]).toEqual([[], []]);
    expect(mtuObstacles(sizes(1200), true)).toMatchObject([{ code: "E_MTU" }]);
    expect(mtuWarnings(sizes(1200))[0]?.fix).toContain("knet_mtu to 1200");
    expect(mtuObstacles(sizes(576), true)).toMatchObject([{ code: "E_MTU" }]);
  });

  test("that do not even leave this host point to its own tunnel", () => {
    expect(mtuObstacles(sizes(576, 1_100), true)[0]?.likely).toContain("TS_DEBUG_MTU");
    expect(mtuObstacles(sizes(576), true)[0]?.likely).toContain("MTU below 1360");
  });

  test("that are all lost stop a cluster only where small pings get through", () => {
    expect([mtuObstacles(sizes(undefined), false), mtuWarnings(sizes(undefined))]).toEqual([[], []]);
    expect(mtuObstacles(sizes(undefined), true)[0]?.what).toContain("and smaller are dropped");
  });
});

describe("clocks", () => {
  test("warn beyond 5 s, less the error of the measurement", () => {
    expect(clockWarnings(undefined)).toEqual([]);
    expect(clockWarnings({ aheadMs: 5_400, accuracyMs: 600 })).toEqual([]);
    expect(clockWarnings({ aheadMs: -7_000, accuracyMs: 600 })[0]?.what).toContain("7 s behind this host's");
  });
});

test("different major versions of Proxmox VE warn, and an unknown one does not", () => {
  expect(versionWarnings("9.1.2", "9.0.1")).toEqual([]);
  expect(versionWarnings("9.1.2", undefined)).toEqual([]);
  expect(versionWarnings("9.1.2", "8.4.1")[0]?.what).toBe(
    "it runs Proxmox VE 8.4.1, but this host runs 9.1.2",
  );
});

test("two hosts of one node name, or of one address, cannot be clustered", () => {
  const own = { name: "this host", address: "100.64.0.1", node: "pve1" };
  const peer = { name: "pve1-1", address: "100.64.0.2", node: "PVE1" };
  expect(nameObstacles(peer, [own])).toMatchObject([{ code: "E_SAME_NAME", check: "name" }]);
  expect(nameObstacles({ ...peer, node: undefined }, [{ ...own, node: "x" }])).toEqual([]);
  const clone = { name: "pve2", address: "100.64.0.1", node: "pve2" };
  expect(nameObstacles(clone, [own])[0]?.likely).toContain("/var/lib/tailscale");
});

test("a relayed path warns and names the relay; a direct one does not", () => {
  expect(pathWarnings("pve2", { kind: "DERP", region: "fra" })[0]?.what).toContain("DERP relay (fra)");
  expect(pathWarnings("pve2", { kind: "direct", via: "192.0.2.1:41641" })).toEqual([]);
});

describe("a subnet route of another node", () => {
  const status = parseStatus(
    JSON.stringify({
      Version: "1",
      BackendState: "Running",
      Self: {},
      Peer: {
        a: { DNSName: "router.ts.net.", PrimaryRoutes: ["192.168.0.0/16", "0.0.0.0/0"] },
        b: { DNSName: "other.ts.net.", PrimaryRoutes: ["10.9.0.0/24"] },
      },
    }),
  );
  const lans = [{ device: "vmbr0", address: "192.168.1.11", network: "192.168.1.0/24" }];

  test("over this host's own LAN warns where routes are accepted", () => {
    if (!status) throw new Error("the test's own answer cannot be read");
    expect(routeWarnings({ acceptRoutes: true }, status, lans)).toMatchObject([
      {
        what: "traffic for the local network 192.168.1.0/24 (vmbr0) is routed to router, which advertises 192.168.0.0/16",
      },
    ]);
    expect(routeWarnings({ acceptRoutes: false }, status, lans)).toEqual([]);
  });
});
