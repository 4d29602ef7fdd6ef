import { describe, expect, test } from "bun:test";
import { closedGate } from "../../../../src/host/gate.ts";
import { openHost } from "../../../../src/host/host.ts";
import { noJournal } from "../../../../src/host/log.ts";
import { judge, type Prober, tryPeer } from "../../../../src/links/check/probe.ts";
import type { Echo } from "../../../../src/links/discovery/beacon-client.ts";
import { fakeHost } from "../../fake-host.ts";

const PEER = {
  ...{ id: "n2", name: "pve2", dnsName: "pve2.ts.test", address: "127.0.0.2", tags: ["tag:tailmox"] },
  ...{ online: false, keyExpiry: undefined, routes: [], path: { kind: "unknown" } as const },
};
const PONG = "pong from pve2 (100.64.0.2) via 192.0.2.2:41641 in 100ms\n";

/** Tries the peer; `shell` is what root's shell there can do. */
async function tried(
  pong: string,
  { online = false, status = "", echo = "refused" as Echo, shell = false } = {},
) {
  const { transport } = fakeHost({}, { "tailscale ping -c": pong, "tailscale status": status });
  const ran: string[] = [];
  const run: typeof transport.run = (argv, options) => {
    ran.push(argv.join(" "));
    return transport.run(argv, options);
  };
  const ports = (each: Echo) => new Map([5405, 5406].map((port) => [port, each] as const));
  const host = openHost({ ...transport, run }, closedGate, noJournal);
  const prober: Prober = {
    host: { ...host, tryTcp: async () => ({ kind: "refused" }) },
    ask: async () => ({ echoes: ports(echo) }),
    members: new Map(),
    probeByShell: async () => {
      ran.push("echo by shell");
      return shell ? { udp: ports("echoed"), node: "PVE2", pve: "9.1.2" } : undefined;
    },
  };
  return { sights: await tryPeer(prober, { ...PEER, online }), ran };
}

describe("a peer that the control server calls offline", () => {
  test("and that is silent counts as offline, and is not tested further", async () => {
    const { sights, ran } = await tried("");
    expect(sights.kind).toBe("offline");
    expect(ran.filter((line) => line.includes("ping"))).toEqual([
      "tailscale ping -c 1 --timeout=2s 127.0.0.2",
    ]);
  });

  test("and that has come online since is tested like the others", async () => {
    const peer = { ID: "n2", DNSName: "pve2.ts.test.", TailscaleIPs: [PEER.address], Online: true };
    const status = { Version: "1.90.0", BackendState: "Running", Self: { ID: "n1" }, Peer: { key: peer } };
    const { sights, ran } = await tried("", { status: JSON.stringify(status) });
    expect(sights.kind).toBe("no pong");
    expect(ran.at(-1)).toBe("tailscale ping -c 3 --timeout=2s 127.0.0.2");
  });

  test("and that responds is tested like the others, because the server may lag", async () => {
    expect((await tried(PONG)).sights.kind).toBe("tried");
  });
});

describe("UDP to a peer on which no tailmox answers", () => {
  test("is tried with an echo service over ssh, which also gives its node name", async () => {
    const { sights } = await tried(PONG, { online: true, shell: true });
    expect(sights).toMatchObject({ udp: { kind: "both ways", by: "ssh" }, node: "PVE2", pve: "9.1.2" });
  });

  test("stays unproven without ssh, and is not tried over ssh where all is silent", async () => {
    expect((await tried(PONG, { online: true })).sights.udp).toEqual({ kind: "unproven" });
    const { sights, ran } = await tried(PONG, { online: true, echo: "silent", shell: true });
    expect(sights.udp).toEqual({ kind: "lost", how: "silence" });
    expect(ran).not.toContain("echo by shell");
  });
});

test.each([
  [1800, "saturated"],
  [700, "firewall"],
])("if the UDP test fails at an RTT of %p ms, the likely cause names: %s", async (ms, cause) => {
  const { sights } = await tried(PONG, { online: true });
  const probe = {
    ...sights,
    echoes: { sent: 20, rttMs: Array(20).fill(ms) },
    packets: { largest: 1280, ownMtu: undefined },
    ports: new Map([22, 8006].map((port) => [port, { kind: "open", ms } as const])),
    udp: { kind: "lost", how: "way back" } as const,
  };
  const against = { tag: "tag:tailmox", peer: { ...PEER, node: "pve2" }, others: [], ownPve: "9.1.2" };
  expect(judge(probe, against).obstacles).toMatchObject([{ likely: expect.stringContaining(cause) }]);
});
