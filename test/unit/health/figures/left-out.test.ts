/** Data that stays at home counts against its guest until the owner has chosen that. */

import { expect, test } from "bun:test";
import { LEFT_OUT_STATE } from "../../../../src/state/records/left-out.ts";
import { typeCommand } from "../../../released/command-line.ts";
import { setOption } from "../../../sim/programs/guests.ts";
import { type Simulator, simulate } from "../../../sim/simulator.ts";
import { failback } from "../../failover/failback/simulated.ts";
import { failover } from "../../failover/on-simulator.ts";
import { statusOn } from "./stories.ts";
import { chooseToLeaveOut, commonVerdict } from "./views.ts";

const replicas = ["pve2"];
const PHOTOS = "/srv/photos,mp=/photos,replicate=0";

function withPhotos(body: (sim: Simulator) => Promise<void>): Promise<void> {
  return simulate({}, async (sim) => {
    await sim.addGuest("100", { replicas, kind: "ct", config: `hostname: photos\nmp0: ${PHOTOS}\n` });
    sim.node("pve1").write("/srv/photos/one.jpg", "a picture");
    await sim.applySettings();
    await body(sim);
  });
}

const guestsOf = async (sim: Simulator) => (await statusOn(sim, "pve2")).figures?.guests ?? [];
const stateOf = async (sim: Simulator) => (await guestsOf(sim))[0]?.state;

test("a bind mount is named with its path and size, which no report measures", () =>
  withPhotos(async (sim) => {
    const { states, text, page, advised } = await commonVerdict(sim);
    expect([states, advised]).toEqual([{ 100: "partial" }, ["100"]]);
    expect(text).toMatch(/^0 of 1 guest is protected.* would start without \/srv\/photos \([\d.]+ kB\)/);
    expect(page.outages).toMatchObject([{ guests: 1, starting: 0 }]);
    const walks: string[] = [];
    sim.interceptors.push((line) => void (/\bdu /.test(line) && walks.push(line)));
    await statusOn(sim, "pve1");
    await sim.applySettings();
    expect(walks).toEqual([]);

    const [before] = await guestsOf(sim);
    sim.node("pve1").write("/srv/photos/two.jpg", "another picture");
    sim.clock.leap(8 * 1_440);
    await sim.applySettings();
    expect((await guestsOf(sim))[0]?.leftOut).not.toEqual(before?.leftOut ?? []);
  }));

test("the choice lets the plain failover start the guest, and outlasts it", () =>
  withPhotos(async (sim) => {
    await chooseToLeaveOut(sim, ["100"]);
    expect((await commonVerdict(sim)).text).toMatch(/^1 of 1 guest is protected.* leaves out \/srv\/photos/);
    expect((await chooseToLeaveOut(sim, ["100"])).outcome).toBe("nothing to do");
    await sim.crash("pve1");
    await sim.run("pve2", failover());
    expect(sim.runningOn("100")).toEqual(["pve2"]);
    await sim.applySettings("pve2");
    await sim.boot("pve1");
    await sim.wait(600_000);
    await sim.run("pve2", failback());
    await sim.applySettings();
    expect(await stateOf(sim)).toBe("protected");
  }));

test("the choice covers neither later data, nor data that has been removed in between, and can be withdrawn", () =>
  withPhotos(async (sim) => {
    const home = sim.node("pve1");
    await chooseToLeaveOut(sim, ["100"]);
    setOption(home, "100", "mp0", "/srv/taxes,mp=/photos,replicate=0");
    expect(await stateOf(sim)).toBe("partial");
    await sim.applySettings();
    setOption(home, "100", "mp0", PHOTOS);
    expect(await stateOf(sim)).toBe("partial");
    await chooseToLeaveOut(sim, ["100"]);
    expect(await stateOf(sim)).toBe("protected");
    await chooseToLeaveOut(sim, ["100"], true);
    expect(await stateOf(sim)).toBe("partial");
  }));

