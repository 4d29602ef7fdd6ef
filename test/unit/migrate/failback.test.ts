import { describe, expect, test } from "bun:test";
import { forgetAdjustments } from "../../../src/failover/unreplicated/forget.ts";
import { diagnoseCluster } from "../../../src/health/doctor.ts";
import { GUEST_COPIES } from "../../../src/state/records/hold-units.ts";
import { migrateGuest, startGuest } from "../../sim/programs/guests.ts";
import { freezeServices, HA_RESOURCES } from "../../sim/programs/ha.ts";
import { POOL, takeSnapshot, volumeOn } from "../../sim/programs/zfs.ts";
import { killAtEachChange, type Simulator, simulate } from "../../sim/simulator.ts";
import { errorOf, expectRefusal, OPTIONS, records } from "../failover/on-simulator.ts";
import {
  addEquipped,
  bringBack,
  CONTAINER,
  configOf,
  failOverFrom,
  hasRecords,
  LEFT_DISK,
  listed,
  planned,
  VM,
} from "./failed-over.ts";
import { cannotStartOn, editConfig, migrate, migration, shutsDownSlowly, stateOf } from "./simulated.ts";

const failBack = (sim: Simulator, request = {}) => migrate(sim, { target: "pve1", ...request });

function it(title: string, body: (sim: Simulator) => Promise<void>): void {
  test(title, () => simulate({}, body));
}

/** Guest 100 runs on pve2 after a failover, and pve1 is back. Returns the last write to its unreplicated disk. */
async function awayFromHome(sim: Simulator, text = VM, { ha = false } = {}): Promise<string | undefined> {
  const [, write] = await addEquipped(sim, text, { ha });
  if (ha) freezeServices(sim.node("pve1"));
  await failOverFrom(sim);
  await bringBack(sim);
  expect(stateOf(sim)).toBe("running on pve2");
  expect(configOf(sim)).not.toBe(text);
  return write;
}

async function expectRestored(sim: Simulator, text = VM): Promise<void> {
  expect([configOf(sim), stateOf(sim), hasRecords(sim)]).toEqual([text, "running on pve1", false]);
  if (text === VM)
    expect(sim.node("pve1").running.get("100")).toContain(sim.node("pve1").volumes.get(LEFT_DISK));
}

/** What `qm shutdown`, `qm migrate` and `qm start` do. */
async function goHomeByHand(sim: Simulator): Promise<void> {
  sim.node("pve2").running.delete("100");
  await migrateGuest(sim.node("pve2"), "100", sim.node("pve1"), false);
  startGuest(sim.node("pve1"), "100");
}

const forget = (sim: Simulator) =>
  sim.run("pve3", (cluster, ui) => forgetAdjustments(cluster, { ...OPTIONS, id: "100" }, ui));

