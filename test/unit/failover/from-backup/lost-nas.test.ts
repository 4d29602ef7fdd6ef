import { expect, test } from "bun:test";
import { testFailovers } from "../../../../src/failover/test-failover/test-failover.ts";
import { deleteSavedData } from "../../../../src/failover/unreplicated/saved-data.ts";
import { readReplicaList } from "../../../../src/replication/list.ts";
import { typeCommand } from "../../../released/command-line.ts";
import { killAtEachChange, type Simulator, simulate } from "../../../sim/simulator.ts";
import { refusalOf, wayOn } from "../../guests/follow-advice.ts";
import { byHand } from "../../restore/with-points.ts";
import { configOf, expectNoLeftovers, said } from "../backed-up.ts";
import { failback } from "../failback/simulated.ts";
import { before, errorOf, failover, OPTIONS, records } from "../on-simulator.ts";
import {
  bootHome,
  bootNas,
  cutPower,
  failOverAll,
  type Homes,
  lastWrites,
  placesOf,
  setServer,
  TWO_SITES,
  twoHomes,
  volidsOf,
} from "./two-homes.ts";

const DISK = "nas:100/vm-100-disk-0.raw";
const CONTAINER: Homes = {
  home: ["local-lvm", "nas"],
  away: ["local-lvm"],
  guest: `rootfs: ${DISK},size=8G\n`,
};
/** Proxmox offers a new storage to all nodes, also to those that cannot reach it. */
const OFFERED: Homes = { ...CONTAINER, away: ["local-lvm", "nas"] };
const VM: Homes = { ...OFFERED, guest: `scsi0: ${DISK},size=8G\n` };

const onNas = (sim: Simulator) => structuredClone([...sim.shared].map(([volid, { data }]) => [volid, data]));

async function ifHomeIsLost(sim: Simulator) {
  const { sites } = await sim.run("pve2", readReplicaList);
  return sites.known.find(({ name }) => name === "home")?.ifLost.guests?.[0];
}

test.each([
  ["a container", CONTAINER],
  ["a container whose NAS is offered to both nodes", OFFERED],
  ["a VM", VM],
])("%s on a lost NAS is restored onto local storage, and the NAS keeps its disk", (_, homes) =>
  simulate(TWO_SITES, async (sim) => {
    const { saved } = await twoHomes(sim, homes);
    expect(await ifHomeIsLost(sim)).toMatchObject({ verdict: "starts", source: "backup" });
    const original = onNas(sim);
    await cutPower(sim);
    expect((await sim.run("pve2", failOverAll)).left).toEqual([]);
    expect([lastWrites(sim, "pve2"), volidsOf(sim, "pve2")]).toEqual([saved, ["local-lvm:vm-100-disk-1"]]);
    // The node returns long before its NAS.
    await bootHome(sim);
    expect(records(sim)).toMatchObject([{ stage: "kept", disks: [DISK] }]);
    bootNas(sim);
    await sim.wait(600_000);
    sim.write("100");
    expect([sim.runningOn("100"), onNas(sim)]).toEqual([["pve2"], original]);
  }),
);

test("the restore ends well wherever it is killed", async () => {
  const kills = await killAtEachChange(TWO_SITES, async (sim, interrupted) => {
    const { saved } = await twoHomes(sim, OFFERED);
    const original = onNas(sim);
    await cutPower(sim);
    await interrupted("pve2", failOverAll);
    expect((await sim.run("pve2", failOverAll)).left).toEqual([]);
    expect([lastWrites(sim, "pve2"), placesOf(sim), onNas(sim)]).toEqual([
      saved,
      ["rootfs on local-lvm"],
      original,
    ]);
    expectNoLeftovers(sim);
  });
  expect(kills).toBeGreaterThan(10);
});

test("an instance that has kept running on the NAS shares no disk with the restored one, and is stopped later", () =>
  simulate(TWO_SITES, async (sim) => {
    await twoHomes(sim, OFFERED);
    await sim.partition("pve1");
    await sim.run("pve2", failOverAll);
    const [atHome = "", away = ""] = sim.write("100");
    await sim.partition();
    await sim.wait(180_000);
    expect([sim.runningOn("100"), lastWrites(sim, "pve2")]).toEqual([["pve2"], [away]]);
    expect(sim.shared.get(DISK)?.data.at(-1)).toBe(atHome);
  }));

test("after failback --undo, the instance on the NAS continues, and its disk is no saved data", () =>
  simulate(TWO_SITES, async (sim) => {
    await twoHomes(sim, OFFERED);
    await sim.partition("pve1");
    await sim.run("pve2", failOverAll);
    const [atHome = ""] = sim.write("100");
    expect((await sim.run("pve2", failback({ guests: ["100"], undo: true }))).left).toEqual([]);
    await sim.partition();
    await sim.wait(300_000);
    expect([sim.runningOn("100"), lastWrites(sim, "pve1"), placesOf(sim)]).toEqual([
      ["pve1"],
      [atHome],
      ["rootfs on nas"],
    ]);
    expect(JSON.stringify(records(sim))).not.toContain(DISK);
  }));

test("a guest that HA manages and has moved in vain is restored if it is named", () =>
  simulate(TWO_SITES, async (sim) => {
    const { saved } = await twoHomes(sim, OFFERED);
    sim.node("pve1").write("/etc/pve/ha/resources.cfg", "ct: 100\n\tstate started\n");
    await sim.wait(30_000);
    await cutPower(sim);
    await sim.wait(600_000);
    expect((await sim.run("pve2", failover({ guests: ["100"], acceptRisks: ["alone"] }))).left).toEqual([]);
    await sim.wait(120_000);
    expect([lastWrites(sim, "pve2"), placesOf(sim)]).toEqual([saved, ["rootfs on local-lvm"]]);
  }));

