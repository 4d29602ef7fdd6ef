import { describe, expect, test } from "bun:test";
import type { Cluster } from "../../../../src/cluster/cluster.ts";
import { diagnoseCluster } from "../../../../src/health/doctor.ts";
import type { Ui } from "../../../../src/host/ui.ts";
import { leaveCluster } from "../../../../src/membership/leave/leave.ts";
import { removeQdeviceHere } from "../../../../src/membership/qdevice/qdevice.ts";
import { removeFromCluster } from "../../../../src/membership/remove/remove.ts";
import { qdeviceSection } from "../../../../src/pve/corosync/qdevice.ts";
import { HA_NOTE } from "../../../../src/pve/ha/disarm.ts";
import { LEAVE_STATE } from "../../../../src/state/records/leave.ts";
import { needsQdevice, QDEVICE_RECORD } from "../../../../src/state/records/qdevice.ts";
import { MASTER_CONF } from "../../../sim/database.ts";
import { certifyQdevice } from "../../../sim/programs/qdevice.ts";
import {
  killAtEachChange,
  killAtSomeChanges,
  type Layout,
  type Simulator,
  simulate,
} from "../../../sim/simulator.ts";
import { isShortRun } from "../../../slice.ts";
import { expectInOrder, when } from "../simulated.ts";
import { codeOf, expectRefusal, fail, prepareHosts, runUp, skipForecast, upWork } from "../up/simulated.ts";

const YES = { yes: true, dryRun: false, acceptRisks: [] };
const EDIT = /write \/etc\/pve\/corosync\.conf/;
const STORE = "/etc/corosync/qdevice/net/nssdb";
const leave = (cluster: Cluster, ui: Ui) => leaveCluster(cluster, YES, ui);
const remove = (node: string) => (cluster: Cluster, ui: Ui) =>
  removeFromCluster(cluster, { ...YES, node, plane: undefined }, ui);
const layout = (nodes: number, standalone = 0): Layout => ({
  nodes,
  standalone,
  qdevice: true,
  isProtected: false,
});

/** The cluster has a guest under HA, which would be fenced if its node lost quorum. */
async function prepare(sim: Simulator) {
  skipForecast(sim);
  const joins = prepareHosts(sim);
  const qnetd = certifyQdevice(sim);
  await sim.addGuest("100", { ha: true, disks: ["shared"] });
  return { joins, qnetd };
}

const on =
  (nodes: Layout, body: (sim: Simulator, more: Awaited<ReturnType<typeof prepare>>) => Promise<void>) => () =>
    simulate(nodes, async (sim) => body(sim, await prepare(sim)));

/** Returns a list that collects the commands before which pve1 had no quorum. */
function watchQuorum(sim: Simulator): string[] {
  const lapses: string[] = [];
  sim.interceptors.unshift((line) => {
    if (!sim.node("pve1").isQuorate) lapses.push(line);
    return undefined;
  });
  return lapses;
}

function expectVotes(sim: Simulator, nodes: number, device: boolean): void {
  const pve1 = sim.node("pve1");
  const votes = nodes + Number(device);
  expect(pve1.ring).toHaveLength(nodes);
  for (const node of pve1.ring) {
    expect(node.votes).toEqual({ present: votes, expected: votes, device });
    expect(node.stopped.has("corosync-qdevice")).toBe(!device);
    expect(node.list(STORE)).toEqual(["authority", "certificate"]);
  }
  expect(pve1.read(QDEVICE_RECORD) === undefined).toBe(device);
  expect(pve1.read(HA_NOTE)).toBeUndefined();
  expect(sim.runningOn("100")).toEqual(["pve1"]);
}

async function qdeviceFindings(sim: Simulator): Promise<string[]> {
  const diagnosis = await sim.run("pve1", (cluster) => diagnoseCluster(cluster, 8_000));
  return (diagnosis?.findings ?? []).flatMap(({ id }) => (id.startsWith("vote-") ? id : []));
}

/** Turns a cluster of four nodes and a QDevice into one of three whose QDevice is set aside. */
async function setAside(sim: Simulator): Promise<void> {
  await sim.run("pve4", leave);
  sim.log.length = 0;
}

