/** Another node fails before the directories have settled after the first outage. */

import { expect } from "bun:test";
import { MIRROR_PREFIX } from "../../../src/storage-tools/mirror-names.ts";
import { DIRECTORY_MAPPINGS } from "../../sim/guest-directories.ts";
import { HARDWARE } from "../../sim/programs/node-facts.ts";
import { STORAGES } from "../../sim/storage-config.ts";
import { ALBUM, type Owner, onBoth, onThin, onThreeSites, PHOTOS } from "./owner.ts";

const AWAY = { ...ALBUM, "2026/away.jpg": "away" };

/** Both guests have failed over, one has added a photo, and home is back. Returns the path of their clone. */
async function afterOutage(owner: Owner): Promise<string> {
  await owner.withPhotos(["100", "101"]);
  for (const id of ["100", "101"]) owner.sim.write(id);
  await owner.failOver();
  owner.writeIn("101", { "2026/away.jpg": "away" });
  await owner.bootHome();
  return owner.placeOf("100").path;
}

onBoth("a failover right after --undo gets a fresh clone, and the discarded one is kept", async (owner) => {
  const discarded = await afterOutage(owner);
  await owner.type("failback --undo");
  await owner.failOver("100");
  owner.writeIn("100", { "2026/again.jpg": "again" });
  await owner.type("failover pve1 101");
  const expected = { ...ALBUM, "2026/again.jpg": "again" };
  expect([owner.seenBy("100"), owner.seenBy("101")]).toEqual([expected, expected]);

  await owner.bootHome();
  await owner.type("failback");
  await owner.later();
  expect([owner.files(), owner.versions(PHOTOS, "live-").map(({ files }) => files)]).toEqual([
    expected,
    [AWAY],
  ]);
  expect(await owner.type("doctor")).toContain(`tailmox replicate --remove ${discarded}`);
});

onThin("--from does not lead back into a discarded clone either", async (owner) => {
  await owner.withPhotos();
  await owner.type("config set restore-points keep-hourly=24");
  await owner.later();
  await owner.later();
  await owner.later(3);
  owner.sim.write("100");
  await owner.failOver();
  owner.writeIn("100", { "2026/away.jpg": "away" });
  await owner.bootHome();
  await owner.type("failback --undo");
  await owner.later();
  expect(await owner.failOver("--all --from 17:00")).not.toContain("ERROR");
  expect(owner.seenBy("100")).toEqual(ALBUM);
});

/** Returns what the failover from pve2 to home prints. */
async function loseStandIn(owner: Owner, options = ""): Promise<string> {
  if (owner.away.isOn) await owner.sim.crash("pve2");
  return owner.type(`failover pve2 --all${options}`, "pve1");
}

/** The directory stays where it is on the disk, and an empty one takes its place. Returns what mounts the disk again. */
function unmountDisk(owner: Owner): () => void {
  const { trees } = owner.home;
  const { mount } = trees.locate(PHOTOS);
  trees.mounts.delete(mount.path);
  owner.put(PHOTOS, {});
  return () => void trees.mounts.set(mount.path, mount);
}

onBoth(
  "if the stand-in is lost, the guests start with the files at home, and its clone is kept",
  async (owner) => {
    const clone = await afterOutage(owner);
    await owner.later(2);
    const plan = await loseStandIn(owner);
    expect([owner.placeOf("100").path, owner.seenBy("101")]).toEqual([PHOTOS, ALBUM]);
    expect(plan).toMatch(
      /on pve1 are from before its failover 2 h \d+ min ago, and the latest ones are only on pve2/,
    );

    await owner.sim.boot("pve2");
    await owner.later();
    await owner.later();
    expect(await owner.type("doctor")).toContain(`tailmox replicate --remove ${clone}`);
    expect(await owner.type("failback")).not.toContain("ERROR");
    await owner.later(240);
    expect(await owner.type("doctor")).toContain(`tailmox replicate --remove ${clone}`);
    expect([owner.seenBy("100"), owner.files(clone, owner.away)]).toEqual([ALBUM, AWAY]);
  },
);

onThin(
  "the failover asks first if the files at home are much older than the guests' disks",
  async (owner) => {
    await afterOutage(owner);
    await owner.later(24);
    expect(await loseStandIn(owner)).toContain("to start it without the latest files in");
    expect(owner.sim.runningOn("100")).toEqual([]);
    await loseStandIn(owner, " --accept-risk missing-data");
    expect(owner.seenBy("100")).toEqual(ALBUM);
  },
);

