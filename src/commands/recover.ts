import { z } from "zod";
import { changeFlags, defineCommand } from "../cli/command.ts";
import { riskFlag } from "../cli/flags.ts";
import { assertRoot, changeHere } from "../cli/run.ts";
import { type RecoverResult, recoverCluster } from "../members/recover.ts";

export const recoverCommand = defineCommand({
  name: "recover",
  summary: "On a member: repair a cluster that has no quorum, or is split in two.",
  flags: {
    keep: [
      "--keep <NODE>",
      "after a split: a member of the side to keep (default: asks)",
      z.string().optional(),
    ],
    acceptRisk: riskFlag({
      alone: {
        name: "node-is-off",
        help: "you have confirmed that the missing nodes are powered off. If one is still running, the cluster has a split brain",
      },
      alive: "continue although a missing node shows signs of life",
    }),
    ...changeFlags,
  },
  help: `Works on any Proxmox cluster, even one that tailmox did not make.

Without a quorum /etc/pve is read-only. This command looks for the missing hosts
in every way, and lets the others decide without them until they are back.

In a split both sides have made changes, and when they meet, the side that wrote
more wins. You see both and choose one. The changes of the other are put back
where they do not clash, and are always kept in a copy.

Examples:
  tailmox recover --dry-run
  tailmox recover --accept-risk alone
      one of two members is dead, and somebody has seen that
  tailmox recover --keep pve1
      a split: the side of pve1 lives`,
  async run(flags) {
    assertRoot();
    return changeHere("tailmox recover", flags, async ({ host, gate, screen, journal, ask }) => {
      const options = { ...flags, acceptRisks: flags.acceptRisk };
      const result = await recoverCluster(host, options, { progress: screen, ask, journal, gate });
      return { outcome: result.outcome, result, lines: closing(result) };
    });
  },
});

function closing(result: RecoverResult): string[] {
  const { outcome, living, yielding, joined, putBack, aside, copies } = result;
  if (outcome === "dry run") return ["", "Dry run: nothing was changed."];
  const alive = living.join(" and ");
  if (yielding.length === 0) {
    return [
      "",
      `${alive} can write again. This ends by itself when a missing host is back, and`,
      "with a reboot here: then run it again.",
      `Before: ${copies}`,
      "Next: to start its guests from their copies: tailmox takeover NODE",
      "If the host never comes back: tailmox remove NODE",
    ];
  }
  const others = yielding.join(" and ");
  return [
    "",
    ...(joined
      ? [`One cluster again: ${others} has what ${alive} had.`]
      : [
          `${others} has what ${alive} had, and nothing can be lost any more. corosync`,
          `does not join them yet. Fix: tailmox check ${yielding[0]}`,
        ]),
    `Put back of what ${others} had changed: ${putBack.length} files`,
    ...(aside.length === 0
      ? []
      : [`Not put back: ${aside.length}, kept there in the folder aside/ of the copy`]),
    `Before, on each side: ${copies}`,
    "Next: tailmox doctor     Back: tailmox help trouble (Copies)",
  ];
}
