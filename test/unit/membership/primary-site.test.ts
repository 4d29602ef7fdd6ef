import { describe, expect, test } from "bun:test";
import { statusLines } from "../../../src/commands/status.ts";
import { diagnose } from "../../../src/health/diagnose.ts";
import { isSerious } from "../../../src/health/doctor.ts";
import { linesBelow } from "../../../src/host/plan.ts";
import { leaveCluster } from "../../../src/membership/leave/leave.ts";
import { setPlannedAbsence } from "../../../src/membership/planned-absence.ts";
import { setPrimarySite } from "../../../src/membership/primary-site.ts";
import { removeQdeviceHere } from "../../../src/membership/qdevice/qdevice.ts";
import { recoverCluster } from "../../../src/membership/recover/recover.ts";
import { removeFromCluster } from "../../../src/membership/remove/remove.ts";
import { DROP_IN_FILES } from "../../../src/membership/steps/corosync-drop-in.ts";
import { planAddressChange } from "../../../src/membership/up/change-address.ts";
import { parseCorosyncConf, withVotes } from "../../../src/pve/corosync/conf.ts";
import { LOCAL_CONF, MASTER_CONF } from "../../../src/pve/corosync/files.ts";
import { lockPath } from "../../../src/pve/files/write.ts";
import { listSettings } from "../../../src/settings/list.ts";
import { SECOND_VOTE_STATE } from "../../../src/state/records/before-join.ts";
import { PROTECT_UNIT } from "../../../src/state/records/hold-units.ts";
import { QDEVICE_STATE } from "../../../src/state/records/qdevice.ts";
import { readStatus } from "../../../src/status/overview.ts";
import { splitCorosync } from "../../sim/programs/cluster-split.ts";
import {
  type GuestSpec,
  killAtEachChange,
  type Simulator,
  simulate,
  type Work,
} from "../../sim/simulator.ts";
import { errorOf, failing, failover, failPve1 } from "../failover/on-simulator.ts";
import { addKeysAndNames, confirmsAfter, expectInOrder, expectRefusal, when } from "./simulated.ts";
import { codeOf, prepareHosts, runUp, skipForecast, upWork } from "./up/simulated.ts";

const PAIR = { nodes: 2, namedSites: { home: ["pve1"], parents: ["pve2"] } };
const HOME = { ...PAIR, primary: "pve1" };
const YES = { yes: true, dryRun: false };

const choose =
  (site: string | undefined, yes = true): Work<string> =>
  (cluster, ui) =>
    setPrimarySite(cluster, site, { ...YES, yes }, ui);
const votesOn = (sim: Simulator, name = "pve1") =>
  parseCorosyncConf(sim.node(name).read(MASTER_CONF) ?? "")?.nodes.map(({ votes }) => votes);

const PUBLISHES = /write \/etc\/pve\/corosync\.conf/;

/** Makes pve1's corosync report the votes of a primary site, whatever its file says, for this long. */
function keepsCounting(sim: Simulator, ms: number): void {
  const untilMs = sim.clock.now() + ms;
  const stdout =
    "Quorate: Yes\nExpected votes: 3\nTotal votes: 3\n0x00000001 2 100.64.0.1 (local)\n0x00000002 1 100.64.0.2\n";
  sim.interceptors.push((line) =>
    line === "pve1: corosync-quorumtool -siH" && sim.clock.now() < untilMs ? { stdout } : undefined,
  );
}

async function quorateAlone(sim: Simulator): Promise<string[]> {
  await sim.partition("pve1");
  const names = sim.nodes.filter(({ isQuorate }) => isQuorate).map(({ name }) => name);
  await sim.partition();
  return names;
}

