import { randomBytes } from "node:crypto";
import { chooseSettings, livingMesh } from "../../cli/matrix-input.ts";
import { UserError } from "../../errors.ts";
import { alignColumns, wrap } from "../../format.ts";
import { usesHa } from "../../health/checks/data.ts";
import { closedGate, type Gate, type Host, openHost } from "../../host/host.ts";
import { localTransport, ownHost } from "../../host/local.ts";
import { type Journal, noJournal } from "../../host/log.ts";
import { type ConfEdit, presentValues } from "../../pve/corosync/conf.ts";
import { readMembership } from "../../pve/membership.ts";
import { cannotDoWithout } from "../../pve/planned-absence.ts";
import { allReached, reachHost } from "../../pve/ssh.ts";
import {
  FORECAST_DEFAULTS,
  type ForecastOptions,
  outlookOf,
  type RingForecast,
  ringReport,
} from "../forecast/forecast.ts";
import type { Mesh } from "../forecast/mesh.ts";
import { ms, rate, withoutNoBreak } from "../forecast/report.ts";
import { bestRing, ringOrder } from "../forecast/ring.ts";
import {
  OUTAGE_LIMIT_MS,
  OUTAGE_LIMIT_WITHOUT_HA_MS,
  parseSettingsFile,
  settingsEdit,
  type TotemSettings,
  type TunedSettings,
  totemSettings,
  tunedSettings,
  tuneTexts,
} from "../forecast/timers.ts";
import { type Roster, type RosterHost, readRoster } from "../latency/roster.ts";
import { commonConf } from "./nodes.ts";
import { readRecord } from "./tune.ts";

/** The run has its own journal, and its own words for what it measures. */
const SILENT = { json: false, verbose: false, logFile: undefined, tag: "tag:tailmox" };

interface LivingFlags {
  readonly undo: boolean;
  readonly to: string;
  readonly ha: boolean;
  readonly acceptRisk: readonly string[];
  readonly seed: number;
}

/** The members of the cluster that this host is in. Throws E_NEEDS_MATRIX where it is in none. */
export async function clusterRoster(): Promise<Roster> {
  const here = openHost(localTransport("this host"), closedGate, noJournal);
  const roster = await readRoster(here, "tag:tailmox").catch((error: unknown) => {
    const isAlone = error instanceof UserError && error.code === "E_NOTHING_TO_MEASURE";
    throw isAlone ? noCluster(error.message) : error;
  });
  if (roster.scope.kind !== "members") throw noCluster("tailmox up has not been run on this host yet");
  return roster;
}

/** All that is known before anything is changed. */
export interface TunePlan {
  readonly here: Host;
  readonly hosts: ReadonlyMap<string, Host>;
  /** Members that are off on purpose; they are not among `hosts`. */
  readonly away: readonly RosterHost[];
  readonly tuning: {
    readonly id: string;
    readonly texts: ReturnType<typeof tuneTexts>["texts"];
    readonly settings: { readonly old: TotemSettings; readonly new: TotemSettings };
    readonly edits: { readonly old: ConfEdit; readonly new: ConfEdit };
  };
  readonly context: TunePreview;
  readonly ha: boolean;
}

/**
 * Looks at the cluster that this host is in, and works out what to change. Changes nothing.
 * @throws UserError E_MEMBER_UNREACHED, E_CLUSTER_NOT_WHOLE, E_TUNE_* and what forecast throws.
 */
export async function planTune(
  flags: LivingFlags,
  roster: Roster,
  { gate, journal }: { gate: Gate; journal: Journal },
): Promise<TunePlan> {
  const here = await ownHost(gate, journal);
  const away = roster.hosts.filter(({ isAway }) => isAway);
  const place = away.length > 0 ? await readMembership(here) : undefined;
  const refusal = place?.kind === "member" && cannotDoWithout(place.cluster, "tune");
  if (refusal) throw refusal;
  const reached = await Promise.all(
    roster.hosts
      .filter(({ isAway }) => !isAway)
      .map(async (host) => [host.name, await reachHost(here, host)] as const),
  );
  const hosts = allReached(new Map(reached));
  const oldText = await commonConf(here, hosts, away.length);
  const old = parseSettingsFile(oldText, "/etc/pve/corosync.conf");
  const ha = flags.ha || (await usesHa(here));
  const noHa = flags.acceptRisk.includes("no-ha");
  if (ha && noHa) throw contradiction();
  const { mesh, living } = await livingMesh("tune", [], SILENT);
  const fast = living?.fastDataUp ?? false;
  const limitMs = noHa ? OUTAGE_LIMIT_WITHOUT_HA_MS : OUTAGE_LIMIT_MS;
  const wanted: Wanted = flags.undo
    ? await undone(here, oldText)
    : flags.to === "tuned"
      ? fittingSettings(mesh, limitMs)
      : withoutReasons((await chooseSettings(flags.to))(mesh, []));
  const edit = wanted.edit ?? settingsEdit(wanted.settings);
  const { texts, replaced } = tuneTexts(oldText, edit);
  const options = { ...FORECAST_DEFAULTS, ha, seed: flags.seed, fastDataUp: fast };
  return {
    here,
    hosts,
    away,
    tuning: {
      id: randomBytes(8).toString("hex"),
      texts,
      settings: { old, new: wanted.settings },
      edits: { old: replaced, new: edit },
    },
    context: previewTune(mesh, old, wanted, options, fast),
    ha,
  };
}

interface Wanted extends Reasoned {
  /** Undefined: it follows from the settings. */
  readonly edit?: ConfEdit;
}

