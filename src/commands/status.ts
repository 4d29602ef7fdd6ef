import { defineCommand, readOnlyFlags } from "../cli/command.ts";
import { assertRoot, envelope, errorEnvelope, errorLines, printResult } from "../cli/report-error.ts";
import { openOwnClusterReadOnly } from "../cli/run.ts";
import type { Cluster } from "../cluster/cluster.ts";
import { formatMayFail } from "../cluster/votes.ts";
import { alignColumns, milliseconds, timeSpan, wrap } from "../format.ts";
import {
  historyLines,
  outageLines,
  protectionLines,
  spaceLines,
  summaryLines,
} from "../health/figures/lines.ts";
import type { Figures } from "../health/figures/schema.ts";
import type { FindingReport } from "../health/finding.ts";
import { lateLines } from "../health/report.ts";
import { siteLines } from "../health/site-loss.ts";
import { leads, nextLines, situationLines } from "../health/situation/lines.ts";
import type { Situation } from "../health/situation/schema.ts";
import { describeTestFailover } from "../health/test-failovers.ts";
import { clock } from "../host/clock.ts";
import { plain } from "../host/log.ts";
import { type NodeStatus, readStatus, type StatusReport } from "../status/overview.ts";
import { formatPath } from "../tailnet/cli/tailnet.ts";

export const statusCommand = defineCommand({
  name: "status",
  summary: "Show which guests are protected, and what to do in an outage.",
  flags: { watch: ["--watch", "refresh every few seconds until you press Ctrl-C"], ...readOnlyFlags },
  help: `Examples:
  tailmox status
  tailmox status --watch
  tailmox status --json`,
  async run(flags) {
    assertRoot();
    const cluster = await openOwnClusterReadOnly(flags);
    if (flags.watch) return watch(cluster, flags.json);
    // The time that the program needed to start counts towards the limit.
    const report = await readStatus(cluster, Math.max(OFFLINE_MS / 2, OFFLINE_MS - clock.monotonic()));
    printResult(flags.json, report, statusLines(report));
    return 0;
  },
});

/** Runs until Ctrl-C. An error, for example while Proxmox restarts, is shown and does not end it. */
async function watch(cluster: Cluster, json: boolean): Promise<number> {
  for (let pauseMs = WATCH_MS; ;) {
    const output = await readStatus(cluster, OFFLINE_MS).then(
      (result) => ({ json: envelope({ ok: true, result }), lines: statusLines(result), result }),
      (error: unknown) => ({ json: errorEnvelope(error), lines: errorLines(error), result: undefined }),
    );
    pauseMs = nextPause(pauseMs, output.result?.cluster?.findings ?? []);
    if (json) console.log(output.json);
    else show(output.lines, pauseMs);
    await clock.sleep(pauseMs);
  }
}

/**
 * Each login that stalls on a hanging /etc/pve leaves a process of sshd behind. From 10 of them on, sshd drops more and
 * more connections (sshd_config(5), MaxStartups), including the one with which the user would repair that node.
 */
export function nextPause(
  lastMs: number,
  findings: readonly Pick<FindingReport, "id" | "fixable">[],
): number {
  const loginStalls = findings.some(({ id, fixable }) => ["pve-hangs", "frozen"].includes(id) && !fixable);
  return loginStalls ? Math.min(3 * lastMs, 600_000) : WATCH_MS;
}

const WATCH_MS = 3_000;
/** A node that is offline must not keep the command from finishing in about 2 s. */
const OFFLINE_MS = 1_600;

/** Redraws the screen on a terminal, and appends to the output otherwise. */
function show(lines: readonly string[], pauseMs: number): void {
  const time = new Date(clock.now()).toTimeString().slice(0, 8);
  const clear = process.stdout.isTTY ? "\x1b[H\x1b[2J" : "";
  console.log(
    `${clear}${plain(lines.join("\n"))}\n${time}, refreshing every ${timeSpan(pauseMs)}; press Ctrl-C to stop\n`,
  );
}

