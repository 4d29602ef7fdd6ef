import { z } from "zod";
import { changeFlags, defineCommand, type Flags, type Given } from "../cli/command.ts";
import { duration, riskFlag } from "../cli/flags.ts";
import { chooseSettings, hasFastDataUp, matrixFlags, readMesh } from "../cli/matrix-input.ts";
import { envelope } from "../cli/report-error.ts";
import { type CommandContext, changeHere } from "../cli/run.ts";
import { UserError } from "../errors.ts";
import { clock } from "../host/clock.ts";
import type { Reader } from "../host/host.ts";
import { uninterrupted } from "../host/interrupt.ts";
import { plain } from "../host/log.ts";
import type { Step } from "../host/step.ts";
import { agreed } from "../host/ui.ts";
import { FORECAST_DEFAULTS, isWorthTuning } from "../links/forecast/forecast.ts";
import { parseLatencyMatrix } from "../links/forecast/matrix.ts";
import { fullMesh, type Mesh } from "../links/forecast/mesh.ts";
import { ringOrder } from "../links/forecast/ring.ts";
import { OUTAGE_LIMIT_MS, OUTAGE_LIMIT_WITHOUT_HA_MS, parseSettingsFile } from "../links/forecast/timers.ts";
import { matrixFile } from "../links/latency/matrix-file.ts";
import { measure } from "../links/latency/measure.ts";
import { nodeRoster } from "../links/latency/roster.ts";
import {
  type ChangedKey,
  changedKeys,
  clusterRoster,
  contradiction,
  fittingSettings,
  planTune,
  previewTune,
  type TunePlan,
  tuneLines,
  tuneResult,
} from "../links/tune/plan.ts";
import { tuneNodes } from "../links/tune/tune.ts";
import { MASTER_CONF } from "../links/tune/tune-guard.ts";
import { formatAway } from "../pve/planned-absence.ts";
import type { ClusterStatus } from "../pve/types.ts";

const tuneFlags = {
  ...matrixFlags,
  confirmWithin: [
    "--confirm-within <TIME>",
    "roll back the new settings unless they are confirmed within this time",
    duration("60s", "10m").prefault("90s"),
  ],
  undo: ["--undo", "restore the settings from before the last tailmox tune"],
  to: ["--to <WHICH>", "the settings to apply: tuned, pve-8, pve-9, or a FILE", z.string().default("tuned")],
  settings: [
    "--settings <WHICH>",
    "with --matrix, the settings to compare against: pve-8, pve-9, or a FILE",
    z.string().default("pve-9"),
  ],
  acceptRisk: riskFlag({
    "no-ha": "HA is never used here, so an outage may last up to 90 s instead of 40 s",
    worse: "apply settings that the forecast rates red",
  }),
  ...changeFlags,
  yes: ["--yes", "accept the plan, and confirm the new settings once the cluster has been stable for 20 s"],
  dryRun: ["--dry-run", "show the settings and the plan without changing anything; required with --matrix"],
} as const satisfies Flags;

type TuneFlags = Given<typeof tuneFlags>;

/** `tailmox tune`: with --matrix it only computes; without, it changes the cluster that this host is in. */
export const tuneCommand = defineCommand({
  name: "tune",
  summary: "Adjust corosync's timeouts to the latency between the nodes.",
  flags: tuneFlags,
  help: `Run this as root on any node. It measures the links, shows the old and the new
settings with a forecast for each, and asks before it changes all nodes at once.
Unless you then confirm the new settings, every node rolls back to the old ones
automatically. For details, see tailmox help latency.

Examples:
  tailmox tune --dry-run
  tailmox tune --yes
  tailmox tune --undo
  tailmox tune --matrix hosts.json --dry-run --json`,
  run: (flags) =>
    flags.matrix === undefined && process.getuid?.() === 0 ? tuneCluster(flags) : computeOnly(flags),
});

async function computeOnly(flags: TuneFlags): Promise<number> {
  const { dryRun, settings, ha, acceptRisk, seed, ...input } = flags;
  const { mesh, living } = await readMesh(input, "tune");
  if (!dryRun) throw onlyDry();
  const noHa = acceptRisk.includes("no-ha");
  if (ha && noHa) throw contradiction();
  const old = (await chooseSettings(settings))(mesh, ringOrder(mesh));
  const tuned = fittingSettings(mesh, noHa ? OUTAGE_LIMIT_WITHOUT_HA_MS : OUTAGE_LIMIT_MS);
  const options = { ...FORECAST_DEFAULTS, ha, seed };
  const context = previewTune(mesh, old, tuned, options, hasFastDataUp(settings, living));
  const lines = [
    ...tuneLines(context, settings),
    "Nothing was changed: this was calculated from the matrix only.",
  ];
  console.log(input.json ? envelope({ ok: true, result: tuneResult(context) }) : plain(lines.join("\n")));
  return 0;
}

