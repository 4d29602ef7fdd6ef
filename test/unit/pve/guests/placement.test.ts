import { expect, test } from "bun:test";
import { whyNotLive } from "../../../../src/guests/migrate/live.ts";
import { parseSections } from "../../../../src/pve/files/section-file.ts";
import { type GuestSetup, setupOf } from "../../../../src/pve/guests/guest.ts";
import { type Capacity, freeMemory, placeGuests } from "../../../../src/pve/guests/placement.ts";
import type { Dataset } from "../../../../src/pve/zfs/datasets.ts";

const STORAGES = parseSections(
  "zfspool: zfs\n\tpool p\n\nnfs: nas\n\tserver nas\n\nlvmthin: lvm\n\tvgname pve\n",
);
const GIB = 2 ** 30;

function vm(id: string, more = "", tool: GuestSetup["tool"] = "qm"): GuestSetup {
  const config = `memory: 1024\nscsi0: zfs:vm-${id}-disk-0,size=1G\n${more}`;
  return setupOf({ id, home: "a", tool, ha: undefined }, config, STORAGES);
}

/** `runs`: the last sync of each guest's disk, or 0 for half an initial sync. */
function node(name: string, runs: Readonly<Record<string, number>>, more: Partial<Capacity> = {}): Capacity {
  const datasets = Object.entries(runs).map(([id, time]): Dataset => {
    const snapshot = {
      name: `__replicate_${id}-0_${time}__`,
      guid: "1",
      written: 0,
      referenced: 0,
      isHeld: false,
    };
    return {
      ...{ name: `p/vm-${id}-disk-0`, written: 0, used: 0, available: 0, reserved: 0 },
      ...{ origin: undefined, key: undefined, token: undefined, snapshots: time > 0 ? [snapshot] : [] },
    };
  });
  const byName = new Map(datasets.map((one) => [one.name, one]));
  return { name, freeBytes: 4 * GIB, interfaces: ["vmbr0"], datasets: byName, volumes: new Set(), ...more };
}

/** Each guest has jobs to b and c. */
function place(guests: readonly GuestSetup[], nodes: readonly Capacity[], overcommit = false): string[] {
  const jobs = guests.map(({ id }) => `local: ${id}-0\n\ttarget b\n\nlocal: ${id}-1\n\ttarget c\n\n`);
  const { placed, left } = placeGuests({ jobs: parseSections(jobs.join("")) }, guests, nodes, overcommit);
  return [
    ...placed.map(({ guest, node, remarks }) => [`${guest.id} on ${node}`, ...remarks].join("; ")),
    ...left.map(({ guest, why }) => `${guest.id}: ${why}`),
  ];
}

test("a guest goes to the newest replica whose node can run it, with remarks about what it loses", () => {
  expect(place([vm("1")], [node("b", { 1: 10 }), node("c", { 1: 20 })])).toEqual(["1 on c"]);
  expect(
    place(
      [vm("1", "net0: virtio,bridge=vmbr0")],
      [node("b", { 1: 10 }), node("c", { 1: 20 }, { interfaces: [] })],
    ),
  ).toEqual(["1 on b; c has a newer replica, but c has no bridge vmbr0"]);
  expect(place([vm("1", "ide2: local:iso/x.iso,media=cdrom")], [node("b", { 1: 10 })])).toEqual([
    "1 on b; c may have a newer replica, but is unreachable; the CD in ide2 will be ejected, because b does not have the ISO image",
  ]);
});

test.each([
  ["half an initial sync", vm("1"), node("b", { 1: 0 }), "a replica of zfs:vm-1-disk-0"],
  ["a leftover without a job", vm("1"), node("d", { 1: 10 }), "a replica of zfs:vm-1-disk-0"],
  [
    "a second disk on LVM",
    vm("1", "scsi1: lvm:vm-1-disk-0"),
    node("b", { 1: 10 }),
    "a replica of lvm:vm-1-disk-0",
  ],
  [
    "a NAS at the failed site",
    vm("1", "scsi1: nas:1/d.raw"),
    node("b", { 1: 10 }),
    "a replica of nas:1/d.raw",
  ],
  [
    "a device of the failed node",
    vm("1", "hostpci0: 01:00"),
    node("b", { 1: 10 }),
    "hostpci0 is a local device of a",
  ],
])("it does not start with %s", (_, guest, only, why) => {
  expect(place([guest], [only]).join()).toMatch(new RegExp(`^1: .*${why}$`));
});

test("memory goes to those that start first, unless the risk is accepted", () => {
  const guests = [vm("1"), vm("2", "onboot: 1"), vm("3", "onboot: 1\nstartup: order=1,up=30")];
  const nodes = [node("b", { 1: 9, 2: 9, 3: 9 }, { freeBytes: 2.5 * GIB }), node("c", {})];
  expect(place(guests, nodes)).toEqual([
    "3 on b",
    "2 on b",
    expect.stringContaining("1: it needs 1.1 GB of memory"),
  ]);
  expect(place(guests, nodes, true)).toEqual(["3 on b", "1 on b", "2 on b"]);
});

test("ZFS's cache counts as free memory, down to its minimum", () => {
  expect(freeMemory("MemFree: 1 kB\nMemAvailable:   2 kB\n", "c_min   4   1000\nsize   4   5000\n")).toBe(
    6048,
  );
});

const HOST = { cpuModel: "Xeon", release: "9.2" };

test.each([
  [vm("1"), 50, HOST, undefined],
  [vm("1"), 10, HOST, "sending its memory would take 14 min at 10 Mbit/s"],
  [vm("1"), undefined, HOST, "the link speed is unknown (set it with --rate)"],
  [vm("1", "", "pct"), 50, HOST, "containers cannot migrate live"],
  [vm("1", "scsi1: zfs:base-9-disk-0/vm-1-disk-1"), 50, HOST, "Proxmox cannot migrate a linked clone live"],
  [vm("1", "cpu: host"), 50, { ...HOST, cpuModel: "Ryzen" }, "the nodes have different CPUs"],
  [vm("1"), 50, { ...HOST, release: "8.4" }, "the target runs an older Proxmox VE"],
  [vm("1"), 50, { ...HOST, release: "9.10" }, undefined],
])("why a guest does not move live: %#", (guest, mbit, to, why) => {
  expect(whyNotLive(guest, mbit, HOST, to)).toBe(why);
});
