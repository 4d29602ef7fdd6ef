import { describe, expect, test } from "bun:test";
import type { Cluster } from "../../../../src/cluster/cluster.ts";
import type { Ui } from "../../../../src/host/ui.ts";
import { YIELDS_TO } from "../../../../src/membership/recover/facts.ts";
import { recoverCluster } from "../../../../src/membership/recover/recover.ts";
import { failEachCommand } from "../../../sim/fail-each.ts";
import { splitCorosync } from "../../../sim/programs/cluster-split.ts";
import { killAtEachChange, type Simulator, simulate } from "../../../sim/simulator.ts";
import { COROSYNC_MASK } from "../../../sim/world.ts";
import {
  before,
  errorOf,
  expectOrder,
  expectRefusal,
  failing,
  rejectLogins,
  user,
} from "../../failover/on-simulator.ts";

/** `tailmox recover --yes`, with other options on top. */
function recover(options: Partial<Parameters<typeof recoverCluster>[1]> = {}) {
  const defaults = { keep: undefined, acceptRisks: [], yes: true, dryRun: false };
  return (cluster: Cluster, ui: Ui) => recoverCluster(cluster, { ...defaults, ...options }, ui);
}

describe("after the loss of quorum", () => {
  function withoutPve2(body: (sim: Simulator) => Promise<void>) {
    return simulate({ nodes: 2 }, async (sim) => {
      await sim.crash("pve2");
      await body(sim);
    });
  }

  test("quorum is not forced until someone has confirmed that the missing node is off", () =>
    withoutPve2(async (sim) => {
      await expectRefusal(sim, "E_RISK", "pve1", recover());
      await expectRefusal(sim, "E_RISK", "pve1", recover(), { ask: user(true) });
      await expectRefusal(sim, "E_RISK", "pve1", recover({ acceptRisks: ["alive"] }));
      await expectRefusal(sim, "E_RISK", "pve1", recover({ yes: false }), { ask: user(false) });
      await expectRefusal(sim, "E_NOT_AGREED", "pve1", recover({ yes: false, acceptRisks: ["alone"] }));
      expect(await sim.run("pve1", recover({ dryRun: true }))).toMatchObject({ outcome: "dry run" });
      expect(sim.node("pve1").isQuorate).toBe(false);
    }));

  test("with that confirmation, /etc/pve is backed up and then quorum is forced", () =>
    withoutPve2(async (sim) => {
      await sim.run("pve1", recover({ acceptRisks: ["alone"] }));
      expectOrder(sim, /write .*digests/, /pvecm expected 1/);
      expect(sim.node("pve1").canWrite).toBe(true);
      await expectRefusal(sim, "E_NOTHING_TO_RECOVER", "pve1", recover({ acceptRisks: ["alone"] }));
    }));

  test("a node whose SSH server responds is not taken for one that is off", () =>
    withoutPve2(async (sim) => {
      sim.interceptors.push((line) =>
        /ssh-keyscan/.test(line) ? { stdout: "100.64.0.2 ssh-ed25519 AAAA\n" } : undefined,
      );
      await expectRefusal(sim, "E_NODE_ALIVE", "pve1", recover({ acceptRisks: ["alone"] }));
    }));

  test("a node that seems to have been removed is not offered quorum", () =>
    simulate({ nodes: 2 }, async (sim) => {
      rejectLogins(sim, "pve2");
      await expectRefusal(sim, "E_NODE_ALIVE", "pve1", recover({ dryRun: true }));
    }));
});

