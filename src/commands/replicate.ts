import { resolve } from "node:path";
import { z } from "zod";
import { typedCommand } from "../cli/argv.ts";
import { changeFlags, defineCommand, type Flags, type Given } from "../cli/command.ts";
import { riskFlag } from "../cli/flags.ts";
import { assertRoot, printResult } from "../cli/report-error.ts";
import {
  type CommandContext,
  changeHere,
  type Done,
  DRY_RUN,
  openOwnCluster,
  openOwnClusterReadOnly,
} from "../cli/run.ts";
import type { Cluster } from "../cluster/cluster.ts";
import { resolveGuests, resolveNode } from "../cluster/names.ts";
import { replicateDirectory } from "../directories/commands.ts";
import { mirrorSteps } from "../directories/now.ts";
import { combined, UserError } from "../errors.ts";
import { formatGuests, wrap } from "../format.ts";
import { clock } from "../host/clock.ts";
import { quote } from "../host/ssh.ts";
import { applySteps, type Step } from "../host/step.ts";
import type { Ui } from "../host/ui.ts";
import { DEFAULT_SCHEDULE } from "../pve/replication/jobs.ts";
import { leaveOut } from "../replication/leave-out.ts";
import { readReplicaList } from "../replication/list.ts";
import { listLines } from "../replication/list-lines.ts";
import { findReplicas, syncStep } from "../replication/now.ts";
import {
  type Applied,
  importSeed,
  removeReplicas,
  replicateAutomatically,
  replicateGuests,
} from "../replication/replicate.ts";
import { REPLICATE_RATE, REPLICATE_SCHEDULE, REPLICATE_WINDOW } from "../state/settings/keys.ts";
import { flagFor } from "../state/settings/spelling.ts";

const folder = z
  .string()
  .min(1)
  .transform((path) => resolve(path));