test("a primary site is chosen, listed, moved and removed", () =>
  simulate(PAIR, async (sim) => {
    for (const [path] of DROP_IN_FILES) sim.node("pve1").files.delete(path);
    await sim.run("pve2", choose("Home"));
    for (const [path, text] of DROP_IN_FILES) expect(sim.node("pve1").read(path)).toBe(text);
    await sim.applySettings();
    expect(await quorateAlone(sim)).toEqual(["pve1"]);
    expect((await sim.run("pve1", listSettings)).find(({ key }) => key === "primary-site")?.value).toBe(
      "home",
    );
    expect(await sim.run("pve1", choose("pve1"))).toBe("nothing to do");
    await sim.run("pve1", choose("parents"));
    expect(await quorateAlone(sim)).toEqual(["pve2"]);
    await sim.run("pve1", choose(undefined));
    expect(await quorateAlone(sim)).toEqual([]);
  }));

test("a dry run changes nothing", () =>
  simulate(PAIR, async (sim) => {
    await sim.run("pve1", (cluster, ui) => setPrimarySite(cluster, "home", { ...YES, dryRun: true }, ui));
    expect(votesOn(sim)).toEqual([1, 1]);
  }));

test("the lock, a backup, the protection and the wait at boot all come before the second vote", () =>
  simulate({ ...PAIR, isProtected: false }, async (sim) => {
    await sim.run("pve2", choose("home"));
    const protection = ["pve1", "pve2"].map((name) => new RegExp(`^${name}: write .*/${PROTECT_UNIT}`));
    for (const guard of [/backups\/primary-site/, ...protection, /^pve1: write .*tailmox-await-peer/])
      expectInOrder(sim.log, [/systemd-run .*tailmox-join-lock/, guard, PUBLISHES]);
  }));

test("the lock that an interrupted pvecm has left on corosync.conf is waited for", () =>
  simulate(PAIR, async (sim) => {
    const pve1 = sim.node("pve1");
    await sim.exec(pve1, pve1.system, ["mkdir", lockPath(MASTER_CONF)]);
    const beganMs = sim.clock.now();
    await sim.run("pve1", choose("home"));
    expect([votesOn(sim), sim.clock.now() - beganMs > 120_000]).toEqual([[2, 1], true]);
  }));

test("the scripts of a newer tailmox on the primary are not replaced", () =>
  simulate(PAIR, async (sim) => {
    const [, [path]] = DROP_IN_FILES;
    sim.node("pve1").write(path, "newer");
    sim.interceptors.push((line) =>
      line === "pve1: tailmox --version" ? { stdout: "tailmox 99.0.0\n" } : undefined,
    );
    await sim.run("pve2", choose("home"));
    expect([votesOn(sim), sim.node("pve1").read(path)]).toEqual([[2, 1], "newer"]);
  }));

test("the plan says that waiting for quorum no longer keeps a guest from running twice, and that HA may fence", () =>
  simulate(PAIR, async (sim) => {
    await sim.addGuest("100", { on: "pve2", disks: ["shared"], ha: true });
    const shown: string[] = [];
    await sim.run("pve1", (cluster, ui) =>
      choose("home")(cluster, {
        ...ui,
        progress: { ...ui.progress, plan: (plan) => void shown.push(...linesBelow(plan)) },
      }),
    );
    expect(shown.join()).toMatch(/both sites.*tailmox-wait-for-quorum.*HA is in use/);
  }));

test.each([
  [{ nodes: 3 }, "pve1", /cluster has 3 nodes/],
  [{ ...PAIR, qdevice: true }, "home", /cluster has a QDevice/],
  [PAIR, "office", /invalid value/],
  [{ nodes: 2, namedSites: { home: ["pve1", "pve2"] } }, "home", /invalid value/],
])("%j refuses the primary site %s", (layout, site, message) =>
  simulate(layout, (sim) => expectRefusal(sim, () => sim.run("pve1", choose(site)), message)),
);

test.each([
  ["provider:", "two_node: 1\n  provider:", /sets two_node/],
  ["provider:", "auto_tie_breaker: 1\n  provider:", /sets auto_tie_breaker/],
  ["quorum_votes: 1", "quorum_votes: 3", /set by hand/],
  ["provider:", "two_node: 0\n  provider:", undefined],
])("if %j has become %j in corosync.conf, the refusal is %p", (old, edited, message) =>
  simulate(PAIR, async (sim) => {
    sim.node("pve1").write(MASTER_CONF, sim.node("pve1").read(MASTER_CONF)?.replace(old, edited));
    const run = () => sim.run("pve1", choose("parents"));
    if (message) await expectRefusal(sim, run, message);
    else expect(await run()).toBe("changed");
  }),
);

