import { changeFlags, defineCommand } from "../cli/command.ts";
import { riskFlag } from "../cli/flags.ts";
import { changeHere, DRY_RUN, openOwnCluster } from "../cli/run.ts";
import { footprintLines } from "../health/footprint.ts";
import { type LeaveResult, leaveCluster } from "../membership/leave/leave.ts";

export const leaveCommand = defineCommand({
  name: "leave",
  summary: "Take this node out of its cluster. Its guests keep running on it.",
  flags: {
    acceptRisk: riskFlag({
      alone: {
        name: "no-contact",
        help: "leave although no other node can be reached, for example after this node was removed while it was off",
      },
      away: "leave although another node is offline",
      "saved-data":
        "permanently delete the saved data of failovers, restores and deleted guests that involves this node",
      "whole-disk": "with saved-data: also destroy whole disks, which may exist nowhere else",
    }),
    ...changeFlags,
  },
  help: `Run this on the node that is leaving. It becomes a standalone host that keeps
its own guests, storages, users and API tokens, and nothing that belongs to the
other nodes. HA and replication end for its guests, and replicas to and from it
are deleted. First migrate any guests that should stay in the cluster.

Saved data that involves this node could not be restored afterwards. The plan
lists it, and deletes it only if you type yes or accept the risk saved-data.

The host stays in the tailnet. Afterwards, tailmox up joins the cluster again,
and tailmox undo reverts tailmox's remaining changes. To take out a node that
has failed permanently, run tailmox remove on another node instead.

See also: tailmox help remove, tailmox help uninstall

Examples:
  tailmox leave --dry-run
  tailmox leave
  tailmox leave --accept-risk no-contact
      on a node that was removed while it was off, and is now running again`,
  async run(flags) {
    return changeHere("tailmox leave", flags, async (context) => {
      const options = { ...flags, acceptRisks: flags.acceptRisk };
      const result = await leaveCluster(await openOwnCluster(context), options, context);
      return { outcome: result.outcome, result, lines: closing(result) };
    });
  },
});

function closing({ outcome, node, cluster, copies, leftovers = [], leftoversError }: LeaveResult): string[] {
  if (outcome === "dry run") return ["", DRY_RUN];
  return [
    ...(leftovers.length > 0 ? ["", ...footprintLines(node, leftovers)] : []),
    ...(leftoversError === undefined
      ? []
      : [
          "",
          `!! What tailmox keeps in the pools is unknown: ${leftoversError}. Check with: tailmox doctor --space`,
        ]),
    "",
    `${node} has left "${cluster}" and is now standalone.`,
    `Configuration backup: ${copies}`,
    "Next: qm list; pct list     To join again: tailmox up",
  ];
}