function onlyDry(): UserError {
  return new UserError(
    "E_NEEDS_MATRIX",
    "tailmox tune --matrix FILE only calculates settings, so it requires --dry-run.",
    {
      likely: "--dry-run is missing, or you meant to tune this node's cluster",
      fix: "add --dry-run; or, to change a cluster, run tailmox tune without --matrix as root on one of its nodes",
    },
  );
}

/** On a member: looks, shows, asks, changes, watches, confirms. */
async function tuneCluster(flags: TuneFlags): Promise<number> {
  const roster = await clusterRoster();
  return changeHere("tailmox tune", flags, async (place) => {
    const plan = await planTune(flags, roster, place);
    const { context, tuning } = plan;
    for (const line of ["", ...tuneLines(context, "current")]) place.screen.say(line);
    const outcome = await applyTune(plan, flags, place);
    const result = { outcome, id: tuning.id, ...tuneResult(context) };
    return { outcome, result, lines: [CLOSING[outcome]] };
  });
}

/** What of the flags matters once the plan is made. */
type ApplyFlags = Pick<TuneFlags, "undo" | "dryRun" | "acceptRisk" | "yes" | "confirmWithin">;

type Outcome = "nothing to do" | "dry run" | "tuned" | "undone";

const CLOSING: Record<Outcome, string> = {
  "nothing to do": "Nothing to do.  Next: tailmox forecast",
  "dry run": "Dry run: nothing was changed.",
  tuned: "All nodes have the new settings. To undo: tailmox tune --undo",
  undone: "All nodes have their previous settings again.  Next: tailmox forecast",
};

/** Shows the plan, asks, changes and watches. Throws E_NOT_AGREED, E_TUNE_WORSE and what tuneMembers throws. */
async function applyTune(
  plan: TunePlan,
  flags: ApplyFlags,
  { screen, ask, journal }: Pick<CommandContext, "screen" | "ask" | "journal">,
): Promise<Outcome> {
  const { here, hosts, tuning, context } = plan;
  if (isSame(plan)) return "nothing to do";
  const isWorse = context.after.verdict.colour === "red" && context.before.verdict.colour !== "red";
  if (isWorse && !flags.dryRun && !flags.acceptRisk.includes("worse")) throw worse();
  const shown = {
    command: "tune",
    title: `Plan for ${hosts.size} nodes`,
    steps: planSteps(flags),
    losses: formatAway(plan.away),
  };
  if (!(await agreed(shown, flags, { progress: screen, ask, journal }))) return "dry run";
  const keep = async (_: unknown, ms: number) => {
    if (flags.yes || !ask) return true;
    const question = `Keep these settings? Without an answer, they are rolled back in ${Math.round(ms / 1000)} s`;
    return Promise.race([ask.goOn(question), clock.sleep(ms).then(() => false)]);
  };
  const confirmWithinMs = flags.confirmWithin;
  // As one change: stopped in its middle it takes the settings back, and only then ends.
  await uninterrupted(() =>
    tuneNodes(here, hosts, { ...tuning, confirmWithinMs }, { display: screen, keep }),
  );
  return flags.undo ? "undone" : "tuned";
}

/** Every asked key has its value already. */
function isSame({ tuning: { edits } }: TunePlan): boolean {
  return Bun.deepEquals(edits.old, edits.new);
}

function planSteps({ confirmWithin }: ApplyFlags): { title: string; why?: string }[] {
  return [
    {
      title: `arm an automatic rollback on every node, which restores the current settings after ${confirmWithin / 1000} s without confirmation or 20 s without quorum`,
      why: "/etc/pve is read-only without quorum, so each node must be able to roll back on its own",
    },
    {
      title:
        "change these keys in /etc/pve/corosync.conf and increment config_version; all nodes reload the file",
      why: "a reload causes no membership change; configuration changes pause for about a second",
    },
    { title: "check that the membership and the links stay stable for 20 s" },
    { title: "confirm the settings, which cancels the rollback; otherwise roll back on all nodes" },
  ];
}

function worse(): UserError {
  return new UserError("E_TUNE_WORSE", "these settings would turn the forecast for this cluster red", {
    likely: "they do not suit the latency between these nodes",
    fix: "run tailmox tune without --to or --undo; or, to apply these settings anyway, add --accept-risk worse",
  });
}

