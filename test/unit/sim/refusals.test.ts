/** The simulator refuses what Proxmox refuses (docs/dev/facts/proxmox.md#what-stops-a-start and the sections near it). */

import { expect, test } from "bun:test";
import { runAdvice } from "../../sim/advice.ts";
import { DEFAULT_STORAGES, loadHome, runsWithOwnData } from "../../sim/homes.ts";
import { parsedOn } from "../../sim/programs/guest-tasks.ts";
import { moveConfig, setOption } from "../../sim/programs/guests.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import { findVolume } from "../../sim/storages.ts";

const STORAGES = `${DEFAULT_STORAGES}dir: hdd
\tpath /mnt/hdd
\tcontent images,rootdir

nfs: nas
\tserver 192.168.1.5
\tcontent images,rootdir

zfspool: barn
\tpool barn
\tsparse
\tcontent images,rootdir
`;

/** Returns "ok", or the message of the command that has failed. */
const run = (sim: Simulator, line: string, on = "pve1") => runAdvice(sim, line, on).then(() => "ok", String);

/** Guest 100 runs on pve1, which alone has the directory, the NAS and the pool "barn". */
function withGuest(config: string, body: (sim: Simulator, hasData: () => boolean) => Promise<void>) {
  return simulate(
    { nodes: 2, storage: "both", sites: [["pve1"], ["pve2"]], isProtected: false },
    async (sim) => {
      const guests = await loadHome(sim, { storages: STORAGES, guests: { 100: `${config}\n` } });
      await body(sim, () => guests.every((guest) => runsWithOwnData(sim.node("pve1"), guest)));
    },
  );
}

const CT = "rootfs: shared:vm-100-disk-9,size=1G\n";

test.each([
  ["scsi0: hdd:100/vm-100-disk-0.raw,size=1G", "does not exist"],
  ["scsi0: nas:100/vm-100-disk-0.raw,size=1G", "could not activate storage 'nas'"],
  ["scsi0: barn:vm-100-disk-0,size=1G", "could not activate storage 'barn'"],
  ["scsi0: /dev/disk/by-id/ata-1", "could not open"],
  ["ide2: local:iso/debian.iso,media=cdrom", "could not open"],
  ["hostpci0: 02:00,pcie=1", "no PCI device"],
  [`${CT}mp0: /mnt/films,mp=/films,replicate=0`, "directory '/mnt/films' does not exist"],
  [`${CT}dev0: /dev/dri/card0,gid=44`, "Device /dev/dri/card0 does not exist"],
  [`${CT}lxc.mount.entry: /dev/dri dev/dri none bind,create=dir`, "Failed to mount"],
  [`${CT}lxc.idmap: u 1200 1200 1`, "range not allowed"],
  [`${CT}lxc.mount.entry: /dev/dri dev/dri none bind,optional,create=dir`, "ok"],
  [`${CT}lxc.mount.entry: /dev/net dev/net none bind,create=dir`, "ok"],
  [`${CT}unused0: hdd:100/vm-100-disk-0.raw`, "ok"],
])("a start on another node with %j: %s", (config, result) =>
  withGuest(config, async (sim) => {
    await run(sim, "qm stop 100");
    moveConfig(sim.node("pve1"), "100", "pve2");
    expect(await run(sim, "qm start 100", "pve2")).toContain(result);
  }),
);

const ON_ZFS = "rootfs: local-zfs:subvol-100-disk-0,size=1G\n";
const BIND = "mp0: /mnt/films,mp=/films";

test.each([
  [ON_ZFS + BIND, "mountpoint type 'bind'"],
  [`${ON_ZFS}${BIND},shared=1`, "mountpoint type 'bind'"],
  [`${ON_ZFS}${BIND},replicate=0`, "ok"],
  [`${ON_ZFS}${BIND},replicate=0\n\n[old]\n${ON_ZFS}${BIND}`, "mountpoint type 'bind'"],
  [`${ON_ZFS}unused0: hdd:100/vm-100-disk-0.raw`, "missing replicate feature"],
  [`${ON_ZFS}mp0: hdd:101/vm-101-disk-0.raw,mp=/of-another-guest,size=1G`, "ok"],
  [`${ON_ZFS}mp0: nas:100/vm-100-disk-0.raw,mp=/data,size=1G`, "ok"],
  [`${ON_ZFS}mp0: barn:subvol-100-disk-0,mp=/data,size=1G`, "could not activate storage 'barn'"],
  ["scsi0: local-zfs:vm-100-disk-0,size=1G\nscsi1: /dev/disk/by-id/ata-1", "local file/device"],
  ["scsi0: nas:100/vm-100-disk-0.raw,size=1G", "No replicatable volumes"],
])("a replication job for %j: %s", (config, result) =>
  withGuest(config, async (sim) => {
    expect(await run(sim, "pvesr create-local-job 100-0 pve2 && pvesr run --id 100-0")).toContain(result);
  }),
);

