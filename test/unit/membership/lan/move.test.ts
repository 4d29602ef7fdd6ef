import { describe, expect, test } from "bun:test";
import { resolveIn } from "../../../../src/cluster/hosts-file.ts";
import { moveBackToLan } from "../../../../src/membership/lan/back-to-lan.ts";
import { moveOntoTailnet } from "../../../../src/membership/lan/onto-tailnet.ts";
import { parseCorosyncConf } from "../../../../src/pve/corosync/conf.ts";
import { LOCAL_CONF, MASTER_CONF } from "../../../../src/pve/corosync/files.ts";
import { CLUSTER_FIREWALL, hostFirewallPath } from "../../../../src/pve/firewall.ts";
import { LAN_RECORD } from "../../../../src/state/records/lan-move.ts";
import { failEachCommand } from "../../../sim/fail-each.ts";
import { simulateLinks } from "../../../sim/programs/links.ts";
import { killAtEachChange, type Simulator, simulate } from "../../../sim/simulator.ts";
import { OPTIONS } from "../up/options.ts";

type Work = Parameters<Simulator["run"]>[1];

const YES = { yes: true, dryRun: false };
const ontoTailnet: Work = ({ here }, ui) => moveOntoTailnet(here, { ...OPTIONS, ...YES, flags: [] }, ui);
const backToLan: Work = ({ here }, ui) => moveBackToLan(here, YES, ui);
const EDIT = /write \/etc\/pve\/corosync\.conf$/;

/** The move starts as one that was interrupted after the login to Tailscale. start.test.ts covers what comes before. */
async function prepare(sim: Simulator, from: "LAN" | "tailnet") {
  const links = simulateLinks(sim);
  const members = sim.nodes.map(({ name, lanAddress }) => [
    name,
    { link0: lanAddress, published: lanAddress },
  ]);
  sim
    .node("pve1")
    .write(LAN_RECORD, JSON.stringify({ moving: "tailnet", members: Object.fromEntries(members) }));
  if (from === "tailnet") await sim.run("pve1", ontoTailnet);
  sim.log.length = 0;
  return links;
}

const record = (sim: Simulator) => JSON.parse(sim.node("pve1").read(LAN_RECORD) ?? "{}");

function expectLinks(sim: Simulator, key: "address" | "lanAddress") {
  for (const node of sim.nodes) {
    const links = parseCorosyncConf(node.read(LOCAL_CONF) ?? "")?.nodes.map(({ links }) => [...links]);
    expect(links).toEqual(sim.nodes.map((one) => [[0, one[key]]]));
  }
}

