import type { Cluster } from "../../cluster/cluster.ts";
import { isoNow } from "../../host/clock.ts";
import type { Host } from "../../host/host.ts";
import { agreed, type Consent, type Ui } from "../../host/ui.ts";
import { readUplinks, updateUplinks } from "../../state/records/bandwidth.ts";
import {
  formatRate,
  onlyOf,
  readRouter,
  type Uplinks,
  withGiven,
  withMeasured,
} from "../../state/uplinks.ts";
import { offloadWarnings } from "../../tailnet/cli/offload.ts";
import { LIMITS, limitsFor, measureWays, waysAmong } from "./measure.ts";
import { type BandwidthFacts, nodeRows } from "./nodes.ts";

/** Records the rates that the operator entered for a node. Returns undefined for a dry run. */
export async function enterRates(
  cluster: Cluster,
  { nodes }: BandwidthFacts,
  { name, up, down }: { readonly name: string; readonly up: number; readonly down: number },
  consent: Consent,
  ui: Ui,
): Promise<Uplinks | undefined> {
  const node = nodes.find(({ host }) => host.name === name);
  const router = node ? await readRouter(node.host) : null;
  const title = `record the bandwidth of ${name} as ${formatRate(up)} up and ${formatRate(down)} down`;
  if (!(await agreed({ ...PLAN, steps: [{ title }] }, consent, ui))) return undefined;
  return record(cluster.here, nodes, (known) => withGiven(known, name, { up, down, time: isoNow(), router }));
}

async function record(here: Host, nodes: BandwidthFacts["nodes"], edit: (known: Uplinks) => Uplinks) {
  const names = nodes.map(({ host }) => host.name);
  await updateUplinks(here, (known) => edit(onlyOf(names, known)));
  return readUplinks(here);
}

const PLAN = { command: "bandwidth measure", title: "Plan", losses: [] };

/** Measures and records the links of all nodes, or only those of the node `only`. Returns undefined for a dry run. */
export async function measureRates(
  { here }: Cluster,
  { roster, nodes, uplinks }: BandwidthFacts,
  only: string | undefined,
  consent: Consent,
  ui: Ui,
) {
  const ways = waysAmong(nodes, only === undefined ? nodes.map(({ host }) => host.name) : [only]);
  const limitsOf = (from: string, to: string) => limitsFor(from, to, uplinks);
  const total = ways.reduce((sum, [from, to]) => sum + limitsOf(from.host.name, to.host.name).megabytes, 0);
  const title = `run ${ways.length} test transfers at full speed, for up to ${LIMITS.seconds} s each and at most ${total} MB in total`;
  const why =
    "they run one at a time, use 4 MB each on a 10 Mbit/s link, and stop early if they delay corosync";
  const losses = await offloadWarnings(ways.map(([from]) => from.host));
  if (!(await agreed({ ...PLAN, steps: [{ title, why }], losses }, consent, ui))) return undefined;
  const phase = ui.progress.phase("Bandwidth", "measuring");
  const measured = await measureWays(here, ways, limitsOf, phase.update);
  phase.ok(`${ways.length} directions measured, ${Math.ceil(measured.sentMegabytes)} MB sent`);
  const routers = await Promise.all(
    nodes.map(async ({ host }) => [host.name, await readRouter(host)] as const),
  );
  const now = { time: isoNow(), routers: new Map(routers) };
  const updated = await record(here, nodes, (known) => {
    // Naming a node replaces its rates, even if they were entered by hand.
    const { [only ?? ""]: _, ...others } = known.lines;
    return withMeasured({ ...known, lines: others }, measured.ways, now);
  });
  return {
    sentMegabytes: measured.sentMegabytes,
    members: nodeRows(roster, nodes, updated),
    ways: updated.ways,
  };
}
