import { expect } from "bun:test";
import { diagnoseCluster } from "../../../src/health/doctor.ts";
import type { Simulator } from "../../sim/simulator.ts";
import { editConfig, scenario } from "../migrate/simulated.ts";

async function advice(sim: Simulator): Promise<string | undefined> {
  const { findings } = await sim.run("pve3", (cluster) => diagnoseCluster(cluster, 8_000));
  return findings.find(({ id }) => id === "guest-off")?.fix;
}

scenario("doctor's advice starts a guest that a power failure has left locked", {}, async (sim) => {
  const pve1 = sim.node("pve1");
  editConfig(sim, (text) => `lock: migrate\n${text}`);
  await sim.crash("pve1");
  expect(await advice(sim)).toBeUndefined();
  await sim.boot("pve1");
  expect(await advice(sim)).toBeUndefined();
  await sim.wait(180_000);
  for (const command of (await advice(sim))?.match(/qm \w+ 100/g) ?? [])
    await sim.exec(pve1, pve1.system, command.split(" "));
  expect(sim.runningOn("100")).toEqual(["pve1"]);
  expect(await advice(sim)).toBeUndefined();
});

scenario("a guest that does not start at boot may be off", {}, async (sim) => {
  sim.node("pve1").running.delete("100");
  expect(await advice(sim)).toEndWith("qm start 100");
  editConfig(sim, (text) => text.replace("onboot: 1\n", ""));
  expect(await advice(sim)).toBeUndefined();
});