onThin("it also asks if a failback has replaced only some of the files at home", async (owner) => {
  await afterOutage(owner);
  owner.writeIn("100", { "2025/beach.jpg": "cropped", "2025/snow.jpg": "cropped" });
  await owner.later();
  const stop = owner.sim.clock.every(50, () => {
    if (owner.away.isOn && Object.values(owner.files()).includes("cropped")) owner.away.crash();
  });
  await owner.type("failback", "pve1");
  stop();
  await owner.sim.wait(60_000);
  expect(await loseStandIn(owner)).toContain("an interrupted failback has replaced some of them");
  expect(owner.sim.runningOn("100")).toEqual([]);
});

onThin("the guests do not get the mount point of a disk that home has not mounted", async (owner) => {
  await afterOutage(owner);
  await owner.later();
  const mountAgain = unmountDisk(owner);
  owner.put(PHOTOS, { "stray.jpg": "stray" });
  expect(await loseStandIn(owner)).toContain(`the latest files of ${PHOTOS} are only on pve2`);
  await loseStandIn(owner, " --accept-risk missing-data");
  expect(owner.seenBy("100")).toEqual({});
  mountAgain();
  await owner.type("failback", "pve1");
  expect(owner.seenBy("100")).toEqual(ALBUM);
});

onBoth("a volume, a mount entry and a mapping at home are given back too", async (owner) => {
  const tank = "zfspool: tank\n\tpool tank\n\tcontent rootdir\n\tnodes pve1\n";
  owner.home.write(STORAGES, `${owner.home.read(STORAGES)}\n${tank}`);
  owner.home.write(DIRECTORY_MAPPINGS, `photos\n\tmap node=pve1,path=${PHOTOS}\n`);
  for (const node of owner.sim.nodes) node.write(HARDWARE, "has virtiofsd\n");
  owner.put(PHOTOS, ALBUM);
  await owner.addContainer("100", "", {
    config: "mp0: tank:subvol-100-disk-1,mp=/data,replicate=0,size=100G\n",
  });
  await owner.addContainer("101", "", {
    config: `lxc.mount.entry: ${PHOTOS} data none bind,create=dir 0 0\n`,
  });
  await owner.addContainer("102", "", { kind: "vm", config: "virtiofs0: photos,cache=auto\n" });
  owner.writeIn("100", ALBUM);
  const seen = () => [owner.seenBy("100"), owner.seenBy("101"), owner.seenBy("102", "photos")];
  const before = seen();
  await owner.switchOn();
  await owner.failOver();
  for (const id of ["100", "101"]) owner.writeIn(id, { "2026/away.jpg": "away" });
  await owner.bootHome();
  await owner.later();
  expect(await loseStandIn(owner)).not.toContain("ERROR");
  expect(seen()).toEqual(before);
});

/** The guests have failed over to pve2 and then to pve3, and all nodes are back. */
async function afterTwoOutages(owner: Owner): Promise<void> {
  await owner.withPhotos(["100", "101"], { replicas: ["pve2", "pve3"] });
  await owner.failOver();
  owner.writeIn("101", { "2026/away.jpg": "away" });
  await owner.bootHome();
  await owner.later();
  await owner.sim.crash("pve2");
  await owner.type("failover pve2 --all", "pve3");
  await owner.sim.boot("pve2");
  await owner.later();
}

onThreeSites("the failback from a third node waits for the disk at home too", async (owner) => {
  await afterTwoOutages(owner);
  const mountAgain = unmountDisk(owner);
  expect(await owner.type("failback")).toContain("nothing is mounted on /mnt/disk on pve1");
  expect([owner.sim.runningOn("100"), owner.files()]).toEqual([["pve3"], {}]);
  mountAgain();
  await owner.type("failback");
  expect([owner.sim.runningOn("100"), owner.files()]).toEqual([["pve1"], AWAY]);
});

onThreeSites("the advice of doctor deletes the clones that two failovers have left", async (owner) => {
  await afterTwoOutages(owner);
  await owner.type("failback");
  await owner.later();
  const adviceIn = (text: string) =>
    /replicate --remove \/mnt\/tailmox-directories\/\S+/.exec(text)?.[0] ?? "";
  const first = adviceIn(await owner.type("doctor --space"));
  const second = adviceIn(await owner.type("doctor --space", "pve3"));
  expect(adviceIn(await owner.type(first))).toBe(second);
  await owner.type(second);
  expect(await owner.type(first)).toContain("To delete them too, run this command again");
  expect(owner.versions(PHOTOS, "live-")).toHaveLength(1);
  expect(await owner.type(first)).not.toContain("again");
  const onThird = [...owner.sim.node("pve3").volumes.keys()].filter((name) => name.includes(MIRROR_PREFIX));
  expect([owner.versions(PHOTOS, "live-"), onThird, owner.files()]).toEqual([[], [], AWAY]);
});
