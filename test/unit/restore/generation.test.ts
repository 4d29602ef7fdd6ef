import { expect, test } from "bun:test";
import { withNewGeneration } from "../../../src/pve/guests/generation.ts";
import { readSetup } from "../../../src/pve/guests/guest.ts";
import { formatRollback } from "../../../src/versions/outdated.ts";
import { failover } from "../failover/on-simulator.ts";
import { addHistory, byHand, configOf, it, restoring } from "./with-points.ts";

const GUEST = { config: "vmgenid: 0f1e2d3c-4b5a-4978-8695-a4b3c2d1e0f9\n" };

it("a clone, a restore, its reversal and a failover each get a new generation ID", async (sim) => {
  await addHistory(sim, GUEST);
  const ids = new Set<string | undefined>();
  const note = (id = "100") => ids.add(configOf(sim, id).settings.get("vmgenid"));
  note();
  await sim.run("pve1", restoring("one", { as: "900" }));
  note("900");
  const { saved } = await sim.run("pve1", restoring("two"));
  note();
  await sim.run("pve1", restoring(saved));
  note();
  await sim.crash("pve1");
  await sim.run("pve2", failover({ guests: ["100"] }));
  note();
  expect([...ids]).toEqual(Array(5).fill(expect.stringMatching(/^\w{8}(?:-\w{4}){3}-\w{12}$/)));
  const guest = await sim.run("pve2", async (cluster) => readSetup(await cluster.config(), "100"));
  expect(formatRollback(guest, 0, [])).toEqual([]);
});

it("so does a deleted guest that comes back", async (sim) => {
  await addHistory(sim, GUEST);
  await byHand(sim, "stop", "100");
  await byHand(sim, "destroy", "100", "--purge");
  await sim.run("pve2", restoring(undefined));
  expect(GUEST.config).not.toContain(configOf(sim).settings.get("vmgenid") ?? "");
});

test.each(["cores: 1\n", "vmgenid: 0\n"])("a guest with %j gets none", (text) => {
  expect(withNewGeneration(text)).toBe(text);
});
