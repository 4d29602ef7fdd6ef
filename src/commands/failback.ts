import { typedCommand } from "../cli/argv.ts";
import { changeFlags, defineCommand } from "../cli/command.ts";
import { riskFlag } from "../cli/flags.ts";
import { type CommandContext, changeHere, DRY_RUN, openOwnCluster } from "../cli/run.ts";
import type { Cluster } from "../cluster/cluster.ts";
import { resolveGuests, resolveNode } from "../cluster/names.ts";
import { UserError } from "../errors.ts";
import { type FailbackResult, failBack } from "../failover/failback/failback.ts";
import type { Selection } from "../failover/failback/find.ts";
import { DELETE_ALL } from "../failover/unreplicated/saved-data.ts";
import { formatGuests, wrap } from "../format.ts";
import { readFailovers } from "../state/records/failover-file.ts";
import {
  type FailoverRecord,
  isOpen,
  isRestorePoint,
  shortName,
  summarizeSavedData,
} from "../state/records/failovers.ts";
import { rateFlag } from "../state/uplinks.ts";

export const failbackCommand = defineCommand({
  name: "failback",
  summary: "Return failed-over guests to the nodes that they came from.",
  args: "[NODE|SITE] [VMID...]",
  flags: {
    undo: ["--undo", "continue from the original node's data, and save what was written since the failover"],
    restart: ["--restart", "shut down and restart the guests, even if they could migrate live"],
    limitMbit: [
      "--rate <RATE>",
      "limit the rate for memory and initial syncs, such as 50mbit",
      rateFlag.optional(),
    ],
    acceptRisk: riskFlag({ memory: "fail back although the node has too little free memory" }),
    ...changeFlags,
  },
  help: `Run this on any node, at any time after the failed node has returned. Without
arguments it returns every guest that was failed over, in start order. NODE or
SITE limits it to the guests that came from there.

It waits until the node's unreplicated changes are saved, brings the replicas up
to date, and migrates the guests. They keep everything that they have written
since the failover, and get back the settings and disks that it left out.

Use --undo if the failover was a mistake, for example because the guests kept
working on a node that was only unreachable. They continue with the data that
they have there. This also works while that node is still offline, and for a
guest that still runs on it. The other history stays saved until you delete it.

After an interruption, run the same command again. More: tailmox help failback

Examples:
  tailmox failback --dry-run
  tailmox failback pve1
  tailmox failback home
  tailmox failback 100 104
  tailmox failback 104 --undo`,
  async run(flags, args) {
    const work = async (context: CommandContext) => {
      const cluster = await openOwnCluster(context);
      const options = {
        ...flags,
        ...(await readSelection(cluster, args)),
        overcommit: flags.acceptRisk.includes("memory"),
        command: typedCommand(),
      };
      const result = await failBack(cluster, options, context);
      const lines = closing(result, await readFailovers(cluster.here));
      return {
        outcome: result.outcome,
        result,
        lines: lines.length > 0 ? ["", ...lines.flatMap((line) => wrap(line, "", "  "))] : [],
        failure: notFailedBack(result),
      };
    };
    return changeHere("tailmox failback", flags, work, { task: ["failback", args[0]] });
  },
});

/** A first word that names neither a node nor a guest is a site, or is refused later. */
export async function readSelection(cluster: Cluster, args: readonly string[]): Promise<Selection> {
  const { here, members } = await cluster.config();
  const [first, ...rest] = args;
  if (first === undefined) return { guests: [] };
  const node = await resolveNode(here, first);
  const isGuest = !members.has(node) && (await resolveGuests(here, [first])).some((id) => /^\d+$/.test(id));
  return isGuest
    ? { guests: await resolveGuests(here, args) }
    : { node, guests: await resolveGuests(here, rest) };
}

export function closing(
  { outcome, guests, left }: FailbackResult,
  failovers: readonly FailoverRecord[],
): string[] {
  if (outcome === "dry run") return [DRY_RUN];
  if (outcome === "nothing to do")
    return left.length > 0
      ? []
      : [
          "There is nothing to fail back.",
          "To move a guest that has no recorded failover: tailmox migrate VMID NODE",
        ];
  const saved = failovers
    .filter((one) => !isOpen(one) && guests.some(({ guest }) => guest === one.guest))
    .toSorted((one, other) => Number(isRestorePoint(one)) - Number(isRestorePoint(other)));
  return [
    ...[...Map.groupBy(guests, ({ to }) => to)].map(([node, own]) => {
      const list = formatGuests(own.map(({ guest }) => guest));
      return own.some(({ isOffline }) => isOffline)
        ? `Reassigned to ${node}, which is offline: ${list}. Once ${node} is back, tailmox status shows what runs there.`
        : `Back on ${node}${outcome === "undone" ? " with the original data" : ""}: ${list}.`;
    }),
    ...saved
      .slice(0, 1)
      .flatMap((first) => [
        `Saved, and not part of any guest: ${summarizeSavedData(saved)}.`,
        `To inspect that data: tailmox failover --unreplicated ${shortName(first, saved)}`,
        ...(new Set(saved.map(({ guest }) => guest)).size > 1
          ? [`To delete all saved data permanently: ${DELETE_ALL}`]
          : []),
      ]),
  ];
}

/** A script that powers the other node off next must not take a partial failback for success. */
function notFailedBack({ outcome, left }: FailbackResult): UserError | undefined {
  if (left.length === 0 || outcome === "dry run") return undefined;
  const reasons = [...Map.groupBy(left, ({ why }) => why)];
  return new UserError("E_MOVE", `${formatGuests(left.map(({ guest }) => guest))} did not fail back`, {
    likely: reasons.map(([why, own]) => `${own.map(({ guest }) => guest).join(", ")}: ${why}`).join("\n"),
    fix: [...new Set(left.flatMap(({ fix }) => fix.split("\n")))].join("\n"),
  });
}