const replicateFlags = {
  all: ["--all", "instead of VMIDs: all guests that are not on NODE"],
  auto: ["--auto", "replicate all present and future guests to another site"],
  now: ["--now", "sync the replicas of the VMIDs now, and wait for the result"],
  only: [
    "--window <HOURS>",
    "run the initial sync only during these hours, such as 23:00-07:00",
    flagFor(REPLICATE_WINDOW),
  ],
  limitMbit: ["--rate <RATE>", "limit the transfer rate, such as 5mbit", flagFor(REPLICATE_RATE)],
  schedule: [
    "--schedule <WHEN>",
    'replication schedule (default: "*/15", every 15 min)',
    flagFor(REPLICATE_SCHEDULE),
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
  leaveOut: ["--leave-out", "let the VMIDs fail over without the data they lack"],
  stop: ["--remove", "stop replicating, and delete the replica"],
  keep: ["--keep", "with --remove: keep the replica on NODE"],
  acceptRisk: riskFlag({
    "no-system-disk":
      "Replicate the other disks of a guest whose system disk is not replicated. It cannot start from them.",
    "thin-kernel":
      "Replicate LVM-thin although a kernel lacks the fix for CVE-2026-46107. All guests in its thin pool can lose data.",
  }),
  ...changeFlags,
} as const satisfies Flags;
type ReplicateFlags = Given<typeof replicateFlags>;

export const replicateCommand = defineCommand({
  name: "replicate",
  summary: "Replicate guests to another node, or list their protection.",
  args: "[VMID... NODE|DIRECTORY]",
  flags: replicateFlags,
  help: `The initial sync runs in the background, and resumes after a network outage or
a reboot. A job then keeps the replica up to date. Both nodes need ZFS, or both
LVM-thin. Replication is not a backup: deletions are replicated as well.

Without arguments, it lists for each guest whether it would start on another
node if its own failed, from which data, and without what.

--now syncs the guests' replicas and mirrored directories, or only those on
NODE, and waits. It asks nothing, and exits with 0 only if all are up to date.

A guest that lacks data at the other site is not protected until you choose
that with --leave-out. The choice does not cover data that you add later. Add
--remove to withdraw it.

DIRECTORY is the path of a bind mount on its node. It is mirrored now, and then
every hour. It also takes --leave-out, or --remove to delete its mirror.

--auto chooses the nodes itself, and skips guests with the Proxmox tag
tailmox-no-replica. To turn it off: tailmox config set replicate-auto off

--rate also limits the later runs, but on ZFS, Proxmox raises a limit below
8 Mbit/s to that value.
More: tailmox help replication

Examples:
  tailmox replicate
  tailmox replicate --auto --rate 20mbit
  tailmox replicate 100 104 pve2
  tailmox replicate --now 100
  tailmox replicate --all pve2 --window 23:00-07:00
  tailmox replicate 104 pve2 --seed-to /mnt/usb
  tailmox replicate --seed-from /mnt/usb
  tailmox replicate --leave-out 103 105
  tailmox replicate --leave-out /mnt/films
  tailmox replicate --remove 104 pve2
      deletes the replica on pve2, unless you add --keep`,
  async run(flags, args) {
    const mode = modeOf(flags, args);
    assertRoot();
    if (mode === "list") await list(flags);
    else return changeHere("tailmox replicate", flags, (context) => change(flags, args, context));
    return 0;
  },
});

/** The flags that each use of the command takes. */
const MODES = {
  fromDisk: ["fromDisk"],
  leaveOut: ["leaveOut", "stop"],
  stop: ["stop", "keep", "all"],
  now: ["now", "all"],
  auto: ["auto", "only", "limitMbit", "schedule"],
  start: ["all", "only", "limitMbit", "schedule", "byDisk"],
} as const;

/** Throws E_USAGE. */
function modeOf(flags: ReplicateFlags, args: readonly string[]): keyof typeof MODES | "list" {
  const given = Object.values(MODES)
    .flat()
    .filter((name) => flags[name] || flags[name] === null);
  if (given.length + args.length === 0) return "list";
  const mode =
    (["fromDisk", "auto", "now", "leaveOut", "stop"] as const).find((name) => flags[name]) ?? "start";
  const word = (name: (typeof given)[number]) => replicateFlags[name][0].split(" ")[0];
  const stray = given.find((name) => !MODES[mode].some((one) => one === name));
  if (stray)
    throw usage(
      mode === "start" ? "--keep needs --remove" : `${word(stray)} cannot be combined with ${word(mode)}`,
    );
  if (args.some((word) => word.startsWith("/"))) {
    if (args.length > 1 || given.some((name) => name !== "leaveOut" && name !== "stop"))
      throw usage("a directory is given alone, or with --leave-out or --remove");
  } else if (mode === "leaveOut") {
    if (args.length === 0) throw usage("--leave-out needs one or more VMIDs");
  } else if (mode === "now") {
    if (flags.all ? args.length > 1 : args.length === 0) throw usage("--now needs either VMIDs or --all");
  } else if (mode !== "start" && mode !== "stop") {
    if (args.length > 0) throw usage(`${word(mode)} takes no VMID or node`);
  } else if (flags.all ? args.length !== 1 : args.length < 2) {
    throw usage("give one or more VMIDs or --all, followed by the node for the replicas");
  }
  if (mode === "start" && flags.limitMbit === null) {
    throw new UserError("E_USAGE", "--rate can remove a limit only together with --auto", {
      likely: "a job that has a limit keeps it until it gets another",
      fix: "leave out --rate for a new job, or give an existing one a high limit, such as --rate 10gbit",
    });
  }
  return mode;
}

function usage(what: string): UserError {
  return new UserError("E_USAGE", what, {
    likely: "the usual form is: tailmox replicate 100 104 pve2",
    fix: "tailmox replicate --help",
  });
}

async function list(flags: ReplicateFlags): Promise<void> {
  const cluster = await openOwnClusterReadOnly({ ...flags, logFile: undefined });
  const result = await readReplicaList(cluster);
  printResult(flags.json, result, listLines(result.guests, clock.now(), result.sites, result.figures));
}

async function change(
  flags: ReplicateFlags,
  args: readonly string[],
  context: CommandContext,
): Promise<Done> {
  const cluster = await openOwnCluster(context);
  if (args[0]?.startsWith("/")) return changeDirectory(cluster, args[0], flags, context);
  if (flags.now) return syncNow(cluster, args, flags, context);
  if (flags.leaveOut) {
    const request = { ...flags, command: typedCommand(), guests: await resolveGuests(cluster.here, args) };
    const applied = await leaveOut(cluster, request, context);
    const { outcome } = applied;
    return { outcome, result: { outcome }, lines: ["", ...closingLines(applied, "")] };
  }
  const { fromDisk: seedFrom, byDisk: seedTo } = flags;
  const target = await resolveNode(cluster.here, args.at(-1) ?? "");
  const guests = flags.all ? "all" : await resolveGuests(cluster.here, args.slice(0, -1));
  const options = { ...flags, command: typedCommand(), guests, target } as const;
  const applied = await (seedFrom
    ? importSeed(cluster, { ...options, seedFrom }, context)
    : flags.auto
      ? replicateAutomatically(cluster, { ...options, window: flags.only }, context)
      : flags.stop
        ? removeReplicas(cluster, options, context)
        : replicateGuests(
            cluster,
            {
              ...options,
              window: flags.only ?? undefined,
              limitMbit: flags.limitMbit ?? undefined,
              schedule: flags.schedule === null ? DEFAULT_SCHEDULE : flags.schedule,
              seedTo,
              mayLackSystemDisk: flags.acceptRisk.includes("no-system-disk"),
              mayRiskKernel: flags.acceptRisk.includes("thin-kernel"),
            },
            context,
          ));
  const { outcome, details, unprotected = [] } = applied;
  const warning = `!! Until you apply the fixes above, ${formatGuests(unprotected)} cannot start on ${target}.`;
  const lines = [
    ...closingLines(applied, target, seedTo),
    ...(unprotected.length > 0 ? wrap(warning, "", "   ") : []),
  ];
  return { outcome, result: { outcome, ...details }, lines: ["", ...lines] };
}

/** It asks nothing, because the schedule would do the same. A sync that fails does not keep the others from running. */
async function syncNow(
  cluster: Cluster,
  args: readonly string[],
  flags: ReplicateFlags,
  ui: Ui,
): Promise<Done> {
  const last = await resolveNode(cluster.here, args.at(-1) ?? "");
  const hasTarget = flags.all
    ? args.length > 0
    : args.length > 1 && (await cluster.config()).members.has(last);
  const guests = flags.all ? "all" : await resolveGuests(cluster.here, hasTarget ? args.slice(0, -1) : args);
  const replicas = await findReplicas(cluster, { guests, target: hasTarget ? last : undefined });
  const steps = [...replicas.map((one) => syncStep(cluster, one)), ...(await mirrorSteps(cluster, replicas))];
  if (flags.dryRun) {
    ui.progress.plan({ title: "Plan", steps, losses: [] });
    return { outcome: "dry run", result: { outcome: "dry run" }, lines: ["", DRY_RUN] };
  }
  const errors: UserError[] = [];
  const tolerant = (step: Step): Step => ({
    ...step,
    do: (host, onProgress) =>
      step.do(host, onProgress).catch((error: unknown) => {
        if (!(error instanceof UserError) || error.code === "E_INTERRUPTED") throw error;
        errors.push(error);
        return { warning: "failed" };
      }),
  });
  await applySteps(cluster.here, steps.map(tolerant), ui.progress);
  const [first, ...more] = errors;
  const outcome = first ? "failed" : "synced";
  return { outcome, result: { outcome }, lines: [], failure: first && combined(first, ...more) };
}

async function changeDirectory(cluster: Cluster, path: string, flags: ReplicateFlags, ui: Ui): Promise<Done> {
  const action = flags.leaveOut === flags.stop ? "mirror" : flags.stop ? "remove" : "leave out";
  const outcome = await replicateDirectory(cluster, path, action, { ...flags, command: typedCommand() }, ui);
  return { outcome, result: { outcome }, lines: ["", ...closingLines({ outcome, warnings: [] }, "")] };
}

function closingLines({ outcome, warnings, unprotected }: Applied, target: string, seedTo = ""): string[] {
  switch (outcome) {
    case "nothing to do":
      return [
        ...warnings.flatMap((line) => wrap(line, "", "   ")),
        unprotected?.length ? "There is nothing more to replicate." : "Nothing to do.",
      ];
    case "dry run":
      return [DRY_RUN];
    case "queued":
      return [
        "The initial sync continues in the background, so you can log out.",
        "To see its progress: tailmox replicate",
      ];
    case "automatic":
      return [
        "Automatic replication is on. Its initial syncs run in the background.",
        "To see their progress: tailmox replicate",
      ];
    case "written":
      return [
        `Unmount the disk, and take it to ${target}.`,
        `Mount it there, and run: tailmox replicate --seed-from ${quote(seedTo)}`,
      ];
    default:
      return ["To list the replicas: tailmox replicate"];
  }
}
