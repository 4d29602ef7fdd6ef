import { z } from "zod";
import { typedCommand } from "../cli/argv.ts";
import { changeFlags, defineCommand, type Flags, type Given } from "../cli/command.ts";
import { riskFlag, withSnapshotsFlag } from "../cli/flags.ts";
import { assertRoot, envelope, printResult } from "../cli/report-error.ts";
import {
  type CommandContext,
  changeHere,
  type Done,
  DRY_RUN,
  openOwnCluster,
  openOwnClusterReadOnly,
} from "../cli/run.ts";
import type { Cluster } from "../cluster/cluster.ts";
import { resolveGuest } from "../cluster/names.ts";
import { formatHistories, historyJson, readHistories } from "../directories/points.ts";
import { UserError } from "../errors.ts";
import { formatMounted } from "../failover/report.ts";
import { wrap } from "../format.ts";
import { plain } from "../host/log.ts";
import { quote } from "../host/ssh.ts";
import { cleanPath } from "../placement/directories.ts";
import { formatGuestsWithPoints, formatPoints, listUnsuited, pointJson } from "../restore/list.ts";
import { readPointList } from "../restore/read-list.ts";
import { type RestoreResult, restore } from "../restore/restore.ts";
import { readOpenSwitches } from "../state/records/switches.ts";
import { NO_SCHEDULE, RESTORE_POINTS } from "../state/settings/keys.ts";
import { readSettings } from "../state/settings/settings.ts";

const restoreFlags = {
  list: ["--list", "list the guest's restore points"],
  as: [
    "--as <NEWID>",
    "start the point as a second guest without a network, or bring a deleted guest back under this VMID",
    z
      .string()
      .regex(/^[1-9]\d{2,8}$/, "expected a VMID from 100 on")
      .optional(),
  ],
  mount: ["--mount", "show the point's files read-only"],
  unmount: ["--unmount", "unmount all of the guest's points"],
  delete: ["--delete", "delete the point permanently"],
  keepFiles: [
    "--keep-files <DIR>",
    "with --delete: first archive the changed files of saved data in this directory, on the node that has the data",
    z
      .string()
      .regex(/^\/[^\p{C}]*$/u, "expected an absolute path")
      .optional(),
  ],
  withSnapshots: withSnapshotsFlag,
  acceptRisks: riskFlag({
    "missing-data": "restore although the point lacks one of the guest's disks",
    "discard-present": "delete the present state instead of saving it, so that the point fits",
    "whole-disk": "let --delete destroy whole disks, such as those of a deleted guest",
  }),
  ...changeFlags,
} as const satisfies Flags;
type RestoreFlags = Given<typeof restoreFlags>;

