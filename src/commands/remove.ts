import { changeFlags, defineCommand } from "../cli/command.ts";
import { riskFlag } from "../cli/flags.ts";
import { assertRoot, changeHere } from "../cli/run.ts";
import { type RemoveResult, removeMember } from "../members/remove.ts";
import { apiFlags, planeIfGiven } from "./control-server.ts";

export const removeCommand = defineCommand({
  name: "remove",
  summary: "On a member: remove a dead host from the cluster.",
  args: "<NODE>",
  flags: {
    acceptRisk: riskFlag({
      alone: {
        name: "node-is-off",
        help: "this is the only remaining node of two, and you have confirmed that NODE is powered off",
      },
      alive: "remove NODE although it still answers",
      away: "remove NODE although another node is offline as well",
    }),
    ...apiFlags,
    ...changeFlags,
  },
  help: `Its guests go to a member that has their disks, on a shared storage or as the
newest replica. HA first takes over and starts its own, some 4 min after the
host died; no others are started. All of /etc/pve from before is kept in
/var/lib/tailmox/backups, with the configuration of guests whose disks are lost.

With an API token it also deletes the host's device in the tailnet (scope:
devices:core).

Examples:
  tailmox remove pve3 --dry-run
  tailmox remove pve3
  tailmox remove pve3 --credentials token
  tailmox remove pve2 --accept-risk alone
      of two members, one is dead: the other goes on alone`,
  async run(flags, [node = ""]) {
    assertRoot();
    return changeHere("tailmox remove", flags, async (place) => {
      const { host, gate, screen, journal, ask } = place;
      const plane = await planeIfGiven(flags, (words) => screen.say(words), journal);
      const options = { ...flags, node, acceptRisks: flags.acceptRisk, plane };
      const result = await removeMember(host, options, { progress: screen, ask, journal, gate });
      return { outcome: result.outcome, result, lines: closing(result) };
    });
  },
});

function closing({ outcome, node, cluster, copies, device }: RemoveResult): string[] {
  if (outcome === "dry run") return ["", "Dry run: nothing was changed."];
  const tailnet =
    device !== null
      ? []
      : [
          `No member lists ${node} or accepts its key any more. Delete its device in the`,
          "tailnet, too, so that it never meets them again: on the control server's page, or",
          `tailmox tailnet devices prune ${node}`,
        ];
  return [
    "",
    `${node} is no member of "${cluster}" any more.`,
    ...tailnet,
    `Before: ${copies}`,
    "Next: tailmox status     Back: tailmox help trouble (Copies)",
  ];
}
