import { type CommandGroup, changeFlags, defineCommand, type Given, readOnlyFlags } from "../cli/command.ts";
import { riskFlag } from "../cli/flags.ts";
import { assertRoot, printResult } from "../cli/report-error.ts";
import { changeHere, type Done, DRY_RUN, openOwnCluster, readOnlyJournal } from "../cli/run.ts";
import type { Cluster } from "../cluster/cluster.ts";
import { resolveNode } from "../cluster/names.ts";
import { UserError } from "../errors.ts";
import { alignColumns, seconds } from "../format.ts";
import { openGate } from "../host/gate.ts";
import type { Ui } from "../host/ui.ts";
import { LIMITS } from "../links/bandwidth/measure.ts";
import {
  type BandwidthFacts,
  type NodeRow,
  readBandwidthFacts,
  readOverview,
  readUndoFacts,
} from "../links/bandwidth/nodes.ts";
import { applyShaping, undoShaping } from "../links/bandwidth/plan.ts";
import { enterRates, measureRates } from "../links/bandwidth/rates.ts";
import { appliedLines, undoneLines } from "../links/bandwidth/switch.ts";
import { formatRate, rateFlag } from "../state/uplinks.ts";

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
    // The gate is open, because one small file in /etc/pve is written, timed and removed.
    const result = await readOverview(await openOwnCluster({ gate: openGate(journal), journal }));
    printResult(flags.json, result, showLines(result));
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
  async run(flags, [node]) {
    assertRoot();
    const { up, down } = flags;
    if ((up === undefined) !== (down === undefined)) {
      throw new UserError("E_USAGE", `${up === undefined ? "--up" : "--down"} is missing`, {
        likely: "--up and --down must be given together",
        fix: "tailmox bandwidth measure --up 40mbit --down 200mbit",
      });
    }
    return changeBandwidth("measure", flags, node, async (cluster, facts, ui, host) => {
      if (up !== undefined && down !== undefined) {
        const entered = await enterRates(
          cluster,
          facts,
          { name: host ?? cluster.here.name, up, down },
          flags,
          ui,
        );
        if (!entered) return dryRun();
        return { outcome: "noted", result: { outcome: "noted", lines: entered.lines }, lines: [NEXT_APPLY] };
      }
      const measured = await measureRates(cluster, facts, host, flags, ui);
      if (!measured) return dryRun();
      const lines = ["", ...formatTable(measured.members), "", NEXT_APPLY];
      return { outcome: "measured", result: { outcome: "measured", ...measured }, lines };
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
Tailscale already encrypts that traffic. Nodes that join later are shaped too.

Examples:
  tailmox bandwidth apply --dry-run
  tailmox bandwidth apply`,
  async run(flags) {
    return changeBandwidth("apply", flags, undefined, async (cluster, facts, ui) => {
      const result = await applyShaping(cluster, facts, flags, ui);
      return { outcome: result.outcome, result, lines: ["", ...appliedLines(result)] };
    });
  },
});

const undoCommand = defineCommand({
  name: "undo",
  summary: "Revert the changes of tailmox bandwidth apply on every node.",
  flags: changeFlags,
  help: `The recorded rates are kept. A node that is offline follows when it is back. To
stop traffic shaping on one node by hand, run these commands there:
  /var/lib/tailmox/bandwidth.sh stop
  systemctl disable --now tailmox-bandwidth.path tailmox-bandwidth.service

Examples:
  tailmox bandwidth undo`,
  async run(flags) {
    return changeBandwidth("undo", flags, undefined, async (cluster, facts, ui) => {
      const outcome = await undoShaping(cluster, facts, flags, ui);
      if (outcome === "dry run") return dryRun();
      return { outcome, result: { outcome }, lines: ["", ...undoneLines(outcome, facts)] };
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

const NEXT_APPLY = "Next: tailmox bandwidth apply";

function changeBandwidth(
  command: string,
  flags: Given<typeof changeFlags>,
  node: string | undefined,
  work: (cluster: Cluster, facts: BandwidthFacts, ui: Ui, node: string | undefined) => Promise<Done>,
): Promise<number> {
  return changeHere(`tailmox bandwidth ${command}`, flags, async (context) => {
    const cluster = await openOwnCluster(context);
    const name = node && (await resolveNode(cluster.here, node));
    const facts = await (command === "undo" ? readUndoFacts(cluster) : readBandwidthFacts(cluster, name));
    return work(cluster, facts, context, name);
  });
}

function dryRun(): Done {
  const result = { outcome: "dry run", notes: [] };
  return { outcome: "dry run", result, lines: ["", DRY_RUN] };
}

function showLines({ members, writeMs }: { members: readonly NodeRow[]; writeMs: number | null }): string[] {
  const isKnown = members.every(({ how }) => how !== null);
  const isSet = members.every(({ set }) => set === "shared");
  const next = isKnown ? "tailmox bandwidth apply" : "tailmox bandwidth measure";
  const write =
    writeMs === null
      ? "/etc/pve is not writable at the moment."
      : `A change in /etc/pve takes ${seconds(writeMs)}.`;
  return [...formatTable(members), "", `${write}${isSet ? "" : `  Next: ${next}`}`];
}

function formatTable(rows: readonly NodeRow[]): string[] {
  const rate = (mbit: number | null) => (mbit === null ? "?" : formatRate(mbit));
  return alignColumns([
    ["node", "upload", "download", "source", "traffic shaping"],
    ...rows.map(({ name, up, down, how, time, set }) => {
      const known = how === null ? "-" : `${how === "given" ? "entered" : how} ${time?.slice(0, 10)}`;
      return [name, rate(up), rate(down), known, SHAPING_LABELS.get(set) ?? set];
    }),
  ]);
}

const SHAPING_LABELS: ReadonlyMap<string, string> = new Map([
  ["shared", "on"],
  ["nothing", "off"],
  ["not reached", "unknown (unreachable)"],
  ["no tc", "off (tc is missing)"],
  ["outdated", "on, with outdated rates"],
]);
