import { expect, test } from "bun:test";
import { findRenamedStorages } from "../../../src/cluster/storages/renamed-storage.ts";
import { repairCluster } from "../../../src/health/doctor.ts";
import { parseSections } from "../../../src/pve/files/section-file.ts";
import { readReplicatedGuest } from "../../../src/storage/replicated-guest.ts";
import { killAtEachChange, type Simulator, simulate, type Work } from "../../sim/simulator.ts";
import { editConfig, migrate } from "../migrate/simulated.ts";

const STORAGES = "/etc/pve/storage.cfg";
const GUEST = "/etc/pve/nodes/pve2/qemu-server/100.conf";
const original = (nodes: string) =>
  `# mine\nzfspool: local-zfs\n\tpool rpool/data\n\tsparse\n\tnodes ${nodes}\n\n`;
const renamed = (node: string) =>
  `zfspool: local-zfs-${node}\n\tpool rpool/data\n\tmountpoint /rpool/data\n\tnodes ${node}\n\n`;

/** The cluster after the joins of an earlier release, with guest 100 on pve2 and guest 101 on pve1. */
async function prepare(sim: Simulator): Promise<void> {
  await sim.addGuest("100", { on: "pve2" });
  await sim.addGuest("101");
  editConfig(sim, (text) =>
    `#local-zfs:note\n${text}\n[old]\nscsi0: local-zfs:vm-100-disk-0\n`.replaceAll(
      "local-zfs",
      "local-zfs-pve2",
    ),
  );
  const node = sim.node("pve2");
  node.write(STORAGES, original("pve1") + renamed("pve2") + renamed("pve3"));
  node.write("/etc/pve/jobs.cfg", "vzdump: a\n\tfleecing enabled=1,storage=local-zfs-pve2\n");
  node.write("/etc/vzdump.conf", "fleecing: 1,storage=local-zfs-pve2\n");
}

const fix = ((cluster, ui) =>
  repairCluster(cluster, { withinMs: 8_000, yes: true, dryRun: false }, ui)) satisfies Work<unknown>;

const adviceOf = (work: Promise<unknown>) =>
  work.then(
    () => "none",
    (error: unknown) => JSON.stringify(error),
  );

const replicationAdvice = (sim: Simulator, guest: string, target: string) =>
  adviceOf(
    sim.run("pve1", async (cluster) => readReplicatedGuest(await cluster.config(), { guest, target })),
  );

function scenario(title: string, body: (sim: Simulator) => Promise<void>): void {
  test(title, () => simulate({}, (sim) => prepare(sim).then(() => body(sim))));
}

for (const [guest, target] of [
  ["100", "pve1"],
  ["100", "pve3"],
  ["101", "pve2"],
] as const)
  scenario(`the advice lets guest ${guest} be replicated and migrated to ${target}`, async (sim) => {
    const request = { guests: [guest], target, limitMbit: 10 };
    expect(await replicationAdvice(sim, guest, target)).toContain("tailmox doctor --fix");
    expect(await adviceOf(migrate(sim, request))).toContain("tailmox doctor --fix");
    await sim.run("pve1", fix);
    expect(await replicationAdvice(sim, guest, target)).toBe("none");
    expect(await adviceOf(migrate(sim, request))).not.toContain("local-zfs");
  });

test("a merge that is killed leaves the guest's storage defined, and the next run completes it", async () => {
  const kills = await killAtEachChange({}, async (sim, interrupted) => {
    await prepare(sim);
    const node = sim.node("pve2");
    const wanted = node.read(GUEST)?.replaceAll(": local-zfs-pve2", ": local-zfs");
    await interrupted("pve1", fix);
    expect(node.read(STORAGES)).toContain(node.read(GUEST) === wanted ? "nodes pve1,pve2" : renamed("pve2"));
    await sim.run("pve1", fix);
    expect(node.read(STORAGES)).toBe(original("pve1,pve2,pve3"));
    expect(node.read(GUEST)).toBe(wanted);
    for (const path of ["/etc/pve/jobs.cfg", "/etc/vzdump.conf"])
      expect(node.read(path)).toEndWith("=local-zfs\n");
    expect(sim.runningOn("100")).toEqual(["pve2"]);
  });
  expect(kills).toBeGreaterThan(6);
});

for (const [advice, path, text] of [
  ["permissions", "/etc/pve/user.cfg", "acl:1:/storage/local-zfs-pve2:a@pve:PVEAdmin:\n"],
  ["pools", "/etc/pve/user.cfg", "pool:web:::local,local-zfs-pve2:\n"],
  ["wait for the task that holds the lock", GUEST, "lock: backup\nscsi0: local-zfs-pve2:vm-100-disk-0\n"],
  ["return guest 101", "/etc/pve/nodes/pve1/qemu-server/101.conf", "unused0: local-zfs-pve2:vm-101-disk-0\n"],
] as const)
  scenario(`the merge waits for the owner: ${advice}`, async (sim) => {
    const node = sim.node("pve2");
    const before = node.read(path);
    node.write(path, text);
    const { findings } = (await sim.run("pve1", fix)).diagnosis;
    expect(findings.find(({ id }) => id === "storage-renamed")?.fix).toContain(advice);
    expect(node.read(STORAGES)).toBe(original("pve1,pve3") + renamed("pve2"));
    node.write(path, before);
    await sim.run("pve1", fix);
    expect(node.read(STORAGES)).toBe(original("pve1,pve3,pve2"));
  });

scenario("the storage of an offline node is left as it is", async (sim) => {
  await sim.crash("pve2");
  await sim.wait(60_000);
  await sim.run("pve1", fix);
  expect(sim.node("pve1").read(STORAGES)).toBe(original("pve1,pve3") + renamed("pve2"));
});

scenario("a disk move stops the merge, but a shell in the web interface does not", async (sim) => {
  const tasks = ["vncshell", "qmmove"].map((type) => ({ upid: "UPID", type }));
  sim.interceptors.push((line) =>
    line.includes("pve2/tasks") ? { exitCode: 0, stdout: JSON.stringify(tasks) } : undefined,
  );
  expect(await adviceOf(sim.run("pve1", fix))).toContain("the task qmmove");
  expect(sim.node("pve1").read(STORAGES)).toStartWith(original("pve1"));
  tasks.pop();
  expect(await adviceOf(sim.run("pve1", fix))).toBe("none");
});

scenario("the renamed storage stays if Proxmox writes its name back during the merge", async (sim) => {
  const node = sim.node("pve2");
  const before = node.read(GUEST);
  sim.interceptors.push((line) => void (line.includes("pve2/tasks") && node.write(GUEST, before)));
  expect(await adviceOf(sim.run("pve1", fix))).toContain("guest 100 was changed");
  expect(node.read(STORAGES)).toContain(renamed("pve2"));
});

scenario("a storage with another mount point is not mistaken for a missing pool", async (sim) => {
  sim.node("pve1").write(STORAGES, original("pve1") + renamed("pve2").replace(" /rpool", " /mnt"));
  expect(await replicationAdvice(sim, "101", "pve2")).toContain("pvesm add zfspool");
});

test.each([
  ["pool rpool/data", "pool tank"],
  ["mountpoint /rpool", "mountpoint /mnt"],
  ["nodes pve2", "nodes pve2,pve1"],
  ["nodes pve2", "nodes pve2\n\tdisable"],
  ["local-zfs-pve2", "thick"],
])("a storage is left alone if %p is %p", (from, to) => {
  expect(findRenamedStorages(parseSections(original("pve1") + renamed("pve2").replace(from, to)))).toEqual(
    [],
  );
});
