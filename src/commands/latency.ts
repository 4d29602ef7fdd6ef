import { writeFile } from "node:fs/promises";
import { z } from "zod";
import { defineCommand, lookFlags } from "../cli/command.ts";
import { duration } from "../cli/flags.ts";
import { envelope } from "../cli/report-error.ts";
import { assertRoot, lookHere } from "../cli/run.ts";
import { makeScreen, silentScreen } from "../cli/screen.ts";
import { UserError } from "../errors.ts";
import { alignColumns, milliseconds, wrap } from "../format.ts";
import { plain } from "../host/log.ts";
import { oneWayLoss } from "../host/ping.ts";
import { matrixCsv, matrixFile, pairLoss } from "../latency/matrix-file.ts";
import { type MeasuredLink, type Measurement, measure } from "../latency/measure.ts";
import { type Roster, readRoster } from "../latency/roster.ts";
import { tagFlag } from "./control-server.ts";

export const latencyCommand = defineCommand({
  name: "latency",
  summary: "Measure the links between all members, or between this host and the tagged peers.",
  flags: {
    for: [
      "--duration <TIME>",
      "how long echoes are sent, such as 60s or 10m",
      duration("1s", "1h").prefault("5s"),
    ],
    ...tagFlag,
    watch: ["--watch", "measure again and again, until Ctrl-C"],
    save: [
      "--save <FILE>",
      "write the matrix for forecast and tune: JSON, or CSV by its name",
      z.string().optional(),
    ],
    csv: ["--csv", "print the matrix as CSV, and nothing else, on stdout"],
    ...lookFlags,
  },
  help: `Every host probes every other one. They are asked by root's ssh, as Proxmox uses
it between members; what lies between two hosts that cannot be asked stays
unknown. Nothing is changed, and each host sends less than 100 kbit/s.

Examples:
  tailmox latency
  tailmox latency --for 10m --save hosts.json
      only many echoes tell a little loss from none
  tailmox forecast --matrix hosts.json`,
  async run(flags) {
    const { for: durationMs, watch, json, csv, save } = flags;
    if (json && csv) throw bothForms();
    assertRoot();
    const here = lookHere(flags);
    const roster = await readRoster(here, flags.tag);
    const screen = json || csv ? silentScreen : makeScreen(process.stdout);
    do {
      const { length } = roster.hosts;
      const words = `asking ${length} hosts at once (usually ${Math.round(durationMs / 1000) + 3} s)`;
      const phase = screen.phase("Latency", words);
      let done = 0;
      const measurement = await measure(here, roster, durationMs, (name) => {
        done += 1;
        phase.doing(`${name} is done, ${done} of ${length}`);
      });
      phase.ok(`${done} of ${length} hosts measured`);
      if (save !== undefined) await saveMatrix(save, measurement);
      console.log(plain(shown(measurement, roster, { json, csv })));
    } while (watch);
    return 0;
  },
});

function shown(
  measurement: Measurement,
  { scope }: Roster,
  { json, csv }: { json: boolean; csv: boolean },
): string {
  if (csv) return matrixCsv(measurement).trimEnd();
  if (!json) return ["", ...latencyLines(measurement)].join("\n");
  const { durationMs, hosts, links } = measurement;
  const result = { scope, durationMs, hosts, links, matrix: matrixFile(measurement) };
  return envelope({ ok: true, result });
}

/** By the name of the file: CSV or JSON. */
async function saveMatrix(file: string, measurement: Measurement): Promise<void> {
  const text = file.endsWith(".csv")
    ? matrixCsv(measurement)
    : `${JSON.stringify(matrixFile(measurement), null, 2)}\n`;
  try {
    await writeFile(file, text);
  } catch (cause) {
    throw new UserError("E_USAGE", `--save: ${file} could not be written`, {
      likely: cause instanceof Error ? cause.message : String(cause),
      fix: "choose another file",
      cause,
    });
  }
}

function bothForms(): UserError {
  return new UserError("E_USAGE", "--json and --csv cannot both stand on one stdout", {
    likely: "both were given",
    fix: "leave out one; --save FILE.csv writes the other beside it",
  });
}

