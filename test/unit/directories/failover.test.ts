/** Guests start at the other site with their directories. */

import { expect } from "bun:test";
import { configOn } from "../../sim/programs/guests.ts";
import { STORAGES } from "../../sim/storage-config.ts";
import { passNight } from "../setup/home-story.ts";
import { ALBUM, type Owner, onBoth, onThin, PHOTOS } from "./owner.ts";

onBoth(
  "a failover copies nothing, and the guests share their files again, also after a reboot",
  async (owner) => {
    await owner.withPhotos(["100", "101"]);
    expect(await owner.sentDuring(() => owner.failOver())).toBe(0);
    owner.writeIn("100", { "away.jpg": "away" });
    expect([owner.seenBy("101"), owner.mirrored()]).toEqual([{ ...ALBUM, "away.jpg": "away" }, ALBUM]);

    await owner.sim.wait(60_000);
    await owner.sim.crash("pve2");
    await owner.sim.boot("pve2");
    await owner.sim.wait(120_000);
    expect(owner.seenBy("101")).toEqual({ ...ALBUM, "away.jpg": "away" });
  },
);

onBoth(
  "a guest does not start on the empty mount point of its clone, which the timer mounts again",
  async (owner) => {
    await owner.withPhotos();
    await owner.failOver();
    await owner.sim.wait(60_000);
    await owner.sim.crash("pve2");
    owner.away.write("/etc/fstab", "");
    await owner.sim.boot("pve2");
    await owner.sim.wait(120_000);
    expect(owner.sim.runningOn("100")).toEqual([]);
    await owner.settle();
    await owner.sim.exec(owner.away, owner.away.system, ["pct", "start", "100"]);
    expect(owner.seenBy("100")).toEqual(ALBUM);
  },
);

onBoth("a guest that fails over later joins the clone of the first", async (owner) => {
  await owner.withPhotos(["100", "101"]);
  await owner.failOver("100");
  owner.writeIn("100", { "away.jpg": "away" });
  await owner.type("failover pve1 101");
  expect(owner.seenBy("101")).toEqual({ ...ALBUM, "away.jpg": "away" });
});

onBoth("--from takes the directory back to that time too", async (owner) => {
  await owner.withPhotos(["100", "101"]);
  await owner.type("config set restore-points keep-hourly=24");
  await owner.later();
  await owner.later();
  await owner.later(3);
  owner.writeIn("100", { "2025/snow.jpg": "encrypted" });
  await owner.later();
  await owner.failOver("--all --from 17:00");
  expect([owner.seenBy("100"), owner.placeOf("100").path]).toEqual([ALBUM, owner.placeOf("101").path]);

  await owner.bootHome();
  await owner.type("failback");
  expect(owner.seenBy("100")).toMatchObject(ALBUM);
});

onBoth("a test failover writes to a clone of its own, and leaves nothing behind", async (owner) => {
  await owner.withPhotos();
  const volumes = owner.volumes;
  const seen: unknown[] = [];
  owner.sim.interceptors.push((line) => {
    const id = /^pve2: pct exec (\d+)/.exec(line)?.[1];
    if (id === undefined || seen.length > 0) return undefined;
    seen.push(owner.seenBy(id));
    owner.writeIn(id, { "test.jpg": "test" });
    return undefined;
  });
  expect(await owner.type("failover pve1 --test")).toContain("1 of 1 guest started");
  expect([seen, owner.volumes, owner.mirrored(), owner.files()]).toEqual([[ALBUM], volumes, ALBUM, ALBUM]);
});

/** Fails guest 100 over and back, and expects its files and its configuration at home. */
async function expectRoundTrip(owner: Owner, inside: string, settings: RegExp): Promise<void> {
  const linesAtHome = () => configOn(owner.home, "100").text.match(settings);
  const [before, lines] = [owner.seenBy("100", inside), linesAtHome()];
  await owner.switchOn();
  expect(await owner.failOver()).not.toContain("ERROR");
  expect(owner.seenBy("100", inside)).toEqual(before);
  owner.writeIn("100", { "away.jpg": "away" }, inside);
  await owner.bootHome();
  expect(await owner.type("failback --rate 100mbit")).toContain("Back on pve1");
  expect([owner.sim.runningOn("100"), linesAtHome()]).toEqual([["pve1"], lines]);
  expect(owner.seenBy("100", inside)).toEqual({ ...before, "away.jpg": "away" });
  await owner.later();
  expect(owner.volumes.filter((name) => name.includes("live"))).toEqual([]);
}

onBoth("a directory in lxc.mount.entry comes along, also with a space in its name", async (owner) => {
  owner.put("/mnt/my photos", ALBUM);
  const config =
    "lxc.mount.entry: /dev/net/tun dev/net/tun none bind,create=file\n" +
    "lxc.mount.entry: /mnt/my\\040photos data none bind,optional,create=dir 0 0\n";
  await owner.addContainer("100", "", { config });
  await expectRoundTrip(owner, "/data", /^lxc.*/gm);
});

onThin("the warning about a left-out mount entry does not name the mirrored one", async (owner) => {
  const entry = (name: string) => `lxc.mount.entry: /mnt/${name} ${name} none bind,create=dir 0 0\n`;
  for (const name of ["photos", "films"]) owner.put(`/mnt/${name}`, ALBUM);
  await owner.addContainer("100", "", { config: entry("photos") + entry("films") });
  await owner.switchOn();
  await owner.type("replicate --remove /mnt/films");
  const said = await owner.failOver();
  expect(said).toContain("without /mnt/films, because only pve1 has /mnt/films");
  expect(said).not.toContain("/mnt/photos belongs");
});

onBoth("a container's volume on a ZFS pool that only home has comes along", async (owner) => {
  const tank = "zfspool: tank\n\tpool tank\n\tcontent rootdir\n\tnodes pve1\n";
  owner.home.write(STORAGES, `${owner.home.read(STORAGES)}\n${tank}`);
  await owner.addContainer("100", "", {
    config: "mp0: tank:subvol-100-disk-1,mp=/data,replicate=0,size=100G\n",
  });
  owner.writeIn("100", ALBUM);
  await expectRoundTrip(owner, "/data", /^mp0.*/gm);
});

onThin("a guest that has backups and no replica starts with its directory too", async (owner) => {
  owner.home.fileSystems.set("/mnt/hdd", { totalBytes: 1e12, otherBytes: 0 });
  const hdd = "dir: hdd\n\tpath /mnt/hdd\n\tcontent rootdir\n\tnodes pve1\n";
  const local = "dir: local\n\tpath /var/lib/vz\n\tcontent iso,vztmpl,backup\n";
  owner.home.write(STORAGES, `${owner.home.read(STORAGES)}\n${local}\n${hdd}`);
  owner.put(PHOTOS, ALBUM);
  await owner.addContainer("100", PHOTOS, { disks: ["hdd"], replicas: [] });
  await owner.type("config set backup-copies on");
  await passNight(owner.sim);
  await expectRoundTrip(owner, "/data", /^mp0.*/gm);
});