export const restoreCommand = defineCommand({
  name: "restore",
  summary: "Take a guest back to an earlier point, or undelete it.",
  args: "[VMID|DIRECTORY] [POINT...]",
  flags: restoreFlags,
  help: `A restore point is a snapshot, a replica, saved data, a backup, or the replica
of a deleted guest. POINT is its name in the list, or a time in this node's time
zone, such as yesterday, 14:05, monday 2pm, 3 hours ago or 2026-12-28 03:00. A
time means the newest point that is not later, and a day means its end.

The present state and the later points are saved, so a second restore reverses
the first. If a restore is interrupted, run it again.

--mount and --unmount ask for no confirmation. The node's kernel reads the
guest's file systems, so mount only those of a guest that you trust.

A guest's bind mounts stay as they are in a restore. To get files back from one,
mount a point of its guest, or of the DIRECTORY, which is its path on the node.

Without arguments, it lists the guests that have restore points.
More: tailmox help restore

Examples:
  tailmox restore 100 --list
  tailmox restore 100 before-update
  tailmox restore 100 yesterday --as 900
  tailmox restore 100 yesterday --mount
  tailmox restore /mnt/photos yesterday --mount
  tailmox restore 100 scheduled --delete
      deletes all of its scheduled points
  tailmox restore 100 saved-1231-061259 --delete --keep-files /root
      archives the changed files of saved data, and then deletes it
  tailmox restore 104
      brings the deleted guest 104 back
  tailmox config set restore-points keep-daily=7,keep-weekly=4
      takes a restore point of every guest each day`,
  async run(flags, args) {
    assertUsage(flags, args);
    assertRoot();
    const reader = await openOwnClusterReadOnly({ ...flags, logFile: undefined });
    const [word, ...rest] = args;
    // A time may have several words, and needs no quotes.
    const point = rest.length > 0 ? rest.join(" ") : undefined;
    const guest = word?.startsWith("/") ? cleanPath(word) : word && (await findVmid(reader, word));
    const action = (["mount", "unmount", "delete"] as const).find((one) => flags[one]);
    const isBare = point === undefined && action === undefined && flags.as === undefined;
    if (guest?.startsWith("/") && (flags.list || isBare)) return listDirectory(reader, guest, flags.json);
    if (guest === undefined || flags.list || (isBare && (await hasNothingToResume(reader, guest))))
      return list(reader, guest, flags.json);
    const work = async (context: CommandContext) => {
      const cluster = await openOwnCluster(context);
      const options = { ...flags, guest, point, action, command: typedCommand() };
      return done(await restore(cluster, options, context));
    };
    return changeHere("tailmox restore", flags, work, { task: action ? undefined : ["restore", guest] });
  },
});

function assertUsage(flags: RestoreFlags, args: readonly string[]): void {
  const modes = [flags.list, flags.as, flags.mount, flags.unmount, flags.delete].filter(Boolean);
  const rules = [
    [modes.length > 1, "give only one of --list, --as, --mount, --unmount and --delete"],
    [modes.length > 0 && !flags.list && args.length === 0, "name the guest"],
    [(flags.list || flags.unmount) && args.length > 1, "--list and --unmount take no restore point"],
    [
      args[0]?.startsWith("/") && (flags.as || flags.delete || (args.length > 1 && !flags.mount)),
      "a point of a directory can only be mounted, so add --mount",
    ],
    [flags.delete && args.length < 2, "name the restore point to delete"],
    [flags.acceptRisks.includes("whole-disk") && !flags.delete, "--accept-risk whole-disk needs --delete"],
    [flags.keepFiles !== undefined && !flags.delete, "--keep-files needs --delete"],
    [
      flags.withSnapshots && !flags.delete && !flags.acceptRisks.includes("discard-present"),
      "--with-snapshots needs --delete or --accept-risk discard-present",
    ],
    [
      flags.acceptRisks.includes("discard-present") && (modes.length > 0 || args.length < 2),
      "--accept-risk discard-present is only for taking a guest back to a point",
    ],
  ] as const;
  const broken = rules.find(([isBroken]) => isBroken);
  if (!broken) return;
  throw new UserError("E_USAGE", broken[1], {
    likely: "the usual form is: tailmox restore 100 before-update",
    fix: "tailmox restore --help",
  });
}

async function findVmid({ here }: Cluster, word: string): Promise<string> {
  const id = await resolveGuest(here, word);
  if (/^[1-9]\d{2,8}$/.test(id)) return id;
  throw new UserError("E_COPY_GUEST", `there is no guest "${word}"`, {
    likely: "a typo, or the name of a deleted guest, which is found only by its VMID",
    fix: "tailmox restore lists the guests",
  });
}

/** A VMID alone lists the points of an existing guest, and brings a deleted one back. */
async function hasNothingToResume(cluster: Cluster, guest: string): Promise<boolean> {
  const config = await cluster.config();
  const isResumed = (await readOpenSwitches(config)).some(
    (one) => one.kind !== "undo" && one.of === guest && one.stage !== "planned",
  );
  return config.homes.has(guest) && !isResumed;
}

