import { type CommandGroup, changeFlags, defineCommand, readOnlyFlags } from "../cli/command.ts";
import { riskFlag } from "../cli/flags.ts";
import { envelope } from "../cli/report-error.ts";
import { assertRoot, type CommandContext, changeHere, type Done, readOnlyJournal } from "../cli/run.ts";
import { UserError } from "../errors.ts";
import { seconds } from "../format.ts";
import { clock } from "../host/clock.ts";
import { openGate } from "../host/host.ts";
import { plain } from "../host/log.ts";
import { agreed } from "../host/ui.ts";
import {
  LIMITS,
  limitsFor,
  measureWays,
  routerOf,
  timeWrite,
  waysAmong,
} from "../links/bandwidth/measure.ts";
import { getsThrough } from "../links/bandwidth/migration.ts";
import {
  type ChangeFlags,
  dryRun,
  type Found,
  lookAtMembers,
  type MemberRow,
  memberRows,
  reachMembers,
  readMembers,
  tableOf,
  ui,
} from "../links/bandwidth/nodes.ts";
import { applyLines, undoLines } from "../links/bandwidth/plan.ts";
import { reachHost } from "../pve/ssh.ts";
import { readUplinks, writeUplinks } from "../pve/state/bandwidth.ts";
import type { ClusterStatus } from "../pve/types.ts";
import { formatRate, rateFlag, SLOW_MBIT, withGiven, withMeasured } from "../pve/uplinks.ts";

const showCommand = defineCommand({
  name: "show",
  summary: "Show each node's bandwidth and traffic shaping, and time a write to /etc/pve.",
  flags: readOnlyFlags,
  help: `Examples:
  tailmox bandwidth
  tailmox bandwidth --json`,
  async run(flags) {
    assertRoot();
    const journal = readOnlyJournal(flags);
    // Open for one small file in /etc/pve, which is written, timed and removed.
    const place = { gate: openGate(journal), journal };
    const { here, roster, reached } = await reachMembers(place);
    const lines = await readUplinks(here);
    const members = await readMembers(roster, reached);
    const result = { writeMs: (await timeWrite(here)) ?? null, members: memberRows(roster, members, lines) };
    console.log(flags.json ? envelope({ ok: true, result }) : plain(showLines(result).join("\n")));
    return 0;
  },
});

const measureCommand = defineCommand({
  name: "measure",
  summary: "Measure each node's upload and download rate, or enter the rates yourself.",
  args: "[NODE]",
  flags: {
    up: ["--up <RATE>", "the node's upload rate, such as 40mbit", rateFlag.optional()],
    down: ["--down <RATE>", "the node's download rate, such as 200mbit", rateFlag.optional()],
    ...changeFlags,
  },
  help: `Sends test data from every node to every other node, one direction at a time,
for at most ${LIMITS.seconds} s and ${LIMITS.megabytes} MB each. With NODE, only that node's links are measured.
A transfer stops early if it starts to delay corosync.

With --up and --down, nothing is sent. The rates are recorded for NODE, or for
this node if you name none.

Examples:
  tailmox bandwidth measure
  tailmox bandwidth measure pve2
  tailmox bandwidth measure pve1 --up 40mbit --down 200mbit`,
  async run(flags, [host]) {
    assertRoot();
    const { up, down } = flags;
    if ((up === undefined) !== (down === undefined)) {
      throw new UserError("E_USAGE", `${up === undefined ? "--up" : "--down"} is missing`, {
        likely: "--up and --down must be given together",
        fix: "tailmox bandwidth measure --up 40mbit --down 200mbit",
      });
    }
    return changeHere("tailmox bandwidth measure", flags, async (place) => {
      const found = await lookAtMembers(place, host);
      return up !== undefined && down !== undefined
        ? noteLine(found, host ?? found.here.name, { up, down }, flags, place)
        : measureLines(found, host, flags, place);
    });
  },
});

const applyCommand = defineCommand({
  name: "apply",
  summary: "Shape traffic on every node, so that corosync has priority.",
  flags: {
    acceptRisk: riskFlag({
      qdisc: "replace traffic shaping that another program has set on tailscale0",
    }),
    ...changeFlags,
  },
  help: `Run tailmox bandwidth measure first.

This limits tailnet traffic to slightly less than each node's bandwidth, gives
corosync priority, and uses BBR for TCP between the nodes. Where possible, it
also sets Proxmox's migration type to "insecure" on the tailnet, because
Tailscale already encrypts that traffic.

Examples:
  tailmox bandwidth apply --dry-run
  tailmox bandwidth apply`,
  async run(flags) {
    assertRoot();
    return changeHere("tailmox bandwidth apply", flags, async (place) => {
      const found = await lookAtMembers(place);
      return applyLines(found, flags, place);
    });
  },
});

const undoCommand = defineCommand({
  name: "undo",
  summary: "Revert the changes of tailmox bandwidth apply on every node.",
  flags: changeFlags,
  help: `The recorded rates are kept. If tailmox cannot reach a node, run these commands
on that node:
  /var/lib/tailmox/bandwidth.sh stop
  systemctl disable --now tailmox-bandwidth.path tailmox-bandwidth.service

Examples:
  tailmox bandwidth undo`,
  async run(flags) {
    assertRoot();
    return changeHere("tailmox bandwidth undo", flags, async (place) => {
      const found = await lookAtMembers(place);
      return undoLines(found, flags, place);
    });
  },
});