test("the choice does not pass to another guest with the same VMID, and a damaged record chooses nothing", () =>
  withPhotos(async (sim) => {
    await chooseToLeaveOut(sim, ["100"]);
    setOption(sim.node("pve1"), "100", "hostname", "another");
    expect(await stateOf(sim)).toBe("partial");
    await chooseToLeaveOut(sim, ["100"]);
    sim.node("pve1").write(LEFT_OUT_STATE.path, "{");
    expect(await stateOf(sim)).toBe("partial");
  }));

test("disks count however they are passed through, and sockets and other devices do not", () =>
  simulate({}, async (sim) => {
    const rows = [
      ["ct", "mp0: /run/dbus,mp=/run/host-dbus,replicate=0", "protected"],
      ["ct", "lxc.mount.entry: /var/run/docker.sock run/docker.sock none bind,create=file", "protected"],
      ["ct", "mp0: /dev/bus/usb,mp=/dev/bus/usb,replicate=0", "protected"],
      ["ct", "lxc.mount.entry: /srv/music srv/music none bind,create=dir", "partial"],
      ["ct", "dev0: /dev/sdb", "partial"],
      ["vm", "scsi1: /dev/disk/by-id/ata-1,replicate=0,size=500G", "partial"],
      ["vm", "hostpci0: 01:00", "partial"],
      ["vm", "hostpci0: 0000:02:00.0", "protected"],
      ["vm", "usb0: host=0BC2:AB38,usb3=1", "partial"],
      ["vm", "usb0: 2-1.4", "partial"],
      ["vm", "usb0: host=12d1:1506", "protected"],
      ["vm", "usb0: host=1-5", "protected"],
    ] as const;
    for (const [index, [kind, line]] of rows.entries())
      await sim.addGuest(`${100 + index}`, { replicas, kind, config: `${line}\n` });
    sim.node("pve1").write("/sys/bus/pci/devices/0000:01:00.0/class", "0x010601\n");
    sim.node("pve1").write("/sys/bus/pci/devices/0000:02:00.0/class", "0x030000\n");
    // Two disks, a modem that brings its driver on a built-in drive, and a serial adapter.
    for (const [port, vendor, product, ...classes] of [
      ["2-2", "0bc2", "ab38", "08"],
      ["2-1.4", "1058", "25a3", "08"],
      ["1-3", "12d1", "1506", "ff", "08"],
      ["1-5", "10c4", "ea60", "ff"],
    ]) {
      const write = (file: string, text = "") =>
        sim.node("pve1").write(`/sys/bus/usb/devices/${port}${file}`, `${text}\n`);
      write("/idVendor", vendor);
      write("/idProduct", product);
      for (const [index, one] of classes.entries()) write(`:1.${index}/bInterfaceClass`, one);
    }
    await sim.applySettings();
    expect((await guestsOf(sim)).map(({ state }) => state)).toEqual(rows.map(([, , state]) => state));
  }));

test("a guest that is off is not counted among those that would start", () =>
  simulate({}, async (sim) => {
    for (const id of ["100", "101"]) await sim.addGuest(id, { replicas, running: id === "100" });
    for (const id of ["100", "101"]) setOption(sim.node("pve1"), id, "onboot", null);
    expect((await guestsOf(sim))[0]).toMatchObject({ state: "by-name", level: "advice", wouldStart: false });
    await sim.applySettings();
    const { states, page } = await commonVerdict(sim);
    expect(states).toEqual({ 100: "protected", 101: "by-name" });
    expect(page).toMatchObject({ summary: { level: "good" }, outages: [{ guests: 2, starting: 1 }] });
  }));

test("only the advised command makes the choice, and --yes to anything else does not", () =>
  withPhotos(async (sim) => {
    for (const line of ["replicate 100 pve2 --yes", "replicate --leave-out 100 --dry-run"]) {
      expect(await typeCommand(sim, "pve1", line)).toMatchObject({ exitCode: 0 });
      expect(await stateOf(sim)).toBe("partial");
    }
    await typeCommand(sim, "pve1", "replicate --leave-out 100 --yes");
    expect(await stateOf(sim)).toBe("protected");
    await typeCommand(sim, "pve1", "replicate --leave-out --remove 100 --yes");
    expect(await stateOf(sim)).toBe("partial");
  }));
