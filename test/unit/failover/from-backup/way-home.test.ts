import { describe, expect, test } from "bun:test";
import { reasonOf } from "../../../../src/errors.ts";
import {
  AUTO_REPLICATE,
  BACKUP_COPIES,
  REPLICATE_RATE,
  REPLICATE_THIN,
} from "../../../../src/state/settings/keys.ts";
import { writeSettings } from "../../../../src/state/settings/settings.ts";
import { readHome } from "../../../sim/homes.ts";
import { addBackupStorage, backUp } from "../../../sim/programs/backups.ts";
import { COPY_MS } from "../../../sim/programs/disks.ts";
import { killAtEachChange, type Simulator, simulate } from "../../../sim/simulator.ts";
import { STORAGES } from "../../../sim/storage-config.ts";
import { addThinPool } from "../../../sim/thin-pools.ts";
import { largeWrite } from "../../../sim/world.ts";
import { promisesIn } from "../../backups/pair.ts";
import { afterSetup, loseHome, returnHome } from "../../setup/home-story.ts";
import { configOf, said } from "../backed-up.ts";
import { failback } from "../failback/simulated.ts";
import { before, errorOf, failing } from "../on-simulator.ts";
import {
  bootHome,
  bootNas,
  cutPower,
  failOverAll,
  type Homes,
  type Kind,
  lastWrites,
  placesOf,
  TWO_SITES,
  twoHomes,
  volidsOf,
} from "./two-homes.ts";

const THIN = "local-lvm:vm-100-disk-0,size=8G\n";
const SUBVOL = "local-zfs:subvol-100-disk-0,size=8G\n";
const ZVOL = "local-zfs:vm-100-disk-0,size=8G\n";
const file = (storage: string, number = 0) => `${storage}:100/vm-100-disk-${number}.raw,size=8G`;

const THIN_TO_ZFS: Homes = { home: ["local-lvm"], away: ["local-zfs"], guest: `rootfs: ${THIN}` };
const ZFS_TO_THIN: Homes = { home: ["local-zfs"], away: ["local-lvm"], guest: `rootfs: ${SUBVOL}` };
const ON_NAS: Homes = { home: ["local-lvm", "nas"], away: ["local-lvm"], guest: `rootfs: ${file("nas")}\n` };
const SPREAD: Homes = {
  home: ["local-lvm", "spinner", "local-zfs"],
  away: ["local-lvm"],
  guest: `rootfs: ${THIN}mp0: ${file("spinner", 1)},mp=/a,backup=1\nmp1: local-zfs:subvol-100-disk-2,mp=/b,backup=1,size=2G\n`,
};
const EXTRAS = (storage: string) =>
  `bios: ovmf\nefidisk0: ${storage}:vm-100-disk-1,size=4M\ntpmstate0: ${storage}:vm-100-disk-2,size=4M\nide2: ${storage}:vm-100-cloudinit,media=cdrom\n`;

const goHome = failback({ limitMbit: 80 });

/** The guest runs at the other site from its backup, and has written there. Its home is back. */
async function away(sim: Simulator, homes: Homes) {
  const { unsaved } = await twoHomes(sim, homes);
  const [places, storages] = [placesOf(sim), sim.node("pve1").read(STORAGES)];
  await cutPower(sim);
  expect((await sim.run("pve2", failOverAll)).left).toEqual([]);
  bootNas(sim);
  await bootHome(sim);
  const written = sim.write("100");
  const expectHome = () => {
    expect([sim.runningOn("100"), placesOf(sim)]).toEqual([["pve1"], places]);
    expect(lastWrites(sim, "pve1")).toEqual(expect.arrayContaining(written));
    expect([volidsOf(sim, "pve2"), sim.node("pve1").read(STORAGES)?.trim()]).toEqual([[], storages?.trim()]);
    const pve1 = sim.node("pve1");
    expect(sim.nodes.flatMap(({ images }) => [...images.keys()]).join()).not.toContain("transit");
    expect(pve1.read("/etc/pve/tailmox-adjustments.json")).toBeUndefined();
    // The old disks have what it wrote after its backup.
    const kept = [...pve1.volumes.values(), ...pve1.images.values(), ...sim.shared.values()];
    expect(kept.flatMap(({ data }) => data)).toContain(unsaved[0] ?? "");
  };
  return { expectHome, written };
}

