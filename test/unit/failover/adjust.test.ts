import { describe, expect, test } from "bun:test";
import type { FailoverOptions } from "../../../src/failover/failover.ts";
import { parseGuestConfig } from "../../../src/pve/guests/config.ts";
import { ADJUSTMENTS_FILE } from "../../../src/state/records/adjustments.ts";
import { FAILOVERS_FILE } from "../../../src/state/records/failover-format.ts";
import { moveConfig, recordTask } from "../../sim/programs/guests.ts";
import { freezeServices, HA_RESOURCES } from "../../sim/programs/ha.ts";
import { POOL, takeSnapshot, volumeOn } from "../../sim/programs/zfs.ts";
import { type GuestSpec, killAtEachChange, type Simulator, simulate } from "../../sim/simulator.ts";
import {
  before,
  errorOf,
  expectOrder,
  expectRefusal,
  failing,
  failover,
  OPTIONS,
  user,
} from "./on-simulator.ts";
import { testFailover } from "./test-one-node.ts";

const DISK = `${POOL}/vm-100-disk-0`;
const RISK = { acceptRisks: ["missing-data"] };

function configText(sim: Simulator, id = "100"): string {
  const node = sim.node("pve2");
  return node.read(node.db.guests.get(id)?.path ?? "") ?? "";
}

const settings = (sim: Simulator) => Object.fromEntries(parseGuestConfig(configText(sim)).settings);

/** Changes the configuration of guest 100 after its last sync, and creates the volumes that it then names on pve1. */
function edit(sim: Simulator, change: string | ((text: string) => string)): void {
  const node = sim.node("pve1");
  const text = typeof change === "string" ? `${configText(sim)}${change}\n` : change(configText(sim));
  node.write(node.db.guests.get("100")?.path ?? "", text);
  for (const [, name] of text.matchAll(/local-zfs:([\w-]+)/g))
    if (!node.volumes.has(`${POOL}/${name}`))
      node.volumes.set(`${POOL}/${name}`, { data: ["empty"], snapshots: [] });
}

async function addGuest(sim: Simulator, lines: string, spec: GuestSpec = {}): Promise<void> {
  await sim.addGuest("100", { replicas: ["pve2"], ...spec });
  if (lines !== "") edit(sim, lines);
}