test("a QDevice that would be put back beside the second vote has to be removed first", () =>
  simulate(PAIR, async (sim) => {
    const record = { address: "100.64.0.9", section: "device {\n votes: 1\n}\n", nodes: 2, isOut: true };
    await sim.run("pve1", (cluster) =>
      cluster.state(QDEVICE_STATE).update({ what: "set aside", undo: "nothing" }, () => record),
    );
    await expectRefusal(sim, () => sim.run("pve1", choose("home")), /only set aside/);
    await sim.run("pve1", (cluster, ui) => removeQdeviceHere(cluster, YES, ui));
    expect(await sim.run("pve1", choose("home"))).toBe("changed");
  }));

describe("both nodes never have a second vote", () => {
  test("a node with forced quorum cannot take it", () =>
    simulate(HOME, async (sim) => {
      await sim.crash("pve1");
      sim.node("pve2").expectedVotes = 1;
      await expectRefusal(sim, () => sim.run("pve2", choose("parents")), /pve1 is offline/);
    }));

  test("a plan is void once the other node has been chosen", () =>
    simulate(PAIR, async (sim) => {
      const ask = confirmsAfter(() => sim.run("pve2", choose("parents")));
      expect(await errorOf(sim.run("pve1", choose("home", false), { ask }))).toMatchObject({
        code: "E_TUNE_CHANGED",
      });
      expect(votesOn(sim)).toEqual([1, 2]);
    }));

  test("it is not given while the other node still has it in its own file", () =>
    simulate(HOME, async (sim) => {
      const old = sim.node("pve1").read(LOCAL_CONF);
      await sim.run("pve2", choose(undefined));
      sim.node("pve1").write(LOCAL_CONF, old);
      expect(await errorOf(sim.run("pve2", choose("parents")))).toMatchObject({ code: "E_VOTE" });
      expect(votesOn(sim)).toEqual([1, 1]);
    }));

  test.each([
    [10_000, [1, 2]],
    [600_000, [1, 1]],
  ])("if the other node's corosync keeps counting it for %i ms, the votes end as %j", (ms, votes) =>
    simulate(HOME, async (sim) => {
      keepsCounting(sim, ms);
      await errorOf(sim.run("pve2", choose("parents")));
      expect(votesOn(sim)).toEqual(votes);
    }),
  );

  test("its removal is no success while a node still counts it", () =>
    simulate(HOME, async (sim) => {
      keepsCounting(sim, 600_000);
      expect(await errorOf(sim.run("pve2", choose(undefined)))).toMatchObject({ code: "E_VOTE" });
    }));

  test("the primary keeps it if the other node has failed since the plan", () =>
    simulate(HOME, async (sim) => {
      const ask = confirmsAfter(() => sim.crash("pve2"));
      const error = await errorOf(sim.run("pve1", choose(undefined, false), { ask }));
      expect([error, votesOn(sim)]).toMatchObject([{ code: "E_CLUSTER_NOT_WHOLE" }, [2, 1]]);
    }));

  test("it is not given while the other node cannot flush its disk", () =>
    simulate(HOME, async (sim) => {
      failing(sim, /^pve1: sync/);
      expect(await errorOf(sim.run("pve2", choose("parents")))).toMatchObject({ code: "E_VOTE" });
      expect(votesOn(sim)).toEqual([1, 1]);
    }));

  test("a move survives a kill and a power failure after any change", async () => {
    const kills = await killAtEachChange(HOME, async (sim, interrupted) => {
      await interrupted("pve2", choose("parents"));
      await sim.crash("pve1");
      await sim.partition("pve1");
      await sim.boot("pve1");
      expect((await quorateAlone(sim)).length).toBeLessThan(2);
      await sim.run("pve2", choose("parents"));
      expect(votesOn(sim)).toEqual([1, 2]);
    });
    expect(kills).toBeGreaterThan(10);
  });
});

