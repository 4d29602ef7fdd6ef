import { defineCommand, readOnlyFlags } from "../cli/command.ts";
import { envelope, errorEnvelope, errorLines } from "../cli/report-error.ts";
import { assertRoot, openReadOnlyHost } from "../cli/run.ts";
import { alignColumns, milliseconds, wrap } from "../format.ts";
import type { FindingReport } from "../health/finding.ts";
import { askView } from "../health/monitor/peers.ts";
import type { ClusterView } from "../health/monitor/view.ts";
import { type NodeStatus, readStatus, type StatusReport } from "../health/overview.ts";
import { clock } from "../host/clock.ts";
import type { Host } from "../host/host.ts";
import { plain } from "../host/log.ts";
import { inTailnetRange } from "../ip.ts";
import { formatMayFail } from "../pve/quorum.ts";
import { formatPath } from "../tailnet/cli/tailnet.ts";

export const statusCommand = defineCommand({
  name: "status",
  summary: "Show quorum, the nodes, the links to them, and any problems.",
  flags: { watch: ["--watch", "refresh every few seconds until you press Ctrl-C"], ...readOnlyFlags },
  help: `Examples:
  tailmox status
  tailmox status --watch
  tailmox status --json`,
  async run(flags) {
    assertRoot();
    const here = openReadOnlyHost(flags);
    if (flags.watch) return watch(here, flags.json);
    // Since the program was started.
    const report = await look(here, Math.max(LOOK_MS / 2, LOOK_MS - clock.monotonic()));
    console.log(flags.json ? envelope({ ok: true, result: report }) : plain(statusLines(report).join("\n")));
    return 0;
  },
});

/** What a far member did not answer in time this host's monitor has read before, where it is on. */
async function look(here: Host, withinMs: number): Promise<StatusReport> {
  const report = await readStatus(here, withinMs);
  const own = report.cluster?.members.find((member) => member.here)?.address ?? "";
  const isWhole = report.cluster?.members.every(({ version, tailscale }) => version && tailscale) ?? true;
  const view = isWhole || !inTailnetRange(own) ? undefined : await askView(own, MONITOR_MS);
  return view ? withVersions(report, view) : report;
}

/** It is on this host, and answers at once or not at all. */
const MONITOR_MS = 300;

/** Only what is missing. */
export function withVersions(report: StatusReport, view: Pick<ClusterView, "members">): StatusReport {
  const members = report.cluster?.members.map((member): NodeStatus => {
    const known = view.members.find(({ name }) => name === member.name);
    const version = member.version ?? known?.pve ?? null;
    const tailscale = known?.tailscale ? { version: known.tailscale, newer: null } : null;
    return { ...member, version, tailscale: member.tailscale ?? tailscale };
  });
  if (!report.cluster || !members) return report;
  const own = members.find(({ here }) => here)?.version ?? report.pve;
  return { ...report, pve: own, cluster: { ...report.cluster, members } };
}

/** Until Ctrl-C. What cannot be read now, perhaps because Proxmox restarts, is said, and looked at again. */
async function watch(here: Host, json: boolean): Promise<number> {
  for (;;) {
    const seen = await look(here, LOOK_MS).then(
      (result) => ({ json: envelope({ ok: true, result }), lines: statusLines(result) }),
      (error: unknown) => ({ json: errorEnvelope(error), lines: errorLines(error) }),
    );
    if (json) console.log(seen.json);
    else show(seen.lines);
    await clock.sleep(WATCH_MS);
  }
}

const WATCH_MS = 3_000;
/** It shall answer within 2 s: what has not come by then is left out. */
const LOOK_MS = 1_600;

/** In place on a terminal, one below the other elsewhere. */
function show(lines: readonly string[]): void {
  const time = new Date(clock.now()).toTimeString().slice(0, 8);
  const clear = process.stdout.isTTY ? "\x1b[H\x1b[2J" : "";
  console.log(
    `${clear}${plain(lines.join("\n"))}\n${time}, refreshing every ${WATCH_MS / 1000} s; press Ctrl-C to stop\n`,
  );
}

/** The report for people: verdict first, then a row for each member. */
export function statusLines({ node, pve, tailnet, guard, findings = [], cluster }: StatusReport): string[] {
  const tailscale = tailnet.version === null ? "" : ` ${tailnet.version}`;
  const own = `${node}, Proxmox VE ${pve}; Tailscale${tailscale} ${tailnet.state}`;
  const guarded = guard === null ? [] : wrap(guard, "!! ", "   ");
  if (!cluster) {
    const next = guard === null && findings.length === 0 ? "  Next: tailmox up" : "";
    return [
      `${own}, ${tailnet.address ?? "no address"}`,
      `Not in a cluster.${next}`,
      ...guarded,
      ...findings.flatMap(findingLines),
    ];
  }
  const { name, quorate, presentVotes, expectedVotes, mayFail, mayNotFail, thirdVote } = cluster;
  const outside = thirdVote === null ? "" : `; QDevice on ${thirdVote}`;
  const votes = `${presentVotes} of ${expectedVotes} votes, ${formatMayFail({ count: mayFail ?? 0, needed: mayNotFail })}${outside}`;
  const verdict =
    quorate === null
      ? "quorum unknown: corosync did not respond in time"
      : `${quorate ? "quorate" : "NOT QUORATE"}  ${votes}`;
  const rows = cluster.members.map(memberRow);
  return [
    ...wrap(`${name}  ${verdict}`, "", "  "),
    ...alignColumns([
      ["id", "node", "address", "path", "RTT", "loss", "link", "Proxmox", "Tailscale"],
      ...rows,
    ]),
    ...cluster.members.flatMap((one) => (one.offOnPurpose ? [`${one.name} is offline on purpose.`] : [])),
    ...guarded,
    ...cluster.findings.flatMap(findingLines),
    own,
  ];
}

function findingLines({ what, fix }: FindingReport): string[] {
  return wrap(`${what}. Fix: ${fix}`, "!! ", "   ");
}

function memberRow(member: NodeStatus): string[] {
  const { id, name, here, online, offOnPurpose, address, path, rttMs, loss, link, version, tailscale } =
    member;
  const versions = [version ?? "?", tailscale?.version ?? "?"];
  if (here) return [String(id), name, address, "here", "", "", "", ...versions];
  return [
    String(id),
    name,
    address,
    formatPath(path),
    milliseconds(rttMs ?? undefined),
    loss === null ? "-" : `${Math.round(loss * 100)} %`,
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
