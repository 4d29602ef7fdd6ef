/** Measures a link of a node whose rates the owner has not recorded, so that it can be shaped unattended. */

import type { Cluster } from "../../cluster/cluster.ts";
import { UserError } from "../../errors.ts";
import { clock } from "../../host/clock.ts";
import type { Reader } from "../../host/host.ts";
import { commandFailed, runOrThrow } from "../../host/run.ts";
import { addressOf } from "../../pve/nodes.ts";
import { updateUplinks } from "../../state/records/bandwidth.ts";
import { SLOW_MBIT, withSamples } from "../../state/uplinks.ts";
import { crashWarnings } from "../../tailnet/cli/offload.ts";
import { readTailnet } from "../../tailnet/cli/tailnet.ts";
import { LIMITS, measureLink } from "./measure.ts";

/** Only a link that is faster than SLOW_MBIT reaches the size limit, and such a link gets no limit. */
const SAMPLE = { ...LIMITS, megabytes: 50 };

/** Throws E_BANDWIDTH_UNKNOWN if the result may be lower than what the link can carry, and as `measureWays` does. */
export async function sampleLink(cluster: Cluster, node: string, peer: string): Promise<void> {
  const { here } = cluster;
  const [config, there, tailnet] = await Promise.all([
    cluster.config(),
    cluster.node(peer),
    readTailnet(here),
  ]);
  const address = addressOf(config, peer);
  const unusable = (likely: string) =>
    new UserError("E_BANDWIDTH_UNKNOWN", `the rate between ${node} and ${peer} is unknown`, {
      likely,
      fix: enterRatesAdvice(node),
    });
  const peers = tailnet.kind === "answers" ? tailnet.status.peers : [];
  // A new node often uses a relay only until it has found a direct path.
  if (peers.find((one) => one.address === address)?.path.kind !== "direct")
    throw unusable("they have no direct path");
  if ((await crashWarnings([here, there])).length > 0)
    throw unusable("a test transfer might crash a network card, as tailmox doctor explains");
  const otherTraffic = () => Promise.all([here, there].map(trafficMbit));
  const before = await otherTraffic();
  const ways = await measureLink(
    { host: here, address: addressOf(config, node) },
    { host: there, address },
    SAMPLE,
  );
  const slowest = Math.min(...ways.map(({ mbit }) => mbit));
  if (slowest <= 1) throw unusable("too little test data arrived");
  if (slowest < SLOW_MBIT && ![...before, ...(await otherTraffic())].every((mbit) => mbit < slowest / 10))
    throw unusable("other traffic was using the link");
  const samples = ways.map((way) => ({ ...way, isReliable: true }));
  await updateUplinks(here, (known) => withSamples(known, samples));
}

export function enterRatesAdvice(node: string): string {
  return `enter its rates: tailmox bandwidth measure ${node} --up RATE --down RATE; then run tailmox bandwidth apply`;
}

const COUNTERS = ["rx", "tx"].map((way) => `/sys/class/net/tailscale0/statistics/${way}_bytes`);

/** The node's tailnet traffic during one second, in the busier direction. */
async function trafficMbit(node: Reader): Promise<number> {
  const read = async () => {
    const { stdout } = await runOrThrow(node, ["cat", "--", ...COUNTERS], commandFailed(node), {
      timeoutMs: 10_000,
    });
    return stdout.trim().split("\n").map(Number);
  };
  const before = await read();
  await clock.sleep(1_000);
  return Math.max(...(await read()).map((bytes, index) => ((bytes - (before[index] ?? 0)) * 8) / 1e6));
}