test("a job fails once its container has a bind mount, and replicate=0 only takes effect with a restart", () =>
  withGuest(`${ON_ZFS}${BIND},replicate=0`, async (sim) => {
    expect(await run(sim, "pvesr create-local-job 100-0 pve2 --schedule 2099-01-01")).toBe("ok");
    expect(await run(sim, "pct set 100 --mp1 /mnt/films,mp=/more")).toContain("cannot add non-replicatable");
    setOption(sim.node("pve1"), "100", "mp0", "/mnt/films,mp=/films");
    const advice = "pct set 100 --mp0 '/mnt/films,mp=/films,replicate=0'";
    expect(await run(sim, `${advice} && pvesr run --id 100-0`)).toContain("mountpoint type 'bind'");
    expect(await run(sim, "pct reboot 100; pvesr run --id 100-0")).toBe("ok");
    expect([...parsedOn(sim.node("pve1"), "100").sections]).toEqual([]);
  }));

test.each([
  [ON_ZFS + BIND, "cannot migrate local bind mount point 'mp0'"],
  [`${ON_ZFS}mp0: barn:subvol-100-disk-0,mp=/data,size=1G`, "could not activate storage 'barn'"],
  [`${ON_ZFS}mp0: hdd:101/vm-101-disk-0.raw,mp=/data,size=1G`, "owned by other guest"],
  ["scsi0: /dev/disk/by-id/ata-1", "local file/device"],
  ["usb0: host=1209:0001", "uses local devices: usb0"],
  ["scsi0: hdd:100/vm-100-disk-0.raw,size=1G", "ok"],
])("a migration with %j: %s", (config, result) =>
  withGuest(config, async (sim) => {
    expect(await run(sim, "qm stop 100 && qm migrate 100 pve2")).toContain(result);
    if (result === "ok") expect(await run(sim, "qm start 100", "pve2")).toBe("ok");
  }),
);

test.each(["scsi0", "rootfs"])("%s moves through all kinds of storage with its data", (slot) =>
  withGuest(`${slot}: hdd:100/vm-100-disk-0.raw,size=8G`, async (sim, hasData) => {
    const node = sim.node("pve1");
    for (const storage of ["nas", "local-lvm", "barn", "hdd"]) {
      const [before = ""] = parsedOn(node, "100").settings.get(slot)?.split(",") ?? [];
      const move = `100 ${slot} ${storage} --delete 1`;
      const commands =
        slot === "scsi0"
          ? `qm disk move ${move}`
          : `pct stop 100 && pct move-volume ${move} && pct start 100`;
      await runAdvice(sim, `Move it. Run on pve1 (a note): ${commands} (another note)`);
      expect(parsedOn(node, "100").settings.get(slot)).toStartWith(`${storage}:`);
      expect([hasData(), findVolume(node, before)]).toEqual([true, undefined]);
    }
  }),
);

const IN_DIRECTORY = "hdd:100/vm-100-disk-0.qcow2,size=8G";

test.each([
  ["rootfs: hdd:100/vm-100-disk-0.raw,size=8G", "pct move-volume 100 rootfs local-lvm", "running container"],
  [`tpmstate0: ${IN_DIRECTORY}`, "qm disk move 100 tpmstate0 local-lvm", "TPM state"],
  [
    `scsi0: ${IN_DIRECTORY}\n\n[old]\nscsi0: ${IN_DIRECTORY}`,
    "qm disk move 100 scsi0 nas --delete 1",
    "with snapshots",
  ],
  [`scsi0: ${IN_DIRECTORY}`, "qm disk move 100 scsi0 local", "content type 'images'"],
  [
    "scsi0: hdd:100/vm-100-disk-0.raw,size=4000G",
    "qm disk move 100 scsi0 local-lvm --delete 1",
    "No space left",
  ],
])("a move with %j is refused, and changes nothing: %s", (config, command, result) =>
  withGuest(config, async (sim) => {
    const before = parsedOn(sim.node("pve1"), "100");
    expect(await run(sim, command)).toContain(result);
    expect([parsedOn(sim.node("pve1"), "100"), sim.node("pve1").volumes.size]).toEqual([before, 0]);
  }),
);
