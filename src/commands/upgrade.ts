import { z } from "zod";
import { typedCommand } from "../cli/argv.ts";
import { changeFlags, defineCommand } from "../cli/command.ts";
import { duration, riskFlag } from "../cli/flags.ts";
import { changeHere, DRY_RUN, openOwnCluster } from "../cli/run.ts";
import { resolveGuests } from "../cluster/names.ts";
import { UserError } from "../errors.ts";
import { wrap } from "../format.ts";
import { upgradeTailmox } from "../upgrade/tailmox-only.ts";
import { type UpgradeResult, upgradeCluster } from "../upgrade/upgrade.ts";

export const upgradeCommand = defineCommand({
  name: "upgrade",
  summary: "Install updates on all nodes, one node at a time.",
  flags: {
    tailmoxOnly: ["--tailmox-only", "update tailmox on all nodes, and no other package"],
    move: [
      "--move <VMID...>",
      "migrate these guests to another node while their node reboots",
      z.array(z.string()).default([]),
    ],
    wait: [
      "--wait <TIME>",
      "how long to wait for a node to come back, or for Ceph",
      duration("10s", "1d").prefault("20m"),
    ],
    acceptRisk: riskFlag({
      "no-quorum": "the other nodes lose quorum while a node restarts",
      "router-guest":
        "reboot a node whose router, DNS or control server is one of its own guests, and is not covered by start-without-quorum; the node may not come back",
      "no-control-server":
        "upgrade a node that cannot reach Tailscale's control server; it may not rejoin the tailnet",
    }),
    ...changeFlags,
  },
  help: `Run this on any node. It installs what apt-get dist-upgrade would, keeps the
configuration files that you have changed, and installs this tailmox on nodes
with an older one. It refuses to start while tailmox doctor reports a problem
that a restart would make worse. It never upgrades to a new major version.

A node is rebooted only for a new kernel, or if a package requires it. Its
guests are shut down and replicated first, and started again afterwards. A guest
named in --move needs a replica on another node, or shared storage. The next
node is upgraded when this one has rejoined and its replication jobs have run.

The local node is upgraded last, and its reboot ends the run. After that, or
after any interruption, run the command again on any node to resume.

With --tailmox-only, all nodes get this node's tailmox, or a newer one from its
apt repository. Nothing is rebooted, and the cluster need not be healthy.
More: tailmox help upgrade

Examples:
  tailmox upgrade --dry-run
  tailmox upgrade
  tailmox upgrade --move 100 104
  tailmox upgrade --tailmox-only`,
  async run(flags) {
    const options = {
      ...flags,
      command: typedCommand(),
      waitMs: flags.wait,
      acceptRisks: flags.acceptRisk,
    };
    if (flags.tailmoxOnly && flags.move.length > 0) {
      throw new UserError("E_USAGE", "--move cannot be combined with --tailmox-only", {
        likely: "an update of tailmox reboots no node, so no guest has to move",
        fix: "tailmox upgrade --tailmox-only",
      });
    }
    return changeHere("tailmox upgrade", flags, async (context) => {
      const cluster = await openOwnCluster(context);
      const move = await resolveGuests(cluster.here, flags.move);
      const result = flags.tailmoxOnly
        ? await upgradeTailmox(cluster, options, context)
        : await upgradeCluster(cluster, { ...options, move }, context);
      return {
        outcome: result.outcome,
        result,
        lines: ["", ...closing(result, flags.tailmoxOnly).flatMap((line) => wrap(line, "", ""))],
      };
    });
  },
});

export function closing(
  { outcome, hosts, away, notUpToDate }: UpgradeResult,
  isTailmoxOnly = false,
): string[] {
  const upToDate = isTailmoxOnly ? "have the same tailmox" : "are up to date";
  const but = away.length === 0 ? "" : `, except for ${away.join(" and ")}`;
  const isComplete = notUpToDate.length === 0;
  const verdicts = {
    "dry run": DRY_RUN,
    "nothing to do": isComplete
      ? `Nothing to do: all nodes ${upToDate}${but}.`
      : `No update can be installed${but}.`,
    upgraded: isComplete ? `All nodes ${upToDate}${but}.` : `All other updates are installed${but}.`,
    rebooting:
      `${hosts.at(-1)?.name} is rebooting now. The upgrade is not finished: when the node is back, ` +
      "run tailmox upgrade again. That starts its remaining guests, migrates back those that were moved, " +
      "and makes a new kernel the default.",
  };
  return [
    ...notUpToDate.map(({ name, reasons }) => `!! ${name} is not up to date: ${reasons.join("; ")}.`),
    verdicts[outcome],
  ];
}
