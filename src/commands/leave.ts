import { changeFlags, defineCommand } from "../cli/command.ts";
import { riskFlag } from "../cli/flags.ts";
import { assertRoot, changeHere } from "../cli/run.ts";
import { type LeaveResult, leaveCluster } from "../members/leave.ts";

export const leaveCommand = defineCommand({
  name: "leave",
  summary: "Take this host out of its cluster; it keeps its guests, which keep running.",
  flags: {
    acceptRisk: riskFlag({
      alone: {
        name: "no-contact",
        help: "leave although no other node can be reached, for example after this node was removed while it was off",
      },
      away: "leave although another node is offline",
    }),
    ...changeFlags,
  },
  help: `The host keeps its guests, storages, users and tokens, and nothing of the
others. HA and replication of its guests end. Guests that should stay in the
cluster have to be migrated before.

The host stays in the tailnet. tailmox up joins again; tailmox undo takes back
the rest.

Examples:
  tailmox leave --dry-run
  tailmox leave
  tailmox leave --accept-risk alone
      a host that was removed while it was off, and is switched on again`,
  async run(flags) {
    assertRoot();
    return changeHere("tailmox leave", flags, async ({ host, screen, journal, ask }) => {
      const options = { ...flags, acceptRisks: flags.acceptRisk };
      const result = await leaveCluster(host, options, { progress: screen, ask, journal });
      return { outcome: result.outcome, result, lines: closing(result) };
    });
  },
});

function closing({ outcome, node, cluster, copies }: LeaveResult): string[] {
  if (outcome === "dry run") return ["", "Dry run: nothing was changed."];
  return [
    "",
    `${node} has left "${cluster}", and is standalone.`,
    `Before: ${copies}`,
    "Next: qm list; pct list     To join again: tailmox up",
  ];
}
