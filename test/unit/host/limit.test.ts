import { expect, test } from "bun:test";
import type { Cluster } from "../../../src/cluster/cluster.ts";
import { mapPerNode, NODE_LIMIT } from "../../../src/host/limit.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import { transportOf } from "../../sim/transport.ts";

const LAYOUT = { isProtected: false };
const LOGIN = { name: "pve2", address: "100.64.0.2", key: { type: "ssh-ed25519", key: "AAAA" } };
const upTo = (length: number) => Array.from({ length }, (_, index) => index);

function onPve1(body: (cluster: Cluster, sim: Simulator) => Promise<void>) {
  return simulate(LAYOUT, (sim) => sim.run("pve1", (cluster) => body(cluster, sim)));
}

test("without the limit, sshd refuses all but ten simultaneous logins", () =>
  simulate(LAYOUT, async (sim) => {
    const node = sim.node("pve1");
    const ssh = transportOf({ node, process: node.system }, "pve2", sim.node("pve2"));
    const results = await Promise.all(upTo(30).map(() => ssh.run(["true"])));
    expect(results.filter(({ exitCode }) => exitCode === 0)).toHaveLength(10);
  }));

test("200 simultaneous logins succeed, and the wait counts towards neither timeouts nor durations", () =>
  onPve1(async (cluster) => {
    const run = () => cluster.connect(LOGIN).run(["true"], { timeoutMs: 100 });
    for (const result of await Promise.all(upTo(200).map(run)))
      expect(result).toMatchObject({ exitCode: 0, durationMs: 50 });
  }));

test("commands that run for an hour delay another one by seconds", () =>
  onPve1(async (cluster, { clock }) => {
    const node = cluster.connect(LOGIN);
    const long = node.change({ what: "sleep", undo: "nothing" }, (writer) =>
      Promise.all(upTo(NODE_LIMIT).map(() => writer.run(["sleep", "3600"]))),
    );
    await clock.sleep(100);
    const startedMs = clock.monotonic();
    await node.text("/etc/hosts");
    expect(clock.monotonic() - startedMs).toBeWithin(1_000, 7_000);
    await long;
  }));

test("a failed node costs all waiting commands one timeout, and is tried again afterwards", () =>
  onPve1(async (cluster, sim) => {
    await sim.crash("pve2");
    const startedMs = sim.clock.monotonic();
    await Promise.all(upTo(100).map(() => cluster.tryNode("pve2")));
    expect(sim.clock.monotonic() - startedMs).toBe(5_000);
    await sim.boot("pve2");
    expect((await cluster.tryNode("pve2")).kind).toBe("host");
  }));

test("each node has its own limit, calls may be nested, and the results keep their order", () =>
  simulate(LAYOUT, async ({ clock }) => {
    const items = upTo(4 * NODE_LIMIT);
    const startedMs = clock.monotonic();
    const work = (item: number) => mapPerNode([1_000], clock.sleep).then(() => item);
    expect(await mapPerNode(items, work, (item) => `pve${item % 2}`)).toEqual(items);
    expect(clock.monotonic() - startedMs).toBe(2_000);
  }));

test("after an error, what has begun is finished and nothing else begins", () =>
  simulate(LAYOUT, async ({ clock }) => {
    const done: number[] = [];
    const error = await mapPerNode(upTo(20), async (item) => {
      await clock.sleep(item);
      if (item === 0) throw new Error("it broke");
      done.push(item);
    }).catch(String);
    expect([error, done]).toEqual(["Error: it broke", upTo(NODE_LIMIT).slice(1)]);
  }));
