import type { Cluster } from "../../cluster/cluster.ts";
import type { Progress } from "../../host/ui.ts";
import { checkedMatrix, type LatencyMatrix } from "../forecast/matrix.ts";
import { fullMesh, type Mesh, without, withUnmeasured } from "../forecast/mesh.ts";
import { matrixFile } from "./matrix-file.ts";
import { type Measurement, measure } from "./measure.ts";
import type { Roster } from "./roster.ts";

/** The links as they were just measured, with the other facts on which a forecast depends. */
export interface MeasuredMesh {
  readonly mesh: Mesh;
  readonly isCluster: boolean;
  /** The cluster has HA resources. */
  readonly ha: boolean;
  /** Every host is known to have libknet 1.27 or later. */
  readonly fastDataUp: boolean;
}

/** Measures the links between the hosts of the roster for 5 s, which is enough for a first forecast. */
export async function measureMesh(
  cluster: Cluster,
  roster: Roster,
  progress: Pick<Progress, "phase" | "note">,
  excluded: readonly string[] = [],
): Promise<MeasuredMesh> {
  const hosts = roster.hosts.filter(({ isAway }) => !isAway);
  const phase = progress.phase("Latency", `measuring ${hosts.length} hosts (usually 8 s)`);
  const measurement = await measure(cluster, { ...roster, hosts }, 5_000);
  const unknown = measurement.hosts.filter((host) => host.unknown !== undefined);
  const summary = `${measurement.hosts.length - unknown.length} of ${measurement.hosts.length} hosts measured`;
  const reasons = unknown.map(({ name, unknown: why }) => `${name} (${why})`).join(", ");
  if (unknown.length === 0) phase.ok(summary);
  else phase.warn(`${summary}; could not measure from ${reasons}`);
  const matrix = matrixOf(measurement);
  const away = roster.hosts.flatMap(({ name, nodeid, isAway }) => (isAway && nodeid ? { name, nodeid } : []));
  for (const { name } of away) {
    progress.note(
      `!! ${name} is offline on purpose; its links are assumed to match the slowest measured link.`,
    );
  }
  return {
    mesh: fullMesh(without(withUnmeasured(matrix, away), excluded)),
    isCluster: roster.scope.kind === "members",
    ha: await cluster.ha.isUsed(),
    fastDataUp:
      away.length === 0 && measurement.hosts.every(({ libknet }) => libknet !== undefined && isFast(libknet)),
  };
}

/** The measurement goes through the file format, so that its gaps are treated exactly like those of a file. */
export function matrixOf(measurement: Measurement): LatencyMatrix {
  return checkedMatrix(matrixFile(measurement), "the measurement");
}

/** libknet 1.27 and later bring a link up with the first data packet (docs/dev/facts/corosync.md#knet-links). */
function isFast(version: string): boolean {
  const [major = 0, minor = 0] = version.split(/[.-]/).map(Number);
  return major > 1 || (major === 1 && minor >= 27);
}
