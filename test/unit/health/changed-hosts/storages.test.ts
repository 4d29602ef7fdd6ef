/** Directories and shares fill up. */

import { expect, test } from "bun:test";
import { diagnoseCluster } from "../../../../src/health/doctor.ts";
import { readStorageUsage } from "../../../../src/pve/storage-usage.ts";
import { BACKUP_COPIES_STATE } from "../../../../src/state/records/backup-copies.ts";
import { alertsOf, livedInPair, passDays } from "../../../sim/churn.ts";
import { serveStorage } from "../../../sim/programs/network-storages.ts";
import { type Simulator, simulate } from "../../../sim/simulator.ts";
import { STORAGES } from "../../../sim/storage-config.ts";

const USB = "dir: usb\n\tpath /mnt/usb\n\tcontent images,backup\n";
const NAS = "nfs: nas\n\tserver 192.168.1.9\n\texport /pve\n\tcontent images\n";

const filled = (share: number) => ({ totalBytes: 1e12, otherBytes: share * 1e12 });

function addStorage(sim: Simulator, section: string): void {
  sim.node("pve1").write(STORAGES, `${sim.node("pve1").read(STORAGES)}\n${section}`);
}

async function doctor(sim: Simulator): Promise<string[]> {
  await sim.applySettings();
  const { findings } = await sim.run("pve2", (cluster) =>
    diagnoseCluster(cluster, 8_000, { comparesSettings: true }),
  );
  return findings.flatMap(({ id, what, why }) => (/^storage-(?:low|full)/.test(id) ? `${what}. ${why}` : []));
}

test("a directory with a guest alerts at 90 %, again when it is full, and not before", () =>
  livedInPair({ storage: "thin", guests: [10e9] }, async (sim) => {
    addStorage(sim, USB);
    await sim.addGuest("200", { disks: ["usb"] });
    const fill = async (share: number) => {
      sim.node("pve1").fileSystems.set("/mnt/usb", filled(share));
      await passDays(sim, 0.25);
      return alertsOf(sim).filter((alert) => alert.includes("the storage usb of pve1 is"));
    };
    expect(await fill(0.85)).toEqual([]);
    expect(await fill(0.91)).toEqual([expect.stringMatching(/more than 90 % full.*guest 200 cannot write/s)]);
    expect(await fill(0.93)).toHaveLength(1);
    expect(await fill(0.9995)).toHaveLength(2);
    await fill(0.5);
    expect(await doctor(sim)).toEqual([]);
  }));

test("a full NAS matters only with a guest, and is not taken for emptied while it is off", () =>
  simulate({ nodes: 2 }, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2"] });
    addStorage(sim, NAS);
    sim.exports.set("nas", filled(0.95));
    expect(await doctor(sim)).toEqual([]);
    await sim.addGuest("200", { disks: ["nas"] });
    const found = await doctor(sim);
    expect(found).toEqual([expect.stringContaining("the storage nas of pve1 is more than 90 % full")]);
    serveStorage(sim, { storage: "nas", mac: "02:00:00:00:00:09", address: "192.168.1.9" });
    expect(await doctor(sim)).toEqual(found);
  }));

test("a directory from which backups are copied is reported too", () =>
  simulate({ nodes: 2 }, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2"] });
    addStorage(sim, USB);
    sim.node("pve1").fileSystems.set("/mnt/usb", filled(0.95));
    const copy = { guest: "100", from: "pve1", to: "pve2", sinceMs: 0, storage: "usb", schedule: "daily" };
    await sim.run("pve1", (cluster) =>
      cluster
        .state(BACKUP_COPIES_STATE)
        .update({ what: "promise", undo: "nothing" }, () => ({ backupCopies: [copy] })),
    );
    const { findings } = await sim.run("pve1", (cluster) =>
      diagnoseCluster(cluster, 8_000, { comparesSettings: true }),
    );
    expect(findings.find(({ id }) => id === "storage-low")?.why).toContain(
      "no new backup reaches the other site",
    );
  }));

test("a directory on the root file system has only that file system's finding", () =>
  simulate({ nodes: 2 }, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2"] });
    addStorage(sim, USB);
    await sim.addGuest("200", { disks: ["usb"] });
    sim.node("pve1").fileSystems.set("/var/lib/vz", filled(1));
    expect(await doctor(sim)).toEqual([]);
  }));

test("the measurements of both releases are read, but not those of other nodes or a line that is cut off", async () => {
  const lines = [
    "pve2-storage/pve1/old:1799000000:1000:900",
    "pve-storage-9.0/pve1/new.nas:1799000000:2000:500",
    "pve-storage-9.0/pve10/far:1799000000:2000:500",
    "pve-storage-9.0/pve1/lun:1799000000:0:0",
    "pve-storage-9.0/pve1/cut:1799000000:2000:19",
  ];
  expect([...(await readStorageUsage({ text: async () => lines.join("\n") }, "pve1"))]).toEqual([
    ["old", { totalBytes: 1000, freeBytes: 100 }],
    ["new.nas", { totalBytes: 2000, freeBytes: 1500 }],
  ]);
});