describe("the failback", () => {
  it("restores a VM's configuration exactly, with a restart that the plan names", async (sim) => {
    const write = await awayFromHome(sim);
    expect(await listed(sim)).toContain("guest 100 is on pve2 and lacks its original");
    expect(await planned(sim)).toMatch(
      /restore its original .*scsi1.*, with a restart, because that cannot be done while it runs/,
    );
    await failBack(sim, { limitMbit: 1000 });
    await expectRestored(sim);
    await sim.runJob("100-0");
    expect(sim.whereIs(write)).toEqual(["pve1:vm-100-disk-1"]);
    expect(await listed(sim)).not.toMatch(/lacks|To fail back/);
  });

  it("restores a container's bind mount and its repeated LXC keys", async (sim) => {
    await awayFromHome(sim, CONTAINER);
    await failBack(sim);
    await expectRestored(sim, CONTAINER);
  });

  it("knows a container that was given a new network card for the one that was left out", async (sim) => {
    await awayFromHome(sim, `hostname: media\n${CONTAINER.replace("vmbr0", "vmbr2")}`);
    editConfig(sim, (text) => `net0: name=eth0,bridge=vmbr0,hwaddr=BC:24:11:00:00:07\n${text}`);
    await failBack(sim);
    expect(configOf(sim)).toContain("mp0: /tank/media");
    expect(configOf(sim)).toContain("hwaddr=BC:24:11:00:00:07");
  });

  it("restores an unreplicated disk in the snapshots too", async (sim) => {
    const text = `${VM}\n[before]\n${VM.match(/^scsi.*\n/gm)?.join("")}`;
    await addEquipped(sim, text);
    takeSnapshot(sim.node("pve1"), `${POOL}/vm-100-disk-0@before`);
    await sim.runJob("100-0");
    await failOverFrom(sim);
    expect(configOf(sim)).toMatch(/\[before\]\nscsi0.*\n$/);
    await bringBack(sim);
    await failBack(sim);
    await expectRestored(sim, text);
  });

  it("never restores the memory of a VM that was hibernated", async (sim) => {
    await addEquipped(sim, `${VM}lock: suspended\nvmstate: local-zfs:vm-100-state-suspend\n`);
    sim.node("pve1").volumes.set(`${POOL}/vm-100-state-suspend`, { data: ["memory"], snapshots: [] });
    await failOverFrom(sim);
    await bringBack(sim);
    await failBack(sim);
    await expectRestored(sim);
  });

  it("leaves a stopped guest stopped", async (sim) => {
    await awayFromHome(sim);
    sim.node("pve2").running.delete("100");
    await failBack(sim);
    expect([configOf(sim), stateOf(sim), hasRecords(sim)]).toEqual([VM, "off on pve1", false]);
  });

  it("is not part of a migration that does not ask for it, such as that of an upgrade", async (sim) => {
    await awayFromHome(sim, CONTAINER);
    const adjusted = configOf(sim);
    await failBack(sim, { restore: false });
    expect([configOf(sim), hasRecords(sim)]).toEqual([adjusted, true]);
  });

  it("is not refused because of a bridge that only the other site has", async (sim) => {
    await awayFromHome(sim);
    sim.node("pve1").write("/sys/class/net/vmbr0/mtu", undefined);
    await failBack(sim);
    await expectRestored(sim);
  });

  it("is refused for a device that was added on the other node", async (sim) => {
    await awayFromHome(sim);
    editConfig(sim, (text) => `${text}usb1: host=1-2\n`);
    await expectRefusal(sim, "E_MOVE", "pve3", (cluster) => migration(cluster, { target: "pve1" }));
  });

  it("keeps what the owner has changed since, and says so", async (sim) => {
    await awayFromHome(sim);
    editConfig(sim, (text) => text.replace(/cores: \d+/, "cores: 2").replace("512", "1024"));
    expect(await planned(sim)).toMatch(/cores of guest 100 is not restored.*It was "16"/);
    await failBack(sim);
    await expectRestored(sim, VM.replace("16", "2").replace("512", "1024"));
  });

  it("leaves out what the node no longer has, and restores it when it is back", async (sim) => {
    await awayFromHome(sim);
    const iso = "/var/lib/vz/template/iso/debian.iso";
    sim.node("pve1").write(iso, undefined);
    expect(await planned(sim)).toContain("stays without its original ide2: pve1 does not have the image");
    await failBack(sim);
    expect(configOf(sim)).toBe(VM.replace("local:iso/debian.iso", "none"));
    expect(await listed(sim)).toContain("lacks its original ide2 Fix: tailmox failback pve1 100");
    sim.node("pve1").write(iso, "");
    await failBack(sim);
    await expectRestored(sim);
  });

  it("does not attach a disk that has been deleted", async (sim) => {
    await awayFromHome(sim);
    sim.node("pve1").volumes.delete(LEFT_DISK);
    expect(await planned(sim)).toContain("local-zfs:vm-100-disk-1 no longer exists on pve1");
    await failBack(sim);
    expect([configOf(sim), stateOf(sim)]).toEqual([VM.replace(/scsi1.*\n/, ""), "running on pve1"]);
  });

  it("starts the guest as it ran before if it does not start with its original settings", async (sim) => {
    await awayFromHome(sim);
    const adjusted = configOf(sim);
    sim.interceptors.push((line) =>
      line.startsWith("pve1: qm start") && configOf(sim)?.includes("usb0")
        ? { exitCode: 1, stderr: "no stick" }
        : undefined,
    );
    expect(await errorOf(failBack(sim))).toMatchObject({
      message: "guest 100 is running on pve1, but without its original settings",
      likely: expect.stringContaining("no stick"),
    });
    expect([configOf(sim), stateOf(sim)]).toEqual([adjusted, "running on pve1"]);
    sim.interceptors.length = 0;
    await failBack(sim);
    await expectRestored(sim);
  });

  it("returns the guest with its adjusted settings if it does not start there at all", async (sim) => {
    await awayFromHome(sim);
    const adjusted = configOf(sim);
    cannotStartOn(sim, "pve1");
    expect(await errorOf(failBack(sim))).toMatchObject({
      message: expect.stringContaining("is running on pve2"),
      // It was tried with both sets of settings, but the same reason is given only once.
      likely: expect.stringMatching(/^qm start 100 failed on pve1.*$/),
    });
    expect([configOf(sim), sim.node("pve1").volumes.has(LEFT_DISK)]).toEqual([adjusted, true]);
    cannotStartOn(sim);
    await failBack(sim);
    await expectRestored(sim);
  });

  it("deletes the cloud-init drive that the target still has", async (sim) => {
    await addEquipped(sim, "ide0: local-zfs:vm-100-cloudinit,media=cdrom\nscsi0: local-zfs:vm-100-disk-0\n");
    for (const node of sim.nodes) node.volumes.set(`${POOL}/vm-100-cloudinit`, { data: [], snapshots: [] });
    await errorOf(migrate(sim));
    expect(sim.logged(/destroy.*cloudinit|qm shutdown/).slice(0, 2)).toEqual([
      `pve2: zfs destroy -r ${POOL}/vm-100-cloudinit`,
      expect.stringContaining("qm shutdown"),
    ]);
  });
});

