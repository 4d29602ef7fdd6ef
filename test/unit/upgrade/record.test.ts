import { afterEach, describe, expect, mock, test } from "bun:test";
import { UPGRADE_RECORD } from "../../../src/state/records/upgrade.ts";
import { upgradeCluster } from "../../../src/upgrade/upgrade.ts";
import { isActive } from "../../sim/programs/systemd.ts";
import { kernelOf, LOADER, NEW_KERNEL, PENDING } from "../../sim/programs/upgrade.ts";
import { killAtEachChange, type Simulator } from "../../sim/simulator.ts";
import {
  APT,
  addGuest,
  BOTH_GUESTS,
  checkpoint,
  expectUntouched,
  failure,
  OPTIONS,
  on,
  once,
  prepare,
  pressCtrlC,
  reboots,
  running,
  scenario,
  upgrade,
} from "./simulated.ts";

afterEach(() => mock.restore());

const setRecord = (sim: Simulator, text: string | undefined) => sim.node("pve1").write(UPGRADE_RECORD, text);
const recordOf = (node: string) => JSON.stringify({ node, run: "other", moving: [], mayCostQuorum: false });

test("a run that is killed at any change is finished by the next one, with one reboot and all guests running", async () => {
  const kills = await killAtEachChange({}, async (sim, interrupted) => {
    await prepare(sim);
    await addGuest(sim, "202", { ha: true });
    await interrupted("pve1", (cluster, ui) => upgradeCluster(cluster, OPTIONS, ui));
    await upgrade(sim, {}, "pve3");
    const pve2 = sim.node("pve2");
    expect([reboots(sim), running(sim), checkpoint(sim)]).toEqual([
      ["pve2"],
      [...BOTH_GUESTS, "202 pve2"],
      undefined,
    ]);
    expect([kernelOf(pve2), pve2.read(LOADER)]).toEqual([NEW_KERNEL, undefined]);
  });
  expect(kills).toBeGreaterThan(25);
});

scenario("a second run waits for an apt that is still running before it asks about packages", async (sim) => {
  setRecord(sim, recordOf("pve2"));
  const isRunning = () => sim.clock.monotonic() < 90_000;
  on(sim, /show tailmox-upgrade/, () =>
    sim.logged(APT).length === 0
      ? { stdout: `ActiveState=${isRunning() ? "activating" : "active"}\n` }
      : undefined,
  );
  on(sim, /list-updates/, () =>
    isRunning() ? { exitCode: 100, stderr: "E: Unmet dependencies" } : undefined,
  );
  expect((await upgrade(sim)).outcome).toBe("upgraded");
});

scenario("an apt that fails ends the run before any guest is shut down", async (sim) => {
  once(sim, APT, () => on(sim, /show tailmox-upgrade/, { stdout: "ActiveState=failed\n" }));
  expect((await failure(sim)).message).toBe("apt failed on pve2");
  expectUntouched(sim);
});

describe("Ctrl-C", () => {
  scenario("during apt ends the run before the reboot", async (sim) => {
    once(sim, APT, pressCtrlC);
    expect((await failure(sim)).code).toBe("E_INTERRUPTED");
    expect([sim.node("pve2").read(PENDING), sim.logged(/qm /)]).toEqual([undefined, []]);
    expectUntouched(sim);
  });

  scenario("while the guests shut down starts them again", async (sim) => {
    await addGuest(sim, "202", { ha: true });
    once(sim, /stop pve-ha-lrm/, pressCtrlC);
    expect((await failure(sim)).code).toBe("E_INTERRUPTED");
    expectUntouched(sim);
    expect(checkpoint(sim)?.reboot).toBeUndefined();
  });
});

