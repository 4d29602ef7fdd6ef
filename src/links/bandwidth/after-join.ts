import type { Ui } from "../../host/ui.ts";
import type { Cluster } from "../../pve/cluster.ts";
import type { ClusterStatus } from "../../pve/types.ts";
import { formatRate, SLOW_MBIT } from "../../pve/uplinks.ts";
import { measureWays } from "./measure.ts";
import { isPortAllowed } from "./migration.ts";

/**
 * Measures the link to one other node at the end of a join, and returns advice if it is slow. It returns no lines if the
 * link is fast or cannot be measured, and it never throws.
 */
export async function slowLinkAdvice(
  cluster: Cluster,
  { node, status }: { readonly node: string; readonly status: ClusterStatus },
  { journal, progress }: Pick<Ui, "journal" | "progress">,
): Promise<string[]> {
  const { here: host } = cluster;
  const own = status.members.find(({ name }) => name === node);
  const other = status.members.find(({ name, online }) => name !== node && online);
  if (!own || !other || !(await isPortAllowed(host, other.link0))) return [];
  const phase = progress.phase(
    "Bandwidth",
    `measuring to and from ${other.name}, at most ${SHORT.megabytes} MB each way`,
  );
  try {
    const there = await cluster.node({ name: other.name, address: other.link0 });
    const ends = [
      { host, address: own.link0 },
      { host: there, address: other.link0 },
    ] as const;
    const { ways } = await measureWays(
      host,
      [ends, [ends[1], ends[0]]],
      () => undefined,
      () => SHORT,
    );
    const [up = 0, down = 0] = ways.map(({ mbit }) => mbit);
    phase.ok(`${formatRate(up)} to ${other.name}, ${formatRate(down)} from it`);
    if (Math.min(up, down) >= SLOW_MBIT) return [];
    return [
      "One backup over this link could slow down the whole cluster.",
      "To prevent that, run tailmox bandwidth measure, then tailmox bandwidth apply.",
    ];
  } catch (error) {
    journal.write({ event: "line", error: String(error) });
    phase.absent("could not be measured");
    return [];
  }
}

/** This is enough to tell a slow link from a fast one, even at an RTT of 200 ms. */
const SHORT = { seconds: 2, megabytes: 16 };
