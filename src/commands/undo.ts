import { changeFlags, defineCommand } from "../cli/command.ts";
import { newHostname, riskFlag } from "../cli/flags.ts";
import { changeHere, DRY_RUN } from "../cli/run.ts";
import { type UndoResult, undo } from "../membership/up/undo.ts";

export const undoCommand = defineCommand({
  name: "undo",
  summary: "Revert tailmox's changes to a host that has left its cluster.",
  flags: {
    tailscale: ["--tailscale", "also log out of the tailnet, and remove Tailscale and its apt repository"],
    rename: ["--rename <NAME>", "also give this host its former name back", newHostname.optional()],
    acceptRisk: riskFlag({
      "lose-ssh": "remove Tailscale or a firewall rule although an SSH or web session depends on it",
    }),
    ...changeFlags,
  },
  help: `Removes the entries in /etc/hosts, the tailnet access to the web interface and
its certificate, the corosync drop-in, the LAN fallback, the protection of
unreplicated data, traffic shaping, and the monitor with its history. On a
cluster node, first run tailmox leave or tailmox up --to-lan. At the end, it
shows the command that removes tailmox itself.

See also: tailmox help uninstall, tailmox help host-changes

Examples:
  tailmox undo --dry-run
  tailmox undo
  tailmox undo --tailscale`,
  async run(flags) {
    return changeHere("tailmox undo", flags, async (context) => {
      const options = { ...flags, acceptRisks: flags.acceptRisk };
      const result = await undo(context.host, options, context);
      return { outcome: result.outcome, result, lines: closing(result, flags.tailscale) };
    });
  },
});

function closing({ node, outcome, uninstall }: UndoResult, tailscale: boolean): string[] {
  if (outcome === "dry run") return ["", DRY_RUN];
  const summary =
    outcome === "undone"
      ? `tailmox's changes to ${node} have been reverted.`
      : `Nothing to do: ${node} has no changes to revert.`;
  const hint = tailscale ? [] : ["To remove Tailscale as well, run: tailmox undo --tailscale"];
  const last = uninstall === null ? [] : [`To remove tailmox itself, run: ${uninstall}`];
  return ["", summary, "Configuration backups are kept in /var/lib/tailmox/backups.", ...hint, ...last];
}
