import { changeFlags, defineCommand } from "../cli/command.ts";
import { riskFlag } from "../cli/flags.ts";
import { changeHere, DRY_RUN, openOwnCluster } from "../cli/run.ts";
import { apiFlags, planeIfGiven } from "../cli/tailnet-flags.ts";
import { wrap } from "../format.ts";
import { type RemoveResult, removeFromCluster } from "../membership/remove/remove.ts";

export const removeCommand = defineCommand({
  name: "remove",
  summary: "Permanently remove a failed node from the cluster.",
  args: "<NODE>",
  flags: {
    stolen: ["--stolen", "also replace the keys that NODE had, and cut it off if it is online"],
    acceptRisk: riskFlag({
      alone: {
        name: "node-is-off",
        help: "this is the only remaining node of two, and you have confirmed that NODE is powered off",
      },
      alive: "remove NODE although it still responds to ping or SSH",
      away: "remove NODE although another node is offline as well",
    }),
    ...apiFlags,
    ...changeFlags,
  },
  help: `Run this on a remaining node. Removal is permanent: use it only if NODE will
never return. Otherwise, choose one of these:

  tailmox failover NODE  starts its guests from their replicas; NODE can return
  tailmox recover        only restores quorum, or resolves a split brain
  tailmox leave          takes out a node that still works; run it on that node

Each guest of NODE is moved to a node that has its disks, either on shared
storage or as the newest replica. Changes since the last replication are lost,
and so are guests whose disks exist only on NODE. HA recovers and starts the
guests that it manages first, about 4 min after the failure. No other guest is
started.

/etc/pve is backed up to /var/lib/tailmox/backups beforehand, including the
configuration of lost guests. With an API token (scope devices:core), the node's
device is also deleted from the tailnet.

With --stolen, tailmox also replaces corosync's key, the keys of the web
interface and the certificate authority, and lists what only you can replace.
That needs all other nodes online, and also works for a node that this one has
already removed. More: tailmox help stolen-node

To choose the right command in an outage, see tailmox help failures.

Examples:
  tailmox remove pve3 --dry-run
  tailmox remove pve3
  tailmox remove pve3 --credentials token
  tailmox remove pve3 --stolen
  tailmox remove pve2 --accept-risk node-is-off
      in a two-node cluster, after confirming that pve2 is powered off`,
  async run(flags, [node = ""]) {
    return changeHere("tailmox remove", flags, async (context) => {
      const plane = await planeIfGiven(flags, context.screen.say, context.journal);
      const ask = flags.yes || flags.dryRun ? undefined : context.ask;
      const question = `Was ${node} stolen, so that the keys on its disks must be replaced?`;
      const stolen = flags.stolen || ((await ask?.goOn(question)) ?? false);
      const options = { ...flags, node, stolen, acceptRisks: flags.acceptRisk, plane };
      const result = await removeFromCluster(await openOwnCluster(context), options, context);
      return { outcome: result.outcome, result, lines: closing(result) };
    });
  },
});

function closing({ outcome, node, cluster, copies, device, ownerSteps }: RemoveResult): string[] {
  const steps = ownerSteps.flatMap(({ text }, index) =>
    wrap(text, `${index + 1}.`.padStart(4).padEnd(5), " ".repeat(5)),
  );
  const left = steps.length > 0 ? ["", "Only you can do the following:", ...steps, ""] : [];
  if (outcome === "dry run") return [...(left.length > 0 ? left : [""]), DRY_RUN];
  if (outcome === "cut off")
    return [
      "",
      `${node} is cut off, but its keys for the web interface still work.`,
      ...(device === null ? ["First delete its device in the tailnet's admin console."] : []),
      `Next: tailmox failover ${node}`,
      `Then: tailmox remove ${node} --stolen`,
    ];
  const tailnet =
    device !== null || left.length > 0
      ? left
      : [
          `Also delete its device from the tailnet, so that it can never contact the`,
          "cluster again. Use the control server's admin console, or run:",
          `tailmox tailnet devices prune ${node}`,
        ];
  return [
    "",
    `${node} has been removed from "${cluster}".`,
    ...tailnet,
    `Configuration backup: ${copies}`,
    "Next: tailmox status     To restore from the backup: tailmox help recovery",
  ];
}
