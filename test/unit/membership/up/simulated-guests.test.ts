import { describe, expect, test } from "bun:test";
import { problemsOf, UserError } from "../../../../src/errors.ts";
import { order } from "../../../../src/pve/guests/guests.ts";
import type { Joins } from "../../../sim/programs/join.ts";
import { POOL } from "../../../sim/programs/zfs.ts";
import { type Simulator, simulate } from "../../../sim/simulator.ts";
import { confirmsAfter } from "../simulated.ts";
import { codeOf, expectCluster, expectRefusal, prepareHosts, runUp, skipForecast } from "./simulated.ts";

/* pve3 joins the cluster of pve1 and pve2, which has the guests 100 and 101. */

const withHost = (body: (sim: Simulator, joins: Joins) => Promise<void>) =>
  simulate({ nodes: 2, standalone: 1 }, async (sim) => {
    for (const id of ["100", "101"]) await sim.addGuest(id, { on: "pve1", running: false });
    skipForecast(sim);
    await body(sim, prepareHosts(sim));
  });

const CONTAINER = { on: "pve3", kind: "ct", disks: ["local-zfs", "local-zfs"] } as const;
const configOf = (id: string) => `/etc/pve/nodes/pve3/lxc/${id}.conf`;
const volumesOn = (sim: Simulator) =>
  [...sim.node("pve3").volumes.keys()].map((name) => name.slice(POOL.length + 1));

/** Runs `up`, which must refuse without a change, and returns the problems that it reports. */
async function problemsOfUp(sim: Simulator, renumber = false): Promise<UserError[]> {
  let refusal: unknown;
  await expectRefusal(sim, "E_GUESTS", () =>
    runUp(sim, "pve3", { renumber }).catch((error: unknown) => {
      refusal = error;
      throw error;
    }),
  );
  return refusal instanceof UserError ? problemsOf(refusal) : [];
}

/** Runs a command on pve3, as its administrator would. */
async function type(sim: Simulator, command: string): Promise<void> {
  const [program = "", ...args] = command.split(" ");
  await sim.run("pve3", ({ here }) => order(here, [program, ...args]));
}

/** Runs each qm and pct command of the advice. */
async function follow(sim: Simulator, problems: readonly UserError[]): Promise<string[]> {
  const commands = problems.flatMap(({ fix }) => fix.match(/\b(?:qm|pct) \w+ (?:--vmid )?\d+/g) ?? []);
  const isUnlock = (command: string) => Number(command.includes("unlock"));
  for (const command of commands.toSorted((a, b) => isUnlock(b) - isUnlock(a))) await type(sim, command);
  return commands;
}

