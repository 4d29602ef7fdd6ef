/** The files that guests have written at the other site come home, and home loses nothing. */

import { expect } from "bun:test";
import { SET_ASIDE } from "../../../src/storage-tools/rsync/directories.ts";
import { freezeServices } from "../../sim/programs/ha.ts";
import { ALBUM, type Files, type Owner, onBoth, onThin, onThreeSites, PHOTO_BYTES, PHOTOS } from "./owner.ts";

const AWAY = { ...ALBUM, "2026/away.jpg": "away" };

/** Both guests have failed over, one has added a photo, and home is back. */
async function afterOutage(owner: Owner, unsent: Record<string, string | null> = {}): Promise<void> {
  await owner.withPhotos(["100", "101"]);
  owner.put(PHOTOS, unsent);
  for (const id of ["100", "101"]) owner.sim.write(id);
  await owner.failOver();
  owner.writeIn("101", { "2026/away.jpg": "away" });
  await owner.bootHome();
}

/** The files at home, without the time in the names of those that are set aside. */
function atHome(owner: Owner): Files {
  const name = (path: string) => path.replace(new RegExp(`^${SET_ASIDE}/[^/]+`), "aside");
  return Object.fromEntries(Object.entries(owner.files()).map(([path, content]) => [name(path), content]));
}

const places = ({ sim }: Owner) => ["100", "101"].map((id) => sim.runningOn(id).join());
const pct = ({ sim }: Owner, on: string, ...args: string[]) =>
  sim.exec(sim.node(on), sim.node(on).system, ["pct", ...args]);

onBoth("only the changes come home, and the clone goes once the mirror has them", async (owner) => {
  await afterOutage(owner);
  owner.writeIn("100", { "2025/snow.jpg": null, "2025/beach.jpg": "cropped", "2027/a/b.jpg": "deep" });
  const expected = owner.seenBy("100");
  expect(await owner.sentDuring(() => owner.type("failback"))).toBe(3 * PHOTO_BYTES);
  expect([places(owner), owner.seenBy("100"), owner.seenBy("101")]).toEqual([
    ["pve1", "pve1"],
    expected,
    expected,
  ]);
  expect(owner.home.list(PHOTOS)).not.toContain(SET_ASIDE);

  expect(await owner.sentDuring(() => owner.later())).toBeLessThanOrEqual(PHOTO_BYTES);
  expect([owner.mirrored(), owner.versions(PHOTOS, "live-"), owner.away.read("/etc/fstab")]).toEqual([
    expected,
    [],
    "",
  ]);
  expect(await owner.type("status")).toContain("Both guests are protected");
});

onThin("while the guests are away, nothing advises to do without their files", async (owner) => {
  await afterOutage(owner);
  await owner.later();
  for (const command of ["status", "doctor", "replicate"])
    expect(await owner.type(command)).not.toContain("--leave-out");
});

onBoth("files that home had not sent stay, or are set aside where the guests have worked", async (owner) => {
  await afterOutage(owner, {
    "2026/unsent.jpg": "unsent",
    "2026/cake.jpg": "edited",
    "papers/tax.pdf": "tax",
  });
  expect(await owner.type("failback")).toContain("2 files that only pve1 had are set aside");
  expect(atHome(owner)).toEqual({
    ...{ ...AWAY, "papers/tax.pdf": "tax" },
    ...{ "aside/2026/unsent.jpg": "unsent", "aside/2026/cake.jpg": "edited" },
  });
});

onBoth(
  "a database that is written until the shutdown comes home whole, without the log of home",
  async (owner) => {
    await afterOutage(owner, { "db/main.db": "old", "db/main.db-journal": "old" });
    const writer = owner.keepWriting("101");
    owner.sim.interceptors.push((line) => void (line.includes("pve1: pct start") && writer.stop()));
    await owner.type("failback");
    expect(atHome(owner)).toEqual({
      ...{ ...AWAY, "db/main.db": writer.last(), "db/main.db-wal": writer.last() },
      ...{ "aside/db/main.db": "old", "aside/db/main.db-journal": "old" },
    });
  },
);

