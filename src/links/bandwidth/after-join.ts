import type { Cluster } from "../../cluster/cluster.ts";
import { UserError } from "../../errors.ts";
import type { Ui } from "../../host/ui.ts";
import type { ClusterNode, ClusterStatus } from "../../pve/types.ts";
import { readUplinks, updateUplinks } from "../../state/records/bandwidth.ts";
import { formatRate, SLOW_MBIT, type Way, withoutSamples, withSamples } from "../../state/uplinks.ts";
import { crashWarnings } from "../../tailnet/cli/offload.ts";
import { measureLink } from "./measure.ts";
import { isPortAllowed } from "./migration.ts";
import type { StreamEnd } from "./stream.ts";

/** This is enough to tell a slow link from a fast one, even at an RTT of 200 ms. */
const SHORT = { seconds: 2, megabytes: 16 };

/**
 * Estimates and records the rates to the other nodes at the end of a join, and returns advice if a link is slow. Each
 * link is measured, because that to a neighbour on the LAN says nothing about the others. It never throws.
 */
export async function measureAfterJoin(
  cluster: Cluster,
  { node, status }: { readonly node: string; readonly status: ClusterStatus },
  { journal, progress }: Pick<Ui, "journal" | "progress">,
): Promise<string[]> {
  const { here } = cluster;
  const log = (error: unknown) => journal.write({ event: "line", error: String(error) });
  // An earlier node of this name may have had another connection.
  await updateUplinks(here, (known) => withoutSamples(known, node)).catch(log);
  const own = status.members.find(({ name }) => name === node);
  const online = status.members.filter(({ name, online }) => name !== node && online);
  const allowed = await Promise.all(online.map(({ link0 }) => isPortAllowed(here, link0)));
  const others = online.filter((_, index) => allowed[index]);
  if (!own || others.length === 0) return [];
  const phase = progress.phase("Bandwidth", "measuring");
  const ways: Way[] = [];
  const warnings = new Set<string>();
  for (const other of others) {
    phase.update(`measuring to and from ${other.name}, at most ${SHORT.megabytes} MB each way`);
    try {
      const there = {
        host: await cluster.node({ name: other.name, address: other.link0 }),
        address: other.link0,
      };
      const found = await crashWarnings([{ ...here, name: node }, there.host]);
      for (const line of found) warnings.add(line);
      if (found.length === 0) ways.push(...(await estimate(cluster, own, there)));
    } catch (error) {
      log(error);
      if (error instanceof UserError && error.code === "E_BANDWIDTH_RING") break;
    }
  }
  const [slowest] = ways.toSorted((one, other) => one.mbit - other.mbit);
  if (!slowest) {
    phase.absent(warnings.size > 0 ? "not measured" : "could not be measured");
    progress.note(...warnings);
    return [];
  }
  const peer = slowest.from === node ? slowest.to : slowest.from;
  const [up, down] = ways.flatMap(({ from, to, mbit }) =>
    [from, to].includes(peer) ? formatRate(mbit) : [],
  );
  phase.ok(`${up} to ${peer}, ${down} from it`);
  if (warnings.size > 0) progress.note(...warnings);
  if (slowest.mbit >= SLOW_MBIT || (await readUplinks(here).catch(() => undefined))?.isShaping) return [];
  return [
    "One backup over this link could slow down the whole cluster.",
    "To prevent that, run tailmox bandwidth measure, then tailmox bandwidth apply.",
  ];
}

async function estimate(cluster: Cluster, own: ClusterNode, there: StreamEnd) {
  const ways = await measureLink({ host: cluster.here, address: own.link0 }, there, SHORT);
  await updateUplinks(cluster.here, (known) => withSamples(known, ways));
  return ways;
}
