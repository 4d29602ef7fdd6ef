import { z } from "zod";
import { UserError } from "../../errors.ts";
import { seconds } from "../../format.ts";
import {
  type ConfEdit,
  editCorosyncConf,
  parseCorosyncConf,
  parseSections,
  presentValues,
  sharedIds,
} from "../../pve/corosync/conf.ts";
import { looksLikeJson, parseGivenJson } from "./given-json.ts";
import { linksOf, type Mesh } from "./mesh.ts";
import { rotationMs } from "./ring.ts";

/**
 * The keys of corosync.conf that determine how well a cluster tolerates latency. Times are in ms. The limits are from
 * docs/dev/facts/corosync.md#keys-and-limits.
 */
export const totemSettings = z
  .object({
    token: z.int().min(30).default(3000),
    token_coefficient: z.int().min(0).default(650),
    token_retransmits_before_loss_const: z.int().min(1).default(4),
    token_retransmit: z.int().min(30).optional(),
    consensus: z.int().min(30).optional(),
    join: z.int().min(30).default(50),
    knet_ping_interval: z.int().min(1).optional(),
    knet_ping_timeout: z.int().min(200).optional(),
    knet_pong_count: z.int().min(1).default(2),
    /** With 0, knet discovers the MTU itself. */
    knet_mtu: z.int().min(0).default(0),
  })
  .refine((keys) => (keys.knet_ping_interval === undefined) === (keys.knet_ping_timeout === undefined), {
    error: "knet_ping_interval and knet_ping_timeout must be set together, or not at all",
    path: ["knet_ping_interval"],
  });

export type TotemSettings = z.output<typeof totemSettings>;

/**
 * Clusters created by pve-cluster before 9.1.0 have a coefficient of 650, later ones 125
 * (docs/dev/facts/proxmox.md#versions).
 */
export const PROXMOX_DEFAULTS = {
  "pve-8": totemSettings.parse({ token_coefficient: 650 }),
  "pve-9": totemSettings.parse({ token_coefficient: 125 }),
} as const;

/** The effective timeouts. */
export interface TotemTimers {
  tokenMs: number;
  consensusMs: number;
  retransmitMs: number;
  holdMs: number;
  pingIntervalMs: number;
  pingTimeoutMs: number;
  pongCount: number;
}

/** Derives the timeouts for a number of nodes, truncating to whole ms where corosync does (totemconfig.c). */
export function totemTimers(settings: TotemSettings, hosts: number): TotemTimers {
  const tokenMs = settings.token + Math.max(0, hosts - 2) * settings.token_coefficient;
  const retransmitMs =
    settings.token_retransmit ?? Math.trunc(tokenMs / (settings.token_retransmits_before_loss_const + 0.2));
  return {
    tokenMs,
    consensusMs: settings.consensus ?? Math.trunc(Math.fround(1.2 * tokenMs)),
    retransmitMs,
    holdMs: Math.trunc(retransmitMs * 0.8 - 10),
    pingIntervalMs: settings.knet_ping_interval ?? Math.trunc(tokenMs / (settings.knet_pong_count * 2)),
    pingTimeoutMs: settings.knet_ping_timeout ?? Math.trunc(tokenMs / settings.knet_pong_count),
    pongCount: settings.knet_pong_count,
  };
}

/** The longest acceptable outage with HA, whose watchdog fences nodes after 60 s (docs/dev/facts/corosync.md#outages). */
export const OUTAGE_LIMIT_MS = 40_000;
/** The longest acceptable outage if the operator has confirmed that HA is never used. */
export const OUTAGE_LIMIT_WITHOUT_HA_MS = 90_000;
/** Proxmox's watchdog fences a node that could not write for this long (docs/dev/facts/proxmox.md#high-availability). */
export const WATCHDOG_MS = 60_000;

const SHORTEST_TOKEN_MS = 10_000;
/**
 * A Tailscale tunnel carries IP packets of 1280 bytes. Where those are dropped, 1200 get through
 * (docs/dev/facts/corosync.md#mtu).
 */
const TUNNEL_MTU = 1280;
const CAREFUL_MTU = 1200;