onBoth("a replaced disk gets all files once the owner has followed the advice", async (owner) => {
  await afterOutage(owner);
  owner.home.trees.mounts.delete("/mnt/disk");
  owner.home.trees.mountDisk("/mnt/disk");
  expect(await owner.type("failback")).toContain("create the empty directory to get all files");
  owner.put(PHOTOS, {});
  await owner.type("failback");
  expect([places(owner), atHome(owner)]).toEqual([["pve1", "pve1"], AWAY]);
});

onThin("a disk that is too small is refused before any guest stops", async (owner) => {
  await afterOutage(owner);
  owner.home.trees.mounts.delete("/mnt/disk");
  owner.home.trees.mountDisk("/mnt/disk").totalBytes = PHOTO_BYTES;
  owner.put(PHOTOS, {});
  expect(await owner.type("failback")).toContain(`${PHOTOS} on pve1 lacks 15 MB`);
  expect(places(owner)).toEqual(["pve2", "pve2"]);
});

onBoth("nothing is written into the mount point of an unmounted disk", async (owner) => {
  await afterOutage(owner);
  const { trees } = owner.home;
  const { mount } = trees.locate(PHOTOS);
  trees.mounts.delete(mount.path);
  owner.put(PHOTOS, {});
  expect(await owner.type("failback")).toContain("nothing is mounted on /mnt/disk on pve1");
  expect([places(owner), atHome(owner)]).toEqual([["pve2", "pve2"], {}]);

  trees.mounts.set(mount.path, mount);
  await owner.type("failback");
  expect([places(owner), atHome(owner)]).toEqual([["pve1", "pve1"], AWAY]);
});

onBoth("the work of a guest that has stayed at home is kept", async (owner) => {
  await owner.withPhotos(["100", "101"]);
  await owner.failOver("100");
  owner.writeIn("100", { "2026/away.jpg": "away" });
  await owner.bootHome();
  owner.writeIn("101", { "2025/snow.jpg": "edited", "2025/beach.jpg": null, "2026/home.jpg": "home" });
  await owner.later();
  expect(await owner.type("failback")).toContain("is also used by guest 101 on pve1");
  expect(atHome(owner)).toEqual({
    ...{ "2025/snow.jpg": "edited", "2026/cake.jpg": "cake", "2026/away.jpg": "away" },
    "2026/home.jpg": "home",
  });
});

onBoth("one of two running guests cannot take their directory home", async (owner) => {
  await afterOutage(owner);
  expect(await owner.type("failback pve1 100")).toContain(`it shares ${PHOTOS} with guest 101`);
  expect([places(owner), atHome(owner)]).toEqual([["pve2", "pve2"], ALBUM]);
});

onBoth("a stopped guest may follow later, and undoes nothing that has happened at home", async (owner) => {
  await afterOutage(owner);
  await pct(owner, "pve2", "stop", "101");
  await owner.type("failback pve1 100");
  owner.writeIn("100", { "2026/cake.jpg": "edited", "2026/later.jpg": "later", "2025/snow.jpg": null });
  const expected = owner.files();
  await owner.later();
  expect(owner.versions(PHOTOS, "live-")).toHaveLength(1);

  await owner.type("failback");
  await pct(owner, "pve1", "start", "101");
  expect([owner.seenBy("101"), owner.mirrored()]).toEqual([expected, expected]);
  // Nothing has changed at home since the last pass.
  await owner.later();
  await owner.settle();
  expect(owner.versions(PHOTOS, "live-")).toEqual([]);
});

onThin("a directory that has not changed needs no transfer", async (owner) => {
  await owner.withPhotos(["100", "101"]);
  await owner.failOver();
  await owner.bootHome();
  expect(await owner.sentDuring(() => owner.type("failback"))).toBe(0);
  expect([places(owner), atHome(owner)]).toEqual([["pve1", "pve1"], ALBUM]);
});