const byHand = (sim: Simulator, node: string, ...argv: [string, ...string[]]) =>
  sim.exec(sim.node(node), sim.node(node).startProcess(), argv);

const commandsOf = (sim: Simulator) =>
  sim
    .logged(/: (?:qm|pct) (?:migrate|move-volume|disk move)/)
    .map((line) => line.replace(/ --(?:bwlimit|delete) \d+/, ""));

test.each<[string, Homes, string[]]>([
  [
    "a container from ZFS to LVM-thin",
    THIN_TO_ZFS,
    [
      "pve2: pct move-volume 100 rootfs tailmox-transit-100",
      "pve2: pct migrate 100 pve1 --target-storage tailmox-transit-100:local-lvm",
    ],
  ],
  [
    "a container from LVM-thin to ZFS",
    ZFS_TO_THIN,
    [
      "pve2: pct migrate 100 pve1 --target-storage local-lvm:tailmox-transit-100",
      "pve1: pct move-volume 100 rootfs local-zfs",
    ],
  ],
  ["a container to a NAS", ON_NAS, ["pve2: pct migrate 100 pve1 --target-storage local-lvm:nas"]],
  [
    "a container to a directory, although its node has LVM-thin too",
    { home: ["local-lvm", "spinner"], away: ["local-lvm"], guest: `rootfs: ${file("spinner")}\n` },
    ["pve2: pct migrate 100 pve1 --target-storage local-lvm:spinner"],
  ],
  [
    "a container to three storages",
    SPREAD,
    [
      "pve2: pct migrate 100 pve1",
      "pve1: pct move-volume 100 mp0 spinner",
      "pve1: pct move-volume 100 mp1 local-zfs",
    ],
  ],
  [
    "a running VM from ZFS to LVM-thin, live",
    { ...THIN_TO_ZFS, guest: `scsi0: ${THIN}` },
    ["pve2: qm migrate 100 pve1 --online --with-local-disks --targetstorage local-zfs:local-lvm"],
  ],
])("the failback returns %s", (_, homes, commands) =>
  simulate(TWO_SITES, async (sim) => {
    const { expectHome } = await away(sim, homes);
    expect((await sim.run("pve2", goHome)).left).toEqual([]);
    expectHome();
    expect(commandsOf(sim)).toEqual(commands);
    expect((await sim.run("pve2", goHome)).outcome).toBe("nothing to do");
  }),
);

test.each<[string, Homes]>([
  ["LVM-thin", { ...THIN_TO_ZFS, guest: `scsi0: ${THIN}${EXTRAS("local-lvm")}` }],
  ["ZFS", { ...ZFS_TO_THIN, guest: `scsi0: ${ZVOL}${EXTRAS("local-zfs")}` }],
  ["a NAS", { ...ON_NAS, guest: `scsi0: ${file("nas")}\nide2: nas:100/vm-100-cloudinit.raw,media=cdrom\n` }],
])("a VM with further drives returns to %s, running or stopped", async (_, homes) => {
  for (const isStopped of [false, true])
    await simulate(TWO_SITES, async (sim) => {
      const { expectHome } = await away(sim, homes);
      if (isStopped) await byHand(sim, "pve2", "qm", "stop", "100");
      expect((await sim.run("pve2", goHome)).left).toEqual([]);
      if (isStopped) {
        expect(sim.runningOn("100")).toEqual([]);
        await byHand(sim, "pve1", "qm", "start", "100");
      }
      expectHome();
    });
});

