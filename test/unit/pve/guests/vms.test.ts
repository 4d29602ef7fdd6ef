import { describe, expect, test } from "bun:test";
import { closedGate } from "../../../../src/host/gate.ts";
import { openHost, type Reader } from "../../../../src/host/host.ts";
import { noJournal } from "../../../../src/host/log.ts";
import { runningTasks } from "../../../../src/pve/guests/qm.ts";
import { listVms, readGuestMacs, readPower, readSnapshots, readVm } from "../../../../src/pve/guests/vms.ts";
import { readCreateFacts } from "../../../../src/testbed/plan.ts";
import { RELEASES, recordedHost } from "../../../recordings/recorded.ts";

describe.each(RELEASES)("guests of %s", (release) => {
  const host = recordedHost(`${release}/standalone-guests`);

  test("a running VM is read with its snapshot", async () => {
    expect((await listVms(host, "pve3")).toSorted((a, b) => a.vmid - b.vmid)).toEqual([
      { vmid: 100, name: "web" },
      { vmid: 103, name: "template" },
    ]);
    expect(await readPower(host, "pve3", 100)).toBe("running");
    expect(await readVm(host, "pve3", 100)).toMatchObject({
      name: "web",
      description: "first-VM",
      template: false,
      lock: undefined,
      parent: "clean",
      memoryMiB: 64,
      agent: true,
      disks: [{ slot: "scsi0", storage: "local", gib: 1 }],
      nets: [{ bridge: "vmbr0", mac: expect.stringMatching(/^(?:[0-9a-f]{2}:){5}[0-9a-f]{2}$/) }],
    });
    expect(await readSnapshots(host, "pve3", 100)).toMatchObject([
      { name: "clean", parent: undefined, description: "as-it-was", unfinished: false },
    ]);
    expect(await runningTasks(host, "pve3")).toEqual([]);
  });

  test("a template is read with the size of its disks", async () => {
    const carrier = { ...host, write: never, remove: never };
    const onlyLooking = openHost(carrier, closedGate, noJournal);
    const testbed = { host: onlyLooking, node: "pve3", pve: release };
    const facts = await readCreateFacts(testbed, { template: 103, image: undefined });
    expect([...facts.taken].toSorted()).toEqual([100, 101, 103]);
    expect(facts.template).toMatchObject({ vmid: 103, template: true, canLink: true });
    expect(facts.storages).toMatchObject([{ name: "local", type: "dir", images: true }]);
    expect(facts.storages[0]?.freeGiB).toBeWithin(1, 8);
    expect(facts.freeMemoryMiB).toBeGreaterThan(100);
  });

  test("MAC addresses are mapped to their guests", async () => {
    const { nets } = await readVm(host, "pve3", 100);
    expect([...(await readGuestMacs(host, "pve3"))]).toEqual([[nets[0]?.mac ?? "", "guest 100 (web)"]]);
  });

  test("a lock is reported, and a missing VM is an error", async () => {
    expect((await readVm(recordedHost(`${release}/locked`), "pve1", 105)).lock).toBe("backup");
    const missing = readPower(recordedHost(`${release}/refused`), "pve3", 999);
    await expect(missing).rejects.toMatchObject({
      code: "E_COMMAND_FAILED",
      likely: expect.stringContaining("999.conf"),
    });
  });
});

function never(): never {
  throw new Error("a look changes nothing");
}

function answering(answer: unknown, exitCode = 0): Reader {
  const stdout = JSON.stringify(answer);
  return {
    name: "pve1",
    run: async (argv) => ({ argv, exitCode, stdout, stderr: "", timedOut: false, durationMs: 1 }),
    text: async () => undefined,
    list: async () => [],
  };
}

test("a VM with many settings is read in Proxmox's own notation", async () => {
  const config = {
    name: "t1",
    memory: "current=4096",
    template: 1,
    cpu: "cputype=host,flags=+aes",
    agent: "enabled=1,fstrim_cloned_disks=1",
    smbios1: "uuid=6A7B2C9E-0000-4000-8000-000000000001,manufacturer=x",
    scsi0: "local-zfs:base-9000-disk-0/vm-101-disk-0,discard=on,size=32G",
    efidisk0: "local-zfs:vm-101-disk-1,size=1M",
    ide2: "local:iso/pve.iso,media=cdrom,size=1G",
    ide3: "none,media=cdrom",
    unused0: "local-zfs:vm-101-disk-7",
    net0: "virtio=BC:24:11:AA:BB:CC,bridge=vmbr0,firewall=1",
    lock: "rollback",
  };
  const vm = await readVm(answering(config), "pve1", 101);
  expect(vm).toMatchObject({
    memoryMiB: 4096,
    template: true,
    cpu: "host",
    agent: true,
    uuid: "6a7b2c9e-0000-4000-8000-000000000001",
    unused: ["local-zfs:vm-101-disk-7"],
    nets: [{ bridge: "vmbr0", mac: "bc:24:11:aa:bb:cc" }],
    lock: "rollback",
  });
  expect(vm.disks.map(({ slot, storage, gib }) => [slot, storage, Math.ceil(gib)])).toEqual([
    ["scsi0", "local-zfs", 32],
    ["efidisk0", "local-zfs", 1],
  ]);
});

test("a paused VM does not count as running", async () => {
  expect(await readPower(answering({ status: "running", qmpstatus: "paused" }), "pve1", 101)).toBe("paused");
  expect(await readPower(answering({ status: "running" }), "pve1", 101)).toBe("running");
  expect(await readPower(answering({ status: "stopped", qmpstatus: "stopped" }), "pve1", 101)).toBe(
    "stopped",
  );
});

test('snapshots are sorted by time, without "current", and unfinished ones are marked', async () => {
  const list = [
    { name: "staged", parent: "ready", snaptime: 200, description: "b\n", snapstate: "delete" },
    { name: "ready", snaptime: 100, description: "a\n" },
    { name: "current", parent: "staged", running: 1, description: "You are here!" },
  ];
  const snapshots = await readSnapshots(answering(list), "pve1", 101);
  expect(snapshots.map(({ name, unfinished }) => [name, unfinished])).toEqual([
    ["ready", false],
    ["staged", true],
  ]);
});

test("an unexpected answer is an error, and not an empty list", async () => {
  const failed: unknown = await readSnapshots(answering({ data: [] }), "pve1", 101).catch((error) => error);
  expect(failed).toMatchObject({ code: "E_COMMAND_FAILED" });
});
