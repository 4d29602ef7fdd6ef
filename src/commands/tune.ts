import { z } from "zod";
import { changeFlags, defineCommand, type Flags, type Given, readFlags } from "../cli/command.ts";
import { duration, riskFlag } from "../cli/flags.ts";
import { collectIgnored, matrixFlags, needsMatrix, readMatrixFile } from "../cli/matrix-input.ts";
import { printResult } from "../cli/report-error.ts";
import { changeHere, DRY_RUN, openOwnCluster, openReadOnlyHost } from "../cli/run.ts";
import { makeScreen } from "../cli/screen.ts";
import { UserError } from "../errors.ts";
import { FORECAST_DEFAULTS } from "../links/forecast/forecast.ts";
import { ringOrder } from "../links/forecast/ring.ts";
import { chooseSettings, hasFastDataUp } from "../links/forecast/settings.ts";
import { OUTAGE_LIMIT_MS, OUTAGE_LIMIT_WITHOUT_HA_MS } from "../links/forecast/timers.ts";
import { applyTune, contradiction, planTune, readNodeRoster } from "../links/tune/plan.ts";
import { fittingSettings, previewTune, tuneLines, tuneResult } from "../links/tune/preview.ts";

const tuneFlags = {
  matrix: matrixFlags.matrix,
  without: [matrixFlags.without[0], "with --matrix, exclude these hosts", matrixFlags.without[2]],
  ha: matrixFlags.ha,
  seed: matrixFlags.seed,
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

/** With --matrix, `tailmox tune` only calculates. Without it, it changes this host's cluster. */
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
  run(flags) {
    assertFlagsApply(flags);
    return flags.matrix === undefined && process.getuid?.() === 0 ? tuneCluster(flags) : computeOnly(flags);
  },
});

/** Throws E_USAGE for a flag that asks for another result than this run would give. A harmless one gets a warning. */
function assertFlagsApply(flags: TuneFlags): void {
  const usual = readFlags(tuneFlags, {});
  const isGiven = (name: keyof TuneFlags) => !Bun.deepEquals(flags[name], usual[name]);
  const hasMatrix = isGiven("matrix");
  const calculates = "with --matrix, tune only calculates the tuned settings";
  const rules = [
    [isGiven("without") && !hasMatrix, "--without needs --matrix", "the settings apply to all nodes"],
    [
      isGiven("settings") && !hasMatrix,
      "--settings needs --matrix",
      "you meant --to, which applies settings",
    ],
    [isGiven("undo") && hasMatrix, "--undo cannot be combined with --matrix", calculates],
    [
      isGiven("to") && hasMatrix,
      "--to cannot be combined with --matrix",
      `${calculates}; --settings compares others with them`,
    ],
    [
      isGiven("undo") && isGiven("to"),
      "--undo cannot be combined with --to",
      "each of them chooses the settings",
    ],
  ] as const;
  const [, what, likely = ""] = rules.find(([isBroken]) => isBroken) ?? [];
  if (what)
    throw new UserError("E_USAGE", what, { likely, fix: "omit the option, or see tailmox tune --help" });
  const idle = [
    [hasMatrix && isGiven("confirmWithin"), "--confirm-within has no effect with --matrix."],
    [hasMatrix && flags.acceptRisk.includes("worse"), "--accept-risk worse has no effect with --matrix."],
  ] as const;
  for (const [isIdle, warning] of idle) if (isIdle) console.error(`!! ${warning}`);
}

async function computeOnly(flags: TuneFlags): Promise<number> {
  const { matrix, without, dryRun, settings, ha, acceptRisk, seed, json } = flags;
  if (matrix === undefined) throw needsMatrix("tune", "the command was not run as root");
  const { ignored, onIgnored } = collectIgnored();
  const mesh = await readMatrixFile(matrix, without, onIgnored);
  if (!dryRun) throw onlyDry();
  const noHa = acceptRisk.includes("no-ha");
  if (ha && noHa) throw contradiction();
  const old = (await chooseSettings(settings, onIgnored))(mesh, ringOrder(mesh));
  const tuned = fittingSettings(mesh, noHa ? OUTAGE_LIMIT_WITHOUT_HA_MS : OUTAGE_LIMIT_MS);
  const options = { ...FORECAST_DEFAULTS, ha, seed };
  const preview = previewTune(mesh, old, tuned, options, hasFastDataUp(settings, undefined));
  const lines = [
    ...tuneLines(preview, settings),
    "Nothing was changed: this was calculated from the matrix only.",
  ];
  printResult(json, { ...tuneResult(preview), ignored }, lines);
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

async function tuneCluster(flags: TuneFlags): Promise<number> {
  const roster = await readNodeRoster(openReadOnlyHost({ json: false, verbose: false, logFile: undefined }));
  return changeHere("tailmox tune", flags, async (context) => {
    const cluster = await openOwnCluster(context);
    const plan = await planTune(cluster, roster, flags, makeScreen(process.stderr));
    for (const line of ["", ...tuneLines(plan.preview, "current")]) context.screen.say(line);
    const outcome = await applyTune(cluster, plan, flags, context);
    const result = { outcome, id: plan.tuning.id, ...tuneResult(plan.preview) };
    return { outcome, result, lines: [CLOSING[outcome]] };
  });
}

const CLOSING = {
  "nothing to do": "Nothing to do.  Next: tailmox forecast",
  "dry run": DRY_RUN,
  tuned: "All nodes have the new settings. To undo: tailmox tune --undo",
  undone: "All nodes have their previous settings again.  Next: tailmox forecast",
};
