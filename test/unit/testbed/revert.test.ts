import { expect, test } from "bun:test";
import type { ControlPlane, Device } from "../../../src/tailnet/api/server.ts";
import { readMark, readTestbed, snapshotText, stillOurs, updateMark } from "../../../src/testbed/vms.ts";
import { bedOfTwo, destroy, groundOf, revert } from "./bed.ts";
import type { FakeProxmox } from "./fake-proxmox.ts";

function snapshot(fake: FakeProxmox, vmid: number, name: string, description: string): void {
  const vm = fake.vms.get(vmid);
  if (!vm) throw new Error(`no VM ${vmid}`);
  const parent = vm.conf.parent;
  vm.snapshots.push({
    name,
    description,
    parent,
    snaptime: 2e9,
    guest: structuredClone(vm.guest),
    conf: vm.conf,
  });
  vm.conf = { ...vm.conf, parent: name };
}

function ownSnapshotText(fake: FakeProxmox, vmid: number): string {
  const uuid = readMark(fake.vms.get(vmid)?.conf.description ?? "")?.uuid ?? "";
  return snapshotText({ vmid, uuid, device: null });
}

test("every VM is rolled back and started, after the testbed's newer snapshots are deleted", async () => {
  const fake = await bedOfTwo();
  fake.vms.get(201)?.guest.files.set("/root/rubbish", "x");
  snapshot(fake, 201, "staged", ownSnapshotText(fake, 201));
  const { outcome, vms } = await revert(fake);
  expect(outcome).toBe("reverted");
  expect(vms.map(({ removedSnapshots }) => removedSnapshots)).toEqual([["staged"], []]);
  expect(fake.vms.get(201)?.guest.files.has("/root/rubbish")).toBe(false);
  expect([201, 202].map((vmid) => fake.vms.get(vmid)?.power)).toEqual(["running", "running"]);
});

test("a newer snapshot that tailmox did not take stops the revert before any VM is changed", async () => {
  const fake = await bedOfTwo();
  snapshot(fake, 202, "mine", "before the upgrade");
  const failed: unknown = await revert(fake).catch((error: unknown) => error);
  expect(failed).toMatchObject({ code: "E_TESTBED_SNAPSHOT", message: expect.stringContaining('"mine"') });
  expect(fake.changes).toEqual([]);
});

test("a snapshot with the marker of another VM does not belong to the testbed", async () => {
  const fake = await bedOfTwo();
  snapshot(fake, 202, "copied", ownSnapshotText(fake, 201));
  expect(await revert(fake).catch((error: unknown) => error)).toMatchObject({ code: "E_TESTBED_SNAPSHOT" });
  expect(fake.changes).toEqual([]);
});

test("a missing snapshot is an error before anything is changed", async () => {
  const fake = await bedOfTwo();
  const vm = fake.vms.get(202);
  if (vm) vm.snapshots = [];
  expect(await revert(fake).catch((error: unknown) => error)).toMatchObject({ code: "E_TESTBED_SNAPSHOT" });
  expect(fake.changes).toEqual([]);
});

test("a dry run shows what would be lost, and changes nothing", async () => {
  const fake = await bedOfTwo();
  snapshot(fake, 201, "staged", ownSnapshotText(fake, 201));
  expect(await revert(fake, { dryRun: true })).toMatchObject({
    outcome: "dry run",
    vms: [{ removedSnapshots: ["staged"] }, { removedSnapshots: [] }],
  });
  expect(fake.changes).toEqual([]);
});

test("a VM is named like any guest, and is chosen once", async () => {
  const wanted = ["TAILMOX-TEST2", "vm:202", "202"];
  expect(await revert(await bedOfTwo(), { wanted, dryRun: true })).toMatchObject({ vms: [{ vmid: 202 }] });
});

test("only the named VM is rolled back", async () => {
  const fake = await bedOfTwo();
  await revert(fake, { wanted: ["tailmox-test2"] });
  expect(fake.changes.filter((line) => line.includes(" 201"))).toEqual([]);
  expect(await revert(fake, { wanted: ["pve1"] }).catch((error: unknown) => error)).toMatchObject({
    code: "E_TESTBED_NODE",
  });
});

test("a VM that tailmox did not create is rolled back if it is named and was prepared for that", async () => {
  const fake = await bedOfTwo();
  // This VM belongs to somebody else and lacks the snapshot, so it must not be rolled back.
  expect(await revert(fake, { wanted: ["105"] }).catch((error: unknown) => error)).toMatchObject({
    code: "E_TESTBED_NODE",
  });
  snapshot(fake, 105, "ready-for-testing", "clean install");
  const before = { ...fake.vms.get(105)?.conf };
  fake.vms.get(105)?.guest.files.set("/root/rubbish", "x");
  const { vms } = await revert(fake, { wanted: ["105", "tailmox-test2"] });
  expect(vms.map(({ vmid }) => vmid).sort()).toEqual([105, 202]);
  expect(fake.vms.get(105)?.guest.files.has("/root/rubbish")).toBe(false);
  expect(fake.vms.get(105)?.conf).toEqual(before);
  await revert(fake);
  expect(fake.changes.filter((line) => line.includes("rollback 105"))).toHaveLength(1);
});

test.each(["paused", "stopped", "running"])("a VM that is %s is rolled back too", async (power) => {
  const fake = await bedOfTwo();
  const vm = fake.vms.get(201);
  if (vm) vm.power = power;
  expect((await revert(fake)).outcome).toBe("reverted");
  expect(vm?.power).toBe("running");
});