export const bandwidthCommands: CommandGroup = {
  name: "bandwidth",
  summary: "Keep backups and replication from slowing down the cluster.",
  commands: [showCommand, measureCommand, applyCommand, undoCommand],
  usual: "show",
  help: `Run this as root on any node. For details, see tailmox help latency.

Examples:
  tailmox bandwidth
  tailmox bandwidth measure
  tailmox bandwidth apply`,
};

/**
 * One line for the end of a join, where the way between this host and another member is thin; none where it is wide, or
 * where that cannot be told. Never throws.
 */
export async function thinLine(
  { host, journal, screen }: Pick<CommandContext, "host" | "journal" | "screen">,
  { node, cluster }: { readonly node: string; readonly cluster: ClusterStatus },
): Promise<string[]> {
  const own = cluster.members.find(({ name }) => name === node);
  const other = cluster.members.find(({ name, online }) => name !== node && online);
  if (!own || !other || !(await getsThrough(other.link0))) return [];
  const phase = screen.phase(
    "Bandwidth",
    `measuring to and from ${other.name}, at most ${SHORT.megabytes} MB each way`,
  );
  try {
    const there = { name: other.name, address: other.link0, here: false };
    const reached = await reachHost(host, there);
    if (reached.kind !== "host") throw new Error(reached.why);
    const ends = [
      { host, address: own.link0 },
      { host: reached.host, address: other.link0 },
    ] as const;
    const { ways } = await measureWays(
      host,
      [ends, [ends[1], ends[0]]],
      () => undefined,
      () => SHORT,
    );
    const [up = 0, down = 0] = ways.map(({ mbit }) => mbit);
    phase.ok(`${formatRate(up)} to ${other.name}, ${formatRate(down)} from it`);
    if (Math.min(up, down) >= SLOW_MBIT) return [];
    return [
      "One backup over this link could slow down the whole cluster.",
      "To prevent that, run tailmox bandwidth measure, then tailmox bandwidth apply.",
    ];
  } catch (error) {
    journal.write({ event: "line", error: String(error) });
    phase.absent("could not be measured");
    return [];
  }
}

/** Enough to tell a thin line from a wide one, 200 ms away, too. */
const SHORT = { seconds: 2, megabytes: 16 };

/** What the owner says of a line. */
async function noteLine(
  { here, members, lines }: Found,
  host: string,
  given: { up: number; down: number },
  flags: ChangeFlags,
  place: CommandContext,
): Promise<Done> {
  const member = members.find((one) => one.host.name === host);
  const router = member ? await routerOf(member.host) : null;
  const noted = withGiven(lines, host, { ...given, time: new Date(clock.now()).toISOString(), router });
  const words = `${formatRate(given.up)} up and ${formatRate(given.down)} down`;
  const plan = { command: "bandwidth measure", title: "Plan", losses: [] };
  const steps = [{ title: `record the bandwidth of ${host} as ${words}` }];
  if (!(await agreed({ ...plan, steps }, flags, ui(place)))) return dryRun();
  await writeUplinks(here, noted);
  return { outcome: "noted", result: { outcome: "noted", lines: noted.lines }, lines: [NEXT_APPLY] };
}

const NEXT_APPLY = "Next: tailmox bandwidth apply";

async function measureLines(
  { here, roster, members, lines }: Found,
  host: string | undefined,
  flags: ChangeFlags,
  place: CommandContext,
): Promise<Done> {
  const names = members.map((member) => member.host.name);
  const ways = waysAmong(members, host === undefined ? names : [host]);
  const limitsOf = (from: string, to: string) => limitsFor(from, to, lines);
  const total = ways.reduce((sum, [from, to]) => sum + limitsOf(from.host.name, to.host.name).megabytes, 0);
  const title = `run ${ways.length} test transfers at full speed, for up to ${LIMITS.seconds} s each and at most ${total} MB in total`;
  const why =
    "they run one at a time, use 4 MB each on a 10 Mbit/s link, and stop early if they delay corosync";
  const plan = { command: "bandwidth measure", title: "Plan", steps: [{ title, why }], losses: [] };
  if (!(await agreed(plan, flags, ui(place)))) return dryRun();
  const phase = place.screen.phase("Bandwidth", "measuring");
  const measured = await measureWays(here, ways, phase.update, limitsOf);
  phase.ok(`${ways.length} directions measured, ${Math.ceil(measured.sentMegabytes)} MB sent`);
  const routers = await Promise.all(
    members.map(async (member) => [member.host.name, await routerOf(member.host)] as const),
  );
  // Who names a host wants its figures anew, whoever gave them.
  const { [host ?? ""]: _, ...kept } = lines.lines;
  const now = { time: new Date(clock.now()).toISOString(), routers: new Map(routers) };
  const found = withMeasured({ ...lines, lines: kept }, measured.ways, now);
  await writeUplinks(here, found);
  const rows = memberRows(roster, new Map(members.map((member) => [member.host.name, member])), found);
  const result = {
    outcome: "measured",
    sentMegabytes: measured.sentMegabytes,
    members: rows,
    ways: found.ways,
  };
  return { outcome: "measured", result, lines: ["", ...tableOf(rows), "", NEXT_APPLY] };
}

function showLines({
  members,
  writeMs,
}: {
  members: readonly MemberRow[];
  writeMs: number | null;
}): string[] {
  const isKnown = members.every(({ how }) => how !== null);
  const isSet = members.every(({ set }) => set === "shared");
  const next = isKnown ? "tailmox bandwidth apply" : "tailmox bandwidth measure";
  const write =
    writeMs === null
      ? "/etc/pve is not writable at the moment."
      : `A change in /etc/pve takes ${seconds(writeMs)}.`;
  return [...tableOf(members), "", `${write}${isSet ? "" : `  Next: ${next}`}`];
}