describe("a join", () => {
  test(
    "sets the QDevice aside for a third node, and puts it back as it was for a fourth",
    on(layout(2, 2), async (sim) => {
      const pve1 = sim.node("pve1");
      pve1.write(
        MASTER_CONF,
        pve1.read(MASTER_CONF)?.replace("    model:", "    sync_timeout: 15000 # HA\n$&"),
      );
      const section = qdeviceSection(pve1.read(MASTER_CONF) ?? "");
      const lapses = watchQuorum(sim);
      await runUp(sim, "pve3");
      expectInOrder(sim.log, [/disarm-ha/, /pvecm add/, / arm-ha/, /tailmox-qdevice.json/]);
      expectInOrder(sim.log.slice(sim.log.findIndex((line) => line.includes("tailmox-qdevice.json"))), [
        /tailmox-qdevice.json/,
        /disarm-ha/,
        /^pve3: .*corosync\.conf/,
        / arm-ha/,
      ]);
      expectVotes(sim, 3, false);
      expect(await qdeviceFindings(sim)).toEqual([]);
      expect(await runUp(sim, "pve3")).toMatchObject({ outcome: "nothing to do" });
      await runUp(sim, "pve4");
      expectVotes(sim, 4, true);
      expect(section).toContain("# HA");
      expect(qdeviceSection(pve1.read(MASTER_CONF) ?? "")).toBe(section);
      expect(sim.output).toContain("Votes afterwards: 5 of 5 votes, 3 needed; 2 more nodes may fail.");
      expect(lapses).toEqual([]);
    }),
  );

  test(
    "gives a fourth node the QDevice that three nodes had, without restarting their daemons",
    on(layout(3, 1), async (sim) => {
      sim.node("pve4").write(`${STORE}/certificate`, "of another cluster");
      await runUp(sim, "pve4");
      expectVotes(sim, 4, true);
      expect(sim.logged(/restart corosync-qdevice/)).toEqual(["pve4: systemctl restart corosync-qdevice"]);
    }),
  );

  test(
    "that is rolled back leaves the QDevice untouched",
    on(layout(2, 1), async (sim, { joins }) => {
      joins.isCorosyncBlocked = true;
      const lapses = watchQuorum(sim);
      expect(await codeOf(runUp(sim, "pve3", { joinTimeoutMs: 10_000 }))).toBe("E_JOIN_TIMEOUT");
      expectVotes(sim, 2, true);
      expect(lapses).toEqual([]);
    }),
  );

  test(
    "is refused while the QDevice is not voting, and works after the advice is followed",
    on(layout(2, 1), async (sim) => {
      sim.qdeviceIsland = undefined;
      await expect(runUp(sim, "pve3")).rejects.toThrow(/QDevice .* is not voting/);
      await expectRefusal(sim, "E_CLUSTER_NOT_WHOLE", () => runUp(sim, "pve3"));
      await sim.run("pve1", (cluster, ui) => removeQdeviceHere(cluster, YES, ui));
      expect(await runUp(sim, "pve3")).toMatchObject({ outcome: "joined" });
    }),
  );

  test.each([
    ["sets aside", 2],
    ["puts back", 3],
  ])("that %s the QDevice is finished by a second run after any kill", async (_, nodes) => {
    const joiner = `pve${nodes + 1}`;
    const kills = await killAtSomeChanges(layout(2, nodes - 1), async (sim, interrupted) => {
      await prepare(sim);
      if (nodes === 3) await runUp(sim, "pve3");
      const lapses = watchQuorum(sim);
      await interrupted(joiner, upWork(sim, { joinTimeoutMs: 30_000 }));
      await sim.wait(150_000);
      if (sim.node(joiner).isStandalone) expect(sim.node("pve1").votes.device).toBe(nodes === 2);
      await runUp(sim, joiner);
      expectVotes(sim, nodes + 1, nodes === 3);
      expect(lapses).toEqual([]);
    });
    expect(kills).toBeGreaterThan(33);
  });
});

describe("leave", () => {
  test(
    "of one of two nodes sets the QDevice aside last, so that the other node keeps quorum",
    on(layout(2), async (sim) => {
      const lapses = watchQuorum(sim);
      await sim.run("pve2", leave);
      expectInOrder(sim.log, [/disarm-ha/, /delnode/, EDIT, / arm-ha/]);
      expect(lapses).toEqual([]);
      expectVotes(sim, 1, false);
      await sim.run("pve1", leave);
      for (const node of sim.nodes) {
        expect(node.read(QDEVICE_RECORD)).toBeUndefined();
        expect(node.find("/etc/corosync/qdevice")).toEqual([]);
      }
    }),
  );

  test(
    "puts the earlier QDevice back for two nodes, before HA is armed",
    on(layout(4), async (sim) => {
      await setAside(sim);
      expectVotes(sim, 3, false);
      sim.output.length = 0;
      await sim.run("pve3", leave);
      expectInOrder(sim.log, [/disarm-ha/, /delnode/, /restart corosync-qdevice/, / arm-ha/]);
      expectVotes(sim, 2, true);
      expect(sim.output.filter((line) => line.includes("HA is in use"))).toEqual([]);
    }),
  );

  test(
    "that fails puts the QDevice back",
    on(layout(4), async (sim) => {
      fail(sim, /^pve2: systemctl stop .*pve-ha-lrm/);
      expect(await codeOf(sim.run("pve2", leave))).toBe("E_LEAVE");
      expect(sim.logged(EDIT)).not.toEqual([]);
      expectVotes(sim, 4, true);
    }),
  );

  test(
    "that is rolled back starts corosync-qdevice again",
    on(layout(2), async (sim) => {
      when(sim, /^pve2: systemctl stop .*corosync/, () => sim.node("pve2").stopService("corosync-qdevice"));
      fail(sim, /^pve2: rm -rf -- \/etc\/corosync\/authkey/);
      expect(await codeOf(sim.run("pve2", leave))).toBe("E_LEAVE");
      await sim.wait(15_000);
      expectVotes(sim, 2, true);
    }),
  );

  test(
    "of one of two nodes takes a QDevice that is down out first",
    on(layout(2), async (sim) => {
      sim.qdeviceIsland = undefined;
      await sim.run("pve2", leave);
      expectInOrder(sim.log, [EDIT, /delnode/]);
      expectVotes(sim, 1, false);
    }),
  );

  test(
    "of a node that corosync does not see keeps the QDevice until that node is removed",
    on(layout(2), async (sim) => {
      sim.node("pve2").stopService("corosync");
      await sim.wait(15_000);
      const lapses = watchQuorum(sim);
      await sim.run("pve2", leave);
      expectVotes(sim, 1, false);
      expect(sim.node("pve2").stopped.has("corosync-qdevice")).toBe(true);
      expect(lapses).toEqual([]);
    }),
  );

  test.each([2, 3])(
    "of one of %d nodes is finished by a second run after any kill, and doctor names a QDevice that is left out",
    async (nodes) => {
      const name = `pve${nodes}`;
      let leftOut = 0;
      const kills = await killAtEachChange(layout(nodes), async (sim, interrupted) => {
        await prepare(sim);
        const lapses = watchQuorum(sim);
        await interrupted(name, leave);
        await sim.wait(25_000);
        const pve1 = sim.node("pve1");
        if (pve1.isQuorate && !pve1.votes.device && pve1.db.nodeNames.length === 2) {
          expect(await qdeviceFindings(sim)).toEqual(["vote-left-out"]);
          leftOut++;
        }
        const node = sim.node(name);
        if (!node.isStandalone || node.read(LEAVE_STATE.path) !== undefined) await sim.run(name, leave);
        expectVotes(sim, nodes - 1, nodes === 3);
        expect(node.stopped.has("corosync-qdevice")).toBe(true);
        expect(lapses).toEqual([]);
      });
      expect(kills).toBeGreaterThan(50);
      if (!isShortRun()) expect(leftOut > 0).toBe(nodes === 3);
    },
  );
});