describe("a guest that HA manages", () => {
  it("is restored before it starts, and is given back to HA", async (sim) => {
    await awayFromHome(sim, VM, { ha: true });
    expect(await planned(sim)).toContain("HA ignores guest 100 until");
    await failBack(sim);
    await sim.wait(30_000);
    await expectRestored(sim);
    expect(sim.node("pve3").read(HA_RESOURCES)).toContain("state started");
  });

  it("is given back to HA if it does not shut down", async (sim) => {
    await awayFromHome(sim, VM, { ha: true });
    await goHomeByHand(sim);
    await sim.wait(30_000);
    shutsDownSlowly(sim, 3_600_000);
    expect(await errorOf(failBack(sim))).toMatchObject({
      message: expect.stringContaining("has not shut down"),
    });
    expect(sim.node("pve3").read(HA_RESOURCES)).toContain("state started");
  });
});

describe("a guest that has gone home without tailmox", () => {
  it("is listed, and the listed command restarts it with its settings", async (sim) => {
    await awayFromHome(sim);
    await goHomeByHand(sim);
    expect(await listed(sim)).toMatch(
      /guest 100 is back on pve1, but lacks its original .* Fix: tailmox failback pve1 100/,
    );
    expect(await failBack(sim, { guests: "all" })).toEqual([]);
    expect(await planned(sim)).toContain("shut it down, restore its original");
    await failBack(sim);
    await expectRestored(sim);
    expect(await failBack(sim)).toEqual([]);
  });

  it("keeps its first settings through another failover", async (sim) => {
    await awayFromHome(sim);
    await goHomeByHand(sim);
    await sim.wait(70_000);
    await failOverFrom(sim);
    await bringBack(sim);
    await failBack(sim);
    await expectRestored(sim);
  });
});

