import { readFile } from "node:fs/promises";
import { z } from "zod";
import { messageOf, UserError } from "../errors.ts";
import { usesHa } from "../health/checks/data.ts";
import { readGiven } from "../host/given-file.ts";
import type { SettingsFor } from "../links/forecast/advice.ts";
import { FORECAST_DEFAULTS } from "../links/forecast/forecast.ts";
import { badMatrix, parseLatencyMatrix } from "../links/forecast/matrix.ts";
import { fullMesh, type Mesh, without, withUnmeasured } from "../links/forecast/mesh.ts";
import {
  PROXMOX_DEFAULTS,
  parseSettingsFile,
  type TotemSettings,
  tunedSettings,
} from "../links/forecast/timers.ts";
import { matrixFile } from "../links/latency/matrix-file.ts";
import { measure } from "../links/latency/measure.ts";
import { readRoster } from "../links/latency/roster.ts";
import type { Flags, Given } from "./command.ts";
import { openReadOnlyHost, type ReadOnlyFlags } from "./run.ts";
import { makeScreen } from "./screen.ts";
import { tagFlag } from "./tailnet-flags.ts";

/** Flags that forecast and tune have in common. */
export const matrixFlags = {
  matrix: [
    "--matrix <FILE>",
    "read the link measurements from this JSON or CSV file instead of measuring now (see tailmox help latency)",
    z.string().optional(),
  ],
  ...tagFlag,
  without: ["--without <HOST...>", "exclude these hosts from the forecast", z.array(z.string()).default([])],
  ha: ["--ha", "assume that HA is in use, which fences a node that cannot write for 60 s"],
  seed: [
    "--seed <N>",
    "random seed of the simulation; the same seed gives the same result",
    z.coerce
      .number("expected a number")
      .int("expected a whole number")
      .min(0)
      .max(0xffff_ffff)
      .default(FORECAST_DEFAULTS.seed),
  ],
} as const satisfies Flags;

type MatrixFlags = Pick<Given<typeof matrixFlags>, "matrix" | "tag" | "without"> & ReadOnlyFlags;

/**
 * The full mesh that the flags name, measured just now where they name no file.
 * @throws UserError E_MATRIX and its kin; E_NEEDS_MATRIX where there is nothing to measure.
 */
export async function readMesh(flags: MatrixFlags, command: string): Promise<MeshInput> {
  const { matrix: file } = flags;
  if (file === undefined) return livingMesh(command, flags.without, flags);
  const text = await readText(file, (why) => badMatrix(file, why));
  return { mesh: fullMesh(without(parseLatencyMatrix(text, file), flags.without)) };
}

/** The settings that `--settings` names; `tuned` follows from the mesh. */
export async function chooseSettings(which: string): Promise<SettingsFor> {
  if (which === "tuned") return (mesh, order) => tunedSettings(mesh, order).settings;
  if (which === "pve-8" || which === "pve-9") return () => PROXMOX_DEFAULTS[which];
  if (which === "current") {
    const settings = await currentSettings();
    return () => settings;
  }
  const text = await readText(which, (why) => badSettingsFile(which, why));
  const settings = parseSettingsFile(text, which);
  return () => settings;
}

/** The settings of the cluster that this host is in: Proxmox's own copy, which corosync's follows. */
async function currentSettings(): Promise<TotemSettings> {
  for (const file of ["/etc/pve/corosync.conf", "/etc/corosync/corosync.conf"]) {
    const text = await readFile(file, "utf8").catch(() => undefined);
    if (text !== undefined) return parseSettingsFile(text, file);
  }
  throw new UserError("E_NEEDS_MATRIX", "--settings current: no corosync.conf can be read on this host.", {
    likely: "this host is not in a cluster, or you are not root",
    fix: "run the command as root on a node, or pass a copy of corosync.conf with --settings FILE",
  });
}

/**
 * Proxmox VE 9 is Debian 13, whose libknet (1.31) brings a link up faster. The others may run Debian 12's 1.25, and of
 * a file or of tuned settings nobody knows: for these the slower one is assumed, which breaks up to twice as often.
 */
