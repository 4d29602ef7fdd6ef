import { expect, test } from "bun:test";
import { whyNotLive } from "../../../src/migrate/live.ts";
import { parseSections } from "../../../src/pve/files/section-file.ts";
import { type GuestSetup, setupOf } from "../../../src/pve/guests/guest.ts";

const STORAGES = parseSections("zfspool: zfs\n\tpool p\n");

function vm(id: string, more = "", tool: GuestSetup["tool"] = "qm"): GuestSetup {
  const config = `memory: 1024\nscsi0: zfs:vm-${id}-disk-0,size=1G\n${more}`;
  return setupOf({ id, home: "a", tool, ha: undefined }, config, STORAGES);
}

const HOST = { cpuModel: "Xeon", release: "9.2" };

test.each([
  [vm("1"), 50, HOST, undefined],
  [vm("1"), 10, HOST, "sending its memory would take 14 min at 10 Mbit/s"],
  [
    vm("1"),
    undefined,
    HOST,
    "the link speed is unknown (a live migration needs tailmox bandwidth measure, or --rate)",
  ],
  [vm("1", "", "pct"), 50, HOST, "containers cannot migrate live"],
  [vm("1", "scsi1: zfs:base-9-disk-0/vm-1-disk-1"), 50, HOST, "Proxmox cannot migrate a linked clone live"],
  [vm("1", "cpu: host"), 50, { ...HOST, cpuModel: "Ryzen" }, "the nodes have different CPUs"],
  [vm("1"), 50, { ...HOST, release: "8.4" }, "the target runs an older Proxmox VE"],
  [vm("1"), 50, { ...HOST, release: "9.10" }, undefined],
])("why a guest does not move live: %#", (guest, mbit, to, why) => {
  expect(whyNotLive(guest, mbit, HOST, to)).toBe(why);
});
