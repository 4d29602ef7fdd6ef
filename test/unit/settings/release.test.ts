import { describe, expect, test } from "bun:test";
import { LAN_FALLBACK_SCRIPT } from "../../../src/cluster/access/lan-fallback.ts";
import { editHosts } from "../../../src/cluster/hosts-file.ts";
import { LAN_FALLBACK_FILE } from "../../../src/host/lan-fallback-file.ts";
import { applySteps } from "../../../src/host/step.ts";
import { unitPath } from "../../../src/host/unit.ts";
import { holdServicePart } from "../../../src/parts/holds.ts";
import { DROP_IN_PATH } from "../../../src/parts/managed.ts";
import { partSteps } from "../../../src/parts/steps.ts";
import { startAfterUpdate } from "../../../src/parts/timer.ts";
import { LOCAL_CONF } from "../../../src/pve/corosync/files.ts";
import { applySettings } from "../../../src/settings/apply.ts";
import { PARTS } from "../../../src/settings/parts.ts";
import { CONFIG_TIMER } from "../../../src/state/records/applied.ts";
import { FAILOVER_UNIT } from "../../../src/state/records/failovers.ts";
import { PROTECT_UNIT } from "../../../src/state/records/hold-units.ts";
import { SETTINGS_STATE } from "../../../src/state/records/settings.ts";
import { applyInTurn } from "../../sim/programs/settings.ts";
import { isActive, replaceProgram, startUnit } from "../../sim/programs/systemd.ts";
import { killAtEachChange, type Simulator, simulate, type Work } from "../../sim/simulator.ts";
import { before, failing, failover, failPve1, records } from "../failover/on-simulator.ts";
import { queueText, reassign, replicate, until, untilSynced } from "../replication/simulated.ts";

const SCRIPT = "/var/lib/tailmox/protect.sh";
const OWN_PARTS = PARTS.filter(({ id }) => ["protection", "services", "corosync"].includes(id));

const step: Work<string[]> = async (cluster) => {
  const { parts } = await applySettings(cluster, { caller: cluster.here.name }, OWN_PARTS);
  expect(parts.flatMap(({ error, waiting }) => error ?? waiting ?? [])).toEqual([]);
  return parts.flatMap(({ done }) => done);
};

/** Returns the results of the steps that ran. */
const apply = (sim: Simulator, node = "pve1") => sim.run(node, step, { isService: true });

async function postinst(sim: Simulator): Promise<void> {
  await sim.run("pve1", startAfterUpdate, { isService: true });
  await sim.wait(30_000);
}

describe("installing the package", () => {
  test.each([
    ["a standalone host", { nodes: 0, standalone: 1 }],
    ["a cluster on the tailnet that tailmox never touched", {}],
    ["a node of a LAN cluster after undo", { onLan: true }],
  ])("changes nothing on %s", (_, layout) =>
    simulate({ ...layout, isProtected: false }, async (sim) => {
      if (sim.isOnLan) sim.node("pve1").write(SETTINGS_STATE.path, '{"settings":{}}');
      await postinst(sim);
      await sim.applySettings();
      expect(sim.log).toEqual([]);
    }),
  );

  test("completes a node of a cluster that tailmox has set up, even without quorum", () =>
    simulate({ isProtected: false }, async (sim) => {
      const node = sim.node("pve1");
      node.write("/etc/hosts", editHosts("", [{ address: node.address, name: node.name, dnsName: "" }]));
      await sim.partition("pve1");
      await postinst(sim);
      expect([PROTECT_UNIT, CONFIG_TIMER].filter((unit) => !isActive(node, unit))).toEqual([]);
      expect(node.read(DROP_IN_PATH)).toContain("ExecStartPre");
      expect(sim.logged(/systemctl.*corosync/)).toEqual([]);
      expect(await apply(sim)).toEqual([]);
    }));
});

describe("the protection", () => {
  test("runs the new script in the end, wherever its update is killed", async () => {
    const kills = await killAtEachChange({ nodes: 2 }, async (sim, interrupted) => {
      sim.node("pve1").write(SCRIPT, "old");
      await interrupted("pve1", step);
      await apply(sim);
      expect(sim.logged(/systemctl restart tailmox-protect/)).toHaveLength(1);
    });
    expect(kills).toBeGreaterThan(5);
  });

  test("holds a guest that is taken away during the restart", () =>
    simulate({}, async (sim) => {
      await sim.addGuest("100", { replicas: ["pve2"] });
      await sim.wait(60_000);
      sim.node("pve1").write(SCRIPT, "old");
      before(sim, /restart tailmox-protect/, () => reassign(sim, "pve2"));
      await apply(sim);
      await sim.wait(2_000);
      expect(sim.logged(/^pve1: .protect.sh holds/)).toHaveLength(1);
    }));

  test("of another release that is installed is left alone", () =>
    simulate({}, async (sim) => {
      for (const path of [SCRIPT, DROP_IN_PATH]) sim.node("pve1").write(path, "# Written by tailmox.");
      sim.interceptors.push((line) => (line.endsWith("--version") ? { stdout: "tailmox 9.0.0" } : undefined));
      expect(await apply(sim)).toEqual([]);
    }));
});