describe("the second vote goes", () => {
  test("when a third node has joined", () =>
    simulate({ ...HOME, standalone: 1 }, async (sim) => {
      skipForecast(sim);
      prepareHosts(sim);
      await runUp(sim, "pve3");
      expect(votesOn(sim)).toEqual([1, 1, 1]);
    }));

  test("when up is run again after an interrupted join, but not if the owner has set it", () =>
    simulate({ ...HOME, standalone: 1 }, async (sim) => {
      skipForecast(sim);
      prepareHosts(sim);
      const stopped = sim.run("pve3", (cluster, ui) => {
        const phase: typeof ui.progress.phase = (...shown) => {
          if (shown[0] === "Verify") throw new Error("interrupted");
          return ui.progress.phase(...shown);
        };
        return upWork(sim, YES)(cluster, { ...ui, progress: { ...ui.progress, phase } });
      });
      expect([await codeOf(stopped), votesOn(sim)]).toEqual(["Error: interrupted", [2, 1, 1]]);
      await runUp(sim, "pve3");
      expect(votesOn(sim)).toEqual([1, 1, 1]);
      const home = sim.node("pve1");
      home.write(MASTER_CONF, withVotes(home.read(MASTER_CONF) ?? "", "pve1", 2));
      await runUp(sim, "pve3");
      expect(votesOn(sim)).toEqual([2, 1, 1]);
    }));

  test.each([
    ["has noticed", true, [2, 1, 1]],
    ["has yet to notice", false, [1, 1, 1]],
  ])(
    "when up is run again after a node has failed while it was being taken, which corosync %s",
    (_, isNoticed, votes) =>
      simulate({ ...HOME, standalone: 1 }, async (sim) => {
        skipForecast(sim);
        prepareHosts(sim);
        when(sim, /systemd-run .*is changing the primary site/, () => {
          sim.node("pve2").crash();
          if (isNoticed) sim.formRings();
        });
        await codeOf(runUp(sim, "pve3"));
        expect(votesOn(sim)).toEqual(votes);
        await sim.boot("pve2");
        await runUp(sim, "pve3");
        expect(sim.nodes.map(({ name }) => votesOn(sim, name))).toEqual(Array(3).fill([1, 1, 1]));
      }),
  );

  test.each([
    ["the cluster has two nodes again", { nodes: 2 }, "pve1"],
    ["the cluster has got a QDevice", { nodes: 4, qdevice: true }, "pve1"],
    ["the node in it has left", { nodes: 3 }, "gone"],
  ])("not by the record of an old join if %s", (_, layout, node) =>
    simulate({ ...layout, primary: "pve1" }, async (sim) => {
      skipForecast(sim);
      prepareHosts(sim);
      await sim.run("pve2", (cluster) =>
        cluster.state(SECOND_VOTE_STATE).update({ what: "record a join", undo: "nothing" }, () => ({ node })),
      );
      await runUp(sim, "pve2");
      expect(votesOn(sim)?.[0]).toBe(2);
    }),
  );

  test("by doctor's advice if a join has left it", () =>
    simulate({ nodes: 3, primary: "pve1" }, async (sim) => {
      const inspection = await sim.run("pve1", (cluster) => cluster.inspect({ withinMs: 10_000 }));
      expect(inspection && diagnose(inspection.facts).map(({ fix }) => fix)).toContain(
        "tailmox config set primary-site none",
      );
      await sim.run("pve1", choose(undefined));
      expect(votesOn(sim)).toEqual([1, 1, 1]);
    }));

  for (const [going, staying] of [
    ["pve1", "pve2"],
    ["pve2", "pve1"],
  ] as const) {
    test(`when ${going} leaves`, () =>
      simulate(HOME, async (sim) => {
        addKeysAndNames(sim);
        await sim.run(going, (cluster, ui) => leaveCluster(cluster, { ...YES, acceptRisks: [] }, ui));
        expect([votesOn(sim, staying), sim.node(staying).canWrite]).toEqual([[1], true]);
      }));

    test(`when ${going} is removed`, () =>
      simulate(HOME, async (sim) => {
        addKeysAndNames(sim);
        await sim.crash(going);
        const remove = (...acceptRisks: "alone"[]) =>
          sim.run(staying, (cluster, ui) =>
            removeFromCluster(cluster, { ...YES, node: going, plane: undefined, acceptRisks }, ui),
          );
        if (going === "pve1") await expectRefusal(sim, remove, /pve2 has 1 of 3 votes/);
        await (going === "pve1" ? remove("alone") : remove());
        expect([votesOn(sim, staying), sim.node(staying).canWrite]).toEqual([[1], true]);
        expect(sim.output.join().includes("with its own two votes")).toBe(going === "pve1");
      }));
  }
});

