import { z } from "zod";
import { resolveNode } from "../cluster/names.ts";
import { messageOf, UserError } from "../errors.ts";
import { wrap } from "../format.ts";
import { readGiven } from "../host/given-file.ts";
import { FORECAST_DEFAULTS } from "../links/forecast/forecast.ts";
import type { OnIgnored } from "../links/forecast/given-json.ts";
import { assertFewEnough, badMatrix, parseLatencyMatrix } from "../links/forecast/matrix.ts";
import { fullMesh, type Mesh, without } from "../links/forecast/mesh.ts";
import { type MeasuredMesh, measureMesh } from "../links/latency/measure-mesh.ts";
import { readRoster } from "../links/latency/roster.ts";
import type { Flags, Given } from "./command.ts";
import { openOwnClusterReadOnly, type ReadOnlyFlags } from "./run.ts";
import { makeScreen } from "./screen.ts";
import { tagFlag } from "./tailnet-flags.ts";

/** The flags of forecast, which tune shares except for --tag. */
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

/** Warns about the parts of the user's files that have no effect, and lists them for --json. */
export function collectIgnored(): { readonly ignored: readonly string[]; readonly onIgnored: OnIgnored } {
  const ignored: string[] = [];
  const onIgnored = (sentence: string) => {
    ignored.push(sentence);
    console.error(wrap(sentence, "!! ", "   ").join("\n"));
  };
  return { ignored, onIgnored };
}

/**
 * Reads the mesh from the file that the flags name, or else measures it now. Throws E_MATRIX and related errors, or
 * E_NEEDS_MATRIX if there is nothing to measure.
 */
export async function readMesh(
  flags: MatrixFlags,
  onIgnored: OnIgnored,
): Promise<{ readonly mesh: Mesh; readonly measured?: MeasuredMesh }> {
  if (flags.matrix !== undefined)
    return { mesh: await readMatrixFile(flags.matrix, flags.without, onIgnored) };
  if (process.getuid?.() !== 0) throw needsMatrix("forecast", "the command was not run as root");
  const excluded = countHosts(flags.without);
  const cluster = await openOwnClusterReadOnly(flags);
  const roster = await readRoster(cluster.here, flags.tag).catch((error: unknown) => {
    const isAlone = error instanceof UserError && error.code === "E_NOTHING_TO_MEASURE";
    throw isAlone ? needsMatrix("forecast", error.message) : error;
  });
  const fix =
    "exclude hosts with --without, or give the cluster's hosts a tag of their own and name it with --tag";
  assertFewEnough(roster.hosts.length - excluded, "The measurement", fix);
  const names = await Promise.all(flags.without.map((word) => resolveNode(cluster.here, word, roster.hosts)));
  const measured = await measureMesh(cluster, roster, makeScreen(process.stderr), names);
  return { mesh: measured.mesh, measured };
}

/** Throws E_MATRIX and related errors. */
export async function readMatrixFile(
  file: string,
  excluded: readonly string[],
  onIgnored: OnIgnored,
): Promise<Mesh> {
  const text = await readGiven(file).catch((cause: unknown) => {
    throw badMatrix(file, `it cannot be read (${messageOf(cause)})`);
  });
  const matrix = parseLatencyMatrix(text, file, { excluded: countHosts(excluded), onIgnored });
  return fullMesh(without(matrix, excluded));
}

function countHosts(names: readonly string[]): number {
  return new Set(names.map((name) => name.toLowerCase())).size;
}

export function needsMatrix(command: "forecast" | "tune", likely: string): UserError {
  return new UserError(
    "E_NEEDS_MATRIX",
    `tailmox ${command} needs --matrix FILE here, because it can measure only as root on a host that has peers.`,
    {
      likely,
      fix: `write the round-trip times between your hosts to a file (see tailmox help latency), then run tailmox ${command} --matrix FILE${command === "tune" ? " --dry-run" : ""}`,
    },
  );
}