test("the LAN fallback is updated only while it is neither used nor about to be", () =>
  simulate({}, async (sim) => {
    const node = sim.node("pve1");
    const [unit, conf] = ["tailmox-house.service", node.read(LOCAL_CONF)];
    for (const path of [unitPath(unit), LAN_FALLBACK_FILE]) node.write(path, "old");
    startUnit(node, unit);
    node.write(LOCAL_CONF, `# tailmox: link 1 is the LAN, until the tailnet is back\n${conf}`);
    expect(await apply(sim)).toEqual([]);
    node.write(LOCAL_CONF, conf);
    const stdout = "stats.knet.node2.link1.connected (u8) = 1\n";
    sim.interceptors.push((line) => (line.endsWith("-m stats") ? { stdout } : undefined));
    expect(await apply(sim)).toEqual([]);
    sim.interceptors.pop();
    await sim.partition("pve1");
    expect(await apply(sim)).toEqual([]);
    await sim.partition();
    await apply(sim);
    expect(sim.logged(/restart/)).toEqual([`pve1: systemctl restart ${unit}`]);
    expect(node.read("/var/lib/tailmox/house.sh")).toBe(LAN_FALLBACK_SCRIPT);
    expect(node.read(LAN_FALLBACK_FILE)).toBe("old");
  }));

describe("a service with a replaced executable", () => {
  const update = (sim: Simulator, node: string) => {
    replaceProgram(sim.node(node));
    return apply(sim, node);
  };
  const RESTARTED = `restarted ${FAILOVER_UNIT}`;

  test("is restarted while it waits for a failed node, but not while it saves that node's data", () =>
    simulate({}, async (sim) => {
      const write = await failPve1(sim);
      await sim.run("pve2", failover());
      expect(await update(sim, "pve2")).toContain(RESTARTED);
      expect(await apply(sim, "pve2")).toEqual([]);
      sim.node("pve1").boot();
      await until(() => records(sim)[0]?.stage === "saving" && sim.node("pve2").ring.length === 3);
      expect(await update(sim, "pve2")).not.toContain(RESTARTED);
      await until(() => records(sim)[0]?.stage === "kept");
      expect(sim.whereIs(write).join()).toContain("kept-100");
    }));

  test("keeps the unit's name, by which earlier releases find it, and replaces their text", () =>
    simulate({}, async (sim) => {
      const write = await failPve1(sim);
      await sim.run("pve2", failover());
      const [node, path] = [sim.node("pve2"), "/etc/systemd/system/tailmox-takeover.service"];
      const current = node.read(path) ?? "";
      expect(current).toContain("\nExecStart=/usr/bin/tailmox takeover --service\n");
      node.write(
        path,
        current.replace(/^Description=.*/m, "Description=Finishes failovers (tailmox takeover)"),
      );
      expect(await apply(sim, "pve2")).toContain("restarted tailmox-takeover.service");
      expect([node.read(path), isActive(node, "tailmox-takeover.service")]).toEqual([current, true]);
      sim.node("pve1").boot();
      await until(() => records(sim)[0]?.stage === "kept");
      expect(sim.whereIs(write).join()).toContain("kept-100");
    }));

  test("is restarted between the attempts of a save that keeps failing", () =>
    simulate({}, async (sim) => {
      await failPve1(sim);
      await sim.run("pve2", failover());
      failing(sim, /^pve1: zfs/);
      await sim.boot("pve1");
      await until(() => records(sim)[0]?.trouble !== undefined);
      const endTransfer = failing(sim, /pgrep --parent/, 0);
      expect(await update(sim, "pve2")).not.toContain(RESTARTED);
      endTransfer();
      expect(await apply(sim, "pve2")).toContain(RESTARTED);
    }));

  test("is restarted while an initial sync waits for its target, but not while it sends", () =>
    simulate({}, async (sim) => {
      await sim.addGuest("100");
      await sim.run("pve1", replicate());
      expect(await update(sim, "pve1")).not.toContain("restarted tailmox-copy.service");
      await sim.crash("pve2");
      await until(() => queueText(sim)?.includes("trouble") === true);
      expect(await apply(sim)).toContain("restarted tailmox-copy.service");
      await sim.boot("pve2");
      await untilSynced(sim);
    }));
});

describe("a command that needs the protection", () => {
  const request: Work<unknown> = async ({ here }, { progress }) =>
    applySteps(here, await partSteps(holdServicePart, [here], [here]), progress);

  test("leaves it to a node with a newer release, whose scripts fit its executable", () =>
    simulate({ isProtected: false }, async (sim) => {
      sim.interceptors.push((line) =>
        /tailmox --version$/.test(line) ? { stdout: "tailmox 99.0.0\n" } : undefined,
      );
      await sim.run("pve1", request);
      expect(sim.logged(/config apply .*--parts=protection/)).toHaveLength(1);
      expect(isActive(sim.node("pve1"), PROTECT_UNIT)).toBe(true);
    }));

  test("stops if that node cannot start it", () =>
    simulate({ isProtected: false }, async (sim) => {
      sim.interceptors.push((line) => {
        if (/systemctl restart tailmox-protect/.test(line)) return { exitCode: 1, stderr: "it is broken" };
        return /tailmox --version$/.test(line) ? { stdout: "tailmox 99.0.0\n" } : undefined;
      });
      const error = await sim.run("pve1", request).catch((thrown: unknown) => thrown);
      expect(error).toMatchObject({
        code: "E_COMMAND_FAILED",
        likely: expect.stringContaining("it is broken"),
      });
    }));

  test("gets it without quorum, while a run of the timer hangs", () =>
    simulate({ isProtected: false, onLan: true }, async (sim) => {
      const node = sim.node("pve1");
      await sim.partition("pve1");
      await applyInTurn(node, node.startProcess(), () => sim.run("pve1", request));
      expect([PROTECT_UNIT, CONFIG_TIMER].filter((unit) => !isActive(node, unit))).toEqual([]);
    }));
});