describe("after two failovers", () => {
  async function twice(sim: Simulator): Promise<void> {
    await addEquipped(sim, VM, { replicas: ["pve3", "pve2"] });
    await failOverFrom(sim);
    await bringBack(sim);
    editConfig(sim, (text) => `${text}usb1: host=1-2\n`);
    sim.write("100");
    await sim.runJob("100-0");
    sim.write("100");
    await failOverFrom(sim, "pve2");
    await bringBack(sim, "pve2");
    expect(stateOf(sim)).toBe("running on pve3");
  }

  it("the hint names the first node, and each node gets only its own devices back", async (sim) => {
    await twice(sim);
    expect((await listed(sim)).match(/To fail back: tailmox failback \w+/g)).toEqual([
      "To fail back: tailmox failback pve1",
    ]);
    await failBack(sim);
    expect([configOf(sim), stateOf(sim)]).toEqual([VM, "running on pve1"]);
    expect(await listed(sim)).not.toMatch(/lacks|To fail back/);
  });

  it("a stop at the second node restores only what the guest had there", async (sim) => {
    await twice(sim);
    await migrate(sim, { target: "pve2" });
    expect(configOf(sim)).toMatch(/cores: 8.*usb1/s);
    expect(configOf(sim)).not.toMatch(/usb0|scsi1/);
    editConfig(sim, (text) => text.replace(/usb1.*\n/, ""));
    await failBack(sim);
    await expectRestored(sim);
  });
});

describe("a guest that was deleted", () => {
  it("passes nothing on to a new guest with its VMID, and its disk is listed until it is forgotten", async (sim) => {
    await awayFromHome(sim);
    const other = "net0: virtio=BC:24:11:00:00:09,bridge=vmbr0\nscsi0: local-zfs:vm-100-disk-0,size=1G\n";
    // The new guest has taken over the job, so a node that noticed the change would save the left disk at once.
    for (const node of sim.nodes) node.write(`${GUEST_COPIES}/100.conf`, undefined);
    editConfig(sim, () => other);
    await failBack(sim);
    expect(configOf(sim)).toBe(other);
    expect(await listed(sim)).toMatch(
      /has been deleted.*local-zfs:vm-100-disk-1 on pve1 Fix: tailmox failover --keep-settings 100/,
    );
    await forget(sim);
    expect([hasRecords(sim), sim.node("pve1").volumes.has(LEFT_DISK)]).toEqual([false, true]);
    expect(await errorOf(forget(sim))).toMatchObject({ code: "E_NOT_KEPT" });
  });

  it("has its unreplicated disk saved when the node returns", async (sim) => {
    const [, write] = await addEquipped(sim, VM);
    await failOverFrom(sim);
    sim.node("pve2").running.delete("100");
    sim.node("pve2").write("/etc/pve/nodes/pve2/qemu-server/100.conf", undefined);
    await bringBack(sim);
    expect(sim.whereIs(write)).toEqual([expect.stringMatching(/^pve1:kept-100-.*disk-1$/)]);
    expect(await listed(sim)).not.toContain("left its disk behind");
  });
});

