import { expect, test } from "bun:test";
import { simulate } from "../../sim/simulator.ts";
import { replicate } from "./simulated.ts";

test.each([
  ["zfs", "local-zfs"],
  ["thin", "local-lvm"],
] as const)("on %s, the plan that sends a new disk does not speak of an interrupted run", (storage, id) =>
  simulate({ storage }, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2"] });
    await sim.wait(60_000);
    const node = sim.node("pve1");
    await sim.exec(node, node.system, ["qm", "set", "100", "--scsi1", `${id}:1`]);
    await sim.run("pve1", replicate({ dryRun: true }));
    const plan = sim.output.join(" ").replace(/\s+/g, " ");
    expect(plan).toContain("starts on pve2");
    expect(plan).not.toMatch(/different points in time|without scsi1/);
  }),
);
