import { randomBytes } from "node:crypto";
import type { Cluster } from "../../cluster/cluster.ts";
import { cannotDoWithout, formatAway } from "../../cluster/planned-absence.ts";
import { UserError } from "../../errors.ts";
import { clock } from "../../host/clock.ts";
import type { Host, Reader } from "../../host/host.ts";
import { uninterrupted } from "../../host/interrupt.ts";
import { agreed, type Consent, type Progress, type Ui } from "../../host/ui.ts";
import { type ConfEdit, presentValues } from "../../pve/corosync/conf.ts";
import { MASTER_CONF } from "../../pve/corosync/files.ts";
import { TUNE_STATE } from "../../state/records/tune.ts";
import { FORECAST_DEFAULTS } from "../forecast/forecast.ts";
import { chooseSettings } from "../forecast/settings.ts";
import {
  OUTAGE_LIMIT_MS,
  OUTAGE_LIMIT_WITHOUT_HA_MS,
  parseSettingsFile,
  settingsEdit,
  type TotemSettings,
  totemSettings,
  tuneTexts,
} from "../forecast/timers.ts";
import { measureMesh } from "../latency/measure-mesh.ts";
import { type Roster, type RosterHost, readRoster } from "../latency/roster.ts";
import { commonConf } from "./nodes.ts";
import { fittingSettings, previewTune, type Reasoned, type TunePreview } from "./preview.ts";
import { type Tuning, tuneNodes } from "./tune.ts";

interface TuneRequest {
  readonly undo: boolean;
  readonly to: string;
  readonly ha: boolean;
  readonly acceptRisk: readonly string[];
  readonly seed: number;
}

/** Lists the nodes of this host's cluster. Throws E_NEEDS_MATRIX if it is not in one. */
export async function readNodeRoster(here: Reader): Promise<Roster> {
  const roster = await readRoster(here, "tag:tailmox").catch((error: unknown) => {
    const isAlone = error instanceof UserError && error.code === "E_NOTHING_TO_MEASURE";
    throw isAlone ? noCluster(error.message) : error;
  });
  if (roster.scope.kind !== "members") throw noCluster("tailmox up has not been run on this host yet");
  return roster;
}

/** What is known before anything is changed. */
interface TunePlan {
  readonly nodes: readonly Host[];
  /** The nodes that are offline on purpose. They are not in `nodes`. */
  readonly away: readonly RosterHost[];
  readonly tuning: Omit<Tuning, "confirmWithinMs">;
  readonly preview: TunePreview;
}

/**
 * Checks the cluster, measures its links and calculates the new settings. It changes nothing. Throws
 * E_MEMBER_UNREACHED, E_CLUSTER_NOT_WHOLE, the E_TUNE errors and those of the forecast.
 */
export async function planTune(
  cluster: Cluster,
  roster: Roster,
  flags: TuneRequest,
  progress: Pick<Progress, "phase" | "note">,
): Promise<TunePlan> {
  const away = roster.hosts.filter(({ isAway }) => isAway);
  const refusal = away.length > 0 && cannotDoWithout(await cluster.status(), "tune");
  if (refusal) throw refusal;
  const hosts = await cluster.nodes(roster.hosts.filter(({ isAway }) => !isAway));
  const oldText = await commonConf(cluster, hosts, away.length);
  const old = parseSettingsFile(oldText, MASTER_CONF);
  const ha = flags.ha || (await cluster.ha.isUsed());
  const noHa = flags.acceptRisk.includes("no-ha");
  if (ha && noHa) throw contradiction();
  const { mesh, fastDataUp } = await measureMesh(cluster, roster, progress);
  const limitMs = noHa ? OUTAGE_LIMIT_WITHOUT_HA_MS : OUTAGE_LIMIT_MS;
  const wanted: Wanted = flags.undo
    ? await undone(cluster, oldText)
    : flags.to === "tuned"
      ? fittingSettings(mesh, limitMs)
      : withoutReasons(
          (await chooseSettings(flags.to, (sentence) => progress.note(`!! ${sentence}`)))(mesh, []),
        );
  const edit = wanted.edit ?? settingsEdit(wanted.settings);
  const { texts, replaced } = tuneTexts(oldText, edit);
  const options = { ...FORECAST_DEFAULTS, ha, seed: flags.seed, fastDataUp };
  return {
    nodes: [...hosts.values()],
    away,
    tuning: {
      id: randomBytes(8).toString("hex"),
      texts,
      settings: { old, new: wanted.settings },
      edits: { old: replaced, new: edit },
    },
    preview: previewTune(mesh, old, wanted, options, fastDataUp),
  };
}