describe("remove", () => {
  test("puts the earlier QDevice back for two nodes, whichever change it is killed at", async () => {
    const kills = await killAtEachChange(layout(4), async (sim, interrupted) => {
      await prepare(sim);
      await setAside(sim);
      await sim.crash("pve3");
      const lapses = watchQuorum(sim);
      await interrupted("pve1", remove("pve3"));
      if (sim.node("pve1").list("/etc/pve/nodes").includes("pve3")) await sim.run("pve1", remove("pve3"));
      expectVotes(sim, 2, true);
      expect(lapses).toEqual([]);
    });
    expect(kills).toBeGreaterThan(30);
  });

  test(
    "leaves the QDevice as it is while another node is offline, because its vote keeps the quorum",
    on(layout(4), async (sim) => {
      await sim.crash("pve3").then(() => sim.crash("pve4"));
      await sim.run("pve1", (cluster, ui) =>
        removeFromCluster(cluster, { ...YES, node: "pve4", plane: undefined, acceptRisks: ["away"] }, ui),
      );
      expect(sim.output.join("\n")).toContain("stays as it is, because pve3 is offline");
      await sim.run("pve1", remove("pve3"));
      expectVotes(sim, 2, true);
    }),
  );
});

describe("a QDevice that cannot be put back", () => {
  test(
    "is named in the plan and by doctor, and up puts it back once it responds",
    on(layout(4), async (sim) => {
      await setAside(sim);
      sim.qdeviceIsland = undefined;
      await sim.run("pve3", leave);
      expect(sim.output.join("\n")).toMatch(/cannot be put back, because TCP 5403.*\n!! HA is in use/);
      expectVotes(sim, 2, false);
      expect(await qdeviceFindings(sim)).toEqual(["vote-left-out"]);
      sim.qdeviceIsland = 0;
      await runUp(sim, "pve2");
      expectVotes(sim, 2, true);
    }),
  );

  test(
    "is set aside again if its vote does not arrive, and qdevice remove forgets it",
    on(layout(4), async (sim, { qnetd }) => {
      await setAside(sim);
      when(sim, /delnode/, () => Object.assign(qnetd, { isBlocked: () => true }));
      expect(await sim.run("pve3", leave)).toMatchObject({ outcome: "left" });
      expectVotes(sim, 2, false);
      await sim.run("pve1", (cluster, ui) => removeQdeviceHere(cluster, YES, ui));
      expect(await qdeviceFindings(sim)).toEqual([]);
      expect(sim.node("pve2").list(STORE)).toEqual([]);
    }),
  );
});

test("a QDevice does not come back with so many votes that the nodes would depend on it", () => {
  const nodes = (...votes: number[]) => votes.map((votes) => ({ votes }));
  const heavy = { section: "device {\n votes: 3\n}\n" };
  expect(needsQdevice(heavy, nodes(1, 1))).toBe(false);
  expect(needsQdevice(heavy, nodes(1, 1, 1, 1))).toBe(true);
  expect(needsQdevice({ section: "device {\n}\n" }, nodes(2, 1))).toBe(false);
});
