/** The hourly pass, and what must never replace the last good version. */

import { expect } from "bun:test";
import { MIRRORS_STATE, MIRRORS_UNIT } from "../../../src/state/records/mirrors.ts";
import { fillOfPool, setPoolSize } from "../../sim/churn.ts";
import { TORN } from "../../sim/programs/directory-copies.ts";
import { pausedGuests } from "../../sim/programs/guests.ts";
import { quiesceUnits } from "../../sim/programs/quiesce.ts";
import { stopUnit } from "../../sim/programs/systemd.ts";
import { limitUplinks } from "../../sim/uplink.ts";
import { ALBUM, manyFiles, onBoth, onThin, PHOTO_BYTES, PHOTOS } from "./owner.ts";

onBoth("each hour sends the changes, and makes a version only if there are any", async (owner) => {
  await owner.withPhotos();
  owner.writeIn("100", { "2026/new.jpg": "new", "2025/snow.jpg": null });
  await owner.settle();
  expect(owner.mirrored()).toEqual(ALBUM);

  expect(await owner.sentDuring(() => owner.later())).toBe(PHOTO_BYTES);
  expect(owner.versions().map(({ files }) => files)).toEqual([ALBUM, owner.files()]);

  owner.sim.log.length = 0;
  expect(await owner.sentDuring(() => owner.later())).toBe(0);
  expect([owner.versions().length, owner.sim.logged(/directory\.sh|mount-mirror/)]).toEqual([2, []]);
  expect(owner.away.trees.mounts.size).toBe(0);
  expect(await owner.type("doctor --space")).toMatch(/with its points \(2\d MB in .*Each size is what/);
});

onBoth("a folder that has moved is not sent again, and takes no more space", async (owner) => {
  await owner.withPhotos();
  owner.put(PHOTOS, { "films/wedding.mp4": "wedding" }, 50e9);
  await owner.later();
  const fill = fillOfPool(owner.sim, "pve2");
  owner.home.trees.edit(PHOTOS, (editor) => editor.move("photos/films", "photos/old/films"));

  expect(await owner.sentDuring(() => owner.later())).toBe(0);
  expect(owner.mirrored()).toEqual({ ...ALBUM, "old/films/wedding.mp4": "wedding" });
  expect(fillOfPool(owner.sim, "pve2")).toBeCloseTo(fill, 4);
});

onThin("a file that only looks like a moved one arrives with its own content", async (owner) => {
  await owner.withPhotos();
  const { modified = "" } = owner.home.trees.inodeAt(`${PHOTOS}/2026/cake.jpg`) ?? {};
  owner.put(PHOTOS, { "2026/cake.jpg": null, "2027/cake.jpg": "another cake" });
  owner.home.trees.edit(`${PHOTOS}/2027/cake.jpg`, (editor, path) => editor.setModified(path, modified));
  await owner.later();
  expect(owner.versions().map(({ files }) => files)).toEqual([ALBUM, owner.files()]);
});

onBoth("a database that two guests keep writing arrives as it was at one instant", async (owner) => {
  await owner.withPhotos(["100", "101"]);
  const writers = [owner.keepWriting("100"), owner.keepWriting("101")];
  await owner.later();
  for (const writer of writers) writer.stop();

  const { name = "", files = {} } = owner.versions().at(-1) ?? {};
  expect(name).toMatch(/^v2-[\d-]+$/);
  expect(files["db/main.db"]).toStartWith("commit");
  expect(files["db/main.db-wal"]).toBe(files["db/main.db"]);
  expect([...owner.home.remember(pausedGuests)]).toEqual([]);
});

onThin("a pass waits for the restore point that has locked the writing guest", async (owner) => {
  await owner.withPhotos(["100", "101"]);
  const [writer, units] = [owner.keepWriting("100"), owner.home.remember(quiesceUnits)];
  units.set("tailmox-snapshot-100", "tailmox is taking the restore point auto-20260105-0100");
  owner.sim.log.length = 0;
  const pass = owner.later();
  while (owner.sim.logged(/still-100|pause guest 100/).length === 0) await owner.sim.wait(1_000);
  await owner.sim.wait(2_000);
  expect([...owner.home.remember(pausedGuests)]).toEqual([]);
  units.delete("tailmox-snapshot-100");
  await pass;
  writer.stop();

  expect(owner.versions().at(-1)?.name).toMatch(/^v2-[\d-]+$/);
});

onThin("an inner directory gets a mirror of its own only after a second torn pass", async (owner) => {
  const inner = `${PHOTOS}/2025`;
  await owner.withPhotos();
  await owner.addContainer("101", inner);
  const writer = owner.keepWriting();
  await owner.later();
  expect([owner.record()?.obstacle?.code, owner.mirrored(inner)]).toEqual(["busy", undefined]);
  await owner.later();
  writer.stop();
  expect(owner.mirrored(inner)).toEqual(owner.files(inner));
});

onBoth(
  "a writer on the host gives a torn version, which is reported, and which no failover uses",
  async (owner) => {
    await owner.withPhotos();
    const writer = owner.keepWriting();
    await owner.later();
    expect(owner.versions().at(-1)).toMatchObject({
      name: expect.stringMatching(/torn$/),
      files: { "db/main.db": TORN },
    });
    expect(await owner.type("restore 100")).toContain("busy files may be damaged");
    await owner.later(7);
    expect(await owner.type("doctor")).toContain(
      '"db/main.db" and "db/main.db-wal" changed during every attempt',
    );
    expect(await owner.type("status")).toContain(
      `without the latest files in ${PHOTOS} until the mirror is updated`,
    );
    writer.stop();

    expect(await owner.failOver()).toContain("--accept-risk missing-data");
    await owner.type("failover pve1 --all --accept-risk missing-data");
    expect(owner.seenBy("100")).toEqual(ALBUM);
  },
);

onBoth("an unmounted disk replaces nothing, and the finding ends once it is mounted again", async (owner) => {
  await owner.withPhotos();
  const { trees } = owner.home;
  const { source } = trees.locate(PHOTOS).mount;
  trees.mounts.delete("/mnt/disk");
  await owner.later();
  await owner.settle();
  expect(await owner.type("doctor")).toMatch(/photos on pve1 is not mirrored.*Fix: mount its disk on pve1/);

  // Somebody has made the directory, and the guest has written into it.
  owner.put(PHOTOS, { "index.db": "empty" });
  await owner.later();
  await owner.settle();
  expect(await owner.type("doctor")).toContain("is not mirrored");
  expect(owner.versions().map(({ files }) => files)).toEqual([ALBUM]);

  trees.mounts.set("/mnt/disk", { path: "/mnt/disk", source });
  await owner.later();
  await owner.settle();
  expect(await owner.type("doctor")).not.toContain("is not mirrored");
  expect(owner.mirrored()).toEqual(ALBUM);
});

onThin("files that were moved to the root file system on purpose are mirrored on request", async (owner) => {
  await owner.withPhotos();
  owner.home.trees.mounts.delete("/mnt/disk");
  owner.put(PHOTOS, { "moved.jpg": "moved" });
  await owner.later();
  await owner.settle();
  expect(await owner.type("doctor")).toContain(`on purpose: tailmox replicate ${PHOTOS}`);

  expect(await owner.type(`replicate ${PHOTOS}`)).toContain("Its last version is kept for 8 days");
  await owner.settle();
  owner.writeIn("100", { "next.jpg": "next" });
  await owner.later();
  owner.writeIn("100", { "last.jpg": "last" });
  await owner.later();
  await owner.settle();
  expect([owner.versions()[0]?.files, owner.mirrored()]).toEqual([ALBUM, owner.files()]);
  expect(await owner.type("doctor")).not.toContain(PHOTOS);
});

onBoth("an emptied directory replaces nothing, and both pieces of advice work", async (owner) => {
  await owner.withPhotos();
  owner.put(PHOTOS, manyFiles(30));
  await owner.later();
  const before = owner.files();
  owner.put(PHOTOS, { 2025: null, 2026: null, scans: null });
  await owner.later();
  await owner.settle();
  expect(owner.mirrored()).toEqual(before);
  const [, look = "", accept = ""] =
    /files: tailmox (.*?)\. If you have emptied it on purpose: tailmox (\S+ \S+)/.exec(
      await owner.type("doctor"),
    ) ?? [];

  const folder = /in: (\S+)/.exec(await owner.type(look))?.[1];
  expect(owner.files(folder, owner.away)).toEqual(before);
  expect(await owner.type(accept)).not.toContain("is not mirrored");
  await owner.settle();
  await owner.settle();
  expect(owner.mirrored()).toEqual({});
  expect(await owner.type("doctor")).not.toContain(PHOTOS);
});

onBoth(
  "the version from before an encryption stays for 8 days, even without restore points",
  async (owner) => {
    await owner.withPhotos();
    owner.put(PHOTOS, manyFiles(30));
    await owner.later();
    const good = owner.files();
    owner.put(PHOTOS, manyFiles(30, "encrypted"));
    await owner.later();
    await owner.settle();
    expect(await owner.type("doctor")).toContain("it may be ransomware");
    expect(await owner.type(`restore ${PHOTOS}`)).toContain("from before an unusual change");

    const isKept = () => owner.versions().some(({ files }) => Bun.deepEquals(files, good));
    for (const hours of [1, 1, 72, 96]) {
      owner.put(PHOTOS, { "ransom.txt": `pay within ${hours} hours` });
      await owner.later(hours);
      expect(isKept()).toBe(true);
    }
    await owner.later(24);
    expect(isKept()).toBe(false);
  },
);

onThin("a second disaster on the same day does not cost the version from before the first", async (owner) => {
  await owner.withPhotos();
  owner.put(PHOTOS, manyFiles(30));
  await owner.later();
  const good = owner.files();
  for (const content of ["encrypted", "encrypted twice", "encrypted again", "and again"]) {
    owner.put(PHOTOS, manyFiles(30, content));
    await owner.later();
  }
  expect(owner.versions().map(({ files }) => files)).toContainEqual(good);
});

onThin(
  "a pass that is killed before its version does not make the next one overlook an encryption",
  async (owner) => {
    await owner.withPhotos();
    owner.put(PHOTOS, manyFiles(30));
    await owner.later();
    const good = owner.files();
    owner.put(PHOTOS, manyFiles(30, "encrypted"));
    let isBroken = true;
    owner.sim.interceptors.push((line) =>
      isBroken && /lvcreate.*tailmox-dir/.test(line) ? { exitCode: 5 } : undefined,
    );
    await owner.later();
    isBroken = false;
    for (const note of ["one", "two", "three", "four"]) {
      owner.put(PHOTOS, { "ransom.txt": note });
      await owner.later();
    }
    expect(owner.versions().map(({ files }) => files)).toContainEqual(good);
  },
);

onBoth("the smallest directories go first, and 4 TB of films cost the photos nothing", async (owner) => {
  setPoolSize(owner.away, 500e9);
  const sizes = { "/a/films": 4e12, "/b/music": 300e9, "/c/photos": 200e9, "/d/papers": 1e9 };
  for (const [at, [path, bytes]] of Object.entries(sizes).entries()) {
    owner.put(path, { file: path }, bytes);
    await owner.addContainer(`${100 + at}`, path);
  }
  await owner.switchOn();
  await owner.settle();
  expect(Object.keys(sizes).filter((path) => owner.mirrored(path))).toEqual(["/c/photos", "/d/papers"]);
  const status = await owner.type("status");
  expect(status).toContain("2 of 4 guests are protected");
  expect(status).toMatch(/\/a\/films on pve1 is not mirrored to pve2: pve2 lacks 3\.\d TB/);

  await owner.type("replicate --leave-out /a/films");
  setPoolSize(owner.away, 1000e9);
  await owner.type("replicate /b/music");
  await owner.settle();
  await owner.settle();
  expect(owner.mirrored("/b/music")).toEqual({ file: "/b/music" });
  expect(await owner.type("status")).toContain("All 4 guests are protected");
});

onBoth("a directory that outgrows the pool keeps its last version, and the others go on", async (owner) => {
  setPoolSize(owner.away, 500e9);
  owner.put("/films", { one: "one" }, 100e9);
  await owner.addContainer("101", "/films");
  await owner.withPhotos();
  owner.put("/films", { two: "two" }, 4e12);
  owner.put(PHOTOS, { "new.jpg": "new" });
  await owner.later();
  expect([owner.mirrored("/films"), owner.mirrored()]).toEqual([{ one: "one" }, owner.files()]);
  expect(owner.record("/films")?.obstacle?.code).toBe("no-room");
});

onBoth(
  "a directory inside another one is sent once, and its guests still share it after a failover",
  async (owner) => {
    owner.home.trees.mountDisk("/mnt/disk");
    owner.put(PHOTOS, ALBUM);
    await owner.addContainer("100", PHOTOS);
    await owner.addContainer("101", `${PHOTOS}/2026`);
    expect(await owner.sentDuring(() => owner.switchOn())).toBe(3 * PHOTO_BYTES);
    expect(await owner.type("status")).toContain("Both guests are protected");

    await owner.failOver();
    owner.writeIn("101", { "away.jpg": "away" });
    expect(owner.seenBy("100")).toEqual({ ...ALBUM, "2026/away.jpg": "away" });
    await owner.bootHome();
    await owner.type("failback");
    expect(owner.seenBy("101")).toEqual({ "cake.jpg": "cake", "away.jpg": "away" });
  },
);

onThin("photos inside a directory that does not fit get a mirror of their own", async (owner) => {
  owner.put("/mnt/disk/films", { film: "film" }, 4e12);
  owner.put(PHOTOS, ALBUM);
  await owner.addContainer("100", "/mnt/disk");
  await owner.addContainer("101", PHOTOS);
  await owner.switchOn();
  expect([owner.mirrored("/mnt/disk"), owner.mirrored()]).toEqual([undefined, ALBUM]);
});

onBoth("a directory can be left out, taken back and removed, and a new one is picked up", async (owner) => {
  await owner.withPhotos();
  await owner.type(`replicate --leave-out ${PHOTOS}`);
  owner.writeIn("100", { "new.jpg": "new" });
  await owner.later();
  expect(owner.mirrored()).toEqual(ALBUM);
  expect(await owner.type("replicate")).toContain(`without ${PHOTOS}`);

  await owner.type(`replicate --leave-out ${PHOTOS} --remove`);
  await owner.settle();
  expect(owner.mirrored()).toEqual(owner.files());

  await owner.type(`restore ${PHOTOS} --mount`);
  await owner.type(`replicate --remove ${PHOTOS}`);
  owner.put("/srv/papers", { "tax.pdf": "tax" });
  await owner.addContainer("101", "/srv/papers");
  await owner.later();
  expect([owner.versions(), owner.record(), owner.volumes.length]).toEqual([[], undefined, 2]);
  expect(owner.mirrored("/srv/papers")).toEqual({ "tax.pdf": "tax" });
  expect(await owner.type("replicate /mnt/typo")).toContain("tailmox knows no directory /mnt/typo");
});

onBoth("the record can be lost, and no file is sent again", async (owner) => {
  await owner.withPhotos();
  owner.home.write(MIRRORS_STATE.path, undefined);
  expect(await owner.sentDuring(() => owner.settle())).toBe(0);
  expect([owner.record()?.last?.version, owner.mirrored()]).toEqual([owner.versions().at(-1)?.name, ALBUM]);

  owner.home.write(MIRRORS_STATE.path, undefined);
  await owner.failOver();
  expect(owner.seenBy("100")).toEqual(ALBUM);
  await owner.bootHome();
  owner.writeIn("100", { "away.jpg": "away" });
  await owner.type("failback");
  expect(owner.files()).toEqual({ ...ALBUM, "away.jpg": "away" });
});

onBoth("a guest is protected only while its mirror is current", async (owner) => {
  owner.put(PHOTOS, ALBUM);
  await owner.addContainer("100", PHOTOS);
  await owner.settle();
  expect(await owner.type("status")).toContain(`would start without ${PHOTOS}`);
  await owner.switchOn();
  await owner.later(24);
  expect(await owner.type("status")).toMatch(/^(?:The|1 of 1) guests? is protected/);

  await owner.type("config set replicate-directories off");
  await owner.later(7);
  expect(await owner.type("status")).toMatch(
    /without the latest files in .*Fix: tailmox config set replicate-directories on/,
  );
});

onThin("a bind mount that is added later raises no alert once it has a mirror", async (owner) => {
  await owner.withPhotos();
  owner.put("/srv/papers", { "tax.pdf": "tax" });
  const path = "/etc/pve/nodes/pve1/lxc/100.conf";
  owner.home.write(path, `mp1: /srv/papers,mp=/papers,replicate=0\n${owner.home.read(path)}`);
  await owner.later();
  await owner.settle();
  expect(await owner.type("doctor")).not.toContain("/srv/papers");
});

onThin("a first copy that takes days pauses for the photos", async (owner) => {
  await owner.withPhotos();
  await owner.later();
  owner.put("/films", manyFiles(4), 100e9);
  await owner.addContainer("101", "/films");
  limitUplinks(owner.sim, 20);
  await owner.sim.applySettings();
  owner.writeIn("100", { "new.jpg": "new" });
  await owner.sim.wait(60_000);
  owner.sim.clock.leap(10);
  await owner.sim.wait(60_000);
  await owner.type(`replicate ${PHOTOS}`);
  await owner.sim.wait(120_000);
  expect([owner.mirrored(), owner.mirrored("/films")]).toEqual([owner.files(), undefined]);
  expect(owner.sim.logged(/directory.sh send/).at(-1)).toContain("/films");
});

onThin(
  "a directory inside one whose disk is unmounted gets no mirror of the empty mount point",
  async (owner) => {
    await owner.withPhotos();
    await owner.addContainer("101", `${PHOTOS}/2026`);
    await owner.later();
    owner.home.trees.mounts.delete("/mnt/disk");
    owner.put(`${PHOTOS}/2026`, {});
    await owner.later();
    await owner.later();
    await owner.failOver();
    expect(owner.seenBy("101")).toEqual({ "cake.jpg": "cake" });
  },
);

onThin("a request does not accept an unmounted disk of which its plan has not warned", async (owner) => {
  await owner.withPhotos();
  owner.home.trees.mounts.delete("/mnt/disk");
  owner.put(PHOTOS, { lock: "" });
  expect(await owner.type(`replicate ${PHOTOS}`)).not.toContain("!!");
  await owner.settle();
  expect(owner.mirrored()).toEqual(ALBUM);
});

onThin("an update that never ends is reported after six hours", async (owner) => {
  await owner.withPhotos();
  owner.put(PHOTOS, { "2026/new.jpg": "new" });
  owner.sim.onChange.push((line) => {
    if (line.includes("/mnt/tailmox-directories/")) stopUnit(owner.home, MIRRORS_UNIT);
  });
  await owner.later();
  expect(await owner.type("doctor")).not.toContain("has not ended");
  await owner.later(7);
  expect(await owner.type("doctor")).toContain(`the update of the mirror of ${PHOTOS} on pve2 has not ended`);
});