/**
 * The settings of a new cluster, whose latencies are not known yet. They suit rotations of up to 1.2 s and every
 * tunnel. With three to seven nodes and up to 10 % loss, they caused no membership change
 * (docs/dev/facts/corosync.md#changes-under-loss). For a small measured ring, `tune` would choose 30 retransmits and an MTU
 * of 1280, but that does not improve the forecast (see `isWorthTuning`).
 */
export const FOUNDERS_SETTINGS = totemSettings.parse({
  token: SHORTEST_TOKEN_MS,
  token_coefficient: 0,
  token_retransmits_before_loss_const: 10,
  knet_ping_interval: 500,
  knet_ping_timeout: 8000,
  knet_mtu: CAREFUL_MTU,
});

export interface TunedSettings {
  settings: TotemSettings;
  /** The reason for each key's value. */
  reasons: Record<(typeof TOTEM_KEYS | typeof LINK_KEYS)[number], string>;
  /** This is false if the token timeout that the ring needs makes the outage after a crash exceed the limit. */
  fits: boolean;
}

/**
 * Calculates the settings of docs/dev/facts/corosync.md#settings-for-long-distances for a ring, such that the outage after
 * a crash stays within `limitMs`.
 */
export function tunedSettings(
  mesh: Mesh,
  order: readonly number[],
  { limitMs = OUTAGE_LIMIT_MS } = {},
): TunedSettings {
  const rotation = rotationMs(mesh, order);
  const bound = Math.floor((limitMs - 15 * rotation) / 2.2 / 500) * 500;
  const token = Math.ceil(Math.max(SHORTEST_TOKEN_MS, 8 * rotation) / 500) * 500;
  const retransmits = clamp(Math.round(token / Math.max(1.3 * rotation, 250) - 0.2), 6, 30);
  const retransmitMs = Math.trunc(token / (retransmits + 0.2));
  const { mtu, why } = knetMtu(mesh);
  return {
    settings: totemSettings.parse({
      token,
      token_coefficient: 0,
      token_retransmits_before_loss_const: retransmits,
      knet_ping_interval: 500,
      knet_ping_timeout: 0.8 * token,
      knet_mtu: mtu,
    }),
    reasons: {
      token: `a node is declared failed after ${seconds(token)} without a response; one token rotation takes ${seconds(rotation)}`,
      token_coefficient: "the timeouts then stay the same when a node joins",
      token_retransmits_before_loss_const: `a lost token is retransmitted after ${retransmitMs} ms, which is longer than one rotation`,
      knet_ping_interval: "with frequent pings, many must be lost in a row before a link is marked down",
      knet_ping_timeout:
        "there is no second link to switch to, so a long timeout costs nothing; the default marks the link down after one or two lost pings",
      knet_mtu: why,
    },
    fits: token <= bound,
  };
}

/** The MTU never exceeds what every path is known to carry, because larger packets are dropped without any error. */
function knetMtu(mesh: Mesh): { mtu: number; why: string } {
  const known = linksOf(mesh).map(({ link }) => link.mtu);
  const measured = known.filter((mtu) => mtu !== undefined);
  const least = Math.min(TUNNEL_MTU, ...measured);
  if (measured.length < known.length) {
    return {
      mtu: Math.min(CAREFUL_MTU, least),
      why: "the MTU of some paths was not measured; this size fits through every tunnel",
    };
  }
  return least === TUNNEL_MTU
    ? { mtu: TUNNEL_MTU, why: "packets of the tunnel's full MTU get through on every link" }
    : { mtu: least, why: "this is the largest packet size that gets through on every link" };
}

function clamp(value: number, low: number, high: number): number {
  return Math.min(high, Math.max(low, value));
}

/** The keys may be at the top level, under `totem`, or under `result.totem` as `tune --json` prints them. */
export const jsonSettings = z.union([
  z.object({ result: z.object({ totem: z.unknown() }) }).transform(({ result }) => result.totem),
  z.object({ totem: z.unknown() }).transform(({ totem }) => totem),
  z.record(z.string(), z.unknown()),
]);

/**
 * Parses totem settings from a corosync.conf, or from JSON with the same keys. Missing keys get corosync's defaults.
 * Throws E_SETTINGS if the text is neither, has an impossible value, or describes more than one link.
 */