describe("--renumber", () => {
  test("gives a container a VMID that no guest and no volume has, and it starts in the cluster", () =>
    withHost(async (sim) => {
      await sim.addGuest("100", { ...CONTAINER, running: false });
      sim.node("pve3").volumes.set(`${POOL}/subvol-102-disk-0`, { data: ["forgotten"], snapshots: [] });
      await runUp(sim, "pve3", { renumber: true });
      expectCluster(sim, "pve1", "pve2", "pve3");
      expect(sim.node("pve1").read(configOf("103"))).toContain("mp1: local-zfs:subvol-103-disk-1");
      expect(volumesOn(sim).sort()).toEqual(["subvol-102-disk-0", "subvol-103-disk-0", "subvol-103-disk-1"]);
      await type(sim, "pct start 103");
      expect(sim.runningOn("103")).toEqual(["pve3"]);
    }));

  test("keeps a shared disk attached when both guests get new VMIDs", () =>
    withHost(async (sim) => {
      await sim.addGuest("100", {
        ...CONTAINER,
        running: false,
        config: "mp2: local-zfs:subvol-101-disk-1\n",
      });
      await sim.addGuest("101", {
        ...CONTAINER,
        running: false,
        config: "mp2: local-zfs:subvol-100-disk-1\n",
      });
      await runUp(sim, "pve3", { renumber: true });
      expect(sim.node("pve1").read(configOf("102"))).toContain("mp2: local-zfs:subvol-103-disk-1");
      expect(sim.node("pve1").read(configOf("103"))).toContain("mp2: local-zfs:subvol-102-disk-1");
    }));

  test("leaves a container usable under its new VMID if the join is rolled back", () =>
    withHost(async (sim, joins) => {
      await sim.addGuest("100", { ...CONTAINER, running: false });
      joins.isCorosyncBlocked = true;
      expect(await codeOf(runUp(sim, "pve3", { renumber: true }))).toMatch(/^E_JOIN/);
      expect([sim.node("pve3").isStandalone, sim.node("pve1").read(configOf("102"))]).toEqual([
        true,
        undefined,
      ]);
      await type(sim, "pct start 102");
      joins.isCorosyncBlocked = false;
      await runUp(sim, "pve3");
      expect(sim.node("pve1").read(configOf("102"))).toContain("subvol-102-disk-0");
    }));

  test("warns of a volume with the old VMID that no guest uses, and renames it once it is attached as advised", () =>
    withHost(async (sim) => {
      await sim.addGuest("100", {
        ...CONTAINER,
        running: false,
        config: "unused0: local-zfs:subvol-100-disk-5\n",
      });
      sim.node("pve3").volumes.set(`${POOL}/subvol-100-disk-5`, { data: ["detached"], snapshots: [] });
      sim.node("pve3").volumes.set(`${POOL}/subvol-100-disk-7`, { data: ["forgotten"], snapshots: [] });
      await runUp(sim, "pve3", { renumber: true, dryRun: true });
      const plan = sim.output.join(" ").replace(/\s+/g, " ");
      // A rescan would also attach the disks that the cluster's guest 100 has on a NAS which both use.
      expect(plan).not.toContain("rescan");
      const [, line] =
        /owns local-zfs:subvol-100-disk-7,.* "(.*)" .* \/etc\/pve\/lxc\/100\.conf/.exec(plan) ?? [];
      expect(line).toBe("unused1: local-zfs:subvol-100-disk-7");
      sim.node("pve3").write(configOf("100"), `${line}\n${sim.node("pve3").read(configOf("100"))}`);
      await runUp(sim, "pve3", { renumber: true });
      expect(volumesOn(sim)).toContain("subvol-102-disk-7");
    }));

  test("does not advise deleting an unused disk on a NAS, which may be a disk of the cluster's guest", () =>
    withHost(async (sim) => {
      const [host, file] = [sim.node("pve3"), "/etc/pve/storage.cfg"];
      host.write(file, `${host.read(file)}\nnfs: nas\n\tserver 192.168.1.9\n\texport /vms\n`);
      await sim.addGuest("100", {
        on: "pve3",
        running: false,
        config: "unused0: nas:100/vm-100-disk-0.qcow2\n",
      });
      const [problem] = await problemsOfUp(sim, true);
      expect(problem?.fix).toMatch(
        /^100: if it is a disk of the cluster's guest 100, only delete its line in /,
      );
    }));

  test("refuses a disk that is named after a guest of the cluster", () =>
    withHost(async (sim) => {
      await sim.addGuest("100", { ...CONTAINER, running: false, config: "mp2: local-zfs:subvol-101-data\n" });
      expect(await problemsOfUp(sim, true)).toMatchObject([
        { fix: expect.stringContaining("pct move-volume 100 mp2 STORAGE") },
      ]);
    }));
});

