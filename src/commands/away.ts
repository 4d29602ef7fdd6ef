import { changeFlags, defineCommand, type Given } from "../cli/command.ts";
import { assertRoot, changeHere } from "../cli/run.ts";
import { type SpareResult, setSpareHosts } from "../members/away.ts";

export const awayCommand = defineCommand({
  name: "away",
  summary: "On a member: say which hosts may be off, without an alert.",
  args: "<NODE...>",
  flags: changeFlags,
  help: `For hosts that run only now and then; it holds until tailmox back. While they
are off there is no alert, and doctor exits with 0. Their votes count as before:
status, doctor and the page say how many more may fail, and you are still told
when too few are left.

Run it while they are on. Then it sees that they catch up when they boot, and
joins, tune and remove go on without them.

Examples:
  tailmox away pve5 pve6`,
  run: (flags, nodes) => note("away", flags, nodes),
});

export const backCommand = defineCommand({
  name: "back",
  summary: "On a member: hosts that were away should be on again.",
  args: "<NODE...>",
  flags: changeFlags,
  help: `Examples:
  tailmox back pve5`,
  run: (flags, nodes) => note("back", flags, nodes),
});

function note(
  command: "away" | "back",
  flags: Given<typeof changeFlags>,
  nodes: readonly string[],
): Promise<number> {
  assertRoot();
  return changeHere(`tailmox ${command}`, flags, async ({ host, screen, journal, ask }) => {
    const ui = { progress: screen, journal, ask };
    const result = await setSpareHosts(host, { ...flags, nodes, undo: command === "back" }, ui);
    return { outcome: result.outcome, result, lines: closing(result) };
  });
}

function closing({ outcome, cluster, spare }: SpareResult): string[] {
  if (outcome === "dry run") return ["", "Dry run: nothing was changed."];
  const which = spare.length === 0 ? "no host" : spare.join(" and ");
  return ["", `In "${cluster}" ${which} may be off.  Next: tailmox status`];
}