export function parseSettingsFile(text: string, file: string): TotemSettings {
  const raw = looksLikeJson(text) ? fromJson(text, file) : fromCorosyncConf(text, file);
  const read = totemSettings.safeParse(raw);
  if (read.success) return read.data;
  const [issue] = read.error.issues;
  throw badSettings(file, `${issue?.path.join(".") ?? "it"}: ${issue?.message ?? "invalid value"}`);
}

function fromJson(text: string, file: string): unknown {
  const raw = parseGivenJson(text, (why) => badSettings(file, why));
  const settings = jsonSettings.catch({}).parse(raw);
  const known = Object.keys(totemSettings.shape);
  const given = Object.keys(z.record(z.string(), z.unknown()).catch({}).parse(settings));
  if (given.some((key) => known.includes(key))) return settings;
  throw badSettings(file, "it contains none of the totem keys");
}

/** Proxmox VE 8 writes none of these keys, which means corosync's defaults. */
function fromCorosyncConf(text: string, file: string): unknown {
  const root = parseSections(text);
  if (root === undefined) throw badSettings(file, "a brace is missing");
  const totem = root.sections.find(({ name }) => name === "totem");
  if (totem === undefined) throw badSettings(file, "it has no totem section, so it is not a corosync.conf");
  const shared = sharedIds(parseCorosyncConf(text)?.nodes ?? []);
  if (shared !== undefined) throw badSettings(file, `corosync would not start with it: ${shared}`);
  const links = totem.sections.filter(({ name }) => name === "interface");
  const nodes = root.sections.find(({ name }) => name === "nodelist")?.sections ?? [];
  const addresses = nodes.flatMap(({ keys }) =>
    [...keys.keys()].filter((key) => /^ring[0-7]_addr$/.test(key)),
  );
  if (links.length > 1 || new Set(addresses).size > 1) {
    throw badSettings(file, "it has more than one link, which the forecast does not model");
  }
  const ofLink = [...(links[0]?.keys ?? [])].filter(([key]) => key.startsWith("knet_"));
  const numbers = [...totem.keys, ...ofLink]
    .filter(([key]) => key in totemSettings.shape)
    .map(([key, value]) => [key, Number(value)]);
  return Object.fromEntries(numbers);
}

export function badSettings(file: string, what: string): UserError {
  return new UserError("E_SETTINGS", `${file} does not contain usable corosync settings: ${what}.`, {
    likely: "this is the wrong file, or it was edited by hand",
    fix: "specify pve-8, pve-9, tuned, a corosync.conf, or a JSON file with the totem keys",
  });
}

/**
 * Tuning sets TOTEM_KEYS and LINK_KEYS. It removes DERIVED_KEYS, so that corosync derives them from the token again.
 */
const TOTEM_KEYS = ["token", "token_coefficient", "token_retransmits_before_loss_const", "knet_mtu"] as const;
const DERIVED_KEYS = ["token_retransmit", "consensus", "hold"] as const;
const LINK_KEYS = ["knet_ping_interval", "knet_ping_timeout"] as const;

/** Returns the edit of corosync.conf that applies these settings. */
export function settingsEdit(settings: TotemSettings): ConfEdit {
  return {
    totem: {
      ...Object.fromEntries(DERIVED_KEYS.map((key) => [key, null])),
      ...Object.fromEntries(TOTEM_KEYS.map((key) => [key, settings[key]])),
    },
    link: Object.fromEntries(LINK_KEYS.map((key) => [key, settings[key] ?? null])),
  };
}

/** The three versions of corosync.conf in a tuning. Each has a higher config_version than the one before. */
export interface TuneTexts {
  readonly old: string;
  readonly new: string;
  /** The old settings, for the rollback. */
  readonly back: string;
}

/**
 * Returns the three texts, and the values that the edit replaces. A file without config_version counts as version 0.
 * Throws E_COROSYNC_CONF or E_COROSYNC_LINKS.
 */
export function tuneTexts(old: string, edit: ConfEdit): { texts: TuneTexts; replaced: ConfEdit } {
  const version = { totem: { config_version: null }, link: {} };
  const now = presentValues(old, version).totem.config_version ?? 0;
  const at = (text: string, number: number) =>
    editCorosyncConf(text, { totem: { config_version: number }, link: {} });
  return {
    texts: { old, new: at(editCorosyncConf(old, edit), now + 1), back: at(old, now + 2) },
    replaced: presentValues(old, edit),
  };
}