onBoth("guests under HA fail over and back with their directory", async (owner) => {
  await owner.withPhotos(["100", "101"], { ha: true });
  freezeServices(owner.home);
  await owner.failOver();
  await owner.sim.wait(60_000);
  owner.writeIn("101", { "2026/away.jpg": "away" });
  await owner.bootHome();
  await owner.type("failback");
  await owner.sim.wait(60_000);
  expect([places(owner), owner.seenBy("100")]).toEqual([["pve1", "pve1"], AWAY]);
});

onBoth("--undo leaves home untouched, and keeps the clone until the owner deletes it", async (owner) => {
  await afterOutage(owner, { "2026/unsent.jpg": "unsent" });
  const [before, { path }] = [owner.files(), owner.placeOf("100")];
  expect(await owner.type(`replicate --remove ${path}`)).toContain("is in use");
  expect(await owner.type(`replicate --remove ${PHOTOS}`)).toContain("fail back first");
  expect(await owner.type("failback --undo")).toContain(path);
  expect([places(owner), owner.seenBy("100")]).toEqual([["pve1", "pve1"], before]);

  await owner.later();
  await owner.later(240);
  expect([owner.mirrored(), owner.files(path, owner.away)]).toEqual([before, AWAY]);
  for (const command of ["doctor", "doctor --space"])
    expect(await owner.type(command)).toContain(`tailmox replicate --remove ${path}`);
  await owner.type(`replicate --remove ${path}`);
  await owner.settle();
  expect(owner.versions(PHOTOS, "live-")).toEqual([]);
  expect(await owner.type("doctor")).not.toContain(path);
});

onBoth("a second outage right after the failback starts from the files that came home", async (owner) => {
  await afterOutage(owner);
  await owner.type("failback");
  await owner.failOver();
  expect(owner.seenBy("100")).toEqual(AWAY);
  owner.writeIn("100", { "2026/again.jpg": "again" });
  await owner.bootHome();
  await owner.type("failback");
  expect(atHome(owner)).toEqual({ ...AWAY, "2026/again.jpg": "again" });
});

onThreeSites("the files outlast the stand-in too, and come home from a third node", async (owner) => {
  await owner.withPhotos(["100", "101"], { replicas: ["pve2", "pve3"] });
  await owner.failOver();
  owner.writeIn("101", { "2026/away.jpg": "away" });
  const first = owner.placeOf("100").path;
  await owner.bootHome();
  await owner.later();
  await owner.sim.crash("pve2");
  await owner.type("failover pve2 --all", "pve3");
  expect([places(owner), owner.seenBy("100")]).toEqual([["pve3", "pve3"], AWAY]);
  owner.writeIn("101", { "2025/third.jpg": "third" });
  const second = owner.placeOf("100").path;
  await owner.sim.boot("pve2");
  await owner.later();
  await owner.type("failback");
  await owner.later();
  const expected = { ...AWAY, "2025/third.jpg": "third" };
  expect([places(owner), atHome(owner), owner.mirrored()]).toEqual([["pve1", "pve1"], expected, expected]);

  for (const path of [second, first, first])
    expect(await owner.type(`replicate --remove ${path}`)).not.toContain("ERROR");
  expect(
    [...owner.sim.node("pve3").volumes.keys(), ...owner.volumes].filter((name) =>
      /tailmox-dir|live/.test(name),
    ),
  ).toEqual([]);
});

onThin("an unsent log is set aside together with its database", async (owner) => {
  await owner.withPhotos(["100", "101"]);
  owner.writeIn("100", { "db/main.db": "mirrored" });
  await owner.later();
  owner.writeIn("100", { "db/main.db-wal": "unsent" });
  await owner.failOver();
  owner.writeIn("100", { "db/main.db": "away" });
  await owner.bootHome();
  await owner.type("failback");
  const aside = { "aside/db/main.db": "mirrored", "aside/db/main.db-wal": "unsent" };
  expect(atHome(owner)).toEqual({ ...ALBUM, "db/main.db": "away", ...aside });
});

