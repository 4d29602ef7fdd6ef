/** `tailmox replicate --now` */

import { expect, test } from "bun:test";
import { runOtherJob } from "../../sim/programs/replication.ts";
import { simulate } from "../../sim/simulator.ts";
import { limitUplinks } from "../../sim/uplink.ts";
import { layoutOf, manyFiles, Owner, onBoth, onThin, onThreeSites, PHOTOS } from "../directories/owner.ts";
import { failing } from "../failover/on-simulator.ts";

const replicas = ["pve2"];

function has({ sim }: Owner, node: string, [write = ""]: readonly string[]): boolean {
  return [...sim.node(node).volumes.values()].some(({ data }) => data.includes(write));
}

onBoth("the replica and the mirror have the latest writes when the command ends", async (owner) => {
  await owner.withPhotos();
  const write = owner.sim.write("100");
  owner.writeIn("100", { "2026/new.jpg": "new" });
  expect(await owner.type("replicate --now 100 --dry-run")).toMatch(
    /1\. sync guest 100 to pve2 2\. update the mirror/,
  );
  expect(has(owner, "pve2", write)).toBe(false);

  expect(await owner.type("replicate --now 100")).toMatch(/guest 100 to pve2: synced .*: mirrored.* ok *$/);
  expect([has(owner, "pve2", write), owner.mirrored()]).toEqual([true, owner.files()]);
});

onThin("a pass that had already begun does not count", async (owner) => {
  await owner.withPhotos();
  limitUplinks(owner.sim, 8);
  owner.put(PHOTOS, { "film.mp4": "film" }, 300e6);
  await owner.type(`replicate ${PHOTOS}`);
  await owner.sim.wait(30_000);
  owner.writeIn("100", { "2026/new.jpg": "new" });
  expect(await owner.type("replicate --now 100")).not.toContain("ERROR");
  expect(owner.mirrored()).toEqual(owner.files());
});

onThin("it never accepts the loss of a directory's files", async (owner) => {
  await owner.withPhotos();
  owner.put(PHOTOS, manyFiles(30));
  await owner.later();
  const before = owner.files();
  owner.put(PHOTOS, { 2025: null, 2026: null, scans: null });
  for (const _ of ["finds the loss", "knows of it"])
    expect(await owner.type("replicate --now 100")).toMatch(/ERROR E_DIRECTORY: .* emptied it on purpose/);
  await owner.later();
  expect(owner.mirrored()).toEqual(before);
});

onBoth("a disabled job is not run, and is an error that does not stop the other guests", async (owner) => {
  const { sim } = owner;
  for (const id of ["100", "101"]) await sim.addGuest(id, { replicas });
  await sim.run("pve1", ({ replication }) => replication.setEnabled(["100-0", "100-thin0"], false));
  const writes = [sim.write("100"), sim.write("101")];
  expect(await owner.type("replicate --now --all")).toMatch(/ERROR E_COPY_IN_THE_WAY: guest 100 .* disabled/);
  expect(writes.map((write) => has(owner, "pve2", write))).toEqual([false, true]);
});

onBoth("after a failover, nothing is sent to the node with the unreplicated changes", async (owner) => {
  await owner.sim.addGuest("100", { replicas });
  await owner.failOver();
  expect(await owner.type("replicate --now 100")).toContain("ERROR E_MEMBER_UNREACHED: pve1 is unreachable");
  const write = owner.sim.write("100");
  await owner.sim.boot("pve1");
  expect(await owner.type("replicate --now 100")).toContain("ERROR E_COPY_IN_THE_WAY");
  expect(has(owner, "pve1", write)).toBe(false);
});

onBoth("a run that fails is an error with its reason", async (owner) => {
  const { sim } = owner;
  await sim.addGuest("100", { replicas });
  sim.write("100");
  failing(sim, /^pve1: .*(quiesce\.pl|pvesr run)/);
  expect(await owner.type("replicate --now 100")).toMatch(/ERROR E_COPY_FAILED: .*it broke/);
});

onThreeSites("a node limits it to that replica, and a guest without a job is refused", async (owner) => {
  await owner.sim.addGuest("100", { replicas: ["pve2", "pve3"] });
  await owner.sim.addGuest("101");
  const write = owner.sim.write("100");
  expect(await owner.type("replicate --now 100 101")).toContain("guest 101 has no replication job");
  expect(await owner.type("replicate --now 999")).toContain("there is no guest 999");
  await owner.type("replicate 100 pve3 --now");
  expect([has(owner, "pve2", write), has(owner, "pve3", write)]).toEqual([false, true]);
});

function onZfs(title: string, story: (owner: Owner) => Promise<void>): void {
  test(title, () => simulate(layoutOf("zfs"), (sim) => story(new Owner(sim))));
}

onZfs("it waits while Proxmox runs another job", async (owner) => {
  await owner.sim.addGuest("100", { replicas });
  const write = owner.sim.write("100");
  runOtherJob(owner.sim.node("pve1"), 600_000);
  expect(await owner.type("replicate --now 100")).not.toContain("ERROR");
  expect(has(owner, "pve2", write)).toBe(true);
});

onZfs("a job that tailmox holds back is not run", async (owner) => {
  await owner.sim.addGuest("100", { replicas });
  await owner.sim.run("pve1", ({ here, replication }) =>
    replication.postpone(here, { guest: "100", target: "pve2" }, owner.sim.clock.now() + 3_600_000),
  );
  const write = owner.sim.write("100");
  expect(await owner.type("replicate --now 100")).toContain("tailmox holds its job back");
  expect(has(owner, "pve2", write)).toBe(false);
});
