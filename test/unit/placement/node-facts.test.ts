import { expect, test } from "bun:test";
import { cpus, machine } from "node:os";
import { readClusterFacts } from "../../../src/cluster/guests/cluster-facts.ts";
import { placeGuests } from "../../../src/placement/assess.ts";
import { formatAdjustments } from "../../../src/placement/assessment.ts";
import { NODE_PROBES, parseNodeFacts, readNodeFacts } from "../../../src/placement/node-facts.ts";
import { simulate } from "../../sim/simulator.ts";

test("the facts of simulated nodes are enough to place their guests", () =>
  simulate({ nodes: 3 }, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve3"], config: "usb0: host=1a86:7523\n" });
    await sim.addGuest("101", { disks: ["shared"] });
    await sim.addGuest("102");
    const { placed, left } = await sim.run("pve2", async (cluster) => {
      const guests = await cluster.guests.list("pve1");
      const nodes = ["pve2", "pve3"].map(async (name) => readNodeFacts(await cluster.node(name), guests));
      return placeGuests(await readClusterFacts(cluster.here), guests, await Promise.all(nodes));
    });
    expect(
      placed.map((one) => [one.node, one.source.kind, formatAdjustments(one.adjustments), ...one.unknowns]),
    ).toEqual([
      ["pve3", "replica", "without usb0"],
      ["pve2", "shared", ""],
    ]);
    expect(left.map(({ why }) => why)).toEqual(["pve2 has no replica of local-zfs:vm-102-disk-0"]);
  }));

test("the hardware probe describes this machine", () => {
  const { stdout, exitCode } = Bun.spawnSync([...NODE_PROBES.nodeHardware.argv]);
  const { hardware } = parseNodeFacts(
    "here",
    new Map([["nodeHardware", { exitCode: exitCode ?? -1, stdout: String(stdout) }]]),
  );
  expect(hardware).toMatchObject({ cpus: cpus().length, arch: machine() });
  expect(hardware?.freeBytes).toBeGreaterThan(0);
  expect(hardware?.bridges.has("lo")).toBe(false);
});