onThin(
  "home's unsent log is set aside together with its database, although that was mirrored",
  async (owner) => {
    await owner.withPhotos();
    owner.put(PHOTOS, { "db/main.db": "checkpoint 1" });
    await owner.later();
    owner.put(PHOTOS, { "db/main.db-wal": "unsent" });
    await owner.failOver();
    owner.writeIn("100", { "db/main.db": "checkpoint 2" });
    await owner.bootHome();
    expect(await owner.type("failback")).toContain("1 file that only pve1 had");
    const aside = Object.entries(owner.files()).filter(([path]) => path.startsWith(".tailmox-set-aside/"));
    expect(aside.map(([, content]) => content).sort()).toEqual(["checkpoint 1", "unsent"]);
  },
);

onBoth("a folder that only home has stays, also with a guest that is using it", async (owner) => {
  await owner.withPhotos(["100", "101"]);
  await owner.failOver("100");
  owner.writeIn("100", { "2025/snow.jpg": null, "2026": null, "away.jpg": "away" });
  await owner.bootHome();
  const own = { "2025/[raw]/a.dng": "raw", "papers/2026/tax.pdf": "tax" };
  owner.writeIn("101", own);
  expect(await owner.type("failback")).not.toContain("set aside in");
  expect(atHome(owner)).toEqual({ "2025/beach.jpg": "beach", "away.jpg": "away", ...own });
});

onThin("a file that only home has stays in a folder that merely gains files", async (owner) => {
  await afterOutage(owner, { "2026/unsent.jpg": "unsent" });
  await owner.type("failback");
  expect(atHome(owner)).toEqual({ ...AWAY, "2026/unsent.jpg": "unsent" });
});

onThin("home's log never stays beside a database of the clone, even if that is unchanged", async (owner) => {
  await owner.withPhotos();
  owner.put(PHOTOS, { "db/main.db": "mirrored" });
  await owner.later();
  owner.put(PHOTOS, { "db/main.db-journal": "unsent" });
  await owner.failOver();
  owner.writeIn("100", { "db/main.db-wal": "away" });
  await owner.bootHome();
  await owner.type("failback");
  const database = { "db/main.db": "mirrored", "db/main.db-wal": "away" };
  expect(atHome(owner)).toEqual({ ...ALBUM, ...database, "aside/db/main.db-journal": "unsent" });
});

onThin(
  "a log with a name of its own goes aside although an interrupted run has replaced the rest",
  async (owner) => {
    await afterOutage(owner, { "db/CURRENT": "home", "db/7.log": "home" });
    owner.writeIn("100", { "db/CURRENT": "away", "z/last.jpg": "last", "z/least.jpg": "least" });
    const stop = owner.sim.clock.every(50, () => {
      if (owner.home.isOn && owner.files()["db/CURRENT"] === "away") owner.home.crash();
    });
    await owner.type("failback");
    stop();
    await owner.bootHome();
    expect(owner.files()).toMatchObject({ "db/CURRENT": "away", "db/7.log": "home" });
    await owner.type("failback");
    expect(
      Object.keys(atHome(owner))
        .filter((path) => path.includes("db/"))
        .sort(),
    ).toEqual(["aside/db/7.log", "aside/db/CURRENT", "db/CURRENT"]);
  },
);

onThin("what a guest deletes between the two transfers does not pass for home's own", async (owner) => {
  await afterOutage(owner);
  owner.writeIn("100", { "upload/part.jpg": "part", "part.jpg": "part" });
  const stop = owner.sim.clock.every(50, () => {
    if (!owner.files()["upload/part.jpg"] || !owner.files()["part.jpg"]) return;
    owner.writeIn("100", { upload: null, "part.jpg": null });
    stop();
  });
  await owner.type("failback");
  expect(atHome(owner)).toEqual(AWAY);
});
