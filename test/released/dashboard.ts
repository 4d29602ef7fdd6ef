import { spyOn } from "bun:test";
import { gatherArgv, type Probe, readGathered } from "../../src/host/gather.ts";
import * as dismiss from "../../src/monitor/dismiss.ts";
import * as listeners from "../../src/monitor/listeners.ts";
import { startMonitor } from "../../src/monitor/monitor.ts";
import * as notify from "../../src/monitor/notify.ts";
import { CLOCK_HEADER } from "../../src/monitor/peers.ts";
import * as reader from "../../src/monitor/reader.ts";
import type { Simulator } from "../sim/simulator.ts";

/**
 * Runs a monitor on each node that is on, and returns what the one on `name` serves. The simulator does not play the
 * monitors, so they get the answers to the reader's probes and each other's reports in memory. With `hangs`, that node's
 * reader does not get past its first round.
 */
export async function readDashboard(sim: Simulator, name: string, hangs?: "with a hung reader") {
  using _sockets = spyOn(listeners, "openListeners").mockReturnValue({
    open: async () => undefined,
    close: () => undefined,
  });
  using _internet = spyOn(notify, "hasInternet").mockResolvedValue(true);
  // The virtual clock would run on while a real file is read, and the reports would be stale by then.
  using _dismissals = spyOn(dismiss, "readDismissals").mockResolvedValue([]);
  const stale = hangs && (await answersOf(sim, name));
  using _facts = spyOn(reader, "readAnswers").mockImplementation(
    async (node = "") => (node === name && stale) || answersOf(sim, node),
  );
  const options = { database: ":memory:", afterS: 120, channels: [], heartbeat: "", onLoopback: false };
  const monitors = sim.nodes
    .filter(({ isOn }) => isOn)
    .map((node) => ({ node, monitor: startMonitor({ ...options, node: node.name, factsDir: node.name }) }));
  const respond = async (url: unknown) => {
    const { served } = monitors.find(({ node }) => String(url).includes(`//${node.address}:`))?.monitor ?? {};
    if (!served) throw new Error("no monitor is running there");
    return new Response(served.facts.text, { headers: { [CLOCK_HEADER]: String(sim.clock.now()) } });
  };
  // The simulator has replaced `fetch`, and stays in charge of restoring the real one.
  const { fetch } = globalThis;
  globalThis.fetch = Object.assign(respond, { preconnect: () => undefined });
  try {
    // The second round has the others' reports and a loss ratio. The history gets those when its step of 2 min has ended.
    for (const pauseMs of [0, 60_000, 120_000]) {
      await sim.wait(pauseMs);
      for (const { monitor } of monitors) await monitor.round();
    }
    const served = monitors.find(({ node }) => node.name === name)?.monitor.served;
    if (!served) throw new Error(`the monitor of ${name} serves nothing`);
    const [view, history]: unknown[] = [served.view, served.history("day")].map(({ text }) =>
      JSON.parse(text),
    );
    return { view, history, metrics: served.metrics.text, ageMs: served.ageMs(), badge: served.badge() };
  } finally {
    globalThis.fetch = fetch;
    for (const { monitor } of monitors) monitor.close();
  }
}

/** One round of monitor-reader.sh, which adds the pings itself. */
async function answersOf(sim: Simulator, name: string): Promise<reader.OwnAnswers | undefined> {
  const pings = sim.nodes
    .filter((node) => node.name !== name)
    .map(({ address }): [string, Probe] => [
      `echo-${address}`,
      { argv: ["ping", "-n", "-W", "1", "-c", "6", "-i", "0.1", address], seconds: 5 },
    ]);
  const probes = Object.fromEntries([...reader.readerProbes(name), ...pings]);
  const node = sim.node(name);
  const read = readGathered(await sim.exec(node, node.system, gatherArgv(probes, "mark")), "mark");
  const stats = read?.answers.get("stats");
  if (!read || !stats) return undefined;
  // The simulated corosync does not count its pings, without which there is no loss ratio.
  const counters = ["tx_ping_packets", "rx_pong_packets"].map((key) => `$1${key} (u32) = ${sim.seconds}\n`);
  const stdout = stats.stdout.replace(/^(\S+\.)connected .*= 1\n/gm, `$&${counters.join("")}`);
  const answers = new Map(read.answers).set("stats", { ...stats, stdout });
  return { ...read, answers, oldestMs: read.clockMs, seldomMs: read.clockMs };
}