describe("the disk that was left out", () => {
  const added = VM.replace("replicate=0,", "");

  for (const [title, text, arrange] of [
    [
      "was added after the last sync",
      added,
      (sim: Simulator) => {
        sim.node("pve2").volumes.delete(LEFT_DISK);
        volumeOn(sim.node("pve1"), LEFT_DISK).snapshots = [];
      },
    ],
    ["was once replicated", VM, () => undefined],
    [
      "has the snapshot of a run that the failure interrupted",
      added,
      (sim: Simulator) => sim.node("pve2").volumes.delete(LEFT_DISK),
    ],
  ] as const) {
    it(`stays on its node through replication if it ${title}`, async (sim) => {
      const [, write] = await addEquipped(sim, text);
      arrange(sim);
      await failOverFrom(sim);
      await bringBack(sim);
      await sim.runJob("100-0");
      expect(sim.whereIs(write)).toEqual(["pve1:vm-100-disk-1"]);
      expect(records(sim).flatMap(({ kept }) => kept.map(({ dataset }) => dataset))).toEqual([
        expect.stringMatching(/disk-0$/),
      ]);
      expect(sim.node("pve1").volumes.get(LEFT_DISK)?.snapshots).toEqual([]);
      await failBack(sim);
      await sim.runJob("100-0");
      await expectRestored(sim, text);
      expect(sim.whereIs(write)).toHaveLength(text === added ? 2 : 1);
    });
  }

  it("is saved instead if a new disk on the other node has taken its name", async (sim) => {
    const [, write] = await addEquipped(sim, VM);
    await failOverFrom(sim);
    sim.node("pve2").volumes.set(LEFT_DISK, { data: ["new"], snapshots: [] });
    editConfig(sim, (text) => `${text}scsi2: local-zfs:vm-100-disk-1,size=8G\n`);
    await bringBack(sim);
    expect(sim.whereIs(write)).toEqual([expect.stringMatching(/^pve1:kept-100-/)]);
    await sim.runJob("100-0");
    expect(await planned(sim)).toContain("scsi1 of guest 100 is not restored");
    await failBack(sim);
    expect(configOf(sim)).not.toContain("scsi1");
  });

  for (const hasSnapshot of [false, true]) {
    it(`survives a later disk of its name${hasSnapshot ? " with its snapshot" : ""}, and doctor's advice sets it aside`, async (sim) => {
      const write = await awayFromHome(sim);
      const [pve1, pve2] = [sim.node("pve1"), sim.node("pve2")];
      pve2.volumes.set(LEFT_DISK, { data: ["new"], snapshots: [] });
      if (hasSnapshot) for (const node of [pve1, pve2]) takeSnapshot(node, `${LEFT_DISK}@before`);
      editConfig(sim, (text) => `${text}scsi2: local-zfs:vm-100-disk-1,size=8G\n`);
      expect(String(await errorOf(sim.runJob("100-0")))).toContain("No common base snapshot");
      await expectRefusal(sim, "E_COPY_IN_THE_WAY", "pve3", (cluster) =>
        migration(cluster, { target: "pve1", limitMbit: 100 }),
      );
      expect(sim.whereIs(write)).toEqual(["pve1:vm-100-disk-1"]);

      const { findings } = await sim.run("pve3", (cluster) => diagnoseCluster(cluster, 8_000));
      expect(findings.find(({ id }) => id === "replication")?.fix).toMatch(
        /^do not delete .* on pve1.* zfs rename/,
      );
      pve1.volumes.set(`${POOL}/kept-vm-100-disk-1`, volumeOn(pve1, LEFT_DISK));
      pve1.volumes.delete(LEFT_DISK);
      await sim.runJob("100-0");
      await failBack(sim);
      expect([stateOf(sim), sim.whereIs(write)]).toEqual(["running on pve1", ["pve1:kept-vm-100-disk-1"]]);
    });
  }

  it("stays listed if another disk has taken its slot", async (sim) => {
    const write = await awayFromHome(sim);
    sim.shared.set("shared:vm-100-disk-5", { data: [], snapshots: [] });
    editConfig(sim, (text) => `${text}scsi1: shared:vm-100-disk-5\n`);
    expect(await planned(sim)).toContain("The disk stays on pve1.");
    await failBack(sim);
    expect(sim.whereIs(write)).toEqual(["pve1:vm-100-disk-1"]);
    expect(await listed(sim)).toContain("cannot get this disk back");
    editConfig(sim, (text) => `${text}unused0: local-zfs:vm-100-disk-1\n`);
    expect(await listed(sim)).not.toContain("cannot get this disk back");
  });
});

describe("a failback that is killed at any change is finished by the next run", () => {
  for (const [title, ha, arrange] of [
    ["for a running guest", false, async () => undefined],
    ["for a guest of HA", true, async () => undefined],
    ["for a guest that is at home already", false, goHomeByHand],
  ] as const) {
    test(title, async () => {
      const kills = await killAtEachChange({}, async (sim, interrupted) => {
        await awayFromHome(sim, VM, { ha });
        await arrange(sim);
        await interrupted("pve3", (cluster) => migration(cluster, { target: "pve1" }));
        await sim.wait(20_000);
        await failBack(sim);
        await sim.wait(20_000);
        await expectRestored(sim);
        if (ha) expect(sim.node("pve3").read(HA_RESOURCES)).toContain("state started");
      });
      expect(kills).toBeGreaterThan(5);
    });
  }
});