describe("after a split brain", () => {
  /** Each side creates a guest. pve2 has written more, so pmxcfs would keep its files. */
  async function split(sim: Simulator): Promise<void> {
    await sim.wait(4_000);
    splitCorosync(sim, ["pve1"], ["pve2"]);
    await sim.addGuest("101", { on: "pve1" });
    await sim.addGuest("202", { on: "pve2" });
    sim.node("pve1").write("/etc/pve/notes", "kept");
    sim.node("pve2").write("/etc/pve/notes", "discarded");
    sim.node("pve2").db.version += 1_000;
  }

  function withSplit(body: (sim: Simulator) => Promise<void>) {
    return simulate({ nodes: 2 }, (sim) => split(sim).then(() => body(sim)));
  }

  function expectResolved(sim: Simulator): void {
    const node = sim.node("pve2");
    expect(node.ring).toHaveLength(2);
    expect([...node.db.guests.keys()].sort()).toEqual(["101", "202"]);
    expect(node.read("/etc/pve/notes")).toBe("kept");
    expect(node.read(COROSYNC_MASK)).toBeUndefined();
    const backups = node.find("/var/lib/tailmox/backups").filter((path) => path.endsWith("/config.db"));
    expect(backups.map((path) => node.read(path)?.includes("discarded"))).toEqual([true]);
  }

  test("the chosen side wins, and the other is stopped and backed up before anything is replaced", () =>
    withSplit(async (sim) => {
      const result = await sim.run("pve1", recover({ keep: "pve1" }));
      expect(result).toMatchObject({
        joined: true,
        living: ["pve1"],
        yielding: ["pve2"],
        putBack: ["nodes/pve2/qemu-server/202.conf"],
      });
      expectResolved(sim);
      expect(sim.node("pve2").read(YIELDS_TO)).toBeUndefined();
      expectOrder(
        sim,
        /pve1: write .*digests/,
        /pve2: write .*yields-to/,
        /pve2: systemctl stop --no-block pve-ha-lrm/,
        /pve2: systemctl stop corosync/,
        /pve2: systemctl mask corosync/,
        /pve2: write .*digests/,
        /pve1: write .*202.conf/,
        /pve2: systemd-run .*tailmox-replace-config/,
        /pve2: systemctl start pve-ha-lrm/,
        /pve2: systemctl start corosync/,
      );
    }));

  test("the discarded side gets the QDevice's vote again", () =>
    simulate({ nodes: 2, qdevice: true }, async (sim) => {
      await split(sim);
      before(sim, /pve2: systemctl mask corosync/, () => sim.node("pve2").stopService("corosync-qdevice"));
      await sim.run("pve1", recover({ keep: "pve1" }));
      expect(sim.node("pve2").votes).toEqual({ present: 3, expected: 3, device: true });
    }));

  test("a kept side without quorum gets it only after the other side has been stopped", () =>
    withSplit(async (sim) => {
      sim.node("pve1").expectedVotes = undefined;
      await sim.run("pve1", recover({ keep: "pve1" }));
      expectOrder(sim, /pve2: systemctl mask corosync/, /pve1: pvecm expected 1/, /write .*202.conf/);
      expectResolved(sim);
    }));

  test("sides that have not changed anything separately are left alone", () =>
    simulate({ nodes: 2 }, async (sim) => {
      splitCorosync(sim, ["pve1"], ["pve2"]);
      await expectRefusal(sim, "E_NOTHING_TO_RECOVER", "pve1", recover({ keep: "pve1" }));
    }));

  test("a discarded node that cannot reach the kept side says so, and is not given quorum", () =>
    withSplit(async (sim) => {
      failing(sim, /pve2: install/);
      expect(await errorOf(sim.run("pve1", recover({ keep: "pve1" })))).toMatchObject({ code: "E_GUARD" });
      await sim.crash("pve1");
      await expectRefusal(sim, "E_MEMBER_UNREACHED", "pve2", recover({ acceptRisks: ["alone"] }));
    }));

  test("nothing is discarded without a choice and without consent", () =>
    withSplit(async (sim) => {
      await expectRefusal(sim, "E_NOT_AGREED", "pve1", recover());
      await expectRefusal(sim, "E_NOT_AGREED", "pve1", recover({ keep: "pve1", yes: false }));
      await expectRefusal(sim, "E_NO_SUCH_NODE", "pve1", recover({ keep: "pve9" }));
    }));

  test("nothing is discarded while a guest runs on both sides", () =>
    withSplit(async (sim) => {
      sim.node("pve2").running.set("101", []);
      await expectRefusal(sim, "E_RUNS_TWICE", "pve1", recover({ keep: "pve1" }));
    }));

  test("a node that the kept side has removed is not reconnected", () =>
    withSplit(async (sim) => {
      const { files } = sim.node("pve1");
      const path = "/etc/corosync/corosync.conf";
      files.set(path, (files.get(path) ?? "").replace(/ {2}node \{\n {4}name: pve2[^}]*\}\n/, ""));
      await expectRefusal(sim, "E_RECOVER_REMOVED", "pve2", recover({ keep: "pve1" }));
    }));

  test("sides that have reconnected since the plan are left alone", () =>
    withSplit(async (sim) => {
      before(sim, /pve1: install/, () => sim.formRings());
      const error = await errorOf(sim.run("pve1", recover({ keep: "pve1" })));
      expect(error).toMatchObject({ code: "E_CLUSTER_CHANGED" });
      expect(sim.logged(/systemctl stop/)).toEqual([]);
    }));

  test("a database that was damaged in transit replaces nothing", () =>
    withSplit(async (sim) => {
      sim.interceptors.push((line) =>
        /pve2: sqlite3 .*living/.test(line) ? { stdout: "ok\n0\n" } : undefined,
      );
      expect(await errorOf(sim.run("pve1", recover({ keep: "pve1" })))).toMatchObject({ code: "E_RECOVER" });
      expect(sim.node("pve2").read("/etc/pve/notes")).toBe("discarded");
    }));

  test("whichever command fails, the chosen side wins and the other is backed up", () =>
    failEachCommand({ nodes: 2 }, async (sim, disturbed) => {
      await split(sim);
      const run = () => sim.run("pve1", recover({ keep: "pve1" }));
      if (!(await disturbed(run))) {
        await sim.wait(10_000);
        if (sim.node("pve2").ring.length === 1) await run();
      }
      expectResolved(sim);
    }));

  test("a second run finishes a recovery that was killed at any change, and keeps the first backup", async () => {
    const kills = await killAtEachChange({ nodes: 2 }, async (sim, interrupted) => {
      await split(sim);
      await interrupted("pve1", recover({ keep: "pve1" }));
      await sim.wait(10_000);
      if (sim.node("pve2").ring.length === 1) await sim.run("pve1", recover({ keep: "pve1" }));
      expectResolved(sim);
    });
    expect(kills).toBeGreaterThan(20);
  });
});
