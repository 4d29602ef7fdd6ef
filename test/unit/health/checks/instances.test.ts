import { describe, expect, test } from "bun:test";
import { mkdtemp, rm, symlink } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { deleteSavedData } from "../../../../src/failover/unreplicated/saved-data.ts";
import { diagnose } from "../../../../src/health/diagnose.ts";
import { LIST_GUEST_PROCESSES } from "../../../../src/host/programs.ts";
import { run } from "../../../../src/host/run.ts";
import { parseGuestProcesses } from "../../../../src/pve/guests/processes.ts";
import { type Simulator, simulate } from "../../../sim/simulator.ts";
import { errorOf, failing, failover, failPve1, killBefore, OPTIONS } from "../../failover/on-simulator.ts";
import { migrate } from "../../migrate/simulated.ts";
import { clusterOf, votes } from "../cluster-of.ts";

async function findings(sim: Simulator) {
  const inspection = await sim.run("pve3", (cluster) => cluster.inspect({ withinMs: 20_000 }));
  return (inspection ? diagnose(inspection.facts) : [])
    .filter(({ guest }) => guest !== undefined)
    .map(({ level, what, why, fix }) => `${level}: ${what}. ${why} ${fix}`)
    .join("\n");
}

describe("a guest that tailmox left off is a finding until its advice is followed", () => {
  test("if the node that ran the failover has failed too", () =>
    simulate({ nodes: 5 }, async (sim) => {
      await failPve1(sim, { replicas: ["pve3"] });
      await killBefore(sim, /qm start/);
      await sim.crash("pve2");
      expect(await findings(sim)).toMatch(
        /^danger: guest 100 has not been started.*tailmox failover pve1 100$/,
      );
      await sim.run("pve3", failover({ guests: ["100"] }));
      expect([await findings(sim), sim.runningOn("100")]).toEqual(["", ["pve3"]]);
    }));

  test("after the record of its failover has ended", () =>
    simulate({}, async (sim) => {
      await sim.addGuest("100", { replicas: ["pve2"] });
      await sim.crash("pve1");
      const repair = failing(sim, /qm start/);
      await errorOf(sim.run("pve2", failover()));
      await sim.boot("pve1");
      await sim.wait(260_000);
      expect(await findings(sim)).toMatch(/^danger: guest 100 is off.*it broke.*tailmox migrate 100 pve2/);
      repair();
      await migrate(sim);
      expect([await findings(sim), sim.runningOn("100")]).toEqual(["", ["pve2"]]);
    }));
});

test.each([
  ["", "danger", true],
  ["qm 100 pve1 -", "advice", false],
])("an unfinished migration or upgrade says whether its guest is off: %p", (processes, level, isOff) => {
  const pve1 = {
    guestProcesses: parseGuestProcesses(processes),
    owners: new Map([["100", "pve1"]]),
    unfinishedMigrations: [{ guest: "100", node: "pve1", to: "pve2", way: "live" as const, ageMs: 0 }],
    upgrade: { node: "pve1", moving: [], mayCostQuorum: false, reboot: { bootId: "", running: ["100"] } },
  };
  const found = diagnose(clusterOf({ pve1 }));
  expect(found.map(({ what }) => what.endsWith("is off"))).toEqual([isOff, isOff]);
  expect<unknown>(found.find(({ id }) => id === "move-unfinished")?.level).toBe(level);
});

test.each([
  [true, /That data is in rpool.data.kept-100-\S+ on pve2/],
  [false, /saved no changes.* --unreplicated 100 --delete$/],
])("a stopped second instance is reported with the place of its data (it wrote: %p)", (writes, place) =>
  simulate({}, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2"] });
    await sim.partition("pve1");
    await sim.run("pve2", failover());
    if (writes) sim.write("100");
    await sim.partition();
    await sim.wait(40_000);
    expect(await findings(sim)).toMatch(
      /^danger: .*stopped the instance on pve1; the one on pve2 keeps running/,
    );
    expect(await findings(sim)).toMatch(place);
    sim.node("pve2").running.delete("100");
    expect(await findings(sim)).toContain("the one on pve2 is off as well");
    await sim.run("pve2", (cluster, ui) => deleteSavedData(cluster, { ...OPTIONS, id: "100" }, ui));
    expect(await findings(sim)).toBe("");
  }),
);