describe("a guest that must never run twice", () => {
  test.each<GuestSpec>([
    { disks: ["shared"] },
    { disks: ["shared"], ha: true },
    { replicas: ["pve2"], config: "tags: mail;Tailmox-wait-for-quorum\n" },
  ])("is not taken from the primary merely because that is off: %j", (spec) =>
    simulate(HOME, async (sim) => {
      await sim.addGuest("100", spec);
      await sim.addGuest("101", { replicas: ["pve2"] });
      await sim.crash("pve1");
      const run = (...guests: string[]) => sim.run("pve2", failover({ acceptRisks: ["alone"], guests }));
      await expectRefusal(sim, run, /guest 100 must never run twice/);
      if (spec.ha) {
        await expectRefusal(sim, () => run("101"), /guest 100 must never/);
        const recover: Work<unknown> = (cluster, ui) =>
          recoverCluster(cluster, { ...YES, keep: undefined, acceptRisks: ["alone"] }, ui);
        await expectRefusal(sim, () => sim.run("pve2", recover), /guest 100 must never/);
      } else {
        await run("101");
        expect(await errorOf(run("100"))).toMatchObject({ code: "E_RISK" });
        expect([sim.runningOn("100"), sim.runningOn("101")]).toEqual([[], ["pve2"]]);
      }
      await sim.run("pve2", failover({ acceptRisks: ["alone", "second-start"] }));
      await sim.wait(300_000);
      expect(sim.runningOn("100")).toEqual(["pve2"]);
    }),
  );

  test("is taken from the other node, which boots without quorum", () =>
    simulate({ ...PAIR, primary: "pve2" }, async (sim) => {
      await sim.addGuest("100", { disks: ["shared"] });
      await sim.crash("pve1");
      await sim.run("pve2", failover({ acceptRisks: ["alone"] }));
      expect(sim.runningOn("100")).toEqual(["pve2"]);
    }));
});

test("the primary keeps what it has written while its new address cut it off", () =>
  simulate(HOME, async (sim) => {
    await sim.addGuest("100", { disks: ["shared"], ha: true });
    const [home, listed] = [sim.node("pve1"), "100.64.0.77"];
    home.write(MASTER_CONF, home.read(MASTER_CONF)?.replace(home.address, listed));
    splitCorosync(sim, ["pve1"], ["pve2"]);
    for (const node of sim.nodes) node.expectedVotes = undefined;
    home.write("/etc/pve/notes", "written alone");
    sim.log.length = 0;
    await sim.run("pve1", async (cluster) => {
      const refusal = {
        why: "address changed",
        cluster: await cluster.status(),
        listed,
        now: home.address,
      } as const;
      const { step } = await planAddressChange({
        node: "pve1",
        refusal,
        reach: ({ name }) => cluster.node(name),
      });
      await step.do(cluster.here, () => undefined);
    });
    expect(sim.node("pve2").read(MASTER_CONF)).toContain(home.address);
    expect([votesOn(sim), sim.node("pve2").read("/etc/pve/notes")]).toEqual([[2, 1], "written alone"]);
    for (const name of ["pve1", "pve2"])
      expectInOrder(sim.log, [/disarm-ha/, new RegExp(`^${name}: systemctl restart corosync`), PUBLISHES]);
  }));