describe.each([
  { from: "LAN", move: ontoTailnet, key: "address", moving: "tailnet", ended: null },
  { from: "tailnet", move: backToLan, key: "lanAddress", moving: "lan", ended: undefined },
] as const)("a move from the $from", ({ from, move, key, moving, ended }) => {
  const on = (body: (sim: Simulator, links: ReturnType<typeof simulateLinks>) => Promise<void>) => () =>
    simulate({ onLan: true, isProtected: false }, async (sim) => body(sim, await prepare(sim, from)));
  const expectMoved = (sim: Simulator) => {
    expectLinks(sim, key);
    for (const node of sim.nodes)
      expect(resolveIn(node.read("/etc/hosts") ?? "", node.name)[0]).toBe(node[key]);
    for (const node of sim.nodes)
      expect(node.read(hostFirewallPath(node.name))?.includes("IN ACCEPT") ?? false).toBe(
        moving === "tailnet",
      );
    expect(record(sim).moving).toBe(ended);
  };

  test(
    "edits corosync.conf five times under the lock, after recording its direction and before changing names",
    on(async (sim) => {
      const seen: unknown[] = [];
      sim.interceptors.push((line) => {
        if (/^pve1: sync/.test(line) && sim.logged(EDIT).length > seen.length)
          seen.push([
            record(sim).moving,
            sim.node("pve1").units.has("tailmox-join-lock.service"),
            sim.logged(/write \/etc\/hosts/).length,
          ]);
        return undefined;
      });
      await sim.run("pve2", move);
      expect(seen).toEqual(Array.from({ length: 5 }, () => [moving, true, 0]));
      expect(sim.logged(/restart pve-cluster/)).toHaveLength(3);
      expectMoved(sim);
    }),
  );

  test(
    "is refused while a node is offline to corosync, even if SSH reaches it",
    on(async (sim) => {
      await sim.crash("pve3");
      sim.node("pve3").isOn = true;
      expect(await sim.run("pve1", move).catch((error) => error)).toMatchObject({
        code: "E_CLUSTER_NOT_WHOLE",
        message: expect.stringContaining("pve3 is offline"),
      });
      // The protection of unreplicated data keeps working in the background.
      expect(sim.logged(/^(?!.*(?:holds.json|touch -c))/)).toEqual([]);
    }),
  );

  test(
    "makes no edit if a node fails after the plan was accepted",
    on(async (sim) => {
      sim.interceptors.push((line) => {
        if (line === "pve1: corosync-cmapctl nodelist.") sim.node("pve3").crash();
        return undefined;
      });
      expect(await sim.run("pve1", move).catch((error) => error)).toMatchObject({ code: "E_LAN_MOVE" });
      expect(sim.logged(EDIT)).toEqual([]);
    }),
  );

  test(
    "is refused if a node has joined since the plan",
    on(async (sim) => {
      sim.interceptors.push((line) => {
        const joined =
          "nodelist {\n  node {\n    name: pve4\n    nodeid: 4\n    ring0_addr: 100.64.0.4\n  }\n";
        if (/systemd-run.*join-lock/.test(line))
          sim
            .node("pve1")
            .write(LOCAL_CONF, sim.node("pve1").read(MASTER_CONF)?.replace("nodelist {\n", joined));
        return undefined;
      });
      expect(await sim.run("pve1", move).catch((error) => error)).toMatchObject({
        message: expect.stringContaining("have changed since the plan"),
      });
      expect(sim.logged(EDIT)).toEqual([]);
    }),
  );

  test(
    "disarms HA for the edits, and arms it again",
    on(async (sim) => {
      await sim.addGuest("100", { ha: true });
      await sim.run("pve1", move);
      const order = sim
        .logged(/arm-ha( |$)|write \/etc\/pve\/corosync\.conf$/)
        .filter((line) => !line.includes("systemd"));
      expect(order.map((line) => /(disarm|arm)-ha/.exec(line)?.[1] ?? "edit").join(" ")).toBe(
        "disarm edit edit edit edit edit arm",
      );
    }),
  );

  test(
    "makes no edit if HA cannot be disarmed",
    on(async (sim) => {
      await sim.addGuest("100", { ha: true });
      sim.interceptors.push((line) =>
        line.includes("disarm-ha") ? { exitCode: 1, stderr: "refused" } : undefined,
      );
      expect(await sim.run("pve1", move).catch((error) => error)).toMatchObject({ code: "E_HA_ARMED" });
      expect(sim.logged(EDIT)).toEqual([]);
    }),
  );

  test(
    "keeps the old link if the new one does not come up",
    on(async (sim, links) => {
      const before = [sim.node("pve1").read(MASTER_CONF), record(sim).moving];
      links.isBlocked = (address) => address === sim.node("pve3")[key];
      expect(await sim.run("pve1", move).catch((error) => error)).toMatchObject({
        code: "E_LAN_MOVE",
        message: expect.stringContaining("adding link 1 failed"),
      });
      expect([sim.node("pve1").read(MASTER_CONF), record(sim).moving]).toEqual(before);
      expect(sim.logged(/\/etc\/hosts/)).toEqual([]);
    }),
  );

  test("finishes whichever command fails", () =>
    failEachCommand(
      { onLan: true, nodes: 2, isProtected: false },
      async (sim, disturbed) => {
        await prepare(sim, from);
        const run = () => sim.run("pve2", move);
        if (!(await disturbed(run)) && record(sim).moving !== ended) await run();
        expectMoved(sim);
      },
      { always: /^keeps .*pve1: ip -json address/ },
    ));

  test("is finished by a second run after a kill at any change", async () => {
    const kills = await killAtEachChange(
      { onLan: true, nodes: 2, isProtected: false },
      async (sim, interrupted) => {
        await prepare(sim, from);
        await interrupted("pve2", move);
        if (record(sim).moving !== ended) await sim.run("pve1", move);
        expectMoved(sim);
      },
    );
    expect(kills).toBeGreaterThan(15);
  });
});