describe("the record", () => {
  const NEWER = '{"node": "pve2", "moving": [], "mayCostQuorum": false, "schemaVersion": 2}';

  for (const text of ["", '{"node": "pve2", "mov', NEWER]) {
    scenario(`'${text}' is an error until it is set aside`, async (sim) => {
      setRecord(sim, text);
      expect((await failure(sim)).code).toBe("E_STATE_FILE");
      expect(sim.logged(/./)).toEqual([]);
      setRecord(sim, undefined);
      expect((await upgrade(sim)).outcome).toBe("upgraded");
    });
  }

  for (const [start, text] of [
    ["begun", undefined],
    ["resumed", recordOf("pve2")],
  ]) {
    scenario(
      `is under the cluster lock when a node is ${start} and when its reboot is recorded`,
      async (sim) => {
        setRecord(sim, text);
        const wasLocked: boolean[] = [];
        on(sim, /change-pve/, () => void wasLocked.push(isActive(sim.node("pve1"), "tailmox-join-lock")));
        await upgrade(sim);
        expect(wasLocked).toEqual([true, true, false]);
      },
    );
  }

  scenario("is not advanced to the reboot while another node holds the cluster lock", async (sim) => {
    once(sim, APT, () =>
      sim.run("pve3", (cluster) => cluster.withLock("is joining", () => sim.wait(3_600_000))),
    );
    expect((await failure(sim)).message).toContain("is joining; gave up");
    expect(sim.logged(/qm shutdown/)).toEqual([]);
  });

  scenario("of a run that has begun another node since the plan is not overwritten", async (sim) => {
    once(sim, /list-updates/, () => setRecord(sim, recordOf("pve3")));
    expect((await failure(sim)).message).toBe("another run is upgrading pve3");
    expect(sim.logged(APT)).toEqual([]);
  });

  scenario("of the running guests is on the disk before the node is touched", async (sim) => {
    let onDisk: string | undefined;
    once(sim, /boot-tool kernel pin/, () => (onDisk = sim.node("pve1").durable.files.get(UPGRADE_RECORD)));
    await upgrade(sim);
    expect(onDisk).toContain('"201"');
  });

  scenario("of a node that has been removed is replaced", async (sim) => {
    setRecord(sim, recordOf("pve9"));
    expect([(await upgrade(sim)).outcome, checkpoint(sim)]).toEqual(["upgraded", undefined]);
  });

  for (const [moment, command] of [
    ["during apt", APT],
    ["while the guests shut down", /qm shutdown 200/],
  ] as const) {
    scenario(`of a run that takes over ${moment} is left alone, and so is the node`, async (sim) => {
      once(sim, command, () => setRecord(sim, recordOf("pve2")));
      expect((await failure(sim)).message).toContain("another run is upgrading pve2");
      expect([checkpoint(sim)?.run, sim.logged(/qm start|reboot$/)]).toEqual(["other", []]);
    });
  }

  scenario("of a reboot that begins while this run waits for the lock causes no second one", async (sim) => {
    sim.node("pve2").write("/proc/sys/kernel/random/boot_id", "first\n");
    const reboot = { bootId: "first", running: ["200", "201"] };
    setRecord(sim, JSON.stringify({ node: "pve2", moving: [], mayCostQuorum: false, reboot }));
    sim.node("pve2").write(PENDING, undefined);
    const otherRun = sim.run("pve3", (cluster) =>
      cluster.withLock("is joining", async () => {
        await sim.wait(30_000);
        const pve2 = await cluster.node("pve2");
        await pve2.change({ what: "reboot", undo: "nothing" }, (writer) =>
          writer.run(["systemctl", "reboot"]),
        );
      }),
    );
    await sim.wait(5_000);
    await Promise.all([otherRun, upgrade(sim)]);
    expect([reboots(sim), running(sim)]).toEqual([["pve2"], BOTH_GUESTS]);
  });

  scenario("is not written again by a run that lags behind one that has finished", async (sim) => {
    once(sim, APT, () => setRecord(sim, undefined));
    expect((await failure(sim)).message).toContain("another run has taken over");
    expect([checkpoint(sim), reboots(sim)]).toEqual([undefined, []]);
  });
});