export function hasFastDataUp(settings: string, living?: MeshInput["living"]): boolean {
  return living ? living.fastDataUp : settings === "pve-9";
}

async function readText(file: string, error: (why: string) => Error): Promise<string> {
  try {
    return await readGiven(file);
  } catch (cause) {
    throw error(`it cannot be read (${messageOf(cause)})`);
  }
}

function badSettingsFile(file: string, why: string): UserError {
  return new UserError("E_SETTINGS", `--settings ${file}: ${why}.`, {
    likely: "a typo",
    fix: "specify current, pve-8, pve-9, tuned, or the path of a corosync.conf",
  });
}

/** What a command works on: the links, and what else is known where they were measured just now. */
interface MeshInput {
  readonly mesh: Mesh;
  /** Undefined: the links come from a file. */
  readonly living?: {
    readonly isCluster: boolean;
    /** HA resources are there. */
    readonly ha: boolean;
    /** All hosts' libknet is known, and 1.27 or later. */
    readonly fastDataUp: boolean;
  };
}

/**
 * Measures the links between the members (or this host and the tagged peers) for as long as figures need that are
 * good enough for a first look. Tells on stderr what it does. Throws E_NEEDS_MATRIX where there is nothing to measure.
 */
export async function livingMesh(
  command: string,
  leftOut: readonly string[],
  look: ReadOnlyFlags & { readonly tag: string },
): Promise<MeshInput> {
  if (process.getuid?.() !== 0) throw needsMatrix(command, "the command was not run as root");
  const here = openReadOnlyHost(look);
  const roster = await readRoster(here, look.tag).catch((error: unknown) => {
    const isAlone = error instanceof UserError && error.code === "E_NOTHING_TO_MEASURE";
    throw isAlone ? needsMatrix(command, error.message) : error;
  });
  const screen = makeScreen(process.stderr);
  const hosts = roster.hosts.filter(({ isAway }) => !isAway);
  const phase = screen.phase("Latency", `measuring ${hosts.length} hosts (usually 8 s)`);
  const measurement = await measure(here, { ...roster, hosts }, QUICK_MS);
  const unknown = measurement.hosts.filter((host) => host.unknown !== undefined);
  const words = `${measurement.hosts.length - unknown.length} of ${measurement.hosts.length} hosts measured`;
  if (unknown.length === 0) phase.ok(words);
  else
    phase.warn(
      `${words}; could not measure from ${unknown.map(({ name, unknown: why }) => `${name} (${why})`).join(", ")}`,
    );
  // As a file would be: what a measurement leaves open is judged in one place.
  const matrix = parseLatencyMatrix(JSON.stringify(matrixFile(measurement)), "the measurement");
  const away = roster.hosts.flatMap(({ name, nodeid, isAway }) => (isAway && nodeid ? { name, nodeid } : []));
  for (const { name } of away) {
    screen.note(
      `!! ${name} is offline on purpose; its links are assumed to match the slowest measured link.`,
    );
  }
  return {
    mesh: fullMesh(without(withUnmeasured(matrix, away), leftOut)),
    living: {
      isCluster: roster.scope.kind === "members",
      ha: await usesHa(here),
      fastDataUp:
        away.length === 0 &&
        measurement.hosts.every(({ libknet }) => libknet !== undefined && isFast(libknet)),
    },
  };
}

const QUICK_MS = 5_000;

/** 1.27 and later bring a link up with the first data (docs/facts/corosync.md#knet-links). */
function isFast(version: string): boolean {
  const [major = 0, minor = 0] = version.split(/[.-]/).map(Number);
  return major > 1 || (major === 1 && minor >= 27);
}

function needsMatrix(command: string, likely: string): UserError {
  return new UserError(
    "E_NEEDS_MATRIX",
    `tailmox ${command} needs --matrix FILE here, because it can measure only as root on a host that has peers.`,
    {
      likely,
      fix: `write the round-trip times between your hosts to a file (see tailmox help latency), then run tailmox ${command} --matrix FILE${command === "tune" ? " --dry-run" : ""}`,
    },
  );
}