/**
 * The step of a join that gives all members timers for the distances with the new one; undefined where those that they
 * have will do, or nobody can tell.
 */
export async function fitTimers(
  place: Pick<CommandContext, "gate" | "journal">,
  member: Reader,
  mesh: Mesh,
): Promise<Step | undefined> {
  const changes = await wantedChanges(member, mesh).catch((error: unknown) => {
    place.journal.write({ event: "timers", error: String(error) });
    return [];
  });
  if (changes.length === 0) return undefined;
  return {
    name: "timers",
    title: `adjust corosync's timeouts on all nodes: ${keyWords(changes)}`,
    why: `${changes[0]?.why}. The change is rolled back unless the cluster stays stable for 20 s`,
    usually: "usually 60 s",
    optional: "timers",
    check: async () => false,
    do: async (_, doing) => {
      doing("measuring the links between the nodes");
      const flags = { to: "tuned", undo: false, ha: false, acceptRisk: [], seed: FORECAST_DEFAULTS.seed };
      const plan = await planTune(flags, await clusterRoster(), place);
      if (isSame(plan)) return "no change needed";
      const step = (_: string, name: string) => {
        doing(name);
        return { update: doing, ok: () => undefined, warn: () => undefined };
      };
      const ui = { display: { step }, keep: async () => true };
      await tuneNodes(plan.here, plan.hosts, { ...plan.tuning, confirmWithinMs: 90_000 }, ui);
      return "applied. To undo: tailmox tune --undo";
    },
  };
}

/** How the timers fit, for the end of `up`. */
interface TimersFound {
  readonly outcome: "they fit" | "would change" | "unknown";
  readonly changes: readonly ChangedKey[];
  readonly lines: readonly string[];
}

/**
 * Holds corosync's timers against the distances of the members, measured just now (`mesh`), else by a short look. Changes
 * nothing, and never throws: what `up` did stands whatever comes of this.
 */
export async function lookAtTimers(
  place: Pick<CommandContext, "host" | "journal" | "screen">,
  { mesh, node, cluster }: { mesh: Mesh | undefined; node: string; cluster: ClusterStatus },
): Promise<TimersFound> {
  try {
    const changes = await wantedChanges(place.host, mesh ?? (await shortLook(place, cluster, node)));
    if (changes.length === 0) return { outcome: "they fit", changes, lines: [] };
    const would = `tailmox tune would change ${keyWords(changes)}: ${changes[0]?.why}.`;
    return { outcome: "would change", changes, lines: [would] };
  } catch (error) {
    place.journal.write({ event: "timers", error: String(error) });
    const lines = [`!! Could not check corosync's timeouts: ${errorWords(error)}`, "Run tailmox tune later."];
    return { outcome: "unknown", changes: [], lines };
  }
}

/** The timers follow from round trips and packet sizes alone; loss and jitter, which take longer, are tune's to show. */
async function shortLook(
  { host, screen }: Pick<CommandContext, "host" | "screen">,
  cluster: ClusterStatus,
  node: string,
): Promise<Mesh> {
  const roster = await nodeRoster(host, cluster, node);
  const phase = screen.phase(
    "Timeouts",
    `measuring the links between ${roster.hosts.length} nodes (usually 3 s)`,
  );
  const measurement = await measure(host, roster, SHORT_MS);
  const asked = measurement.hosts.filter(({ unknown }) => unknown === undefined);
  const words = `${asked.length} of ${roster.hosts.length} nodes measured their links`;
  if (asked.length === roster.hosts.length) phase.ok(words);
  else phase.warn(words);
  // As a file would be: what a measurement leaves open is judged in one place.
  return fullMesh(parseLatencyMatrix(JSON.stringify(matrixFile(measurement)), "the measurement"));
}

/** Ten echoes a way. */
const SHORT_MS = 1_000;

/** What `tailmox tune` would change, where the cluster is better off with it. */
async function wantedChanges(host: Reader, mesh: Mesh): Promise<ChangedKey[]> {
  const text = (await host.text(MASTER_CONF)) ?? "";
  const now = parseSettingsFile(text, MASTER_CONF);
  const fitting = fittingSettings(mesh, OUTAGE_LIMIT_MS);
  return isWorthTuning(mesh, now, fitting.settings) ? changedKeys(now, fitting) : [];
}

function keyWords(changes: readonly ChangedKey[]): string {
  return changes.map(({ key, old, new: value }) => `${key} ${old ?? "default"} -> ${value}`).join(", ");
}

function errorWords(error: unknown): string {
  if (!(error instanceof UserError)) return String(error);
  return `${error.message.replace(/\.$/, "")} (${error.likely}; ${error.code}).`;
}
