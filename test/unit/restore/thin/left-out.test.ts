import { expect } from "bun:test";
import { basename } from "node:path/posix";
import { readFailovers } from "../../../../src/state/records/failover-file.ts";
import { leftoversOn } from "../../../sim/histories/thin-invariants.ts";
import { failOverFrom } from "../../migrate/failed-over.ts";
import { migrate } from "../../migrate/simulated.ts";
import { destroy } from "../deleted-guests.ts";
import { byHand, dataOf, restoring } from "../with-points.ts";
import { addHistory, it, nameOfKind } from "./history.ts";

it("saved data keeps the disk whose slot a failover has left out", async (sim) => {
  const { point, now } = await addHistory(sim);
  await sim.run("pve1", restoring(point));
  const saved = await nameOfKind(sim, "saved");
  await byHand(sim, "delsnapshot", "100", "one");
  await migrate(sim);
  const disk = /^scsi1: (.*)/m.exec(
    sim.node("pve2").read("/etc/pve/nodes/pve2/qemu-server/100.conf") ?? "",
  )?.[1];
  await byHand(sim, "set", "100", "--scsi1", `${disk},replicate=0`);
  await sim.runJob("100-thin0");
  await failOverFrom(sim, "pve2", "pve1");
  expect(dataOf(sim)).toHaveLength(1);
  await sim.run("pve1", restoring(saved));
  expect(dataOf(sim)).toEqual(now.slice(0, 1));
  expect(leftoversOn(sim.node("pve1"))).toEqual([]);
  const places = sim.whereIs(now[1]?.at(-1));
  const listed = (await sim.run("pve1", ({ here }) => readFailovers(here))).flatMap(({ savedDisks }) =>
    savedDisks.map(({ dataset }) => basename(dataset)),
  );
  expect(places.filter((place) => listed.some((name) => place.includes(name)))).not.toBeEmpty();
});

it("a deleted guest gets back a point of which its replica had only some disks", async (sim) => {
  const { point, atPoint } = await addHistory(sim);
  await byHand(sim, "delsnapshot", "100", "one");
  await byHand(sim, "set", "100", "--scsi1", "local-lvm:vm-100-disk-1,size=1G,replicate=0");
  await sim.runJob("100-thin0");
  await destroy(sim);
  await sim.wait(120_000);
  const acceptRisks = ["missing-data"];
  await sim.run("pve2", restoring(undefined, { acceptRisks }));
  expect(leftoversOn(sim.node("pve2"))).toEqual([]);
  await sim.run("pve2", restoring(point, { acceptRisks }));
  expect(dataOf(sim)).toEqual(atPoint.slice(0, 1));
});
