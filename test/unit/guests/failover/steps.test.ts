import { afterAll, beforeAll, expect, spyOn, test } from "bun:test";
import { applyFailover } from "../../../../src/guests/failover/failover.ts";
import { findGuests } from "../../../../src/guests/failover/find.ts";
import { failoverSteps } from "../../../../src/guests/failover/steps.ts";
import { openCluster } from "../../../../src/pve/cluster.ts";
import { HA_MEMORY } from "../../../../src/pve/ha/memory.ts";
import { VERSION } from "../../../../src/version.ts";
import { synced, ZfsCluster } from "./zfs-cluster.ts";

const RESOURCES = "/etc/pve/ha/resources.cfg";
const sleep = spyOn(Bun, "sleep");
afterAll(() => sleep.mockRestore());
/** Runs whenever the code under test waits. */
let meanwhile: () => void = () => undefined;
beforeAll(() => sleep.mockImplementation(async () => meanwhile()));

/** pve1 has failed, and pve2 has a replica of its VM 100. `ha` is the guest's state in HA's memory. */
function failed(ha?: string, more: object = {}): ZfsCluster {
  const cluster = new ZfsCluster().guest("pve1", ["pve2"], "onboot: 1\n");
  cluster.offline.add("pve1");
  cluster.volume("pve2", { [synced(1000)]: 9 });
  cluster.files.set("/proc/meminfo", "MemAvailable: 8000000 kB\n");
  cluster.answers.set(/--version/, { stdout: `tailmox ${VERSION}\n` });
  cluster.answers.set(/qm status/, { stdout: "status: running\n" });
  if (ha === undefined) return cluster;
  cluster.files.set(RESOURCES, "vm: 100\n\tstate started\n");
  const memory = { service_status: { "vm:100": { node: "pve1", state: ha } }, ...more };
  cluster.files.set(HA_MEMORY, JSON.stringify(memory));
  meanwhile = () => {
    if (cluster.files.get(RESOURCES)?.includes("ignored")) cluster.files.set(HA_MEMORY, "{}");
  };
  return cluster;
}

async function plan(cluster: ZfsCluster, guests: readonly string[] = []) {
  const files = openCluster(cluster.host("pve2"));
  const found = await findGuests(
    files,
    [files.here],
    { node: "pve1", guests, all: false, acceptRisks: [] },
    false,
  );
  const steps = await failoverSteps(files, [files.here], "pve1", found);
  const nothing = () => undefined;
  const progress = { step: () => ({ update: nothing, ok: nothing, warn: nothing }), note: nothing };
  return { found, apply: () => applyFailover(files.here, steps, progress) };
}

test("a guest that HA has frozen is taken from HA, started from its replica, and given back", async () => {
  const cluster = failed("freeze");
  await (await plan(cluster)).apply();

  expect(cluster.commands).toContain("pve2: qm start 100");
  expect(cluster.files.has("/etc/pve/nodes/pve2/qemu-server/100.conf")).toBe(true);
  expect(cluster.files.get(HA_MEMORY)).toBe("{}");
  expect(cluster.files.get(RESOURCES)).toBe("vm: 100\n\tstate started\n");
});

test("HA does not stop a frozen guest again that the owner has asked to start", async () => {
  const cluster = failed("freeze");
  cluster.files.set(RESOURCES, "vm: 100\n\tstate stopped\n");
  await (await plan(cluster, ["100"])).apply();
  expect(cluster.files.get(RESOURCES)).toContain("state started");
});

test("a second run gives it back to HA when the first one broke off while HA ignored it", async () => {
  const cluster = failed("freeze");
  cluster.answers.set(/mv -T/, { exitCode: 1 });
  await expect((await plan(cluster)).apply()).rejects.toThrow();
  expect(cluster.files.get(RESOURCES)).toContain("ignored");

  for (const pattern of cluster.answers.keys())
    if (pattern.source === "mv -T") cluster.answers.delete(pattern);
  await (await plan(cluster)).apply();

  expect(cluster.commands).toContain("pve2: qm start 100");
  expect(cluster.files.get(RESOURCES)).toContain("state started");
});

test("a guest that HA is going to recover is left to HA", async () => {
  expect((await plan(failed("started"))).found).toMatchObject({
    placed: [],
    byHa: [{ guest: { id: "100" } }],
  });
});

test.each([
  ["error", {}, "error state"],
  ["freeze", { disarm: { mode: "freeze" } }, "HA is disarmed"],
])("a guest in state %s, with %j, is reported as one that will not start", async (state, more, why) => {
  const { found } = await plan(failed(state, more));
  expect(found).toMatchObject({ placed: [], byHa: [], left: [{ why: expect.stringContaining(why) }] });
});

test("a node that returns in the middle of a failover does not end it with the status for no change", async () => {
  const cluster = failed();
  const { apply } = await plan(cluster);
  cluster.offline.clear();
  await expect(apply()).rejects.toMatchObject({
    exitCode: 5,
    message: expect.stringContaining("pve1 is back"),
  });
});