async function list(cluster: Cluster, guest: string | undefined, json: boolean): Promise<number> {
  const [{ found, costs }, settings, histories] = await Promise.all([
    // The table of all guests shows no sizes.
    readPointList(cluster, guest, json || guest !== undefined),
    readSettings(cluster.here),
    guest === undefined ? [] : readHistories(cluster, guest),
  ]);
  const stored = settings.texts.get(RESTORE_POINTS.key);
  const schedule = stored === undefined || stored === NO_SCHEDULE ? undefined : plain(stored);
  const result = {
    points: found.points.map((one) => pointJson(one, costs)),
    directories: histories.map(historyJson),
    scheduledSpace: costs.scheduled,
    unsuited: listUnsuited(found),
    unknown: [...found.unknown].map(([name, why]) => ({ name, why })),
  };
  const lines =
    guest === undefined ? formatGuestsWithPoints(found, schedule) : formatPoints(found, guest, costs);
  console.log(json ? envelope({ ok: true, result }) : [...lines, ...formatHistories(histories)].join("\n"));
  return 0;
}

async function listDirectory(cluster: Cluster, path: string, json: boolean): Promise<number> {
  const histories = await readHistories(cluster, path);
  const lines =
    histories.length > 0 ? formatHistories(histories).slice(1) : [`${plain(path)} has no mirror.`];
  printResult(json, { directories: histories.map(historyJson) }, lines);
  return 0;
}

function done(result: RestoreResult): Done {
  const { outcome, guest, node, tool, hasNotStarted } = result;
  const failure = hasNotStarted
    ? new UserError("E_GUEST_FAILED", `guest ${guest} was restored, but did not start`, {
        likely: "its configuration of that time needs something that the node no longer has",
        fix: `correct the cause, then on ${node}: ${tool} start ${guest}. Or reverse the restore as shown above`,
      })
    : undefined;
  return { outcome, result, lines: ["", ...closing(result)], failure };
}

function closing({
  outcome,
  guest,
  point,
  node,
  tool,
  saved,
  volumes = [],
  directories = [],
  archives = [],
}: RestoreResult): string[] {
  const text = (sentence: string) => wrap(sentence, "", "");
  switch (outcome) {
    case "dry run":
      return [DRY_RUN];
    case "nothing to do":
      return [`No restore point of ${guest.startsWith("/") ? "" : "guest "}${plain(guest)} is mounted.`];
    case "restored":
      return [
        `Guest ${guest} is back at ${point}.`,
        ...(saved === undefined
          ? []
          : [
              `To reverse this:     tailmox restore ${guest} ${saved}`,
              `Once you are sure:   tailmox restore ${guest} ${saved} --delete`,
            ]),
      ];
    case "undeleted":
      return [
        ...text(
          `Guest ${guest} is back on ${node}. Proxmox deleted its firewall rules, permissions, HA entry and jobs with it, so set those up again.`,
        ),
        `To start it, on ${node}: ${tool} start ${guest}`,
        `To replicate it again: tailmox replicate ${guest} NODE`,
      ];
    case "started":
      return [
        `Guest ${guest} runs on ${node}, without a network. Its console is in the web interface.`,
        `To delete it, on ${node}: ${tool} stop ${guest}; ${tool} destroy ${guest}`,
      ];
    case "mounted":
      return [
        ...(volumes.length > 0 ? formatMounted(volumes, { guest, point }, false).map(plain) : []),
        ...directories
          .flatMap((one) => [`The files of ${one.path} are on ${one.node}, in:`, `  ${one.folder}`])
          .map(plain),
        "",
        `Copy the files that you need. Then: tailmox restore ${quote(guest)} --unmount`,
      ];
    case "unmounted":
      return ["Nothing is mounted any more."];
    case "deleted":
      return [
        point === undefined ? "Those points are deleted." : `${point} is deleted.`,
        ...archives.map(({ node, path }) => `Its files are kept on ${node}, in ${plain(path)}`),
        ...(archives.length > 0
          ? ["To unpack one: tar -xf ARCHIVE -C DIRECTORY. No other node has a copy."]
          : []),
      ];
  }
}
