import { describe, expect, test } from "bun:test";
import { MASTER_CONF } from "../../../sim/database.ts";
import { failEachCommand } from "../../../sim/fail-each.ts";
import { hostState } from "../../../sim/programs/join.ts";
import { killAtEachChange, type Simulator, simulate } from "../../../sim/simulator.ts";
import { confirmsAfter, expectInOrder } from "../simulated.ts";
import { before, codeOf, expectCluster, expectRefusal, prepareHosts, runUp, upWork } from "./simulated.ts";

const withHosts = (standalone: number, body: (sim: Simulator) => Promise<void>) =>
  simulate({ nodes: 0, standalone }, (sim) => {
    prepareHosts(sim);
    return body(sim);
  });

const createBoth = (sim: Simulator) =>
  Promise.all(["pve1", "pve2"].map((name) => runUp(sim, name, { create: true })));

const TOKEN = /^\s*token:/m;

test("the founder advertises its tailnet address first, and holds the lock until the timeouts are set", () =>
  withHosts(2, async (sim) => {
    let published: string | undefined;
    before(sim, /pvecm create/, () => {
      ({ published } = sim.node("pve1").remember(hostState));
    });
    expect(await runUp(sim, "pve1")).toMatchObject({ outcome: "created" });
    expect(published).toBe("100.64.0.1");
    expectInOrder(sim.log, [
      /beacon releases/,
      /write .*corosync.service.d\/tailmox.conf/,
      /systemd-run .*tailmox-join-lock/,
      /write .*created.json/,
      /pvecm create/,
      /write \/etc\/pve\/corosync.conf/,
      /stop tailmox-join-lock/,
    ]);
    expectCluster(sim, "pve1");
    expect(sim.node("pve1").read(MASTER_CONF)).toMatch(TOKEN);
    expect(await runUp(sim, "pve1")).toMatchObject({ outcome: "nothing to do" });
  }));

describe("no cluster is created", () => {
  test("without --create by a host that sees no peer", () =>
    withHosts(1, async (sim) => {
      await expectRefusal(sim, "E_CREATE_ALONE", () => runUp(sim, "pve1"));
      expect(await runUp(sim, "pve1", { create: true })).toMatchObject({ outcome: "created" });
    }));

  test("while a peer is silent, unless --without names it", () =>
    withHosts(2, async (sim) => {
      await sim.crash("pve2");
      await expectRefusal(sim, "E_PEER_UNKNOWN", () => runUp(sim, "pve1", { create: true }));
      expect(await runUp(sim, "pve1", { without: ["pve2"] })).toMatchObject({ outcome: "created" });
    }));

  test("by a host with fewer guests than its peer", () =>
    withHosts(2, async (sim) => {
      await sim.addGuest("100", { on: "pve2" });
      await expectRefusal(sim, "E_NOT_FOUNDER", () => runUp(sim, "pve1", { waitMs: 10_000 }));
    }));

  test("if another host has created one while the plan was shown; this host joins that one", () =>
    withHosts(2, async (sim) => {
      let other: Promise<unknown> | undefined;
      const ask = confirmsAfter(() => (other ??= runUp(sim, "pve2", { create: true })));
      expect(await runUp(sim, "pve1", {}, ask)).toMatchObject({ outcome: "joined" });
      expect(sim.logged(/^pve1: .*pvecm create/)).toEqual([]);
      expectCluster(sim, "pve1", "pve2");
    }));

  test("if pvecm exits with 0 and does nothing, and that is an error", () =>
    withHosts(2, async (sim) => {
      sim.interceptors.push((line) => (line.includes("pvecm create") ? {} : undefined));
      expect(await codeOf(runUp(sim, "pve1"))).toBe("E_CREATE_FAILED");
    }));
});

test("hosts that start at the same time form one cluster, and join one after the other", () =>
  withHosts(3, async (sim) => {
    const results = await Promise.all([
      runUp(sim, "pve1"),
      ...["pve2", "pve3"].map((name) => runUp(sim, name, {}, confirmsAfter(Boolean))),
    ]);
    expect(results.map(({ outcome }) => outcome)).toEqual(["created", "joined", "joined"]);
    expectCluster(sim, "pve1", "pve2", "pve3");
    const events = sim.logged(/pvecm add|stop tailmox-join-lock/).map((line) => line.includes("pvecm add"));
    expect(events).toEqual([false, true, false, true, false]);
  }));

test("of two hosts that create a cluster at the same time, the second is told how to join the first", () =>
  withHosts(2, async (sim) => {
    await createBoth(sim);
    expect(sim.output.join("\n")).toContain("to join it, run: tailmox up --join pve1");
    expect(await runUp(sim, "pve2", { join: "pve1" })).toMatchObject({ outcome: "joined" });
    expectInOrder(sim.log, [
      /copy .*backups\/dissolve-/,
      /^pve2: rm -f -- \/etc\/pve\/corosync.conf/,
      /pvecm add/,
    ]);
    expectCluster(sim, "pve1", "pve2");
  }));

test("a founder that is killed after any change completes its cluster in the next run", async () => {
  const kills = await killAtEachChange({ nodes: 0, standalone: 1 }, async (sim, interrupted) => {
    prepareHosts(sim);
    await interrupted("pve1", upWork(sim, { create: true }));
    await sim.wait(10_000);
    await runUp(sim, "pve1", { create: true });
    expectCluster(sim, "pve1");
    expect(sim.node("pve1").read(MASTER_CONF)).toMatch(TOKEN);
  });
  expect(kills).toBeGreaterThan(25);
});

test("a host does not dissolve its own cluster if a guest was created there while the plan was shown", () =>
  withHosts(2, async (sim) => {
    await createBoth(sim);
    const ask = confirmsAfter(() => sim.addGuest("100", { on: "pve2" }));
    expect(await codeOf(runUp(sim, "pve2", { join: "pve1" }, ask))).toBe("E_ALREADY_CLUSTERED");
    expectCluster(sim, "pve2");
  }));

test("a host that is killed while it dissolves its own cluster keeps its settings, and joins in the next run", async () => {
  const kills = await killAtEachChange({ nodes: 0, standalone: 2 }, async (sim, interrupted) => {
    prepareHosts(sim);
    await createBoth(sim);
    sim.node("pve2").write("/etc/pve/user.cfg", "user:ann@pve:1:0::::::\n");
    // The kills during the join itself are in simulated-join.test.ts.
    const endAtJoin = (line: string) => (line.startsWith("pve1: systemd-run") ? { exitCode: 1 } : undefined);
    sim.interceptors.push(endAtJoin);
    await interrupted("pve2", (cluster, ui) => codeOf(upWork(sim, { join: "pve1" })(cluster, ui)));
    sim.interceptors.pop();
    await runUp(sim, "pve2", { join: "pve1" });
    expectCluster(sim, "pve1", "pve2");
    expect(sim.node("pve1").read("/etc/pve/user.cfg")).toContain("ann@pve");
  });
  expect(kills).toBeGreaterThan(40);
});

test("whichever command fails, a founder completes its cluster", () =>
  failEachCommand(
    { nodes: 0, standalone: 1 },
    async (sim, disturbed) => {
      prepareHosts(sim);
      const run = () => runUp(sim, "pve1", { create: true });
      if (!(await disturbed(run)) || sim.warned.includes("create")) await sim.wait(10_000).then(run);
      expectCluster(sim, "pve1");
      expect(sim.node("pve1").read(MASTER_CONF)).toMatch(TOKEN);
    },
    { always: /^keeps .*corosync-quorumtool -siH/ },
  ));