describe.each(["zfs", "thin"] as const)("on %s", (storage) => {
  const getAhead = (sim: Simulator) => {
    for (let count = 0; count < 2_000; count++) sim.node("pve1").touchDatabase("/etc/pve/notes");
    sim.node("pve1").sync();
  };

  test("the primary reboots and starts its guests while the other node is off", () =>
    simulate({ ...HOME, storage }, async (sim) => {
      await sim.addGuest("100", { replicas: ["pve2"], schedule: "*/5" });
      await sim.crash("pve2");
      await sim.crash("pve1");
      await sim.boot("pve1");
      await sim.wait(70_000);
      expect([sim.runningOn("100"), sim.node("pve1").canWrite]).toEqual([["pve1"], true]);
      const [write] = sim.write("100");
      await sim.wait(1_200_000);
      await sim.boot("pve2");
      await sim.wait(1_900_000);
      expect(sim.whereIs(write).join()).toContain("pve2:");
    }));

  test("status says that the primary keeps working, and has no alarm for a planned absence", () =>
    simulate({ ...HOME, storage }, async (sim) => {
      const status = async () => {
        const lines = statusLines(await sim.run("pve1", (cluster) => readStatus(cluster, 1_600)));
        return lines.join(" ").replace(/\s+/g, " ");
      };
      await sim.addGuest("100", { replicas: ["pve2"], schedule: "*/5" });
      await sim.addGuest("200", { on: "pve2", replicas: ["pve1"], schedule: "*/5" });
      expect(await status()).toContain("home (primary)");
      await sim.crash("pve2");
      await sim.wait(1_200_000);
      expect(await status()).toMatch(/pve1 is at the primary site and keeps working.*tailmox away pve2/);
      await sim.run("pve1", (cluster, ui) =>
        setPlannedAbsence(cluster, { ...YES, nodes: ["parents"], undo: false }, ui),
      );
      expect(await status()).toContain("replication waits for pve2");
      const inspection = await sim.run("pve1", (cluster) => cluster.inspect({ withinMs: 10_000 }));
      expect(inspection && diagnose(inspection.facts).filter(isSerious)).toEqual([]);
    }));

  test("a primary whose /etc/pve wins at boot does not start a guest that was failed over", () =>
    simulate({ ...HOME, storage }, async (sim) => {
      await sim.addGuest("100", { replicas: ["pve2"] });
      await sim.partition("pve1");
      getAhead(sim);
      await sim.crash("pve1");
      await sim.partition();
      await sim.run("pve2", failover({ acceptRisks: ["alone"] }));
      await sim.boot("pve1");
      await sim.wait(180_000);
      expect(sim.log.join()).toContain("put back the changes of pve2");
      expect([sim.logged(/starts at boot/), sim.runningOn("100")]).toEqual([[], ["pve2"]]);
    }));

  test("a failover that nobody could confirm stands against a primary that has run without internet", () =>
    simulate({ ...HOME, storage }, async (sim) => {
      const unreplicated = await failPve1(sim, { schedule: "*/5" });
      await sim.partition("pve1");
      await sim.boot("pve1");
      expect(await errorOf(sim.run("pve2", failover()))).toMatchObject({ code: "E_RISK" });
      expect(sim.output.join()).toContain("To accept that: tailmox failover pve1 --accept-risk node-is-off");
      await sim.run("pve2", failover({ acceptRisks: ["alone"] }));
      await sim.wait(400_000);
      const [atHome, offsite] = sim.write("100");
      getAhead(sim);
      await sim.partition();
      await sim.wait(600_000);
      expect(sim.runningOn("100")).toEqual(["pve2"]);
      expect(sim.whereIs(offsite)).toContain("pve2:vm-100-disk-0");
      for (const write of [unreplicated, atHome]) expect(sim.whereIs(write)).not.toEqual([]);
    }));
});
