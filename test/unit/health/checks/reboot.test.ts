import { expect, test } from "bun:test";
import type { InspectedNode } from "../../../../src/cluster/inspection/inspected.ts";
import { factsOf } from "../../../../src/cluster/inspection/node-facts.ts";
import { diagnose } from "../../../../src/health/diagnose.ts";
import { parseStatus } from "../../../../src/tailnet/cli/tailnet.ts";
import { clusterOf } from "../cluster-of.ts";

/** The findings when pve2 gives these answers to its probes. */
function findingsWith(answers: Record<string, string>, more: Partial<InspectedNode> = {}) {
  const { upgrade, bootNeeds } = factsOf(
    { name: "pve2", id: 2, address: "100.64.0.2", here: false },
    {
      answers: new Map(Object.entries(answers).map(([name, stdout]) => [name, { exitCode: 0, stdout }])),
      late: new Set(),
      clockMs: 0,
      clock: { aheadMs: 0, accuracyMs: 0 },
    },
  );
  return diagnose(clusterOf({ pve2: { upgrade, ...(bootNeeds && { bootNeeds }), ...more } }));
}

test("an unfinished upgrade is reported with the guests that may be off", () => {
  const turn = { node: "pve3", moving: [], mayCostQuorum: false, reboot: { bootId: "a", running: ["301"] } };
  expect(findingsWith({ upgrade: JSON.stringify(turn) })).toMatchObject([
    { level: "danger", what: "the upgrade of pve3 is not finished; guest 301 may still be stopped" },
  ]);
  expect(findingsWith({ upgrade: JSON.stringify({ ...turn, node: "removed" }) })).toEqual([]);
});

const CONF = "/etc/pve/nodes/pve2/qemu-server/100.conf";
const CARD = `${CONF}:net0: virtio=BC:24:11:00:01:00,bridge=vmbr0\n`;
const GUEST = {
  guestCards: `${CONF}:name: box\n${CARD}`,
  neighbours: '[{"dst": "192.168.7.1", "lladdr": "bc:24:11:00:01:00"}]',
};
const ROUTER = { ...GUEST, routes: '[{"gateway": "192.168.7.1"}]' };

test.each([
  ["gateway", ROUTER],
  ["DNS server", { ...GUEST, resolver: "nameserver 192.168.7.1\n" }],
  ["control server", { ...GUEST, controlAddresses: "192.168.7.1     STREAM hs.example.org\n" }],
])("a %s that is the node's own guest is a danger", (role, answers) => {
  expect(findingsWith(answers)).toMatchObject([
    {
      id: "router-guest",
      level: "danger",
      what: expect.stringContaining(`${role} 192.168.7.1 is guest 100 (box)`),
    },
  ]);
});

test("a guest named headscale counts only if the control server is self-hosted", () => {
  const count = (ControlURL: string) =>
    findingsWith({ guestCards: `${CONF}:name: headscale\n`, prefs: JSON.stringify({ ControlURL }) }).length;
  expect([count("https://hs.example.org"), count("https://controlplane.tailscale.com")]).toEqual([1, 0]);
});

test("a second DNS server elsewhere, or a card that only a snapshot has, is no danger", () => {
  expect(findingsWith({ ...GUEST, resolver: "nameserver 192.168.7.1\nnameserver 192.0.2.53\n" })).toEqual([]);
  expect(findingsWith({ ...ROUTER, guestCards: `${CONF}:[before]\n${CARD}` })).toEqual([]);
});

test("a router guest is only advice where the site has quorum over its LAN", () => {
  const noted = "100.64.0.1 192.168.7.11 pve1\n100.64.0.2 192.168.7.12 pve2\n";
  expect(findingsWith(ROUTER, { lanFallback: { lan: undefined, noted } })).toMatchObject([
    { level: "advice" },
  ]);
});

test("an unreachable control server is a danger, except right after a boot", () => {
  const tailnet = parseStatus('{"Version": "1.98.0", "BackendState": "Running", "Self": {"Online": false}}');
  expect(findingsWith({}, { tailnet })).toMatchObject([{ id: "control-server", members: ["pve2"] }]);
  expect(findingsWith({}, { tailnet, upMs: 20_000 })).toEqual([]);
});
