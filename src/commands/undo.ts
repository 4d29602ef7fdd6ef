import { changeFlags, defineCommand } from "../cli/command.ts";
import { riskFlag } from "../cli/flags.ts";
import { assertRoot, changeHere } from "../cli/run.ts";
import { RISKS } from "../up/context.ts";
import { type UndoResult, undo } from "../up/undo.ts";

export const undoCommand = defineCommand({
  name: "undo",
  summary: "Take back what up changed on this host, after it has left its cluster.",
  flags: {
    tailscale: ["--tailscale", "Tailscale, too: log out, remove it and its apt repository"],
    acceptRisk: riskFlag({ "lose-ssh": "remove Tailscale although an SSH session runs over it" }, RISKS),
    ...changeFlags,
  },
  help: `Takes back the names in /etc/hosts, the web page on the tailnet and its
certificate, corosync's place in the start order, the monitor and the bandwidth
settings. On a member run tailmox leave first, or tailmox up --to-lan.

Examples:
  tailmox undo --dry-run
  tailmox undo
  tailmox undo --tailscale`,
  async run(flags) {
    assertRoot();
    return changeHere("tailmox undo", flags, async ({ host, screen, journal, ask }) => {
      const options = { ...flags, acceptRisks: flags.acceptRisk };
      const result = await undo(host, options, { progress: screen, ask, journal });
      return { outcome: result.outcome, result, lines: closing(result, flags.tailscale) };
    });
  },
});

function closing({ node, outcome }: UndoResult, tailscale: boolean): string[] {
  if (outcome === "dry run") return ["", "Dry run: nothing was changed."];
  const words =
    outcome === "undone" ? `${node} is as before tailmox` : `Nothing to do: ${node} is as before tailmox`;
  const kept = tailscale ? "" : ", but for Tailscale if it came by it: tailmox undo --tailscale";
  return ["", `${words}${kept}.`, "What was saved stays: /var/lib/tailmox/backups"];
}
