import type { Cluster } from "../../cluster/cluster.ts";
import { UserError } from "../../errors.ts";
import type { Reader } from "../../host/host.ts";
import type { Step } from "../../host/step.ts";
import type { Ui } from "../../host/ui.ts";
import { MASTER_CONF } from "../../pve/corosync/files.ts";
import type { ClusterStatus } from "../../pve/types.ts";
import { FORECAST_DEFAULTS, isWorthTuning } from "../forecast/forecast.ts";
import { fullMesh, type Mesh } from "../forecast/mesh.ts";
import { OUTAGE_LIMIT_MS, parseSettingsFile } from "../forecast/timers.ts";
import { measure } from "../latency/measure.ts";
import { matrixOf } from "../latency/measure-mesh.ts";
import { nodeRoster, type Roster } from "../latency/roster.ts";
import { isSame, planTune, readNodeRoster } from "./plan.ts";
import { type ChangedKey, changedKeys, fittingSettings } from "./preview.ts";
import { tuneNodes } from "./tune.ts";

type Output = Pick<Ui, "journal" | "progress">;

/**
 * Returns the step that adjusts the timeouts of all nodes after a join. `member` is a node of the cluster that is being
 * joined. It returns undefined if the present timeouts are good enough, or if that cannot be determined.
 */
export async function timeoutsStep(
  cluster: Cluster,
  member: Reader,
  mesh: Mesh,
  { journal, progress }: Output,
): Promise<Step | undefined> {
  const changes = await wantedChanges(member, mesh).catch((error: unknown) => {
    journal.write({ event: "timers", error: String(error) });
    return [];
  });
  if (changes.length === 0) return undefined;
  return {
    name: "timers",
    plainTitle: "adjust the cluster's timeouts to the distance between the nodes",
    title: `adjust corosync's timeouts on all nodes: ${formatChanges(changes)}`,
    why: `${changes[0]?.why}. The change is rolled back unless the cluster stays stable for 20 s`,
    usually: "usually 60 s",
    optional: "timers",
    do: async (_, onProgress) => {
      onProgress("measuring the links between the nodes");
      const flags = { to: "tuned", undo: false, ha: false, acceptRisk: [], seed: FORECAST_DEFAULTS.seed };
      const plan = await planTune(cluster, await readNodeRoster(cluster.here), flags, progress);
      if (isSame(plan)) return "no change needed";
      const step = (_: string, name: string) => {
        onProgress(name);
        return { update: onProgress, ok: () => undefined, warn: () => undefined };
      };
      const ui = { display: { step }, keep: async () => true };
      await tuneNodes(cluster, plan.nodes, { ...plan.tuning, confirmWithinMs: 90_000 }, ui);
      return "applied. To undo: tailmox tune --undo";
    },
  };
}

/** The `timers` in the result of `up`. */
interface TimersFound {
  readonly outcome: "they fit" | "would change" | "unknown";
  readonly changes: readonly ChangedKey[];
  readonly lines: readonly string[];
}

/**
 * Compares corosync's timeouts with the latencies in `mesh`, or with a brief measurement if there is none. It changes
 * nothing and never throws, because the work of `up` stands whatever the result is.
 */
export async function checkTimeouts(
  cluster: Cluster,
  { mesh, node, status }: { mesh: Mesh | undefined; node: string; status: ClusterStatus },
  { journal, progress }: Output,
): Promise<TimersFound> {
  try {
    const links =
      mesh ?? (await measureBriefly(cluster, await nodeRoster(cluster.here, status, node), progress));
    const changes = await wantedChanges(cluster.here, links);
    if (changes.length === 0) return { outcome: "they fit", changes, lines: [] };
    const would = `tailmox tune would change ${formatChanges(changes)}: ${changes[0]?.why}.`;
    return { outcome: "would change", changes, lines: [would] };
  } catch (error) {
    journal.write({ event: "timers", error: String(error) });
    const lines = [
      `!! Could not check corosync's timeouts: ${formatError(error)}`,
      "Run tailmox tune later.",
    ];
    return { outcome: "unknown", changes: [], lines };
  }
}

/** The timeouts depend only on the RTT and the MTU. Measuring loss and jitter takes longer, and is left to `tune`. */
async function measureBriefly(cluster: Cluster, roster: Roster, progress: Output["progress"]): Promise<Mesh> {
  const phase = progress.phase(
    "Timeouts",
    `measuring the links between ${roster.hosts.length} nodes (usually 3 s)`,
  );
  const measurement = await measure(cluster, roster, SHORT_MS);
  const asked = measurement.hosts.filter(({ unknown }) => unknown === undefined);
  const summary = `${asked.length} of ${roster.hosts.length} nodes measured their links`;
  if (asked.length === roster.hosts.length) phase.ok(summary);
  else phase.warn(summary);
  return fullMesh(matrixOf(measurement));
}

/** This is enough for ten pings in each direction. */
const SHORT_MS = 1_000;

/** Lists what `tailmox tune` would change, if that is a real improvement. */
async function wantedChanges(host: Reader, mesh: Mesh): Promise<ChangedKey[]> {
  const text = (await host.text(MASTER_CONF)) ?? "";
  const now = parseSettingsFile(text, MASTER_CONF);
  const fitting = fittingSettings(mesh, OUTAGE_LIMIT_MS);
  return isWorthTuning(mesh, now, fitting.settings) ? changedKeys(now, fitting) : [];
}

function formatChanges(changes: readonly ChangedKey[]): string {
  return changes.map(({ key, old, new: value }) => `${key} ${old ?? "default"} -> ${value}`).join(", ");
}

function formatError(error: unknown): string {
  if (!(error instanceof UserError)) return String(error);
  return `${error.message.replace(/\.$/, "")} (${error.likely}; ${error.code}).`;
}