describe("a guest process on the wrong node", () => {
  const vm = (id: number, program = `/usr/bin/kvm\0-id\0${id}\0`) => ({
    [`run/qemu-server/${id}.pid`]: `${id}0\n`,
    [`proc/${id}0/cmdline`]: program,
  });
  const PROCESSES = {
    ...{ ...vm(100), ...vm(101), ...vm(102), ...vm(103), ...vm(999999000) },
    ...{ ...vm(104, "/bin/sh\0"), ...vm(105, "/usr/bin/kvm\0-id\x001050\0") },
    "proc/net/unix": "0000000000000000: 00000002 00000000 00010000 0001 01 31337 @/var/lib/lxc/200/command\n",
  };
  const CONFIGS = {
    "etc/pve/.members": "{}",
    "etc/pve/nodes/pve1/qemu-server/100.conf": "",
    "etc/pve/nodes/pve1/qemu-server/999999000.conf": "memory: 1\n",
    "etc/pve/nodes/pve2/qemu-server/101.conf": "memory: 1\n[old]\nlock: migrate\n",
    "etc/pve/nodes/pve2/qemu-server/102.conf": "lock: migrate\n",
    "etc/pve/nodes/pve3/lxc/200.conf": "memory: 1\n",
  };

  async function said(files: Readonly<Record<string, string>>): Promise<string[]> {
    const root = await mkdtemp(join(tmpdir(), "tailmox-processes-"));
    for (const [path, text] of Object.entries(files)) await Bun.write(join(root, path), text);
    const { stdout, exitCode } = await run([...LIST_GUEST_PROCESSES, root]);
    await rm(root, { recursive: true });
    expect(exitCode).toBe(0);
    const facts = clusterOf({
      pve1: { guestProcesses: parseGuestProcesses(stdout) },
      pve2: { guestProcesses: [] },
    });
    return diagnose(facts).map(
      ({ what, fix }) => `${what}: ${/(?:lxc-stop --kill -n \d+|pkill -F \S+\.pid)/.exec(fix)?.[0]}`,
    );
  }

  test("is found, but a migration, a test clone and an old PID file are not", async () => {
    expect(await said({ ...PROCESSES, ...CONFIGS })).toEqual([
      "guest 200 runs on pve1, but belongs to pve3: lxc-stop --kill -n 200",
      "guest 101 runs on pve1, but belongs to pve2, where it is off: pkill -F /run/qemu-server/101.pid",
      "guest 103 runs on pve1, but has no configuration: pkill -F /run/qemu-server/103.pid",
    ]);
  });

  test("has an idle migration lock only while no process holds Proxmox's lock file", async () => {
    const root = await mkdtemp(join(tmpdir(), "tailmox-processes-"));
    const lock = "var/lock/pve-manager/pve-migrate-102";
    for (const [path, text] of Object.entries({ ...PROCESSES, ...CONFIGS, [lock]: "" }))
      await Bun.write(join(root, path), text);
    await symlink("/proc/locks", join(root, "proc/locks"));
    const free = await run([...LIST_GUEST_PROCESSES, root]);
    const held = await run(["flock", join(root, lock), ...LIST_GUEST_PROCESSES, root]);
    await rm(root, { recursive: true });
    const locked = [free, held].flatMap(({ stdout }) =>
      parseGuestProcesses(stdout).filter(({ isMigrating }) => isMigrating),
    );
    expect(locked.map(({ isLockIdle }) => isLockIdle)).toEqual([true, false]);
  });

  test("is not suspected while /etc/pve is not mounted", async () => {
    expect(await said(PROCESSES)).toEqual([]);
  });

  test("is found on a node without quorum that still takes it for its own", () => {
    const pve1 = { owners: new Map([["100", "pve1"]]), guestProcesses: parseGuestProcesses("qm 100 pve1 -") };
    const pve3 = { quorum: votes([3]), guestProcesses: parseGuestProcesses("qm 100 pve3 -") };
    expect(diagnose(clusterOf({ pve1, pve3 })).map(({ what }) => what)).toContain(
      "guest 100 runs on pve3, but belongs to pve1, where it runs too",
    );
  });
});