const DETOURS = [
  ["on the node that it leaves", THIN_TO_ZFS, "pve2"],
  ["at home", ZFS_TO_THIN, "pve1"],
] as const;

describe.each(DETOURS)("with a conversion %s", (_, homes, node) => {
  test("the failback ends well wherever it is killed", async () => {
    const kills = await killAtEachChange(TWO_SITES, async (sim, interrupted) => {
      const { expectHome } = await away(sim, homes);
      await interrupted("pve2", goHome);
      await sim.wait(2 * COPY_MS);
      expect((await sim.run("pve2", goHome)).left).toEqual([]);
      expectHome();
    });
    expect(kills).toBeGreaterThan(8);
  });

  test("it ends well after a power cut during the conversion, once the lock is removed as advised", () =>
    simulate(TWO_SITES, async (sim) => {
      const { expectHome } = await away(sim, homes);
      before(sim, /move-volume/, () => sim.clock.after(COPY_MS / 2, () => sim.node(node).crash()));
      await sim.run("pve2", goHome).catch(() => undefined);
      await sim.boot(node);
      await sim.wait(60_000);
      const advice = await sim.run("pve2", goHome).then(({ left }) => left[0]?.fix, reasonOf);
      expect(advice).toContain(`on ${node}: pct unlock 100`);
      await byHand(sim, node, "pct", "unlock", "100");
      await sim.run("pve2", goHome);
      expectHome();
    }));

  test.each(["pve1", "pve2"])("it ends well after %s loses power during the migration", (victim) =>
    simulate(TWO_SITES, async (sim) => {
      const { expectHome } = await away(sim, homes);
      before(sim, /pct migrate/, () => sim.clock.after(1_000, () => sim.node(victim).crash()));
      await sim.run("pve2", goHome).catch(() => undefined);
      await sim.boot(victim);
      await sim.wait(60_000);
      const { left } = await sim.run("pve2", goHome);
      if (left[0]?.fix.includes("on pve2: pct unlock 100")) await byHand(sim, "pve2", "pct", "unlock", "100");
      await sim.run("pve2", goHome);
      expectHome();
    }),
  );

  test.each(["move-volume", "migrate"])(
    "the guest runs with its data if pct %s fails, and a second run finishes",
    (verb) =>
      simulate(TWO_SITES, async (sim) => {
        const { expectHome, written } = await away(sim, homes);
        const repair = failing(sim, new RegExp(`pct ${verb}`));
        expect(await errorOf(sim.run("pve2", goHome))).toMatchObject({
          fix: expect.stringContaining("tailmox failback pve1 100"),
        });
        expect(lastWrites(sim, sim.runningOn("100")[0] ?? "")).toEqual(written);
        repair();
        await sim.run("pve2", goHome);
        expectHome();
      }),
  );

  test("the guest stays as it is if its disk would fill the root file system", () =>
    simulate(TWO_SITES, async (sim) => {
      await away(sim, { ...homes, sizes: { local: [100, 87] } });
      const { left } = await sim.run("pve2", goHome);
      expect([left[0]?.why, sim.logged(/pct shutdown/)]).toEqual([
        expect.stringContaining("lacks 1.1 GB"),
        [],
      ]);
    }));

  test("a snapshot is refused before the shutdown", () =>
    simulate(TWO_SITES, async (sim) => {
      const { expectHome } = await away(sim, homes);
      await byHand(sim, "pve2", "pct", "snapshot", "100", "one");
      expect((await sim.run("pve2", goHome)).left[0]?.fix).toContain("pct delsnapshot 100 one");
      expect(sim.logged(/pct shutdown/)).toEqual([]);
      await byHand(sim, "pve2", "pct", "delsnapshot", "100", "one");
      await sim.run("pve2", goHome);
      expectHome();
    }));
});

