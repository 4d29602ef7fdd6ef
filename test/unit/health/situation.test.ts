import { expect, test } from "bun:test";
import type { InspectedNode } from "../../../src/cluster/inspection/inspected.ts";
import { lossTimes } from "../../../src/cluster/unrest.ts";
import { diagnose } from "../../../src/health/diagnose.ts";
import { fixOf } from "../../../src/health/situation/answer.ts";
import { assessSituation } from "../../../src/health/situation/situation.ts";
import { clusterOf, OFF, tailnet, votes } from "./cluster-of.ts";

const NOW = Date.parse("2027-01-05T12:00:00Z");

/** pve3 has failed, and the guests could not be read. */
function situationWith(remaining: Partial<InspectedNode>) {
  const seen = { quorum: votes([1, 2]), ...remaining };
  const facts = clusterOf({ pve1: seen, pve2: seen, pve3: OFF });
  return assessSituation(facts, diagnose(facts), undefined, NOW).situation;
}

const withPeer = (peer: object) => ({
  tailnet: tailnet(1, {}, { Peer: { 3: { TailscaleIPs: ["100.64.0.3"], ...peer } } }),
});

test("guests that could not be read are not taken for none", () => {
  expect(situationWith({})).toMatchObject({
    notes: ["The guests could not be read."],
    next: { command: "tailmox failover pve3" },
  });
});

test("the outage began when corosync says, or else when the tailnet last saw the node", () => {
  const seen = withPeer({ Online: false, LastSeen: "2027-01-05T09:00:00Z" });
  expect(situationWith(seen).headline).toBe("pve3 has been unreachable for 3 h.");
  const lostAtMs = new Map([[3, NOW - 360_000]]);
  expect(situationWith({ ...seen, lostAtMs }).headline).toBe("pve3 has been unreachable for 6 min.");
});

test("a failover is also advised while the tailnet lists the node as online, because it waits by itself", () => {
  expect(situationWith(withPeer({ Online: true })).next?.command).toBe("tailmox failover pve3");
});

test("no failover is advised while corosync still counts the node, because it would refuse", () => {
  const links: InspectedNode["links"] = new Map([
    [3, { connected: false, rttMs: 20, bestRttMs: 20, downs: 1, dataMtu: 1000 }],
  ]);
  expect(situationWith({ quorum: votes([1, 2, 3]), links })).toMatchObject({
    phase: "outage",
    next: { command: "tailmox status" },
  });
});

test.each([
  ["from its link, if the node left soon after", ["100 host: 3 link: 0 is down", "115 Members left: 3"], 100],
  ["from the membership, after an earlier flap", ["100 host: 3 link: 0 is down", "900 Members left: 3"], 900],
  ["as over when it has joined", ["115 Members left: 3", "200 Members joined: 3"], undefined],
  [
    "as unknown after a restart of corosync",
    ["115 Members left: 3", "200 Engine 3.1 starting up"],
    undefined,
  ],
])("corosync's log dates the loss of a node %s", (_, lines, atS) => {
  const log = lines.map((line) => line.replace(" ", ".0 ")).join("\n");
  expect(lossTimes(log).get(3)).toBe(atS && atS * 1000);
});

test.each([
  ["on pve1: tailmox doctor --fix", "tailmox doctor --fix"],
  ["on pve2: tailmox doctor --fix", null],
  ["run on a node other than pve3: tailmox failover pve3 100", "tailmox failover pve3 100"],
  ["on a node other than pve1: tailmox failover pve1", null],
  ["once the nodes have quorum: tailmox doctor --fix", null],
  ["tailmox up on pve2", null],
  ["tailmox restore VMID --list", null],
])("on pve1, the fix %j has the next command %j", (fix, command) => {
  expect(fixOf({ fix }, clusterOf({}))?.command).toBe(command);
});