test("a rollback that exits with 0 but does nothing is an error", async () => {
  const fake = await bedOfTwo();
  snapshot(fake, 201, "staged", ownSnapshotText(fake, 201));
  fake.lies.add("delsnapshot");
  expect(await revert(fake).catch((error: unknown) => error)).toMatchObject({ code: "E_QM" });
});

test("the lock of an interrupted task is removed, that of a backup is not", async () => {
  const fake = await bedOfTwo();
  const vm = fake.vms.get(201);
  if (vm) vm.conf.lock = "rollback";
  await revert(fake);
  expect(fake.changes[0]).toBe("qm unlock 201");

  if (vm) vm.conf.lock = "backup";
  fake.changes.length = 0;
  expect(await revert(fake).catch((error: unknown) => error)).toMatchObject({ code: "E_TESTBED_LOCKED" });
  expect(fake.changes.filter((line) => / 201/.test(line))).toEqual([]);
});

test("the error names a VM that responds to neither the guest agent nor SSH", async () => {
  const fake = await bedOfTwo();
  const vm = fake.vms.get(202);
  if (vm) vm.agent = false;
  const failed: unknown = await revert(fake).catch((error: unknown) => error);
  expect(failed).toMatchObject({
    code: "E_TESTBED_SILENT",
    message: expect.stringContaining("tailmox-test2 (VM 202)"),
  });
});

test("a clone of a test VM inherits its marker, but is never changed", async () => {
  const fake = await bedOfTwo();
  const original = fake.vms.get(201);
  if (!original) throw new Error("no VM 201");
  const conf = { ...original.conf, smbios1: `uuid=${crypto.randomUUID()}` };
  fake.vms.set(300, { ...original, conf });
  // This VM was restored from a backup with the same VMID, but has another UUID.
  const other = fake.vms.get(202);
  if (other) other.conf = { ...other.conf, smbios1: `uuid=${crypto.randomUUID()}` };
  const { vms } = await revert(fake);
  expect(vms.map(({ vmid }) => vmid)).toEqual([201]);
  await destroy(fake);
  expect([...fake.vms.keys()].sort()).toEqual([105, 202, 300, 9000]);
});

test("destroy deletes the testbed's VMs and no others, and leaves no testbed", async () => {
  const fake = await bedOfTwo();
  await destroy(fake);
  expect([...fake.vms.keys()].sort()).toEqual([105, 9000]);
  expect(await destroy(fake).catch((error: unknown) => error)).toMatchObject({ code: "E_TESTBED_NONE" });
});

test("devices are deleted by their recorded IDs, whatever a rollback does to the markers", async () => {
  const fake = await bedOfTwo();
  const [one, two] = [fake.vms.get(201), fake.vms.get(202)];
  if (!one || !two) throw new Error("no testbed");
  one.guest.device = "n1";
  // What was logged in when the snapshot was made is needed again after it.
  for (const { guest } of two.snapshots) guest.device = "n2";
  two.guest.device = "n2";
  const device = (id: string, address: string) =>
    ({
      id,
      name: id,
      addresses: [address],
      tags: ["tag:tailmox-test"],
      external: false,
    }) as unknown as Device;
  const deleted: string[] = [];
  const plane = {
    kind: "hosted",
    url: "https://api.tailscale.com",
    devices: async () => [
      device("n1", "100.64.0.151"),
      device("n2", "100.64.0.152"),
      device("n3", "100.64.0.7"),
    ],
    deleteDevice: async (id: string) => void deleted.push(id),
  } as unknown as ControlPlane;
  const { removedDevices } = await revert(fake, { plane });
  expect(deleted).toEqual(["n1"]);
  expect(removedDevices).toEqual(["n1"]);
  // An ID that the server reuses must not be taken for this VM's.
  expect(readMark(one.conf.description ?? "")?.devices).toEqual([]);
});

test("other text in a VM's notes is kept, including accented letters", async () => {
  const fake = await bedOfTwo();
  const vm = fake.vms.get(201);
  if (!vm) throw new Error("no VM 201");
  vm.conf = { ...vm.conf, description: `Steht im Büro, gehört Zoë.\n${vm.conf.description}` };
  const ground = await groundOf(fake);
  const [own] = (await readTestbed(ground.host, ground.node)).vms;
  if (!own) throw new Error("no VM with a mark");
  await updateMark(ground, own, (mark) => ({ ...mark, stage: "named" }));
  expect(readMark(vm.conf.description ?? "")?.stage).toBe("named");
  expect(vm.conf.description).toContain("Steht im Büro, gehört Zoë.\n");
});

test("a VM that was replaced between two steps is left alone, even if it never had a marker", async () => {
  const fake = await bedOfTwo();
  const { host, node } = await groundOf(fake);
  const [[vm], real] = [(await readTestbed(host, node)).vms, fake.vms.get(201)];
  if (!vm || !real) throw new Error("no testbed");
  const named = { ...vm, unmarked: true } as const;
  real.conf.description = "";
  expect((await stillOurs(host, node, named)).vmid).toBe(201);
  await expect(stillOurs(host, node, vm)).rejects.toMatchObject({ code: "E_TESTBED_NODE" });
  real.conf.smbios1 = "uuid=00000000-0000-4000-8000-000000000000";
  await expect(stillOurs(host, node, named)).rejects.toMatchObject({ code: "E_TESTBED_NODE" });
});
