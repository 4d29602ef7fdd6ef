import { z } from "zod";
import { rateFlag } from "../bandwidth/lines.ts";
import { changeFlags, defineCommand } from "../cli/command.ts";
import { riskFlag } from "../cli/flags.ts";
import { assertRoot, type CommandContext, changeHere, type Done } from "../cli/run.ts";
import { readClusterFiles } from "../copies/facts.ts";
import { afterChanges, UserError } from "../errors.ts";
import { guestWords } from "../format.ts";
import { applySteps } from "../steps/step.ts";
import { planMoves } from "../takeover/move.ts";
import { findMoves, type MoveRequest } from "../takeover/move-plan.ts";
import { agreed } from "../ui.ts";
import { guestNumbers, typedCommand } from "./copy.ts";
import { ownHost } from "./tune-plan.ts";

export const moveCommand = defineCommand({
  name: "migrate",
  summary: "Move guests to another member, with the shortest stop.",
  args: "[VMID... NODE]",
  flags: {
    all: ["--all", "instead of GUEST: all guests that are not on HOST"],
    from: ["--from <NODE>", "with --all: only the guests of this member", z.string().optional()],
    restart: ["--restart", "shut down and start again, even where live would work"],
    limitMbit: [
      "--rate <RATE>",
      "send memory and first copies no faster, such as 50mbit",
      rateFlag.optional(),
    ],
    acceptRisk: riskFlag({
      memory: "migrate although NODE has too little free memory",
    }),
    ...changeFlags,
  },
  help: `Sends what has changed while the guest runs. Then a VM migrates live if the line
carries its memory within 5 min; other guests restart on HOST. A guest without a
copy there gets one first. A guest that does not start on HOST is moved back.
After an interruption, run the same command again. More: tailmox help takeover

Examples:
  tailmox move 104 pve1 --dry-run
  tailmox move 100 104 pve1
  tailmox move --all --from pve1 pve2`,
  async run(flags, args) {
    if (flags.all ? args.length !== 1 : args.length < 2 || flags.from !== undefined) {
      const what =
        flags.from && !flags.all ? "--from needs --all" : "name the guests or --all, and then the host";
      throw new UserError("E_USAGE", what, {
        likely: "the usual form is: tailmox move 100 104 pve1",
        fix: "tailmox move --help",
      });
    }
    assertRoot();
    const guests = flags.all ? "all" : guestNumbers(args.slice(0, -1));
    const request = {
      ...flags,
      guests,
      target: args.at(-1) ?? "",
      overcommit: flags.acceptRisk.includes("memory"),
    } as const;
    return changeHere("tailmox migrate", flags, (place) => move(request, place));
  },
});

async function move(
  request: MoveRequest & { yes: boolean; dryRun: boolean },
  { gate, journal, screen, ask }: CommandContext,
): Promise<Done> {
  const { target } = request;
  const cluster = await readClusterFiles(await ownHost(gate, journal));
  const phase = screen.phase("Guests", "looking at both hosts");
  const { moves, left } = await findMoves(cluster, request);
  phase[left.length > 0 ? "warn" : "ok"](`${moves.length} to move`);
  screen.note(...left.map(({ guest, why }) => `!! ${guest.title} stays: ${why}`));
  const plan = await planMoves(moves, request);
  const guests = moves
    .filter((one) => !plan.later.includes(one))
    .map(({ guest, way }) => ({ guest: guest.id, from: guest.home, way }));
  const staying = [
    ...left,
    ...plan.later.map(({ guest }) => ({ guest, why: "its first copy is under way: tailmox copy" })),
  ].map(({ guest, why }) => ({ guest: guest.id, why }));
  const done = (outcome: string, line: string) => ({
    outcome,
    result: { outcome, target, guests, left: staying },
    lines: ["", line],
  });
  if (
    moves.length > 0 &&
    !(await agreed({ ...plan, command: typedCommand() }, request, { progress: screen, journal, ask }))
  )
    return done("dry run", "Dry run: nothing was changed.");
  await applySteps(cluster.here, plan.steps, screen).catch((error: unknown) => {
    throw gate.passed === 0 ? error : afterChanges(error, "E_GUEST_FAILED");
  });
  const ended =
    guests.length > 0
      ? done("moved", `Moved to ${target}: ${guestWords(guests.map(({ guest }) => guest))}.`)
      : done("nothing to do", "No guest was moved.");
  if (staying.length === 0) return ended;
  // Whoever switches the host off next must not take this for success.
  const failure = new UserError("E_MOVE", `${guestWords(staying.map(({ guest }) => guest))} did not move`, {
    likely: staying.map(({ guest, why }) => `${guest}: ${why}`).join("\n"),
    fix: `tailmox move ${staying[0]?.guest} ${target} --dry-run says more`,
  });
  return { ...ended, failure };
}