test("a closed port on the tailnet stops the move before anything is prepared", () =>
  simulate({ onLan: true, isProtected: false }, async (sim) => {
    await prepare(sim, "LAN");
    sim.interceptors.push((line) =>
      line.startsWith("pve3: try-ports.pl") ? { stdout: "22 open\n" } : undefined,
    );
    expect(await sim.run("pve1", ontoTailnet).catch((error) => error)).toMatchObject({
      code: "E_PEER_UNREACHABLE",
    });
    expect(sim.logged(/write/)).toEqual([]);
  }));

test("all nodes are prepared to boot on the tailnet before the first edit", () =>
  simulate({ onLan: true, isProtected: false }, async (sim) => {
    await prepare(sim, "LAN");
    await sim.run("pve1", ontoTailnet);
    const order = sim.logged(
      /write \/etc\/systemd\/system\/corosync\.service\.d|write \/etc\/pve\/corosync\.conf$/,
    );
    const prepared = order
      .slice(
        0,
        order.findIndex((line) => EDIT.test(line)),
      )
      .map((line) => line.split(":")[0]);
    expect(new Set(prepared)).toEqual(new Set(["pve1", "pve2", "pve3"]));
  }));

test("the move back is refused if a node no longer has its LAN address", () =>
  simulate({ onLan: true, isProtected: false }, async (sim) => {
    await prepare(sim, "tailnet");
    sim.interceptors.unshift((line) =>
      line.startsWith("pve2: ip -json address") ? { stdout: "[]" } : undefined,
    );
    expect(await sim.run("pve1", backToLan).catch((error) => error)).toMatchObject({
      message: "pve2 no longer has its address 192.168.1.12",
    });
    // The protection of unreplicated data keeps working in the background.
    expect(sim.logged(/^(?!.*(?:holds\.json|touch -c))/)).toEqual([]);
  }));

test("a cluster that was created on the tailnet has no LAN to return to", () =>
  simulate({ isProtected: false }, async (sim) => {
    simulateLinks(sim);
    expect(await sim.run("pve1", backToLan).catch((error) => error)).toMatchObject({ code: "E_LAN_CLUSTER" });
  }));

test("the way back follows a LAN address that has changed in the meantime", () =>
  simulate({ onLan: true, isProtected: false }, async (sim) => {
    await prepare(sim, "tailnet");
    const moved = sim.node("pve2");
    const now = moved.lanAddress.replace(/\d+$/, "99");
    Object.defineProperty(moved, "lanAddress", { value: now });
    await sim.run("pve1", backToLan);
    expectLinks(sim, "lanAddress");
    // Without its rule, a node that still publishes its tailnet address would be closed to the LAN.
    expect(sim.logged(/^pve2: .*(?:restart pve-cluster|host\.fw)/)[0]).toContain("restart pve-cluster");
    for (const node of sim.nodes) expect(resolveIn(node.read("/etc/hosts") ?? "", "pve2")).toEqual([now]);
  }));

test("whichever command fails, no move begins that would lock out an administrator", () =>
  failEachCommand(
    { onLan: true, nodes: 2, isProtected: false },
    async (sim, disturbed) => {
      await prepare(sim, "LAN");
      sim.node("pve1").write(CLUSTER_FIREWALL, "[OPTIONS]\nenable: 1\n");
      const stdout = "0 0 192.168.1.12:8006 203.0.113.7:50000\n";
      sim.interceptors.unshift((line) => (line.startsWith("pve2: ss -Htn") ? { stdout } : undefined));
      expect(await disturbed(() => sim.run("pve1", ontoTailnet))).toBe(false);
      expect(sim.logged(EDIT)).toEqual([]);
    },
    { always: /^keeps .*pve2: ss / },
  ));

test("the timer does not bring back what the move to the LAN has removed", () =>
  simulate({ onLan: true, isProtected: false }, async (sim) => {
    await prepare(sim, "tailnet");
    await sim.applySettings();
    await sim.run("pve1", backToLan);
    await sim.applySettings();
    for (const node of sim.nodes)
      expect(node.find("/etc/systemd/system").join()).not.toMatch(/corosync|house/);
  }));
