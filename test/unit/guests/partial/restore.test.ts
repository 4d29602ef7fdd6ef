import { expect } from "bun:test";
import { readAllVersions } from "../../../../src/versions/list.ts";
import type { Simulator } from "../../../sim/simulator.ts";
import { lvsOn } from "../../../sim/thin-pools.ts";
import { failback } from "../../failover/failback/simulated.ts";
import { DAY_MS, skip, timer } from "../../restore/scheduled/on-simulator.ts";
import { dataOf, restoring } from "../../restore/with-points.ts";
import { loseHome, returnHome } from "../../setup/home-story.ts";
import { belongingsOf, homeWith, it, textOf } from "./home.ts";

const HOME = homeWith();

async function newest(sim: Simulator, guest: string, kind = "scheduled"): Promise<string> {
  const { points } = await sim.run("pve2", (cluster) => readAllVersions(cluster, [guest]));
  return points.find((one) => one.kind === kind)?.name ?? `no point of ${guest}`;
}

it("a restore takes the system disk back, and leaves all other data alone", HOME, async (story) => {
  const { sim, guests } = story;
  await timer(sim);
  const atPoint = guests.map(({ id }) => dataOf(sim, id)[0]);
  for (const kind of ["scheduled", "saved"]) {
    for (const { id } of guests) sim.write(id);
    const before = belongingsOf(story);
    for (const { id } of guests) await sim.run("pve1", restoring(await newest(sim, id, kind), { guest: id }));
    expect(belongingsOf(story)).toEqual(before);
    if (kind === "scheduled") expect(guests.map(({ id }) => dataOf(sim, id)[0])).toEqual(atPoint);
  }
  expect(sim.output.join("\n")).toMatch(/mp0 \(barn:subvol-101-disk-0\) is not part of the point, and keeps/);
  expect(sim.nodes.flatMap(lvsOn).filter((name) => /_vm-105-disk-1|^ssd\/(?!vm)/.test(name))).toEqual([]);

  await sim.run("pve1", restoring(await newest(sim, "101"), { guest: "101", as: "900" }));
  expect([sim.runningOn("900"), /barn/.test(textOf(sim, "900"))]).toEqual([["pve1"], false]);
});

it("a restore neither attaches a disk during a failover, nor detaches it afterwards", HOME, async (story) => {
  const { sim, guests } = story;
  await timer(sim);
  await sim.wait(1_000_000);
  const before = belongingsOf(story);
  await loseHome(story);
  await returnHome(story);
  const restoreAll = async () => {
    for (const { id } of guests) await sim.run("pve2", restoring(await newest(sim, id), { guest: id }));
  };
  await restoreAll();
  // A mount point has the clone of its mirror, or a placeholder.
  expect(guests.map(({ id }) => textOf(sim, id)).join("")).not.toMatch(
    /^mp\d: (?!\/mnt\/tailmox-directories\/)|scsi[1-3]/m,
  );
  skip(sim, DAY_MS);
  await timer(sim, "pve2");
  await sim.run("pve2", failback());
  await restoreAll();
  // A point has the devices of its time, like any other setting.
  const disksIn = (texts: readonly string[]) => texts.join("").match(/^(?:mp|scsi|efidisk|unused)\d.*/gm);
  expect(disksIn(belongingsOf(story).configs)).toEqual(disksIn(before.configs));
  expect(belongingsOf(story).volumes).toEqual(before.volumes);
});