/** The report for people: the outage or the guests first, as on the dashboard, and the next command last. */
export function statusLines({
  node,
  pve,
  tailnet,
  guard,
  findings = [],
  situation,
  sites,
  figures,
  cluster,
}: StatusReport): string[] {
  const tailscale = tailnet.version === null ? "" : ` ${tailnet.version}`;
  const own = `${node}, Proxmox VE ${pve}; Tailscale${tailscale} ${tailnet.state}`;
  const guardLines = guard === null ? [] : wrap(guard, "!! ", "   ");
  if (!cluster) {
    const next =
      findings.length > 0 ? TO_DOCTOR : guard === null ? ["To create or join one:", "  tailmox setup"] : [];
    return [
      `${own}, ${tailnet.address ?? "no address"}`,
      "Not in a cluster.",
      ...guardLines,
      ...findings.flatMap(findingLines),
      ...next,
    ];
  }
  const { name, quorate, presentVotes, expectedVotes, mayFail, mayNotFail } = cluster;
  const qdevice = cluster.qdevice === null ? "" : `; QDevice on ${cluster.qdevice}`;
  const votes = `${presentVotes} of ${expectedVotes} votes, ${formatMayFail({ count: mayFail ?? 0, needed: mayNotFail })}${qdevice}`;
  const verdict =
    quorate === null
      ? "quorum unknown: corosync did not respond in time"
      : `${quorate ? "quorate" : "NOT QUORATE"}  ${votes}`;
  const rows = cluster.members.map(memberRow);
  const nodes = [
    ...wrap(`${name}  ${verdict}`, "", "  "),
    ...alignColumns([
      ["id", "node", "address", "path", "RTT", "loss", "link", "Proxmox", "Tailscale"],
      ...rows,
    ]),
    ...lateLines(cluster.late),
  ];
  const problems = [...guardLines, ...cluster.findings.filter(({ hidden }) => !hidden).flatMap(findingLines)];
  const nowMs = clock.now();
  const protection = figures ? protectionLines(figures, nowMs) : [];
  const stored = figures ? [...historyLines(figures, nowMs), ...spaceLines(figures)] : [];
  // What a further failure would mean can wait until this one has been dealt with.
  if (situation && leads(situation)) {
    const guests = figures ? protectionBeside(situation, figures, nowMs) : [];
    return paragraphs(
      situationLines(situation),
      guests,
      stored,
      [...nodes, ...problems],
      nextLines(situation),
    );
  }
  const tested = cluster.testFailover ? wrap(describeTestFailover(cluster.testFailover), "", "  ") : [];
  const ofOutages = [...(sites ? siteLines(sites) : []), ...(figures ? outageLines(figures) : [])];
  return [
    ...paragraphs([...protection, ...tested], stored, ofOutages, nodes),
    ...(situation ? situationLines(situation) : []),
    ...problems,
    own,
    ...(cluster.findings.some(({ hidden, level }) => !hidden && level !== "advice") ? TO_DOCTOR : []),
  ];
}

/** The situation has a table of the guests that it affects, and no guest is listed twice. */
function protectionBeside({ phase, guests }: Situation, figures: Figures, nowMs: number): string[] {
  const others = (figures.guests?.length ?? 0) - guests.length;
  if (guests.length === 0) return others > 0 ? protectionLines(figures, nowMs) : [];
  return phase === "outage" && others === 0 ? [] : summaryLines(figures);
}

function paragraphs(...all: readonly (readonly string[])[]): string[] {
  return all.flatMap((lines) => (lines.length > 0 ? ["", ...lines] : [])).slice(1);
}

const TO_DOCTOR = ["For the causes, and what can be repaired automatically:", "  tailmox doctor"];

function findingLines({ what, fix }: FindingReport): string[] {
  return wrap(`${what}. Fix: ${fix}`, "!! ", "   ");
}

function memberRow(member: NodeStatus): string[] {
  const { id, name, here, online, offOnPurpose, address, path, rttMs, loss, link, version, tailscale } =
    member;
  const versions = [version ?? "?", tailscale?.version ?? "?"];
  if (here) return [String(id), name, address, "here", "", "", "", ...versions];
  // Tailscale remembers the last path to a node that has failed.
  const isSilent = online === false && rttMs === null;
  return [
    String(id),
    name,
    address,
    isSilent ? "-" : formatPath(path),
    milliseconds(rttMs ?? undefined),
    loss === null || isSilent ? "-" : `${Math.round(loss * 100)} %`,
    online === null
      ? "?"
      : online
        ? link === "down"
          ? "!! down"
          : "up"
        : offOnPurpose
          ? "away"
          : "!! offline",
    ...versions,
  ];
}