test("the first run names every obstacle, and its advice is enough for the second", () =>
  withHost(async (sim, joins) => {
    await sim.addGuest("100", CONTAINER);
    await sim.addGuest("101", { on: "pve3", config: "unused0: local-zfs:vm-101-disk-9\n" });
    await sim.addGuest("200", { ...CONTAINER, running: false, config: "lock: backup\n" });
    await sim.addGuest("201", { ...CONTAINER, config: "mp2: local-zfs:subvol-100-disk-1\n" });
    await sim.addGuest("202", CONTAINER);
    joins.tasks = [{ upid: "UPID:pve3:1:2:3:vzdump:202:root@pam:", type: "vzdump", id: "202" }];
    const problems = await problemsOfUp(sim);
    expect(problems.map((one) => ({ ...one, message: one.message }))).toMatchObject([
      {
        message: expect.stringContaining("2 guests on this host have VMIDs"),
        fix: expect.stringContaining("--renumber"),
      },
      { message: "3 guests must be stopped for renumbering" },
      { likely: "101: its disk local-zfs:vm-101-disk-9 cannot be found" },
      { likely: "guest 200 is locked (backup)\na task is running: vzdump 202" },
    ]);
    const texts = (all: UserError[]) => all.map(({ likely, fix }) => [likely, fix]);
    expect(texts(await problemsOfUp(sim, true))).toEqual(texts(problems.slice(1)));
    expect((await follow(sim, problems)).sort()).toEqual([
      "pct shutdown 100",
      "pct shutdown 201",
      "pct unlock 200",
      "qm shutdown 101",
    ]);
    const [host, vm] = [sim.node("pve3"), "/etc/pve/nodes/pve3/qemu-server/101.conf"];
    host.write(vm, host.read(vm)?.replace(/^unused0.*\n/m, ""));
    joins.tasks = [];
    await runUp(sim, "pve3", { renumber: true });
    expectCluster(sim, "pve1", "pve2", "pve3");
    expect(sim.output.join()).toContain("container 100 -> 102, VM 101 -> 103");
    expect(sim.runningOn("202")).toEqual(["pve3"]);
  }));

describe("a VM on a storage with volume chains", () => {
  const DISK = "scsi1: vms:300/vm-300-disk-0.qcow2\n";
  const SNAPSHOT = `${DISK}\n[one]\n${DISK}`;

  /** The storage is renamed if the cluster's has a different path. */
  async function prepare(sim: Simulator, config: string, clusterPath = "/other"): Promise<void> {
    for (const [name, path] of Object.entries({ pve1: clusterPath, pve3: "/vms" })) {
      const [node, file] = [sim.node(name), "/etc/pve/storage.cfg"];
      node.write(file, `${node.read(file)}\ndir: vms\n\tpath ${path}\n\tsnapshot-as-volume-chain 1\n`);
    }
    await sim.addGuest("300", { on: "pve3", config });
  }

  test("must be stopped if it has a snapshot and the storage is renamed", () =>
    withHost(async (sim) => {
      await prepare(sim, SNAPSHOT);
      const problems = await problemsOfUp(sim);
      expect(problems).toMatchObject([
        { likely: expect.stringContaining('300: its storage "vms" becomes "vms-pve3"') },
      ]);
      expect(await follow(sim, problems)).toEqual(["qm shutdown 300"]);
      await runUp(sim, "pve3");
      expect(sim.node("pve1").read("/etc/pve/nodes/pve3/qemu-server/300.conf")).toContain("vms-pve3:300/");
    }));

  test("stops the join if it is started while the plan is shown", () =>
    withHost(async (sim) => {
      await prepare(sim, SNAPSHOT);
      await type(sim, "qm stop 300");
      const ui = confirmsAfter(() => type(sim, "qm start 300"));
      expect(await codeOf(runUp(sim, "pve3", {}, ui))).toBe("E_GUESTS");
      expect(sim.node("pve3").isStandalone).toBe(true);
    }));

  test.each([
    ["it has no snapshot", DISK, "/other"],
    ["its disk is a raw file", SNAPSHOT.replaceAll("qcow2", "raw"), "/other"],
    ["the storage keeps its name", SNAPSHOT, "/vms"],
  ])("keeps running if %s", (_, config, clusterPath) =>
    withHost(async (sim) => {
      await prepare(sim, config, clusterPath);
      await runUp(sim, "pve3");
      expect(sim.runningOn("300")).toEqual(["pve3"]);
    }),
  );
});
