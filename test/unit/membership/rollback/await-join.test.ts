import { describe, expect, test } from "bun:test";
import type { Joins } from "../../../sim/programs/join.ts";
import { killAtEachChange, type Simulator, simulate } from "../../../sim/simulator.ts";
import { runScript } from "../../scripts/sandbox.ts";
import { before, codeOf, expectCluster, prepareHosts, runUp, skipForecast, upWork } from "../up/simulated.ts";

const CERTIFICATE = "etc/pve/nodes/pve2/pve-ssl.pem";
const UNIT = "etc/systemd/system/tailmox-await-join.service";

describe("the script on the single node", () => {
  const entry = (id: number) => `  node {\n    nodeid: ${id}\n    ring0_addr: 100.64.0.${id}\n  }\n`;

  /** The script is stopped in its 20th round, when its 60 s have long passed. */
  function run(files: Record<string, string>, nodes = 1) {
    const { calls, ...rest } = runScript("membership/rollback/await-join.sh", [], {
      values: { NODE: "pve2", ADDRESS: "100.64.0.2", WITHIN: 60 },
      files: { [UNIT]: "", "etc/pve/corosync.conf": entry(1) + entry(2), ...files },
      prelude: 'sleep() { echo sleep >>"$CALLS"; [ "$waited" -lt 95 ] || exit 9; }\n',
      programs: {
        timeout: 'shift; exec "$@"',
        "corosync-quorumtool": `echo 'Nodes:            ${nodes}'`,
        pvecm: '[ "$1" != delnode ] || sed -i /100.64.0.2/d /etc/pve/corosync.conf',
        ...{ systemctl: "", logger: "" },
      },
    });
    return { ...rest, calls: calls.filter((call) => /^(?:pvecm|sleep)/.test(call)) };
  }

  test("removes a host that is absent at the deadline, and then itself", () => {
    const { calls, files, status } = run({});
    expect(calls).toEqual([...Array(12).fill("sleep"), "pvecm expected 1", "pvecm delnode pve2", "sleep"]);
    expect([status, UNIT in files]).toEqual([0, false]);
  });

  test.each([
    ["has written its certificate, even if it is absent now", { [CERTIFICATE]: "PEM\n" }],
    ["was never added", { "etc/pve/corosync.conf": entry(1) }],
    ["has the address of no node", { "etc/pve/corosync.conf": entry(1) + entry(20) }],
    ["is one of three nodes", { "etc/pve/corosync.conf": entry(1) + entry(2) + entry(3) }],
  ])("ends without a change if the host %s", (_, given) => {
    const { calls, files, status } = run(given);
    expect([status, UNIT in files, calls.filter((call) => call !== "sleep")]).toEqual([0, false, []]);
  });

  test.each([
    ["the host is in the ring", {}, 2],
    ["the node list cannot be read", { "etc/pve/corosync.conf": "" }, 1],
  ])("keeps waiting while %s", (_, given, nodes) => {
    const { calls, status } = run(given, nodes);
    expect([status, calls.filter((call) => call !== "sleep")]).toEqual([9, []]);
  });
});

describe("a single node has its quorum back, and the next run joins it,", () => {
  const join = (sim: Simulator) => runUp(sim, "pve2", { join: "pve1" });
  const afterAdding = (sim: Simulator, action: () => unknown) =>
    before(sim, /systemd-run .*pvecm add/, () => sim.clock.after(2_500, action));

  type Fault = (sim: Simulator, joins: Joins) => Promise<unknown>;
  const losePower =
    (...names: string[]): Fault =>
    async (sim) => {
      afterAdding(sim, () => names.map((name) => [sim.node(name).sync(), sim.node(name).crash()]));
      await codeOf(join(sim));
      await sim.boot("pve1");
      await sim.wait(30_000);
      expect(sim.node("pve1").canWrite).toBe(false);
      await sim.wait(170_000);
    };

  test.each<[string, Fault]>([
    ["if the joining host loses its power and stays off", losePower("pve2")],
    ["if both lose their power, and only the node returns", losePower("pve1", "pve2")],
    [
      "if an earlier node of that name has left its certificate",
      (sim, joins) => {
        sim.node("pve1").write(`/${CERTIFICATE}`, "old");
        return losePower("pve2")(sim, joins);
      },
    ],
    [
      "if /etc/pve hangs although both have quorum",
      async (sim, joins) => {
        joins.hangsWithQuorum = true;
        expect(await codeOf(join(sim))).toBe("E_JOIN_TIMEOUT");
        joins.hangsWithQuorum = false;
      },
    ],
    [
      "if it answers only after the joining host has stopped its corosync",
      async (sim, joins) => {
        joins.isCorosyncBlocked = true;
        const isSilent = () => !sim.node("pve2").isStandalone && !sim.node("pve2").stopped.has("corosync");
        sim.interceptors.unshift((line) =>
          line.startsWith("pve1: corosync-quorumtool -siH") && isSilent() ? { timedOut: true } : undefined,
        );
        expect(await codeOf(join(sim))).toBe("E_JOIN_TIMEOUT");
        sim.interceptors.shift();
        joins.isCorosyncBlocked = false;
      },
    ],
  ])("%s", (_, fault) =>
    simulate({ nodes: 1, standalone: 1 }, async (sim) => {
      await sim.addGuest("102", { on: "pve2" });
      skipForecast(sim);
      await fault(sim, prepareHosts(sim));
      const node = sim.node("pve1");
      expect([node.canWrite, node.db.nodeNames, node.read(`/${UNIT}`)]).toEqual([true, ["pve1"], undefined]);
      await sim.boot("pve2");
      await sim.wait(150_000);
      await join(sim);
      expectCluster(sim, "pve1", "pve2");
      expect([sim.runningOn("102"), node.read(`/${UNIT}`)]).toEqual([["pve2"], undefined]);
    }),
  );
});

test("wherever a hanging join is killed, both hosts become writable by themselves", async () => {
  const kills = await killAtEachChange({ nodes: 1, standalone: 1 }, async (sim, interrupted) => {
    skipForecast(sim);
    prepareHosts(sim).isCorosyncBlocked = true;
    const work = upWork(sim, { join: "pve1", joinTimeoutMs: 10_000 });
    await interrupted("pve2", (cluster, ui) => codeOf(work(cluster, ui)));
    await sim.wait(100_000);
    expect(sim.nodes.map(({ canWrite }) => canWrite)).toEqual([true, true]);
    expect(sim.node("pve1").db.nodeNames).toEqual(["pve1"]);
  });
  expect(kills).toBeGreaterThan(50);
});
