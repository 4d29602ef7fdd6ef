import { expect, test } from "bun:test";
import { disksOf, parseGuestConfig, systemDiskOf } from "../../../../src/pve/guests/config.ts";
import { addBackupStorage, backupsOf } from "../../../sim/programs/backups.ts";
import { type Simulator, simulate } from "../../../sim/simulator.ts";
import { findVolume } from "../../../sim/storages.ts";
import { bringBack, configOf, failOverFrom } from "../../migrate/failed-over.ts";
import { editConfig } from "../../migrate/simulated.ts";
import { pointsOf, restoring } from "../../restore/with-points.ts";
import { before, errorOf } from "../on-simulator.ts";
import { on } from "../on-thin.ts";
import { failback } from "./simulated.ts";

/* `failback --undo`, and a restore of the saved changes, after the owner has changed the disks of a guest that was failed over. */

const STORAGES = {
  ZFS: { layout: {}, own: "local-zfs", other: "local-lvm" },
  "LVM-thin": { layout: { storage: "thin" }, own: "local-lvm", other: "shared" },
} as const;
type Kind = keyof typeof STORAGES;

const undo = failback({ undo: true, limitMbit: 100 });
const DETACH = "qm set 100 --delete scsi1";
const DELETE = "qm set 100 --delete unused0";
const RESTORE = [
  "vzdump 100",
  "qm stop 100",
  "qm create 100 --archive LAST --force 1 --storage OWN",
  "qm start 100",
];
const move = (slot: string, options = "") => [
  `qm move-disk 100 ${slot} OTHER${options}`,
  `qm move-disk 100 ${slot} OWN --delete 1`,
];

/** `body` gets the last writes on pve1, and those that the guest made on pve2 before the commands. */
function after(
  kind: Kind,
  title: string,
  commands: readonly string[],
  body: (sim: Simulator, original: string[], since: string[]) => Promise<void>,
) {
  const { layout, own, other } = STORAGES[kind];
  const story = async (sim: Simulator) => {
    addBackupStorage(sim);
    await sim.addGuest("100", { replicas: ["pve2"], disks: [own, own] });
    const original = sim.write("100");
    await failOverFrom(sim);
    await bringBack(sim);
    const since = sim.write("100");
    for (const command of commands) {
      const last = backupsOf(sim, "100").at(-1) ?? "";
      await on(sim, "pve2", command.replace("OWN", own).replace("OTHER", other).replace("LAST", last));
    }
    await sim.wait(60_000);
    // On ZFS this run fails at the replica of a deleted disk, which the timer then sets aside.
    await errorOf(sim.runJob(kind === "ZFS" ? "100-0" : "100-thin0"));
    await sim.applySettings();
    await sim.wait(120_000);
    await body(sim, original, since);
  };
  test(`on ${kind}, ${title}`, () => simulate(layout, story));
}

/** The last write on each attached disk. */
function attachedData(sim: Simulator) {
  const [node = ""] = sim.runningOn("100");
  const disks = disksOf(parseGuestConfig(configOf(sim) ?? "")).sort((a, b) => a.slot.localeCompare(b.slot));
  return disks.map(({ volid }) => findVolume(sim.node(node), volid)?.data.at(-1));
}

async function expectUndone(sim: Simulator, original: string[], since: string[]) {
  expect(await sim.run("pve3", undo)).toMatchObject({ outcome: "undone", left: [] });
  expect(sim.runningOn("100")).toEqual(["pve1"]);
  expect(attachedData(sim).slice(0, 2)).toEqual(original);
  expect(systemDiskOf(parseGuestConfig(configOf(sim) ?? ""))?.slot).toBe("scsi0");
  for (const write of since) expect(sim.whereIs(write)).not.toEqual([]);
}

async function adviceOfRefusal(sim: Simulator): Promise<string> {
  const earlier = configOf(sim);
  const { outcome, left } = await sim.run("pve3", undo);
  expect([outcome, configOf(sim), sim.runningOn("100")]).toEqual(["nothing to do", earlier, ["pve2"]]);
  return left[0]?.fix ?? "";
}

for (const kind of ["ZFS", "LVM-thin"] as const) {
  after(kind, "a detached disk returns to its slot", [DETACH], expectUndone);
  const add = ["qm set 100 --scsi2 OWN:1", "qm set 100 --boot order=scsi2"];
  after(kind, "an added disk stays, but the guest does not boot from it", add, async (sim, ...writes) => {
    await expectUndone(sim, ...writes);
    expect(configOf(sim)).toContain("scsi2: ");
  });
  after(kind, "the plan names a disk that was deleted", [DETACH, DELETE], async (sim, original) => {
    expect((await sim.run("pve3", undo)).outcome).toBe("undone");
    expect(sim.output.join()).toContain("scsi1 was taken from guest 100");
    expect(attachedData(sim)).toEqual(original.slice(0, 1));
    expect(sim.whereIs(original[1])).not.toEqual([]);
  });
}

