import { z } from "zod";
import { changeFlags, defineCommand } from "../cli/command.ts";
import { duration, riskFlag } from "../cli/flags.ts";
import { assertRoot, changeHere } from "../cli/run.ts";
import { wrap } from "../format.ts";
import { type UpgradeResult, upgradeCluster } from "../upgrade/upgrade.ts";
import { guestNumbers, typedCommand } from "./copy.ts";
import { ownHost } from "./tune-plan.ts";

export const upgradeCommand = defineCommand({
  name: "upgrade",
  summary: "On a member: install the updates of all members, one host after the other.",
  flags: {
    move: [
      "--move <GUEST...>",
      "keep these guests running on another member while their host reboots",
      z.array(z.string()).default([]),
    ],
    wait: [
      "--wait <TIME>",
      "how long to wait for a node to come back, or for Ceph",
      duration("10s", "1d").prefault("20m"),
    ],
    acceptRisk: riskFlag({
      "no-quorum": "the other nodes are read-only while a node restarts",
      "router-guest": "a node's router, DNS or control server is its own guest",
      "no-control-server": "a node cannot reach Tailscale's control server right now",
    }),
    ...changeFlags,
  },
  help: `Installs what apt-get dist-upgrade would, keeps the files that you have changed,
and brings this tailmox to members with an older one. It refuses while tailmox
doctor finds something that a restart would make worse, and never goes from one
major version to the next.

A node is rebooted only for a new kernel, or if a package asks for it. Its
guests are shut down and replicated first, and all that ran are started again.
A guest of --move needs a copy on another member, or a shared disk. The next
host begins when this one is a member again, and its replication jobs have run.

This host comes last, and its reboot ends the run. Run it again then, as after
any interruption, on any member: it goes on where it stopped.

Examples:
  tailmox upgrade --dry-run
  tailmox upgrade
  tailmox upgrade --move 100 104`,
  async run(flags) {
    const options = {
      ...flags,
      command: typedCommand(),
      move: guestNumbers(flags.move),
      waitMs: flags.wait,
      acceptRisks: flags.acceptRisk,
    };
    assertRoot();
    return changeHere("tailmox upgrade", flags, async ({ gate, journal, screen, ask }) => {
      const ui = { progress: screen, gate, journal, ask };
      const result = await upgradeCluster(await ownHost(gate, journal), options, ui);
      return {
        outcome: result.outcome,
        result,
        lines: ["", ...closing(result).flatMap((line) => wrap(line, "", ""))],
      };
    });
  },
});

export function closing({ outcome, hosts, away, notUpToDate }: UpgradeResult): string[] {
  const but = away.length === 0 ? "" : `, but for ${away.join(" and ")}`;
  const isComplete = notUpToDate.length === 0;
  const verdicts = {
    "dry run": "Dry run: nothing was changed.",
    "nothing to do": isComplete
      ? `Nothing to do: all members are up to date${but}.`
      : `There is nothing that can be installed${but}.`,
    upgraded: isComplete ? `All members are up to date${but}.` : `All other updates are installed${but}.`,
    rebooting: `${hosts.at(-1)?.name} reboots now. Not done yet: when it is back, run tailmox upgrade again. That starts the guests which its boot does not, brings home those that were moved, and makes a new kernel the default.`,
  };
  return [
    ...notUpToDate.map(({ name, reasons }) => `!! ${name} is not up to date: ${reasons.join("; ")}.`),
    verdicts[outcome],
  ];
}
