/** A VM mounts a directory by the name of its mapping, so it has to find its files under that name on every node. */

import { expect } from "bun:test";
import { DIRECTORY_MAPPINGS } from "../../sim/guest-directories.ts";
import { HARDWARE } from "../../sim/programs/node-facts.ts";
import { ALBUM, type Owner, onBoth, onThin, onThreeSites, PHOTOS } from "./owner.ts";

const TAG = "photos";
const MAPPING = `${TAG}\n\tdescription From the camera\n\tmap node=pve1,path=${PHOTOS}\n`;
const AWAY = { ...ALBUM, "away.jpg": "away" };

async function withVms(owner: Owner, ids = ["100"], mappings = MAPPING, replicas = ["pve2"]): Promise<void> {
  owner.home.trees.mountDisk("/mnt/disk");
  owner.put(PHOTOS, ALBUM);
  owner.home.write(DIRECTORY_MAPPINGS, mappings);
  for (const node of owner.sim.nodes) node.write(HARDWARE, "has virtiofsd\n");
  for (const id of ids)
    await owner.addContainer(id, "", { kind: "vm", config: `virtiofs0: ${TAG},cache=auto\n`, replicas });
  await owner.switchOn();
}

async function failOverAndWrite(owner: Owner, options?: string): Promise<void> {
  expect(await owner.failOver(options)).not.toContain("ERROR");
  expect(owner.seenBy("100", TAG)).toEqual(ALBUM);
  owner.writeIn("100", { "away.jpg": "away" }, TAG);
}

async function expectFailback(owner: Owner): Promise<void> {
  expect(await owner.type("failback")).toContain("Back on pve1");
  expect([owner.sim.runningOn("100"), owner.seenBy("100", TAG)]).toEqual([["pve1"], AWAY]);
}

onBoth("two VMs share their directory at the other site, and the mapping ends as it began", async (owner) => {
  await withVms(owner, ["100", "101"]);
  await failOverAndWrite(owner, "100");
  await owner.type("failover pve1 101");
  expect(owner.seenBy("101", TAG)).toEqual(AWAY);
  await owner.bootHome();
  await owner.later();
  expect([...owner.home.volumes.keys()].filter((name) => name.includes("tailmox-dir"))).toEqual([]);
  await expectFailback(owner);
  await owner.later();
  expect(owner.volumes.filter((name) => name.includes("live"))).toEqual([]);
  expect(owner.home.read(DIRECTORY_MAPPINGS)).toBe(MAPPING);
});

onThin("the files come home although home's /etc/pve has won the merge", async (owner) => {
  await withVms(owner);
  await failOverAndWrite(owner);
  owner.home.db.version += 100_000;
  await owner.bootHome();
  await owner.later();
  await expectFailback(owner);
});

onThin("a discarded clone leaves the mapping, and no later failover starts on it", async (owner) => {
  await withVms(owner);
  owner.sim.write("100");
  await failOverAndWrite(owner);
  await owner.bootHome();
  await owner.type("failback --undo");
  expect(owner.seenBy("100", TAG)).toEqual(ALBUM);
  owner.sim.write("100");
  await failOverAndWrite(owner);
  await owner.bootHome();
  await owner.type("failback --undo");
  await owner.later();
  expect([owner.home.read(DIRECTORY_MAPPINGS), owner.versions(PHOTOS, "live-").length]).toEqual([MAPPING, 2]);
});

onThin("a VM does not start at home on old files without a question", async (owner) => {
  await withVms(owner);
  await failOverAndWrite(owner);
  await owner.bootHome();
  await owner.later(7);
  await owner.sim.crash("pve2");
  expect(await owner.type("failover pve2 --all", "pve1")).toContain(`the latest files in ${PHOTOS}`);
  expect(owner.sim.runningOn("100")).toEqual([]);
});

onThin("an entry of the owner is never replaced", async (owner) => {
  const mappings = `${MAPPING}\tmap node=pve2,path=/mnt/unplugged\n`;
  await withVms(owner, ["100"], mappings);
  expect(await owner.failOver()).toContain("pve2 has no /mnt/unplugged");
  expect([owner.sim.runningOn("100"), owner.away.read(DIRECTORY_MAPPINGS)]).toEqual([[], mappings]);
});

onThreeSites("the files come home after two failovers in a row", async (owner) => {
  await withVms(owner, ["100"], MAPPING, ["pve2", "pve3"]);
  await failOverAndWrite(owner);
  await owner.bootHome();
  await owner.later();
  await owner.sim.crash("pve2");
  await owner.type("failover pve2 --all", "pve3");
  expect([owner.sim.runningOn("100"), owner.seenBy("100", TAG)]).toEqual([["pve3"], AWAY]);
  await owner.sim.boot("pve2");
  await owner.later();
  await expectFailback(owner);
});