after("ZFS", "the disks from before a restore over the guest return to their slots", RESTORE, expectUndone);

const REPLACED = {
  "the system disk was moved": move("scsi0"),
  "a data disk was replaced": [DETACH, "qm set 100 --scsi1 OWN:1"],
};

for (const [what, commands] of Object.entries(REPLACED)) {
  after("ZFS", `the successor becomes an unused disk if ${what}`, commands, async (sim, ...writes) => {
    await expectUndone(sim, ...writes);
    expect(configOf(sim)?.match(/^unused.*/gm)).toEqual(["unused0: local-zfs:vm-100-disk-2"]);
  });
}

for (const [what, commands] of Object.entries({ ...REPLACED, "a backup was restored": RESTORE })) {
  after("LVM-thin", `the advised restore goes back if ${what}`, commands, async (sim, original) => {
    const [, point = ""] = /tailmox restore 100 (\S+)/.exec(await adviceOfRefusal(sim)) ?? [];
    await sim.run("pve2", restoring(point));
    expect(attachedData(sim)).toEqual(original);
  });
}

after(
  "ZFS",
  "it refuses if the former system disk was deleted",
  move("scsi0", " --delete 1"),
  async (sim) => {
    expect(await adviceOfRefusal(sim)).toMatch(
      /tailmox failback pve1 100\. .* tailmox failover --unreplicated 100-/,
    );
  },
);

const elsewhere = ["qm move-disk 100 scsi1 OTHER --delete 1"];
after("ZFS", "it refuses if a disk has left its pool for good", elsewhere, async (sim) => {
  expect(await adviceOfRefusal(sim)).toContain("tailmox failover --unreplicated 100-");
});

const ADD = ["qm set 100 --scsi2 OWN:1"];
after("ZFS", "it is no success while the guest boots from another disk", ADD, async (sim, original) => {
  const bootFrom = (slot: string) =>
    editConfig(sim, (text) => `boot: order=${slot}\n${text.replace(/^boot:.*\n/m, "")}`);
  before(sim, /qm shutdown/, () => bootFrom("scsi2"));
  const failure = { code: "E_GUEST_FAILED", message: expect.stringContaining("does not boot from") };
  expect(await errorOf(sim.run("pve3", undo))).toMatchObject(failure);
  expect(await errorOf(sim.run("pve3", undo))).toMatchObject(failure);
  bootFrom("scsi0");
  await expectUndone(sim, original, []);
});

test.each([
  ["an undo", undo, []],
  ["a failback", failback({ limitMbit: 100 }), []],
  ["the failback of a stopped guest", failback({ limitMbit: 100 }), ["qm shutdown 100"]],
])("on ZFS, %s works directly after a disk was deleted", (_, command, stop) =>
  simulate({}, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2", "pve3"], disks: ["local-zfs", "local-zfs"] });
    const original = sim.write("100");
    await failOverFrom(sim);
    await bringBack(sim);
    const since = sim.write("100");
    const [home = ""] = sim.runningOn("100");
    for (const line of [...stop, DETACH, DELETE]) await on(sim, home, line);
    expect((await sim.run("pve3", command)).left).toEqual([]);
    if (stop.length > 0) await on(sim, "pve1", "qm start 100");
    expect(sim.runningOn("100")).toEqual(["pve1"]);
    expect(attachedData(sim)).toEqual((command === undo ? original : since).slice(0, 1));
    expect(sim.whereIs(original[1])).not.toEqual([]);
  }),
);

async function restoreSaved(sim: Simulator) {
  const point = (await pointsOf(sim)).find(({ kind }) => kind === "unreplicated");
  return sim.run("pve2", restoring(point?.name));
}

for (const [what, commands] of Object.entries({ ...REPLACED, "a backup was restored": RESTORE })) {
  after(
    "ZFS",
    `a restore of the saved data fills the former slots if ${what}`,
    commands,
    async (sim, original, since) => {
      await restoreSaved(sim);
      expect(attachedData(sim)).toEqual(original);
      for (const write of since) expect(sim.whereIs(write)).not.toEqual([]);
    },
  );
}

after(
  "ZFS",
  "a restore after the failback works once the disk is attached",
  REPLACED["a data disk was replaced"],
  async (sim, original) => {
    await sim.run("pve3", failback({ limitMbit: 100 }));
    const fix = expect.stringContaining("attach each of these unused disks");
    expect(await errorOf(restoreSaved(sim))).toMatchObject({ code: "E_RESTORE_POINT", fix });
    for (const line of [
      "qm shutdown 100",
      DETACH,
      "qm set 100 --scsi1 local-zfs:vm-100-disk-1",
      "qm start 100",
    ])
      await on(sim, "pve1", line);
    await restoreSaved(sim);
    expect(attachedData(sim)).toEqual(original);
  },
);