/** A measurement for people: what was asked, the matrix, then a row for each pair, the worst first. */
function latencyLines(measurement: Measurement): string[] {
  const { scope, hosts, links, durationMs } = measurement;
  const whose = scope.kind === "members" ? `members of "${scope.cluster}"` : `hosts with ${scope.tag}`;
  const pairs = pairsOf(measurement).sort((a, b) => b.loss - a.loss || b.rttMs - a.rttMs);
  const dead = pairs.filter(({ state }) => state === "dead");
  const unknown = hosts.filter((host) => host.unknown !== undefined);
  return [
    `${hosts.length} ${whose}, echoes of ${(durationMs / 1000).toFixed(0)} s`,
    "",
    ...alignColumns(matrixRows(measurement)),
    "",
    ...alignColumns([
      ["pair", "RTT", "p95", "max", "jitter", "loss", "MTU", "path", "corosync"],
      ...pairs.map(({ row }) => row),
    ]),
    "",
    ...unknown.flatMap(({ name, unknown: why }) =>
      wrap(`${name} could not be asked: ${why}. What others saw of it is shown.`, "!! ", "   "),
    ),
    ...dead.flatMap(({ names }) =>
      wrap(`Nothing passes between ${names.join(" and ")}: a cluster needs every pair.`, "!! ", "   "),
    ),
    ...wrap(
      "Rows ping columns. Loss is that of one direction, half the blame to each; corosync: its own mean RTT and how often it called the link down.",
      "",
      "",
    ),
    `Next: tailmox forecast${links.length === 0 ? " --matrix FILE" : ""}`,
  ];
}

/** Median round trips; "?" where the row's host could not be asked, "!!" where nothing came back. */
function matrixRows({ hosts, links }: Measurement): string[][] {
  const width = Math.max(...hosts.map(({ name }) => name.length), 6);
  const cell = (from: Measurement["hosts"][number], to: Measurement["hosts"][number]) => {
    if (from === to) return "-";
    const link = links.find((one) => one.from === from.name && one.to === to.name);
    if (!link) return "?";
    return link.rttMs ? figure(link.rttMs.median) : "!!";
  };
  return [
    ["RTT, ms", ...hosts.map(({ name }) => name.padStart(width))],
    ...hosts.map((from) => [`  ${from.name}`, ...hosts.map((to) => cell(from, to).padStart(width))]),
  ];
}

interface PairRow {
  readonly names: readonly [string, string];
  readonly state: "alive" | "dead" | "unknown";
  readonly loss: number;
  readonly rttMs: number;
  readonly row: string[];
}

function pairsOf({ hosts, links }: Measurement): PairRow[] {
  const find = (from: string, to: string) => links.find((link) => link.from === from && link.to === to);
  return hosts.flatMap((a, i) =>
    hosts.slice(i + 1).map((b): PairRow => {
      const ends = [find(a.name, b.name), find(b.name, a.name)].filter((end) => end !== undefined);
      return pairRow([a.name, b.name], ends);
    }),
  );
}

/** The worse of both ends, figure by figure. */
function pairRow(names: PairRow["names"], ends: readonly MeasuredLink[]): PairRow {
  const name = names.join(" ");
  const [first] = ends;
  if (!first) return { names, state: "unknown", loss: -1, rttMs: 0, row: [name, "unknown"] };
  const figures = ends.flatMap(({ rttMs }) => rttMs ?? []);
  const worst = (key: "median" | "p95" | "max" | "jitter") =>
    milliseconds(figures.length === 0 ? undefined : Math.max(...figures.map((figure) => figure[key])));
  const alive = figures.length > 0 || ends.some(({ knet }) => knet?.connected);
  const answering = ends.find(({ rttMs }) => rttMs) ?? first;
  const counted = pairLoss(
    answering,
    ends.find((end) => end !== answering),
  );
  const loss = counted.sent === 0 ? 0 : oneWayLoss(counted.sent, counted.lost);
  const mtus = ends.flatMap(({ mtu }) => mtu ?? []);
  const paths = [...new Set(ends.flatMap(({ path }) => path ?? []))];
  return {
    names,
    state: alive ? "alive" : "dead",
    loss,
    rttMs: Math.max(0, ...figures.map(({ median }) => median)),
    row: [
      name,
      worst("median"),
      worst("p95"),
      worst("max"),
      worst("jitter"),
      `${percent(loss)} of ${counted.sent}`,
      mtus.length === 0 ? "-" : String(Math.min(...mtus)),
      paths.join("/") || "-",
      knetWords(ends),
    ],
  };
}

function knetWords(ends: readonly MeasuredLink[]): string {
  const seen = ends.flatMap(({ knet }) => knet ?? []);
  if (seen.length === 0) return "-";
  if (seen.some(({ connected }) => !connected)) return "!! down";
  const rtt = seen.flatMap(({ rttMs }) => rttMs ?? []);
  const downs = Math.max(...seen.map(({ downs: count }) => count));
  return `${milliseconds(rtt.length === 0 ? undefined : Math.max(...rtt))}, ${downs}x`;
}

function figure(value: number): string {
  return value.toFixed(value < 10 ? 1 : 0);
}

function percent(share: number): string {
  const value = share * 100;
  return `${value === 0 || value >= 10 ? value.toFixed(0) : value.toFixed(1)} %`;
}
