import { expect, test } from "bun:test";
import { bootIsolated, setStartMode } from "../../sim/isolated-boot.ts";
import { setModuleFit } from "../../sim/programs/no-quorum.ts";
import { addRouter } from "../../sim/programs/routers.ts";
import { reboot } from "../../sim/programs/upgrade.ts";
import { simulate } from "../../sim/simulator.ts";

test.each([true, false])("an isolated boot starts guests only if the module fits: %p", (fits) =>
  simulate({}, async (sim) => {
    const node = sim.node("pve1");
    await sim.addGuest("100", { replicas: ["pve2"] });
    await sim.addGuest("101", { kind: "ct" });
    await setStartMode(sim, "all");
    setModuleFit(node, fits);
    const { image } = node.durable;
    await bootIsolated(sim, "pve1");
    expect([node.running.size, node.db.image]).toEqual([fits ? 2 : 0, image]);
    expect(sim.logged(/NoQuorum \S+ start/)).toHaveLength(fits ? 2 : 0);
    expect(node.read("/etc/pve/.members")).not.toContain("quorate");
    reboot(node);
    expect(sim.logged(/uncleanly/)).toEqual([]);
  }),
);

test.each(["all", "off"] as const)("a node needs its router for quorum; the setting is %s", (mode) =>
  simulate({ sites: [["pve1"], ["pve2"], ["pve3"]] }, async (sim) => {
    await addRouter(sim, "100");
    await setStartMode(sim, mode);
    await sim.crash("pve1");
    await sim.boot("pve1");
    await sim.wait(60_000);
    expect(sim.node("pve1").isQuorate).toBe(mode === "all");
  }),
);

test.each(["all", "off"] as const)("pve-guests gives up when quorum is lost; the setting is %s", (mode) =>
  simulate({}, async (sim) => {
    await sim.addGuest("100", { config: "startup: order=1,up=20\n" });
    await sim.addGuest("101");
    await setStartMode(sim, mode);
    await sim.crash("pve1");
    await sim.boot("pve1");
    await sim.partition("pve1");
    await sim.wait(60_000);
    expect(sim.logged(/gives up/)).toHaveLength(1);
    expect(sim.runningOn("101")).toEqual(mode === "all" ? ["pve1"] : []);
  }),
);
