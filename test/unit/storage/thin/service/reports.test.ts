import { expect, test } from "bun:test";
import type { Host } from "../../../../../src/host/host.ts";
import { undo } from "../../../../../src/membership/up/undo.ts";
import { metricsOf } from "../../../../../src/monitor/metrics.ts";
import { viewOf } from "../../../../../src/monitor/sampler.ts";
import { readGuestFacts } from "../../../../../src/status/site-status.ts";
import { POOL_STATUS } from "../../../../../src/storage-tools/lvm/health.ts";
import { LIST_THIN } from "../../../../../src/storage-tools/lvm/list.ts";
import type { Work } from "../../../../sim/simulator.ts";
import { fillThinPool } from "../../../../sim/thin-pools.ts";
import { journalOf } from "../../../../sim/unattended.ts";
import { errorOf } from "../../../failover/on-simulator.ts";
import { remove, replicate } from "../../../replication/simulated.ts";
import { findings, MINUTE, ours, PAIR, withReplica } from "./simulated.ts";

test.each([
  ["suspended", LIST_THIN, "Vwi-ao", "Vwi-so"],
  ["blocked", POOL_STATUS, "thin-pool ", "thin-pool 1"],
  ["failed", POOL_STATUS, "- 1024", "needs_check 1024"],
] as const)("the finding thin-pool-%s lasts as long as its cause", (id, argv, healthy, broken) =>
  withReplica({}, async (sim) => {
    const node = sim.node("pve1");
    const stdout = (await sim.exec(node, node.system, argv)).replace(healthy, broken);
    sim.interceptors.push((line) => {
      if (id === "suspended" && line.startsWith("pve1: dmsetup info")) return { stdout: "Suspended\n" };
      return line === `pve1: ${argv.join(" ")}` ? { stdout } : undefined;
    });
    await sim.wait(3 * MINUTE);
    expect(await findings(sim, /thin/)).toMatchObject([{ id: `thin-pool-${id}`, level: "broken" }]);
    if (id === "failed")
      expect((await findings(sim, /thin/))[0]?.fix).toMatch(
        /back up.*reboot.*lvconvert --repair pve\/data.*lvextend/,
      );
    sim.interceptors.pop();
    await sim.wait(2 * MINUTE);
    expect(await findings(sim, /thin/)).toEqual([]);
  }),
);

test("the metrics have the use of a pool's data and metadata", () =>
  withReplica({}, async (sim) => {
    fillThinPool(sim.node("pve2"), { data: 0.505, metadata: 0.255 });
    await sim.wait(2 * MINUTE);
    const facts = (await sim.run("pve1", (cluster) => cluster.inspect({ withinMs: 8_000 })))?.facts;
    if (!facts) throw new Error("there is no cluster");
    const view = { ...viewOf(facts, [], new Map()), time: 0, heartbeat: null, events: [], protection: null };
    const text = metricsOf(facts, { ...view, verdict: { ...view.verdict, since: 0 } });
    expect(text.match(/(?<=^tailmox_thin_pool_used_ratio\{node="pve2",).*/gm)).toEqual([
      'pool="pve/data",part="data"} 0.5',
      'pool="pve/data",part="metadata"} 0.25',
    ]);
  }));

test("undo refuses on both nodes of a job, until its advice has been followed", () =>
  withReplica(
    {},
    async (sim) => {
      sim.interceptors.push((line) => {
        if (line.endsWith("tailscale serve status --json")) return { stdout: "{}" };
        const local = sim.nodes.find(({ name }) => line === `${name}: ip -json address show`)?.lanAddress;
        return local
          ? { stdout: JSON.stringify([{ ifname: "vmbr0", addr_info: [{ local, prefixlen: 24 }] }]) }
          : undefined;
      });
      const undoing: Work<unknown> = (_, ui) =>
        undo(ui.host, { yes: true, dryRun: false, tailscale: false, acceptRisks: [] }, ui);
      for (const name of ["pve1", "pve2"])
        expect(await errorOf(sim.run(name, undoing))).toMatchObject({
          code: "E_COPY_IN_THE_WAY",
          fix: expect.stringContaining("tailmox replicate --remove 100 pve2"),
        });
      await sim.run("pve1", remove());
      expect(await sim.run("pve1", undoing)).toMatchObject({ outcome: "undone" });
      expect(ours(sim, "pve1")).toEqual([]);
    },
    { ...PAIR, onLan: true },
  ));

test("a sync logs one line for its snapshots, and one for each disk", () =>
  withReplica({ disks: ["local-lvm", "local-lvm"] }, async (sim) => {
    sim.write("100");
    journalOf(sim).length = 0;
    await sim.runJob("100-thin0");
    expect(journalOf(sim)).toEqual([
      "pve1: take snapshots of guest 100",
      expect.stringContaining("pve2: copy pve/tmx_vm-100-disk-0"),
      expect.stringContaining("pve2: copy pve/tmx_vm-100-disk-1"),
    ]);
  }));

test("status waits for an lvs that takes five seconds", () =>
  withReplica({}, async (sim) => {
    const slowed = (host: Host): Host => ({
      ...host,
      async run(argv, options) {
        const result = await host.run(argv, options);
        if ((options?.timeoutMs ?? Infinity) > 5_000) return result;
        return { ...result, timedOut: true, stdout: result.stdout.replace(/\S+ nodeThin .*/s, "") };
      },
    });
    const known = await sim.run("pve1", async (cluster) => {
      const inspection = await cluster.inspect({ withinMs: 8_000 });
      const shells = new Map([...(inspection?.shells ?? [])].map(([name, host]) => [name, slowed(host)]));
      return inspection && readGuestFacts({ ...inspection, shells });
    });
    expect(known?.nodes.map(({ thin }) => thin?.pools.length)).toEqual([1, 1]);
  }));

test("the plan of a daily job says every day", () =>
  withReplica({ replicas: [] }, async (sim) => {
    await sim.run("pve1", replicate({ schedule: "03:00" }));
    expect(sim.output.join()).toContain("at least every day (");
  }));