test("a silent storage at another site is waited for, because its data is newer and has not been lost", () =>
  simulate(TWO_SITES, async (sim) => {
    await twoHomes(sim, OFFERED);
    await setServer(sim, "nas", "cloud");
    await cutPower(sim);
    const { guests, left } = await sim.run("pve2", failOverAll);
    expect([guests, left[0]?.why]).toEqual([[], expect.stringContaining("cannot list the storage nas")]);
  }));

test("the disk on the NAS is deleted only at the owner's risk, and not while a guest on any node uses it", () =>
  simulate(TWO_SITES, async (sim) => {
    await twoHomes(sim, OFFERED);
    await cutPower(sim);
    await sim.run("pve2", failOverAll);
    bootNas(sim);
    await bootHome(sim);
    const remove = (...acceptRisks: string[]) =>
      sim.run("pve2", (cluster, ui) => deleteSavedData(cluster, { ...OPTIONS, id: "100", acceptRisks }, ui));
    expect(await errorOf(remove())).toMatchObject({ code: "E_RISK" });
    sim.node("pve2").write("/etc/pve/nodes/pve2/lxc/100.conf", `${configOf(sim).text}unused0: ${DISK}\n`);
    await remove("whole-disk");
    expect(sim.shared.has(DISK)).toBe(true);
  }));

test("a snapshot inside the old image goes only if the owner names it", () =>
  simulate(TWO_SITES, async (sim) => {
    const image = "nas:100/vm-100-disk-0.qcow2";
    await twoHomes(sim, { ...OFFERED, guest: `scsi0: ${image},size=8G\n` });
    await byHand(sim, "snapshot", "100", "before-upgrade");
    await cutPower(sim);
    await sim.run("pve2", failOverAll);
    bootNas(sim);
    await bootHome(sim);
    const options = { ...OPTIONS, id: "100", acceptRisks: ["whole-disk"] };
    const refusal = await refusalOf(sim.run("pve2", (cluster, ui) => deleteSavedData(cluster, options, ui)));
    expect([refusal.message, sim.shared.has(image)]).toEqual([
      "this would also destroy your snapshot before-upgrade",
      true,
    ]);
    const advice = wayOn(refusal.fix, /To delete/).replace("tailmox ", "");
    expect(await typeCommand(sim, "pve2", `${advice} --yes`)).toMatchObject({ exitCode: 0 });
    expect([sim.shared.has(image), records(sim)]).toEqual([false, []]);
  }));

test("a test of the site restores the system disk although the NAS still answers", () =>
  simulate(TWO_SITES, async (sim) => {
    await twoHomes(sim, OFFERED);
    sim.devices.push(...sim.devices.map((one) => ({ ...one, site: sim.node("pve2").site.id })));
    let clone = "";
    before(sim, /pct start 999998000/, () => {
      clone = configOf(sim, "999998000").text;
    });
    const options = { ...OPTIONS, node: "home", waitMs: 60_000 };
    const [report] =
      (await sim.run("pve2", (cluster, ui) => testFailovers(cluster, options, ["pve1"], ui))) ?? [];
    expect([report?.guests[0]?.ok, clone]).toEqual([
      true,
      expect.stringContaining("rootfs: local-lvm:vm-999998000"),
    ]);
  }));

test("room on the NAS is no room for a restore after the loss of that NAS", () =>
  simulate(TWO_SITES, async (sim) => {
    await twoHomes(sim, { ...OFFERED, sizes: { "local-lvm": [4] } });
    sim.devices.push(...sim.devices.map((one) => ({ ...one, site: sim.node("pve2").site.id })));
    expect(await ifHomeIsLost(sim)).toMatchObject({
      verdict: "blocked",
      text: expect.stringContaining("has room"),
    });
  }));

test("a mount point that the backup omits takes no room, and one that it contains keeps its options", () =>
  simulate(TWO_SITES, async (sim) => {
    const guest =
      `rootfs: ${DISK},size=307M\nmp0: nas:100/vm-100-disk-1.raw,mp=/films,size=900G\n` +
      "mp1: nas:100/vm-100-disk-2.raw,mp=/apps,acl=1,backup=1,size=2G\nunused0: nas:100/vm-100-disk-3.raw\n";
    const { saved } = await twoHomes(sim, { ...CONTAINER, guest, sizes: { "local-lvm": [20] } });
    await cutPower(sim);
    expect((await sim.run("pve2", failOverAll)).left).toEqual([]);
    expect(sim.logged(/systemd-run.* pct restore/)[0]).toEndWith(
      "--rootfs local-lvm:0.2998046875 --mp1 local-lvm:2,mp=/apps,acl=1,backup=1",
    );
    expect(lastWrites(sim, "pve2")).toEqual([saved[0], saved[2]]);
    expect(placesOf(sim)).toEqual([
      "mp0 on /mnt/tailmox-directories/empty",
      "mp1 on local-lvm",
      "rootfs on local-lvm",
    ]);
    expect(said(sim)).toContain("without /films (966 GB)");
  }));

test("a VM gets its cloud-init drive from the restore", () =>
  simulate(TWO_SITES, async (sim) => {
    await twoHomes(sim, { ...VM, guest: `${VM.guest}ide2: nas:100/vm-100-cloudinit.raw,media=cdrom\n` });
    await cutPower(sim);
    expect((await sim.run("pve2", failOverAll)).guests).toMatchObject([{ adjustments: [] }]);
    expect(placesOf(sim)).toEqual(["ide2 on local-lvm", "scsi0 on local-lvm"]);
  }));
