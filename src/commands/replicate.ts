import { resolve } from "node:path";
import { z } from "zod";
import { changeFlags, defineCommand, type Flags, type Given } from "../cli/command.ts";
import { envelope } from "../cli/report-error.ts";
import { assertRoot, type CommandContext, changeHere, type Done, readOnlyJournal } from "../cli/run.ts";
import { UserError } from "../errors.ts";
import { listCopies, listLines } from "../guests/replication/list.ts";
import { findCopies, foundLines, planCopies } from "../guests/replication/plan.ts";
import { planStop } from "../guests/replication/remove.ts";
import { planByDisk, planFromDisk } from "../guests/replication/seed.ts";
import { serve } from "../guests/replication/service.ts";
import { serviceJournal } from "../guests/replication/unit.ts";
import { clock } from "../host/clock.ts";
import { closedGate, openGate } from "../host/host.ts";
import { ownHost } from "../host/local.ts";
import { noJournal, plain } from "../host/log.ts";
import { quote } from "../host/ssh.ts";
import { applySteps, type Plan } from "../host/step.ts";
import { agreed } from "../host/ui.ts";
import type { ClusterConfig } from "../pve/nodes.ts";
import { readClusterConfig } from "../pve/nodes.ts";
import { longestPauseMs } from "../pve/replication/state.ts";
import { timeWindow } from "../pve/state/initial-syncs.ts";
import { rateFlag } from "../pve/uplinks.ts";

/** Only what Proxmox takes for sure: it is asked days later, when nobody watches. */
const SCHEDULE =
  /^(?:(?:(?:mon|tue|wed|thu|fri|sat|sun)(?:,|\.\.| ))+(?<= ))?(?:[\d*][\d*,./]*:)?[\d*][\d*,./]*$/;

const schedule = z
  .string()
  .refine(
    (text) => SCHEDULE.test(text) && longestPauseMs(text) !== undefined,
    'expected a schedule such as "*/15", "2:30" or "mon..fri 8..17:00"',
  );

const folder = z
  .string()
  .min(1)
  .transform((path) => resolve(path));

const copyFlags = {
  all: ["--all", "instead of VMIDs: all guests that are not on NODE"],
  only: [
    "--window <HOURS>",
    "run the initial sync only during these hours, such as 23:00-07:00",
    timeWindow.optional(),
  ],
  limitMbit: ["--rate <RATE>", "limit the transfer rate, such as 5mbit", rateFlag.optional()],
  schedule: [
    "--schedule <WHEN>",
    'replication schedule (default: "*/15", every 15 min)',
    schedule.optional(),
  ],
  byDisk: [
    "--seed-to <DIR>",
    "write the initial sync to the removable disk mounted at DIR",
    folder.optional(),
  ],
  fromDisk: [
    "--seed-from <DIR>",
    "on the target node: import the seed disk mounted at DIR",
    folder.optional(),
  ],
  stop: ["--remove", "stop replicating, and delete the replica"],
  keep: ["--keep", "with --remove: keep the replica on NODE"],
  service: ["--service", ""],
  ...changeFlags,
} as const satisfies Flags;
type CopyFlags = Given<typeof copyFlags>;

export const replicateCommand = defineCommand({
  name: "replicate",
  summary: "Replicate guests to another node, or list the replicas.",
  args: "[VMID... NODE]",
  flags: copyFlags,
  help: `The initial sync runs in the background, and resumes after a network outage or
a reboot. Proxmox's storage replication then keeps the replica up to date. Both
nodes need ZFS. Replication is not a backup: deletions are replicated as well.

--rate also limits the later runs, but Proxmox raises a limit below 8 Mbit/s to
that value. More: tailmox help replication

Examples:
  tailmox replicate
  tailmox replicate 100 104 pve2
  tailmox replicate --all pve2 --window 23:00-07:00
  tailmox replicate 104 pve2 --seed-to /mnt/usb
  tailmox replicate --seed-from /mnt/usb
  tailmox replicate --remove 104 pve2
      deletes the replica on pve2, unless you add --keep`,
  async run(flags, args) {
    const mode = modeOf(flags, args);
    assertRoot();
    if (mode === "service") await serve(await ownHost(openGate(serviceJournal), noJournal));
    else if (mode === "list") await list(flags);
    else return changeHere("tailmox replicate", flags, (place) => changeCopies(flags, args, place));
    return 0;
  },
});

/** The flags that each use of the command takes. */
const MODES = {
  service: ["service"],
  fromDisk: ["fromDisk"],
  stop: ["stop", "keep", "all"],
  start: ["all", "only", "limitMbit", "schedule", "byDisk"],
} as const;

