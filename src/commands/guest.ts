import { type CommandGroup, changeFlags, defineCommand, readOnlyFlags } from "../cli/command.ts";
import { assertRoot, printResult } from "../cli/report-error.ts";
import { changeHere, DRY_RUN, openOwnCluster, openOwnClusterReadOnly } from "../cli/run.ts";
import { guestLines, listGuests } from "../start-guests/list.ts";
import { type PowerAction, powerGuests } from "../start-guests/power.ts";

const listCommand = defineCommand({
  name: "list",
  summary: "Show this node's guests, and which of them start without quorum.",
  flags: readOnlyFlags,
  help: `It asks no other node, so it also works during an outage.

Examples:
  tailmox guest
  tailmox guest --json`,
  async run(flags) {
    assertRoot();
    const list = await listGuests(await openOwnClusterReadOnly(flags));
    printResult(flags.json, list, guestLines(list));
    return 0;
  },
});

function powerCommand(action: PowerAction, summary: string, details: string) {
  return defineCommand({
    name: action,
    summary,
    args: "<VMID...>",
    flags: changeFlags,
    help: `${details}

Examples:
  tailmox guest ${action} 104
  tailmox guest ${action} dns heating --yes`,
    run(flags, guests) {
      return changeHere(`tailmox guest ${action}`, flags, async (context) => {
        const cluster = await openOwnCluster(context);
        const result = await powerGuests(cluster, { ...flags, action, guests }, context);
        const closing = {
          changed: "Next: tailmox guest",
          "dry run": DRY_RUN,
          "nothing to do": `Nothing to do: already ${action === "start" ? "running" : "stopped"}.`,
        };
        return { outcome: result.outcome, result, lines: ["", closing[result.outcome]] };
      });
    },
  });
}

const START_HELP = `Without quorum, it refuses a guest that uses shared storage, is locked or
hibernated, or has moved according to a node that can be reached.`;

export const guestCommands: CommandGroup = {
  name: "guest",
  summary: "Start and stop this node's guests, also without quorum.",
  usual: "list",
  commands: [
    listCommand,
    powerCommand("start", "Start guests of this node.", START_HELP),
    powerCommand(
      "shutdown",
      "Ask guests of this node to shut down.",
      "If a guest does not react, power it off with tailmox guest stop.",
    ),
    powerCommand(
      "reboot",
      "Shut guests of this node down, and start them again.",
      "A guest that would not be allowed to start again is not shut down.",
    ),
    powerCommand(
      "stop",
      "Power guests of this node off at once.",
      "Use it only for a guest that does not react to tailmox guest shutdown.",
    ),
  ],
  help: `Proxmox starts no guest on a node without quorum. These commands do, whatever
the setting start-without-quorum says, by replacing four of Proxmox's
functions in memory. /etc/pve stays read-only, so pending changes stay pending.
More: tailmox help start-without-quorum

Examples:
  tailmox guest
  tailmox guest start 104`,
};
