/** What `status` and `replicate` say about a later sync. */

import { expect } from "bun:test";
import { overwrite } from "../../sim/guest-writes.ts";
import { limitUplinks } from "../../sim/uplink.ts";
import { type Owner, onBoth, onThin } from "../directories/owner.ts";
import { failing } from "../failover/on-simulator.ts";

/** Each guest has about 900 MB to send at the next quarter of an hour. */
async function withChanges({ sim }: Owner, mbit: number, ids = ["100"]): Promise<void> {
  for (const id of ids) await sim.addGuest(id, { replicas: ["pve2"], schedule: "*/15", bytes: 9e9 });
  limitUplinks(sim, mbit);
  for (const id of ids) overwrite(sim, id, 0.1);
  await sim.wait(17 * 60_000);
}

onBoth("a running sync shows its progress, until it has ended", async (owner) => {
  await withChanges(owner, 8);
  const percent = async (command: string) =>
    Number(/ sync to pve2: (\d+) % of [\d.]+ [MG]B/.exec(await owner.type(command))?.[1]);
  const first = await percent("status");
  await owner.sim.wait(3 * 60_000);
  expect((await percent("replicate")) - first).toBeWithin(10, 30);
  await owner.sim.wait(15 * 60_000);
  expect(await owner.type("status")).not.toContain("sync to pve2");
});

onThin("a sync that waits for another says so", async (owner) => {
  await withChanges(owner, 2, ["100", "101", "102"]);
  expect(await owner.type("status")).toMatch(
    /10\d: sync to pve2: [\d.]+ [MG]B, queued behind another transfer/,
  );
});

onBoth("an overdue sync that is still sending is to be waited for", async (owner) => {
  await withChanges(owner, 1);
  await owner.sim.wait(70 * 60_000);
  expect(await owner.type("status")).toMatch(/\[#+\.+\] \d+ % of .*Fix: wait for the sync that is running/);
});

onBoth("a failed sync has its reason and its fix in the list", async (owner) => {
  const { sim } = owner;
  await sim.addGuest("100", { replicas: ["pve2"] });
  await sim.crash("pve2");
  await sim.runJob(owner.home.hasZfsPool ? "100-0" : "100-thin0").catch(() => undefined);
  expect(await owner.type("replicate", "pve1")).toMatch(
    /to pve2 failed: .*(pve2 is offline|exit code 255).* Fix 100: bring pve2 back online/,
  );
});

onThin("the list gives the same fix for a failed sync as status", async (owner) => {
  const { sim } = owner;
  await sim.addGuest("100", { replicas: ["pve2"] });
  sim.write("100");
  failing(sim, /^pve1: .*quiesce\.pl/);
  await sim.runJob("100-thin0").catch(() => undefined);
  const fix = / failed: .*it broke.* Fix 100: (.*)/.exec(await owner.type("replicate"))?.[1]?.trim();
  expect(await owner.type("status")).toContain(`Fix: ${fix}`);
});
