import { expect, test } from "bun:test";
import { planStarts, readSurvey } from "../../../src/failover/plan/place.ts";
import { linesOf } from "../../../src/host/plan.ts";
import { planMigrations } from "../../../src/migrate/migrate.ts";
import { findMigrations } from "../../../src/migrate/plan.ts";
import { readSetup } from "../../../src/pve/guests/guest.ts";
import { HARDWARE } from "../../sim/programs/node-facts.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import { migrate, requestOf, scenario } from "../migrate/simulated.ts";
import { replicate } from "../replication/simulated.ts";

/* Every plan says as much about a guest as the list of `tailmox replicate` does. */

/** Only pve1 has the GPU, and no node has the serial device. */
async function addMediaServer(sim: Simulator, replicas: readonly string[]): Promise<void> {
  const config = ["ttyACM0", "dri", "nvidia0"]
    .map((name) => `lxc.mount.entry: /dev/${name} dev/${name} none bind,optional\n`)
    .join("");
  for (const path of ["/dev/dri/card0", "/dev/nvidia0"]) sim.node("pve1").write(path, "");
  await sim.addGuest("100", { kind: "ct", replicas, config });
}

const devicesIn = (lines: readonly string[]) => [...(lines.join(" ").match(/\/dev\/\w+/g) ?? [])];

test.each([
  ["now", ["pve2"]],
  ["after a long initial sync", []],
])("the plan to migrate a container %s names the optional devices that it loses", (_, replicas) =>
  simulate({}, async (sim) => {
    await addMediaServer(sim, replicas);
    const request = requestOf({ limitMbit: 1e-6 });
    const { losses, later } = await sim.run("pve3", async (cluster) =>
      planMigrations(cluster, (await findMigrations(cluster, request)).migrations, request),
    );
    expect(later).toHaveLength(1 - replicas.length);
    expect(devicesIn(linesOf(losses))).toEqual(["/dev/dri", "/dev/nvidia0"]);
  }),
);

test("the plan to replicate a container names the optional devices that it would lose", () =>
  simulate({}, async (sim) => {
    await addMediaServer(sim, ["pve3"]);
    await sim.run("pve3", replicate({ dryRun: true }));
    expect(sim.output.join()).not.toContain("unreachable");
    expect(devicesIn(sim.output)).toEqual(["/dev/dri", "/dev/nvidia0"]);
  }));

test("a failover cannot ask the failed node, and names every optional device that the target lacks", () =>
  simulate({}, async (sim) => {
    await addMediaServer(sim, ["pve2"]);
    await sim.crash("pve1");
    const { placed } = await sim.run("pve2", async (cluster) => {
      const guests = [await readSetup(await cluster.config(), "100")];
      const survey = await readSurvey(cluster, [cluster.here], guests);
      return planStarts(cluster, [cluster.here], survey, guests, { acceptRisks: [], yes: true });
    });
    expect(devicesIn(placed.flatMap(({ remarks }) => remarks))).toEqual([
      "/dev/ttyACM0",
      "/dev/dri",
      "/dev/nvidia0",
    ]);
  }));

scenario("a VM does not migrate to a node of another architecture", {}, async (sim) => {
  sim.node("pve2").write(HARDWARE, "arch aarch64");
  expect(await migrate(sim).catch((error: unknown) => error)).toMatchObject({
    likely: "it is built for x86_64, but pve2 is aarch64",
  });
});