test("a pool that also holds the directory needs room for the disk twice", () =>
  simulate(TWO_SITES, async (sim) => {
    await away(sim, { ...ZFS_TO_THIN, sizes: { local: [100, 82], "local-zfs": [100, 82] } });
    expect((await sim.run("pve2", goHome)).left[0]?.why).toContain("lacks");
  }));

test("so it does if a quota gives the two different free space", () =>
  simulate(TWO_SITES, async (sim) => {
    await away(sim, { ...ZFS_TO_THIN, sizes: { local: [500, 10], "local-zfs": [100, 82] } });
    expect((await sim.run("pve2", goHome)).left[0]?.why).toContain("the ZFS pool rpool on pve1 lacks");
  }));

test("a directory beside the pool needs no room in it, although both have the same free space", () =>
  simulate(TWO_SITES, async (sim) => {
    const sizes = { local: [100, 82], "local-zfs": [100, 82] } as const;
    const { expectHome } = await away(sim, { ...ZFS_TO_THIN, sizes });
    // With a thin pool, the root file system is a logical volume.
    addThinPool(sim.node("pve1"), "pve/data");
    expect((await sim.run("pve2", goHome)).left).toEqual([]);
    expectHome();
  }));

test("two storages in one file system need room for the disks of both", () =>
  simulate(TWO_SITES, async (sim) => {
    const { expectHome } = await away(sim, {
      ...{ home: ["nas", "spinner"], away: ["local-lvm"], sizes: { nas: [100, 82], spinner: [100, 80] } },
      guest: `rootfs: ${file("nas")}\nmp0: ${file("spinner", 1).replace("8G", "3G")},mp=/a,backup=1\n`,
    });
    const stdout = "Avail 1B-blocks Type Filesystem\n1 1 nfs4 192.168.1.5:/guests\n";
    sim.interceptors.push((line) => (line.startsWith("pve1: df --output=avail,") ? { stdout } : undefined));
    expect((await sim.run("pve2", goHome)).left[0]?.why).toContain("nas on pve1 lacks 2.1 GB");
    sim.interceptors.pop();
    await sim.run("pve2", goHome);
    expectHome();
  }));

describe.each<Kind>(["spinner", "local-zfs"])("a container without a size that runs on %s", (kind) => {
  const homes: Homes = {
    ...{ home: ["spinner"], away: [kind], sizes: { spinner: [100, 50] } },
    guest: "rootfs: spinner:100/subvol-100-disk-0.subvol,size=0T\n",
  };
  const grow = (sim: Simulator, gib: number) => {
    const [disk] = sim.node("pve2").running.get("100") ?? [];
    if (disk) disk.data = [largeWrite("photos", gib * 2 ** 30), ...disk.data];
  };

  test("returns if its data fits", () =>
    simulate(TWO_SITES, async (sim) => {
      const { expectHome } = await away(sim, homes);
      grow(sim, 30);
      expect((await sim.run("pve2", goHome)).left).toEqual([]);
      expectHome();
      expect(said(sim)).toContain("copies up to 33 GB");
    }));

  test("keeps running if its data has outgrown its former storage", () =>
    simulate(TWO_SITES, async (sim) => {
      await away(sim, homes);
      grow(sim, 45);
      const { left } = await sim.run("pve2", goHome);
      expect([left[0]?.why, sim.logged(/pct shutdown/)]).toEqual([
        expect.stringContaining("spinner on pve1 lacks 1.5 GB"),
        [],
      ]);
    }));

  test("keeps running while it cannot be measured", () =>
    simulate(TWO_SITES, async (sim) => {
      const { expectHome } = await away(sim, homes);
      const repair = failing(sim, /du -sx|logicalused/);
      const { left } = await sim.run("pve2", goHome);
      expect([left[0]?.why, sim.logged(/pct shutdown/)]).toEqual([
        expect.stringContaining("has no size, and could not be measured"),
        [],
      ]);
      repair();
      await sim.run("pve2", goHome);
      expectHome();
    }));
});