/** What stood there before the last tuning; throws E_TUNE_CHANGED where the file is no longer as that one left it. */
async function undone(here: Host, text: string): Promise<Wanted> {
  const record = await readRecord(here);
  const now = presentValues(text, record.new);
  if (!Bun.deepEquals(now, record.new)) {
    throw new UserError("E_TUNE_CHANGED", "corosync.conf has changed since the last tailmox tune", {
      likely: `someone changed its timeouts after ${record.time}`,
      fix: "set Proxmox's defaults with tailmox tune --to pve-9, or edit /etc/pve/corosync.conf manually",
    });
  }
  const edit = record.old;
  const numbers = Object.entries({ ...edit.totem, ...edit.link }).filter(([, value]) => value !== null);
  // Keys that neither tuning touches keep their present values.
  const kept = Object.fromEntries(
    Object.entries(parseSettingsFile(text, "/etc/pve/corosync.conf")).filter(
      ([key]) => !(key in edit.totem) && !(key in edit.link),
    ),
  );
  const settings = totemSettings.parse({ ...kept, ...Object.fromEntries(numbers) });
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

/** Settings beside those they would replace, with the forecast of both. */
interface TunePreview {
  readonly totem: TotemSettings;
  readonly changes: readonly ChangedKey[];
  readonly ring: ReturnType<typeof ringReport>;
  readonly before: RingForecast;
  readonly after: RingForecast;
}

/** Settings with a reason for each key that matters. */
interface Reasoned {
  readonly settings: TotemSettings;
  readonly reasons: Readonly<Record<string, string>>;
}

export interface ChangedKey {
  readonly key: string;
  readonly old: number | null;
  readonly new: number;
  readonly why: string;
}

/** Both forecasts; `fastNow` is of the libknet that the old settings run with. */
export function previewTune(
  mesh: Mesh,
  old: TotemSettings,
  wanted: Reasoned,
  options: ForecastOptions,
  fastNow: boolean,
): TunePreview {
  const order = ringOrder(mesh);
  return {
    totem: wanted.settings,
    changes: changedKeys(old, wanted),
    ring: ringReport(mesh),
    before: outlookOf(mesh, order, old, { ...options, fastDataUp: fastNow }),
    after: outlookOf(mesh, order, wanted.settings, options),
  };
}

/**
 * The settings of docs/facts/corosync.md#settings-for-long-distances for a mesh. Throws E_TUNE_NO_FIT where no token
 * suits the ring.
 */
export function fittingSettings(mesh: Mesh, limitMs: number): TunedSettings {
  const order = ringOrder(mesh);
  const tuned = tunedSettings(mesh, order, { limitMs });
  if (tuned.fits) return tuned;
  const best = bestRing(mesh);
  const { fits } = tunedSettings(mesh, best.order, { limitMs });
  const limitWithoutHa = { limitMs: OUTAGE_LIMIT_WITHOUT_HA_MS };
  const withoutHa = limitMs < limitWithoutHa.limitMs && tunedSettings(mesh, order, limitWithoutHa).fits;
  throw new UserError(
    "E_TUNE_NO_FIT",
    `With any settings, a node failure would block configuration changes for more than ${limitMs / 1000} s.`,
    {
      likely:
        "the latency between the nodes is too high, or the order of the node IDs sends the token back and forth between sites",
      fix: `${
        fits
          ? `assign the node IDs in the order ${best.order.map((place) => mesh.hosts[place]?.name).join(", ")} (see tailmox forecast)`
          : "do not cluster these hosts; use separate clusters and Proxmox Datacenter Manager"
      }${withoutHa ? "; or, if you will never use HA, add --accept-risk no-ha" : ""}`,
    },
  );
}

/** As `--json` prints it. */
export function tuneResult({ before, after, ...rest }: TunePreview) {
  return { ...rest, before: brief(before), after: brief(after) };
}

/** Old and new with a reason for each, then both forecasts side by side. */
export function tuneLines({ changes, before, after }: TunePreview, settings: string): string[] {
  const stability = ({ changes: found }: RingForecast) => (found ? rate(found.mean) : "cannot form");
  const crash = ({ figures }: RingForecast) => ms(figures.outageMs.crash);
  const silence = ({ figures }: RingForecast) => ms(figures.survivesOutageMs);
  const colour = ({ verdict }: RingForecast) => verdict.colour.toUpperCase();
  return withoutNoBreak([
    changes.length === 0 ? "No settings need to change." : "New corosync settings:",
    "",
    ...changes.flatMap(({ key, old, new: value, why }) => [
      `  ${key}  ${old ?? "default"} -> ${value}`,
      ...(why === "" ? [] : wrap(why, "      ", "      ")),
    ]),
    "",
    ...alignColumns([
      ["  forecast", settings, "new"],
      ["  verdict", colour(before), colour(after)],
      ["  membership changes", stability(before), stability(after)],
      ["  link outage tolerated", silence(before), silence(after)],
      ["  blocked after a node failure", crash(before), crash(after)],
    ]),
    "",
  ]);
}

/** The keys that are set and the old settings have otherwise. */
export function changedKeys(old: TotemSettings, { settings, reasons }: Reasoned): ChangedKey[] {
  const was = new Map<string, number | undefined>(Object.entries(old));
  const is = new Map<string, number | undefined>(Object.entries(settings));
  return Object.entries(reasons).flatMap(([key, why]) => {
    const value = is.get(key);
    return value === undefined || was.get(key) === value
      ? []
      : [{ key, old: was.get(key) ?? null, new: value, why }];
  });
}

function brief({ figures, changes, verdict }: RingForecast) {
  return {
    verdict: verdict.colour,
    reasons: verdict.reasons.map(({ text }) => text),
    membershipChangesPerDay: changes ? { mean: changes.mean, low: changes.low, high: changes.high } : null,
    outageMs: figures.outageMs,
    writeLatencyMs: figures.writeLatencyMs,
    survivesOutageMs: figures.survivesOutageMs,
  };
}
