import { z } from "zod";
import { changeFlags, defineCommand } from "../cli/command.ts";
import { riskFlag } from "../cli/flags.ts";
import { changeHere, DRY_RUN, openOwnCluster } from "../cli/run.ts";
import { resolveGuest } from "../cluster/names.ts";
import { UserError } from "../errors.ts";
import { dismissSetAside, putBackSetAside } from "../failover/after-split/set-aside-changes.ts";
import { counted } from "../format.ts";
import { dismissConflicts } from "../membership/recover/dismiss.ts";
import { renumberDuplicate } from "../membership/recover/duplicate.ts";
import { type RecoverResult, recoverCluster } from "../membership/recover/recover.ts";
import { backupStep } from "../membership/shared-steps.ts";

export const recoverCommand = defineCommand({
  name: "recover",
  summary: "Restore quorum after nodes have failed, or resolve a split brain.",
  flags: {
    keep: [
      "--keep <NODE>",
      "after a split brain, keep the side that NODE is on (default: ask)",
      z.string().optional(),
    ],
    renumber: [
      "--renumber <VMID>",
      "if both sides of a split brain created a guest with this VMID, give the one that is no longer listed a free VMID",
      z.string().optional(),
    ],
    putBack: [
      "--put-back",
      "show the changes that /etc/pve has lost and that tailmox has set aside, and apply them after confirmation",
      z.boolean().optional(),
    ],
    dismiss: [
      "--dismiss <CONFLICT...>",
      'keep the present configuration, and stop reporting these conflicts, which tailmox doctor names; "changes" stands for those that were set aside',
      z.array(z.string()).optional(),
    ],
    acceptRisk: riskFlag({
      alone: {
        name: "node-is-off",
        help: "you have confirmed that the missing nodes are powered off. If one is still running, the cluster has a split brain",
      },
      alive: "continue although a missing node shows signs of life",
      "second-start":
        "let HA take a guest that must never run twice from the primary site. You keep that node from booting until it can reach this one",
    }),
    ...changeFlags,
  },
  help: `Run this on a remaining node. It works on any Proxmox VE cluster, including one
that tailmox did not create.

Lost quorum: /etc/pve is read-only. This command checks whether the missing
nodes are still running, then lowers the expected votes until they return.
First confirm that they are powered off. To start this node's own guests, use
tailmox guest start instead, which needs no quorum.

Split brain: both sides have made changes, and when they reconnect, the side
with more writes overwrites the other. This command shows both sides and lets
you choose which to keep. The other side's changes are merged where they do not
conflict, and are always kept in a backup. tailmox doctor lists the conflicts.

If the sides have already reconnected, tailmox merges their changes by itself
only if you ran failover or recover during that split. Otherwise it sets the
lost changes aside, and you choose between --put-back and --dismiss changes.

It does not start the guests of a failed node, and it removes no node:

  tailmox failover NODE  starts its guests from their replicas, and restores
                         quorum if necessary; NODE can return
  tailmox remove NODE    is permanent: only for a node that will never return

To choose the right command in an outage, see tailmox help failures.

Examples:
  tailmox recover --dry-run
  tailmox recover --accept-risk node-is-off
      one of two nodes has failed, and you have confirmed that it is powered off
  tailmox recover --keep pve1
      after a split brain, keep the side that pve1 is on
  tailmox recover --put-back --dry-run
      show the changes that were set aside`,
  async run(flags) {
    if (
      [flags.keep, flags.renumber, flags.putBack, flags.dismiss].filter((flag) => flag !== undefined).length >
      1
    ) {
      throw new UserError("E_USAGE", "--keep, --renumber, --put-back and --dismiss cannot be combined", {
        likely: "each of them is a step of its own",
        fix: "run tailmox recover once for each",
      });
    }
    return changeHere("tailmox recover", flags, async (ui) => {
      const options = { ...flags, acceptRisks: flags.acceptRisk };
      const cluster = await openOwnCluster(ui);
      if (flags.renumber !== undefined) {
        const result = await renumberDuplicate(
          cluster,
          await resolveGuest(cluster.here, flags.renumber),
          options,
          ui,
        );
        return reported(result, `The guest on ${result.node} now has the VMID ${result.to}.`);
      }
      if (flags.putBack) {
        const result = await putBackSetAside(cluster, options, ui, (directory) => [backupStep(directory)]);
        return reported(result, `The changes have been put back. Configuration backup: ${result.copies}`);
      }
      if (flags.dismiss) {
        const result =
          flags.dismiss.join() === "changes"
            ? await dismissSetAside(cluster, options, ui)
            : await dismissConflicts(cluster, flags.dismiss, options, ui);
        return reported(result, `The saved versions are now in ${result.copies}.`);
      }
      const result = await recoverCluster(cluster, options, ui);
      return { outcome: result.outcome, result, lines: closing(result) };
    });
  },
});

function reported(result: { readonly outcome: string }, message: string) {
  const { outcome } = result;
  return {
    outcome,
    result,
    lines: outcome === "dry run" ? ["", DRY_RUN] : ["", message, "Next: tailmox doctor"],
  };
}

function closing(result: RecoverResult): string[] {
  const { outcome, living, yielding, joined, putBack, aside, copies } = result;
  if (outcome === "dry run") return ["", DRY_RUN];
  const kept = living.join(" and ");
  if (yielding.length === 0) {
    return [
      "",
      `Quorum is restored on ${kept}.`,
      "The expected votes reset automatically when a missing node returns.",
      "If this node reboots before then, run tailmox recover again.",
      `Configuration backup: ${copies}`,
      "Next: start a failed node's guests from their replicas: tailmox failover NODE",
      "      Only if it will never return, remove it permanently: tailmox remove NODE",
    ];
  }
  const others = yielding.join(" and ");
  return [
    "",
    `The configuration of ${kept} now also applies on ${others}.`,
    ...(joined
      ? ["The cluster is connected again."]
      : [
          "Nothing more can be lost, but corosync has not reconnected the sides yet.",
          `Fix: test the network from the kept side with tailmox check ${yielding[0]}`,
        ]),
    `Merged from ${others}: ${counted(putBack.length, "file")}`,
    ...(aside.length === 0
      ? []
      : [`Conflicts: ${counted(aside.length, "file")}; tailmox doctor shows what to do`]),
    `Backup on each side: ${copies}`,
    "Next: tailmox doctor     To restore from the backup: tailmox help recovery",
  ];
}