/** Throws E_USAGE. */
function modeOf(flags: CopyFlags, args: readonly string[]): keyof typeof MODES | "list" {
  const given = Object.values(MODES)
    .flat()
    .filter((name) => flags[name]);
  if (given.length + args.length === 0) return "list";
  const mode = (["service", "fromDisk", "stop"] as const).find((name) => flags[name]) ?? "start";
  const word = (name: (typeof given)[number]) => copyFlags[name][0].split(" ")[0];
  const stray = given.find((name) => !MODES[mode].some((one) => one === name));
  if (stray)
    throw usage(
      mode === "start" ? "--keep needs --remove" : `${word(stray)} cannot be combined with ${word(mode)}`,
    );
  if (mode === "service" || mode === "fromDisk") {
    if (args.length > 0) throw usage(`${word(mode)} takes no VMID or node`);
  } else if (flags.all ? args.length !== 1 : args.length < 2) {
    throw usage("give one or more VMIDs or --all, followed by the node for the replicas");
  }
  return mode;
}

function usage(what: string): UserError {
  return new UserError("E_USAGE", what, {
    likely: "the usual form is: tailmox replicate 100 104 pve2",
    fix: "tailmox replicate --help",
  });
}

/** "100,101 104" names three. */
export function guestNumbers(words: readonly string[]): string[] {
  return words.flatMap((word) => word.split(",").filter(Boolean));
}

export function typedCommand(): string {
  return process.argv.slice(2).map(quote).join(" ");
}

async function list(flags: CopyFlags): Promise<void> {
  const here = await ownHost(closedGate, readOnlyJournal({ ...flags, logFile: undefined }));
  const guests = await listCopies(await readClusterConfig(here));
  console.log(
    flags.json
      ? envelope({ ok: true, result: { guests } })
      : plain(listLines(guests, clock.now()).join("\n")),
  );
}

async function changeCopies(flags: CopyFlags, args: readonly string[], place: CommandContext): Promise<Done> {
  const { screen, journal, ask, gate } = place;
  const cluster = await readClusterConfig(await ownHost(gate, journal));
  const { plan, outcome, closing, result } = await intend(cluster, flags, args, place);
  const done = (outcome: string, ...lines: string[]) => ({
    outcome,
    result: { outcome, ...result },
    lines: ["", ...lines],
  });
  if (plan.steps.length === 0) return done("nothing to do", ...plan.losses, "Nothing to do.");
  const command = typedCommand();
  if (!(await agreed({ ...plan, command }, flags, { progress: screen, journal, ask })))
    return done("dry run", "Dry run: nothing was changed.");
  await applySteps(cluster.here, plan.steps, screen);
  return done(outcome, ...closing);
}

/** A plan, and what to say when it is done. */
interface Intent {
  readonly plan: Plan;
  readonly outcome: string;
  readonly closing: readonly string[];
  readonly result?: object;
}

async function intend(
  cluster: ClusterConfig,
  flags: CopyFlags,
  args: readonly string[],
  { screen }: CommandContext,
): Promise<Intent> {
  const { here, homes } = cluster;
  const goesOn = [
    "The initial sync continues in the background, so you can log out.",
    "To see its progress: tailmox replicate",
  ];
  if (flags.fromDisk)
    return { plan: await planFromDisk(cluster, flags.fromDisk), outcome: "queued", closing: goesOn };
  const target = args.at(-1) ?? "";
  const guests = flags.all ? "all" : guestNumbers(args.slice(0, -1));
  if (flags.stop) {
    return {
      plan: await planStop(cluster, guests, target, flags.keep),
      outcome: "stopped",
      closing: ["To list the replicas: tailmox replicate"],
    };
  }
  const request = { ...flags, guests, target } as const;
  // A disk takes the guests of the host that it is plugged into.
  const among =
    flags.all && flags.byDisk ? new Map([...homes].filter(([, home]) => home === here.name)) : homes;
  const phase = screen.phase("Guests", "checking their disks on both nodes");
  const found = await findCopies({ ...cluster, homes: among }, request);
  phase[found.skipped.length > 0 ? "warn" : "ok"](`${found.planned.length} to replicate`);
  screen.note(...foundLines(found));
  const result = {
    target,
    guests: found.planned.map(({ copy: { guest, leftBytes, mbit } }) => ({ guest, bytes: leftBytes, mbit })),
    copied: found.whole.map(({ guest }) => guest.id),
    skipped: found.skipped,
  };
  if (flags.byDisk) {
    const closing = [
      `Unmount the disk, and take it to ${target}.`,
      `Mount it there, and run: tailmox replicate --seed-from ${quote(flags.byDisk)}`,
    ];
    return {
      plan: await planByDisk(cluster, found, request, flags.byDisk),
      outcome: "written",
      closing,
      result,
    };
  }
  const plan = await planCopies(found, request);
  if (found.planned.length === 0)
    return { plan, outcome: "changed", closing: ["To list the replicas: tailmox replicate"], result };
  return { plan, outcome: "queued", closing: goesOn, result };
}