/** What `qm snapshot` does. */
function snapshot(sim: Simulator, name: string, more = ""): void {
  edit(sim, (text) => {
    const [current = "", ...sections] = text.split(/^(?=\[)/m);
    const own = `${current.trimEnd()}\n`;
    const head = `${own.replace(/^parent:.*\n/m, "")}parent: ${name}\n\n`;
    return `${head}[${name}]\n${own}${more}\n${sections.join("")}`;
  });
  takeSnapshot(sim.node("pve1"), `${DISK}@${name}`);
}

function rehearse(sim: Simulator, options: Partial<FailoverOptions> = {}) {
  return sim.run("pve2", (cluster, ui) =>
    testFailover(cluster, { ...OPTIONS, waitMs: 10_000, ...options }, ui),
  );
}

const PLACEHOLDER = "/mnt/tailmox-directories/empty,mp=/films,replicate=0,ro=1,shared=1";
const USB = "usb0: host=1a86:7523";
const SKIPPED = "scsi1: local-zfs:vm-100-disk-1,replicate=0,size=1G";
const CLOUD_INIT = "ide2: local-zfs:vm-100-cloudinit,media=cdrom";

describe.each<[string, string, Partial<FailoverOptions>, string | undefined, string | undefined]>([
  ["a USB device", USB, {}, undefined, undefined],
  ["a PCI device", "hostpci0: 0000:01:00.0", {}, undefined, undefined],
  ["an ISO image", "ide2: local:iso/setup.iso,media=cdrom", {}, undefined, "none,media=cdrom"],
  ["a disk with replicate=0", SKIPPED, RISK, "--accept-risk missing-data", undefined],
  [
    "a disk that is newer than the last sync",
    "scsi1: local-zfs:vm-100-disk-1,size=1G",
    RISK,
    "missing-data",
    undefined,
  ],
  ["a bind mount", "mp0: /mnt/films,mp=/films,replicate=0", RISK, "missing-data", PLACEHOLDER],
  ["a hookscript", "hookscript: local:snippets/hook.sh", RISK, "missing-data", undefined],
  ["a snippet", `cicustom: user=local:snippets/user.yaml\n${CLOUD_INIT}`, RISK, "missing-data", undefined],
  [
    "a missing bridge",
    "net0: virtio,bridge=vmbr7",
    { bridgeMap: new Map([["vmbr7", "vmbr0"]]) },
    "--map-bridge",
    "virtio,bridge=vmbr0",
  ],
  ["too many CPUs", "cores: 12", { changeHardware: true }, "--change-hardware", "8"],
])("a guest with %s", (_, line, options, advice, value) => {
  const [key = "", original] = line.split("\n")[0]?.split(": ") ?? [];

  test("has the same result in the test and in the failover, and the advice starts it", () =>
    simulate({}, async (sim) => {
      await addGuest(sim, line, { kind: key === "mp0" ? "ct" : "vm" });
      expect((await rehearse(sim))?.guests).toMatchObject([{ ok: advice === undefined }]);
      expect((await rehearse(sim, options))?.guests).toMatchObject([{ ok: true }]);
      await sim.crash("pve1");
      if (advice !== undefined) {
        const { left } = await sim.run("pve2", failover());
        expect(left[0]?.why).toContain(advice);
        expect(settings(sim)[key]).toBe(original);
      }
      const { guests } = await sim.run("pve2", failover(options));
      expect(guests).toMatchObject([{ adjustments: [{ key }] }]);
      expect([sim.runningOn("100"), settings(sim)[key]]).toEqual([["pve2"], value]);
      expect(JSON.parse(sim.node("pve2").read(ADJUSTMENTS_FILE) ?? "").records).toMatchObject([
        { node: "pve1", adjustments: [{ key, was: original }] },
      ]);
    }));
});

describe("starting without data", () => {
  test("needs a typed yes on a terminal", () =>
    simulate({}, async (sim) => {
      await addGuest(sim, SKIPPED);
      await sim.crash("pve1");
      await expectRefusal(sim, "E_RISK", "pve2", failover({ yes: false }), { ask: user(false) });
      expect(sim.output.join("\n")).toContain('without scsi1, because scsi1 has "Skip replication"');
      await sim.run("pve2", failover({ yes: false }), { ask: user(true) });
      expect(sim.runningOn("100")).toEqual(["pve2"]);
    }));

  test("is left out by --yes, and leaves its memory to the other guests", () =>
    simulate({}, async (sim) => {
      await addGuest(sim, `${SKIPPED}\nmemory: 6000`);
      await sim.addGuest("101", { replicas: ["pve2"], config: "memory: 6000\n" });
      await sim.crash("pve1");
      expect(await sim.run("pve2", failover())).toMatchObject({
        guests: [{ guest: "101" }],
        left: [{ guest: "100" }],
      });
    }));
});

test("a node that returns before the reassignment gets its guest back unchanged", () =>
  simulate({}, async (sim) => {
    await addGuest(sim, SKIPPED);
    snapshot(sim, "late");
    const text = configText(sim);
    await sim.crash("pve1");
    before(sim, /systemctl start tailmox-takeover/, () => {
      sim.node("pve1").boot();
      sim.formRings();
    });
    expect(await errorOf(sim.run("pve2", failover(RISK)))).toMatchObject({ exitCode: 5 });
    expect(configText(sim)).toBe(text);
  }));

test("a guest whose configuration cannot be adjusted does not start, but the others do", () =>
  simulate({}, async (sim) => {
    await addGuest(sim, "hostpci0: 0000:01:00.0");
    snapshot(sim, "late");
    await sim.addGuest("101", { replicas: ["pve2"] });
    await sim.crash("pve1");
    let repair = () => {};
    before(sim, /pvesm import/, () => {
      repair = failing(sim, /change-pve.pl/);
    });
    before(sim, /qm start/, () => repair());
    expect(await errorOf(sim.run("pve2", failover()))).toMatchObject({ code: "E_GUEST_FAILED" });
    expect([sim.runningOn("100"), sim.runningOn("101")]).toEqual([[], ["pve2"]]);
    await sim.run("pve2", failover());
    expect([sim.runningOn("100"), settings(sim).hostpci0]).toEqual([["pve2"], undefined]);
  }));

test("a new node that reboots after any change never starts the guest with the failed node's device", async () => {
  const kills = await killAtEachChange({}, async (sim, interrupted) => {
    await addGuest(sim, "hostpci0: 0000:01:00.0");
    await sim.crash("pve1");
    await interrupted("pve2", failover());
    sim.node("pve2").sync();
    await sim.crash("pve2");
    await sim.boot("pve2");
    await sim.wait(30_000);
    if (sim.runningOn("100").length > 0) expect(settings(sim).hostpci0).toBeUndefined();
    await sim.run("pve2", failover());
    expect([sim.runningOn("100"), settings(sim).hostpci0]).toEqual([["pve2"], undefined]);
  });
  expect(kills).toBeGreaterThan(5);
});

test("a rollback on the new node does not bring a device of the failed node back", () =>
  simulate({}, async (sim) => {
    await addGuest(sim, "hostpci0: 0000:01:00.0");
    snapshot(sim, "early");
    await sim.runJob("100-0");
    await sim.crash("pve1");
    await sim.run("pve2", failover());
    expect(configText(sim)).toContain("[early]");
    expect(configText(sim)).not.toContain("hostpci0");
  }));

test("a guest that is disabled in HA fails the test, because the failover would leave it", () =>
  simulate({}, async (sim) => {
    await addGuest(sim, "", { running: false });
    sim.node("pve1").write(HA_RESOURCES, "vm: 100\n\tstate disabled\n");
    expect((await rehearse(sim, { guests: ["100"] }))?.guests).toMatchObject([{ ok: false }]);
    await sim.crash("pve1");
    expect((await sim.run("pve2", failover({ guests: ["100"] }))).left).toHaveLength(1);
  }));

test("a pending change does not bring an adjusted setting back", () =>
  simulate({}, async (sim) => {
    await addGuest(sim, "\n[PENDING]\ncores: 2\nhostpci0: 0000:01:00.0");
    await sim.crash("pve1");
    await sim.run("pve2", failover());
    expect(sim.runningOn("100")).toEqual(["pve2"]);
    expect(configText(sim)).toContain("cores: 2\n");
    expect(configText(sim)).not.toContain("hostpci0");
  }));

test("ten guests, one with a cloud-init drive, start without a wait and with one Perl program each", () =>
  simulate({}, async (sim) => {
    await addGuest(sim, CLOUD_INIT);
    for (let id = 101; id < 110; id++) await sim.addGuest(String(id), { replicas: ["pve2"] });
    await sim.crash("pve1");
    sim.log.length = 0;
    const began = sim.seconds;
    await sim.run("pve2", failover());
    expect(sim.seconds - began).toBeLessThan(60);
    expect([sim.node("pve2").running.size, sim.logged(/: (?:qm|pvesh|pvesr|pvesm) /).length]).toEqual([
      10, 10,
    ]);
    expect(sim.logged(/zfs snapshot/).length).toBeLessThan(2);

    await sim.boot("pve1");
    await sim.wait(60_000);
    await sim.runJob("100-0");
    // A migration could not send the drive while the old one exists.
    expect(sim.node("pve1").volumes.has(`${POOL}/vm-100-cloudinit`)).toBe(false);
  }));

describe("a configuration that is newer than its replica", () => {
  test("loses the snapshots after the last sync with their memory, and can be replicated again", () =>
    simulate({}, async (sim) => {
      await addGuest(sim, "");
      snapshot(sim, "early");
      await sim.runJob("100-0");
      const synced = configText(sim);
      snapshot(sim, "late", "vmstate: local-zfs:vm-100-state-late\n");
      const [write] = sim.write("100");
      snapshot(sim, "later");
      await sim.crash("pve1");
      const { guests } = await sim.run("pve2", failover());
      expect(guests[0]?.remarks).toEqual([
        expect.stringContaining("snapshot later "),
        expect.stringContaining("snapshot late "),
      ]);
      expect(configText(sim).trimEnd()).toBe(synced.trimEnd());

      await sim.boot("pve1");
      await sim.wait(60_000);
      await sim.runJob("100-0");
      expect(sim.whereIs(write)).toEqual([expect.stringMatching(/^pve2:kept-100-/)]);
    }));

  test("no longer names an unreplicated disk in its snapshots, or as unused", () =>
    simulate({}, async (sim) => {
      await addGuest(sim, SKIPPED);
      snapshot(sim, "early");
      await sim.runJob("100-0");
      edit(sim, (text) => `unused0: local-zfs:vm-100-disk-2\n${text}`);
      await sim.crash("pve1");
      await sim.run("pve2", failover(RISK));
      expect(configText(sim)).toContain("[early]");
      expect(configText(sim)).not.toMatch(/disk-[12]/);
      expect(JSON.parse(sim.node("pve2").read(ADJUSTMENTS_FILE) ?? "").records[0].adjustments).toMatchObject([
        { key: "scsi1" },
        { key: "unused0" },
        { key: "scsi1", section: "early" },
      ]);
    }));

  test("gets the size of the replica, and the plan names the resize and the rollback", () =>
    simulate({}, async (sim) => {
      await addGuest(sim, "");
      snapshot(sim, "early");
      await sim.runJob("100-0");
      volumeOn(sim.node("pve2"), DISK).size = 2 ** 30;
      recordTask(sim.node("pve1"), "qmrollback", "100", sim.seconds);
      edit(sim, (text) => text.replace("size=1G", "size=3G"));
      await sim.crash("pve1");
      const { guests } = await sim.run("pve2", failover());
      expect(guests[0]?.remarks).toEqual([
        "scsi0 was resized to 3G after the last sync, and will have 1G again",
        expect.stringContaining("rolled back to a snapshot after the last sync"),
      ]);
      expect(settings(sim).scsi0).toBe("local-zfs:vm-100-disk-0,size=1G");
    }));

  test("is corrected for a guest that already runs on its new node, which keeps the snapshots taken there", () =>
    simulate({}, async (sim) => {
      await addGuest(sim, "", { replicas: ["pve2", "pve3"], ha: true });
      snapshot(sim, "late");
      await sim.crash("pve1");
      await sim.wait(150_000);
      const node = sim.node("pve2");
      node.write(node.db.guests.get("100")?.path ?? "", `${configText(sim)}[new]\nparent: late\n${SYSTEM}\n`);
      takeSnapshot(node, `${DISK}@new`);
      expect(await sim.run("pve2", failover())).toMatchObject({ guests: [], byHa: ["100"] });
      expect(configText(sim)).toEndWith(`[new]\n${SYSTEM}\n`);
      expect(configText(sim)).not.toContain("late");
    }));
});

const SYSTEM = "scsi0: local-zfs:vm-100-disk-0,size=1G";

describe("a guest that HA cannot start", () => {
  const expectStarted = async (sim: Simulator) => {
    await sim.wait(30_000);
    expect([sim.runningOn("100"), settings(sim).scsi1]).toEqual([["pve2"], undefined]);
    expect(sim.node("pve2").read(HA_RESOURCES)).toContain("state started");
    expect(JSON.parse(sim.node("pve2").read(ADJUSTMENTS_FILE) ?? "").records).toMatchObject([
      { node: "pve1" },
    ]);
  };
  const HA_GUEST = { replicas: ["pve2", "pve3"], ha: true };
  /** Each leaves guest 100 in another of HA's states. */
  const SITUATIONS: [string, (sim: Simulator) => Promise<void>][] = [
    ["HA has yet to recover it", (sim) => sim.crash("pve1")],
    [
      "HA has frozen it",
      (sim) => {
        freezeServices(sim.node("pve1"));
        return sim.crash("pve1");
      },
    ],
    ["HA has moved it to its replica", (sim) => sim.crash("pve1").then(() => sim.wait(150_000))],
    [
      "HA has moved it to a node without a replica",
      async (sim) => {
        await sim.crash("pve1");
        moveConfig(sim.node("pve2"), "100", "pve3");
        await sim.wait(60_000);
      },
    ],
  ];

  test.each(SITUATIONS)(
    "is adjusted, started and given back if %s, also after a kill at any change",
    async (_, fail) => {
      const kills = await killAtEachChange({}, async (sim, interrupted) => {
        await addGuest(sim, SKIPPED, { ha: true });
        await fail(sim);
        await interrupted("pve2", failover(RISK));
        await sim.run("pve2", failover(RISK));
        await expectStarted(sim);
      });
      expect(kills).toBeGreaterThan(10);
    },
  );

  test("is reported instead of being promised to HA, and its data is protected all the same", () =>
    simulate({}, async (sim) => {
      await addGuest(sim, SKIPPED, HA_GUEST);
      await sim.crash("pve1");
      expect(await sim.run("pve2", failover())).toMatchObject({ byHa: ["100"], left: [{ guest: "100" }] });
      expect(sim.output.join("\n")).not.toContain("HA recovers it");
      await sim.wait(150_000);
      await sim.run("pve2", failover(RISK));
      await expectStarted(sim);
    }));

  test("keeps its disks if its node returns while it is on one without a replica", () =>
    simulate({}, async (sim) => {
      await sim.addGuest("100", { replicas: ["pve2"], ha: true });
      const [write = ""] = sim.write("100");
      await sim.crash("pve1");
      await sim.run("pve2", failover());
      const node = sim.node("pve2");
      node.running.delete("100");
      moveConfig(node, "100", "pve3");
      await sim.boot("pve1");
      await sim.wait(120_000);
      expect(sim.node("pve1").volumes.has(DISK)).toBe(true);
      expect(node.read(FAILOVERS_FILE)).toContain("its node pve3 has none of its disks");

      // These are the steps of docs/trouble/failover-cases.md.
      const nodes = "/etc/pve/nodes";
      for (const argv of [
        ["ha-manager", "set", "100", "--state", "disabled"],
        ["mv", `${nodes}/pve3/qemu-server/100.conf`, `${nodes}/pve1/qemu-server/100.conf`],
        ["ha-manager", "set", "100", "--state", "started"],
      ]) {
        await sim.exec(node, node.system, argv);
        await sim.wait(40_000);
      }
      await sim.runJob("100-0");
      expect([sim.runningOn("100"), node.read(FAILOVERS_FILE)]).toEqual([["pve1"], undefined]);
      expect(volumeOn(node, DISK).data).toContain(write);
    }));

  test("keeps those disks if the owner has removed it from HA", () =>
    simulate({}, async (sim) => {
      await sim.addGuest("100", { replicas: ["pve2"], ha: true });
      await sim.crash("pve1");
      await sim.run("pve2", failover());
      moveConfig(sim.node("pve2"), "100", "pve3");
      sim.node("pve2").write(HA_RESOURCES, "");
      await sim.boot("pve1");
      await sim.wait(120_000);
      expect(sim.node("pve1").volumes.has(DISK)).toBe(true);
    }));

  test("is not moved if HA has moved it since the plan, and the next run starts it", () =>
    simulate({}, async (sim) => {
      await addGuest(sim, SKIPPED, { ha: true });
      await sim.crash("pve1");
      before(sim, /start tailmox-takeover/, () => moveConfig(sim.node("pve2"), "100", "pve3"));
      expect(await errorOf(sim.run("pve2", failover(RISK)))).toMatchObject({
        message: expect.stringContaining("outdated"),
      });
      await sim.run("pve2", failover(RISK));
      await expectStarted(sim);
    }));

  test("is left alone if it failed on a node where it has always been", () =>
    simulate({}, async (sim) => {
      await sim.addGuest("300", { on: "pve3", replicas: ["pve1", "pve2"], ha: true });
      const node = sim.node("pve3");
      node.write(
        "/etc/pve/nodes/pve3/qemu-server/300.conf",
        `${configText(sim, "300")}hookscript: local:snippets/gone\n`,
      );
      node.running.delete("300");
      await sim.crash("pve1");
      await sim.wait(30_000);
      expect(await sim.run("pve2", failover(RISK))).toMatchObject({ outcome: "nothing to do", left: [] });
    }));
});

test("on two nodes without quorum, a second run finishes the adjustments after a kill at any change", async () => {
  const options = { acceptRisks: ["alone", "missing-data"] };
  const kills = await killAtEachChange({ nodes: 2 }, async (sim, interrupted) => {
    await addGuest(sim, `${USB}\n${SKIPPED}\n${CLOUD_INIT}`);
    snapshot(sim, "late");
    await sim.crash("pve1");
    const began = sim.seconds;
    await interrupted("pve2", failover(options));
    await sim.run("pve2", failover(options));
    expect([sim.runningOn("100"), sim.seconds - began < 200]).toEqual([["pve2"], true]);
    expect(configText(sim)).not.toMatch(/usb0|scsi1|late/);
    expect(JSON.parse(sim.node("pve2").read(ADJUSTMENTS_FILE) ?? "").records).toMatchObject([
      { original: { usb0: "host=1a86:7523" }, adjustments: [{ key: "scsi1" }, { key: "usb0" }] },
    ]);
    expectOrder(
      sim,
      /write .*adjustments.json/,
      /move .*pve1.qemu/,
      /write .*pve2.qemu-server.100.conf/,
      /qm start/,
    );
  });
  expect(kills).toBeGreaterThan(10);
});