interface Wanted extends Reasoned {
  /** By default, the edit is derived from the settings. */
  readonly edit?: ConfEdit;
}

/** Returns the settings from before the last tuning. Throws E_TUNE_CHANGED if its keys have been edited since. */
async function undone(cluster: Cluster, text: string): Promise<Wanted> {
  const record = await cluster.state(TUNE_STATE).read();
  if (!record) {
    throw new UserError("E_TUNE_NO_RECORD", "there is no change by tailmox tune to undo", {
      likely: "no run of tailmox tune has been confirmed on this cluster",
      fix: "to set Proxmox's defaults, run tailmox tune --to pve-9",
    });
  }
  const now = presentValues(text, record.new);
  if (!Bun.deepEquals(now, record.new)) {
    throw new UserError("E_TUNE_CHANGED", "corosync.conf has changed since the last tailmox tune", {
      likely: `someone changed its timeouts after ${record.time}`,
      fix: "set Proxmox's defaults with tailmox tune --to pve-9, or edit /etc/pve/corosync.conf manually",
    });
  }
  const edit = record.old;
  const numbers = Object.entries({ ...edit.totem, ...edit.link }).filter(([, value]) => value !== null);
  // Keys that the last tuning did not touch keep their present values.
  const untouched = Object.fromEntries(
    Object.entries(parseSettingsFile(text, MASTER_CONF)).filter(
      ([key]) => !(key in edit.totem) && !(key in edit.link),
    ),
  );
  const settings = totemSettings.parse({ ...untouched, ...Object.fromEntries(numbers) });
  return { ...withoutReasons(settings), edit };
}

function withoutReasons(settings: TotemSettings): Wanted {
  return { settings, reasons: Object.fromEntries(Object.keys(settings).map((key) => [key, ""])) };
}

function noCluster(likely: string): UserError {
  return new UserError("E_NEEDS_MATRIX", "this host is not in a cluster that can be tuned", {
    likely,
    fix: "run tailmox tune in a cluster of at least two nodes; or, to only calculate settings, run tailmox tune --matrix FILE --dry-run",
  });
}

export function contradiction(): UserError {
  return new UserError("E_USAGE", "--accept-risk no-ha is not allowed, because this cluster uses HA", {
    likely: "HA fences a node that cannot write for 60 s, so an outage must stay below 40 s",
    fix: "run the command without --accept-risk no-ha",
  });
}

interface ApplyFlags extends Consent {
  readonly undo: boolean;
  readonly acceptRisk: readonly string[];
  /** The time for the confirmation, in ms. */
  readonly confirmWithin: number;
}

/**
 * Shows the plan, asks for consent and runs the tuning. Throws E_NOT_AGREED, E_TUNE_WORSE and the errors of
 * `tuneNodes`.
 */
export async function applyTune(
  cluster: Cluster,
  plan: TunePlan,
  flags: ApplyFlags,
  ui: Ui,
): Promise<"nothing to do" | "dry run" | "tuned" | "undone"> {
  const { nodes, tuning, preview } = plan;
  const { ask } = ui;
  if (isSame(plan)) return "nothing to do";
  const isWorse = preview.after.verdict.colour === "red" && preview.before.verdict.colour !== "red";
  if (isWorse && !flags.dryRun && !flags.acceptRisk.includes("worse")) throw worse();
  const shown = {
    command: "tune",
    title: `Plan for ${nodes.length} nodes`,
    steps: planSteps(flags),
    losses: formatAway(plan.away),
  };
  if (!(await agreed(shown, flags, ui))) return "dry run";
  const keep = async (ms: number) => {
    if (flags.yes || !ask) return true;
    const question = `Keep these settings? Without an answer, they are rolled back in ${Math.round(ms / 1000)} s`;
    return Promise.race([ask.goOn(question), clock.sleep(ms).then(() => false)]);
  };
  const confirmWithinMs = flags.confirmWithin;
  // Ctrl-C must not stop it halfway. It rolls the settings back first, and only then ends.
  await uninterrupted(() =>
    tuneNodes(cluster, nodes, { ...tuning, confirmWithinMs }, { display: ui.progress, keep }),
  );
  return flags.undo ? "undone" : "tuned";
}

/** Returns true if every key already has its requested value. */
export function isSame({ tuning: { edits } }: TunePlan): boolean {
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