test("a mount point without a size does not follow its container onto LVM-thin", () =>
  simulate(TWO_SITES, async (sim) => {
    const { expectHome } = await away(sim, {
      ...{ home: ["local-lvm", "spinner"], away: ["local-zfs"] },
      guest: `rootfs: ${THIN}mp0: spinner:100/subvol-100-disk-1.subvol,mp=/a,backup=1,size=0T\n`,
    });
    expect((await sim.run("pve2", goHome)).left).toEqual([]);
    expectHome();
  }));

test("a guest waits for its NAS, or returns to another storage once that is disabled as advised", () =>
  simulate(TWO_SITES, async (sim) => {
    const { written } = await away(sim, ON_NAS);
    sim.devices.length = 0;
    const { left } = await sim.run("pve2", goHome);
    expect(left).toMatchObject([
      { why: expect.stringContaining("nas is not active"), fix: expect.stringContaining("--disable 1") },
    ]);
    sim
      .node("pve1")
      .write(STORAGES, sim.node("pve1").read(STORAGES)?.replace("nfs: nas\n", "nfs: nas\n\tdisable\n"));
    await sim.run("pve2", goHome);
    expect([placesOf(sim), lastWrites(sim, "pve1")]).toEqual([["rootfs on local-lvm"], written]);
  }));

test("a mount point that stayed on the NAS comes back with the guest", () =>
  simulate(TWO_SITES, async (sim) => {
    const { expectHome } = await away(sim, {
      ...ON_NAS,
      guest: `${ON_NAS.guest}mp0: ${file("nas", 1)},mp=/films\n`,
    });
    await sim.run("pve2", goHome);
    expectHome();
    expect(configOf(sim).text).toContain("mp0: nas:100/vm-100-disk-1.raw");
    expect(configOf(sim).text).toContain("rootfs: nas:100/vm-100-disk-2.raw");
  }));

test("automatic replication does not tie the guest to the storage that the failover chose, and it gets backups instead", () =>
  simulate(TWO_SITES, async (sim) => {
    const { written } = await away(sim, ON_NAS);
    await sim.run("pve1", ({ here }) =>
      writeSettings(here, [
        [AUTO_REPLICATE, "on"],
        [REPLICATE_THIN, "on"],
        [REPLICATE_RATE, "80mbit"],
        [BACKUP_COPIES, "on"],
      ]),
    );
    await sim.applySettings();
    await sim.wait(600_000);
    expect(promisesIn(sim)).toMatchObject([{ guest: "100", from: "pve2", to: "pve1" }]);
    await sim.run("pve2", goHome);
    expect([placesOf(sim), lastWrites(sim, "pve1")]).toEqual([["rootfs on nas"], written]);
    expect(said(sim)).toContain("put its disks back on nas");
  }));

test("guests whose NAS is itself a guest return to it once that guest is back", () =>
  afterSetup(readHome("nas-in-a-guest"), async (story) => {
    const { sim } = story;
    const ids = story.guests.flatMap(({ id, config }) =>
      config.settings.get("rootfs")?.startsWith("nas:") ? id : [],
    );
    addBackupStorage(sim);
    for (const id of ids) backUp(sim, id);
    expect((await loseHome(story)).started).toEqual(expect.arrayContaining(ids));
    const written = ids.map((id) => sim.write(id)[0]);
    await returnHome(story);
    expect((await sim.run("pve2", failback())).left).toEqual([]);
    const rootOf = (id: string) => /^rootfs: (nas:[^,]+)/m.exec(configOf(sim, id).text)?.[1] ?? "";
    expect(ids.map((id) => sim.shared.get(rootOf(id))?.data.at(-1))).toEqual(written);
    expect(ids.flatMap((id) => sim.runningOn(id))).toEqual(Array(8).fill("pve1"));
  }));
