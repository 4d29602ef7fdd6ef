import { z } from "zod";
import { formatAgo } from "../ages.ts";
import { typedCommand } from "../cli/argv.ts";
import { changeFlags, defineCommand, type Flags, type Given } from "../cli/command.ts";
import { bridgePairs, duration, riskFlag, withSnapshotsFlag } from "../cli/flags.ts";
import { assertRoot, envelope } from "../cli/report-error.ts";
import {
  type CommandContext,
  changeHere,
  type Done,
  openOwnCluster,
  openOwnClusterReadOnly,
} from "../cli/run.ts";
import type { Cluster } from "../cluster/cluster.ts";
import { listLeftOut } from "../cluster/guests/left-out.ts";
import { resolveGuest, resolveGuests, resolveNode } from "../cluster/names.ts";
import { findNodeOrSite } from "../cluster/sites/arguments.ts";
import { UserError } from "../errors.ts";
import { type FailoverResult, failOver } from "../failover/failover.ts";
import { listedFailover, listedTest } from "../failover/listing.ts";
import {
  type FailoverOverview,
  failbackCommands,
  formatFailovers,
  formatMounted,
  formatWholeDisks,
  readFailoverOverview,
} from "../failover/report.ts";
import { BOOT_MS, type TestOptions, testFailovers } from "../failover/test-failover/test-failover.ts";
import { forgetAdjustments } from "../failover/unreplicated/forget.ts";
import {
  ALL_SAVED,
  deleteAllSavedData,
  deleteSavedData,
  type SavedDataOptions,
  showSavedData,
} from "../failover/unreplicated/saved-data.ts";
import { formatGuests, wrap } from "../format.ts";
import { clock } from "../host/clock.ts";
import { plain } from "../host/log.ts";
import { usableState } from "../host/state-file.ts";
import type { Ui } from "../host/ui.ts";
import { readFailovers, readTestFailovers } from "../state/records/failover-file.ts";
import { nameOf, pointNameOf } from "../state/records/failovers.ts";
import { readHolds } from "../state/records/holds.ts";
import { formatTestFailover, TESTS_STATE } from "../state/records/scheduled-tests.ts";

const failoverFlags = {
  all: ["--all", "include guests that were off"],
  from: [
    "--from <POINT>",
    "start the guests from an older restore point, given by its name or its time",
    z.string().min(1).optional(),
  ],
  bridgeMap: [
    "--map-bridge <OLD=NEW...>",
    "use the bridge NEW on a node that lacks OLD, or instead of isolating a card",
    bridgePairs,
  ],
  changeHardware: [
    "--change-hardware",
    "start guests with fewer CPUs, another CPU type or machine version, or without a network card, if the node requires it",
  ],
  restoreTo: [
    "--restore-to <STORAGE>",
    "the storage for guests that are restored from a backup (default: one that the guest uses)",
    z
      .string()
      .regex(/^\w[\w.-]*$/, "expected the ID of a storage, such as local-lvm")
      .optional(),
  ],
  acceptRisks: riskFlag({
    alone: {
      name: "node-is-off",
      help: "you have confirmed that NODE is powered off. If it is still running, its guests can run on two nodes at once",
    },
    alive:
      "fail over although NODE still responds, and without waiting until the tailnet lists it as offline",
    "second-start":
      "take a guest that must never run twice, such as one on shared storage, from the primary site. You keep NODE from booting until it can reach this node",
    memory: "start guests although the target node has too little free memory",
    "disk-space":
      "restore a backup although its disks would not fit if they were full. A storage that runs full can damage every guest on it",
    "missing-data":
      "start guests without a disk, bind mount, hookscript or snippet that the new node lacks, or without a hookscript that refuses the start. Their services may then write to an empty mount point",
    "whole-disk": "let --delete also destroy whole disks, which may exist nowhere else",
  }),
  test: ["--test", "test failover: boot isolated clones of the replicas or backups, then delete them"],
  bootTimeout: [
    "--boot-timeout <TIME>",
    "with --test: how long a guest may take to boot (default: 3m)",
    duration("1s", "1h").optional(),
  ],
  skipHookscripts: [
    "--skip-hookscripts",
    "with --test: run no hookscript, even if test-failover-hookscripts is on",
  ],
  unreplicated: [
    "--unreplicated <ID>",
    "mount and list the saved unreplicated changes of a guest (ID is the guest, or a name from the list)",
    z.string().min(1).optional(),
  ],
  delete: [
    "--delete",
    "with --unreplicated: delete the changes permanently. The ID all means all saved data",
  ],
  withSnapshots: withSnapshotsFlag,
  keepSettings: [
    "--keep-settings <VMID>",
    "keep a guest as it is now, instead of restoring what its failover left out",
    z.string().min(1).optional(),
  ],
  ...changeFlags,
} as const satisfies Flags;
type FailoverFlags = Given<typeof failoverFlags>;

export const failoverCommand = defineCommand({
  name: "failover",
  summary: "Start the guests of a failed node or site from replicas or backups.",
  args: "[NODE|SITE] [VMID...]",
  flags: failoverFlags,
  help: `Run this on one of the remaining nodes; NODE is the failed node. It starts the
guests that were running or have "Start at boot" set, or those that you name.
If the remaining nodes have no quorum, it lowers the expected votes first.

With a SITE, one plan covers all of its nodes that are offline, and their guests
start at other sites. tailmox status lists the sites.

The guests start without the changes made since their last sync. When NODE
returns, tailmox saves those unreplicated changes before replication can
overwrite them. To fail back, use tailmox failback.

If NODE is online but its pool has failed, name the guests. tailmox powers them
off there, and starts them from their replicas.

A guest without a replica is restored from its newest backup. A router that
starts without quorum is left out unless you name it.

A guest starts without what the new node lacks, such as a USB device. The plan
names each such change, and the failback restores the original settings.

Without arguments, it lists failovers in progress, saved changes, settings that
are still left out, and held volumes.
More: tailmox help failover, tailmox help failover-cases, tailmox help backups

Examples:
  tailmox failover pve1 --test
  tailmox failover pve1
  tailmox failover home
  tailmox failover pve1 104 --accept-risk node-is-off
      two nodes without a QDevice, and you know that pve1 is powered off
  tailmox failover pve1 104 --from yesterday
      the replica has the same damage as the guest
  tailmox failover pve1 --map-bridge vmbr1=vmbr0
  tailmox failover --unreplicated 104
  tailmox failover --unreplicated 104 --delete
      permanently deletes the saved changes of guest 104
  tailmox failover --unreplicated all --delete
      permanently deletes all saved data, also of restores and deleted guests`,
  async run(flags, args) {
    assertUsage(flags, args);
    assertRoot();
    if (args.length === 0 && flags.unreplicated === undefined && flags.keepSettings === undefined)
      await list(flags);
    else {
      const task =
        args.length > 0 ? ([flags.test ? "test-failover" : "failover", args[0]] as const) : undefined;
      return changeHere("tailmox failover", flags, (context) => act(flags, args, context), { task });
    }
    return 0;
  },
});

function assertUsage(flags: FailoverFlags, args: readonly string[]): void {
  const rules = [
    [flags.delete && !flags.unreplicated, "--delete needs --unreplicated"],
    [flags.acceptRisks.includes("whole-disk") && !flags.delete, "--accept-risk whole-disk needs --delete"],
    [flags.withSnapshots && !flags.delete, "--with-snapshots needs --delete"],
    [flags.bootTimeout && !flags.test, "--boot-timeout needs --test"],
    [flags.skipHookscripts && !flags.test, "--skip-hookscripts needs --test"],
    [
      flags.unreplicated && (args.length > 0 || flags.all || flags.test),
      "--unreplicated takes one ID, and cannot be combined with a node, --all or --test",
    ],
    [
      args.length === 0 &&
        (flags.all ||
          flags.test ||
          flags.changeHardware ||
          flags.from !== undefined ||
          flags.restoreTo !== undefined ||
          flags.bridgeMap.size > 0 ||
          flags.acceptRisks.some((risk) => risk !== "whole-disk")),
      "name the failed node or site",
    ],
    [
      flags.keepSettings && (args.length > 0 || flags.unreplicated),
      "--keep-settings takes one VMID, and cannot be combined with a node or --unreplicated",
    ],
    [flags.all && args.length > 1, "give VMIDs or --all, not both"],
  ] as const;
  const broken = rules.find(([isBroken]) => isBroken);
  if (!broken) return;
  throw new UserError("E_USAGE", broken[1], {
    likely: "the usual form is: tailmox failover pve1",
    fix: "tailmox failover --help",
  });
}

async function list(flags: FailoverFlags): Promise<void> {
  const cluster = await openOwnClusterReadOnly({ ...flags, logFile: undefined });
  const [overview, reports] = await Promise.all([
    readFailoverOverview(cluster),
    readTestFailovers(cluster.here),
  ]);
  const holds = await readHolds(cluster.here);
  const tests = reports.flatMap((one) =>
    wrap(
      `Test failover of ${one.node}, ${formatAgo(one.atMs, clock.now())}: ${formatTestFailover(one)}.`,
      "",
      "  ",
    ),
  );
  const scheduledTests =
    usableState(TESTS_STATE, await cluster.here.text(TESTS_STATE.path))?.testResults ?? [];
  for (const { guest, atMs, outcome, message } of scheduledTests)
    tests.push(
      ...wrap(
        `Scheduled test of guest ${guest}, ${formatAgo(atMs, clock.now())}, ${outcome}: ${message}`,
        "",
        "  ",
      ),
    );
  const leftOut = listLeftOut(overview.adjustments, overview.guests);
  const result = {
    failovers: overview.failovers.map(listedFailover),
    testFailovers: reports.map(listedTest),
    scheduledTests,
    holds,
    leftOut,
  };
  console.log(
    flags.json ? envelope({ ok: true, result }) : [...formatFailovers(overview, holds), ...tests].join("\n"),
  );
}

const DRY_RUN: Done = {
  outcome: "dry run",
  result: { outcome: "dry run" },
  lines: ["", "Dry run: nothing was changed."],
};

async function act(
  flags: FailoverFlags,
  [node = "", ...named]: readonly string[],
  context: CommandContext,
): Promise<Done> {
  const cluster = await openOwnCluster(context);
  const { here } = cluster;
  const [name, guests] = await Promise.all([resolveNode(here, node), resolveGuests(here, named)]);
  const options = { ...flags, node: name, guests, command: typedCommand() };
  if (flags.keepSettings !== undefined) {
    const id = await resolveGuest(here, flags.keepSettings);
    const isForgotten = await forgetAdjustments(cluster, { ...options, id }, context);
    return isForgotten ? { outcome: "forgotten", result: { outcome: "forgotten" }, lines: [] } : DRY_RUN;
  }
  if (flags.unreplicated !== undefined) {
    const isRecord = (await readFailovers(here)).some((one) => nameOf(one) === flags.unreplicated);
    const id = isRecord ? flags.unreplicated : await resolveGuest(here, flags.unreplicated);
    // A guest that has this name goes first, so that a command for it never deletes the data of the others.
    if (id === ALL_SAVED) return runDeleteAll(cluster, options, context);
    return (flags.delete ? runDelete : runShow)(cluster, { ...options, id }, context);
  }
  if (flags.test) return runTest(cluster, { ...options, waitMs: flags.bootTimeout ?? BOOT_MS }, context);
  const result = await failOver(cluster, options, context);
  if (result.outcome === "dry run") return { ...DRY_RUN, result };
  const fix =
    "follow the advice in parentheses, then run this command again. " +
    "tailmox help failover-cases explains each reason, and what to do about a guest without a replica";
  return {
    outcome: result.outcome,
    result,
    lines: ["", ...closing(result, await readFailoverOverview(cluster))],
    failure: notRunning(result.left, fix),
  };
}

function closing(
  { outcome, node, nodes, survivesReboot, guests, diskless }: FailoverResult,
  overview: FailoverOverview,
): string[] {
  if (outcome === "nothing to do") return ["No guest was failed over."];
  return [
    (diskless
      ? "Repair or replace the pool, as tailmox help failures describes. Replication to it then resumes by itself. "
      : `When ${nodes ? "site " : ""}${node} returns, tailmox saves the guests' unreplicated changes. `) +
      "Until then, do not enable or delete their replication jobs.",
    ...(survivesReboot === false
      ? ["If this node reboots, it loses quorum. In that case, run this command again."]
      : []),
    "To see the state of the failover: tailmox failover",
    ...failbackCommands(
      overview,
      guests.map(({ guest }) => guest),
    ).map((command) => `To fail back later: ${command}`),
  ].flatMap((line) => wrap(line, "", ""));
}

function notRunning(left: FailoverResult["left"], fix: string): UserError | undefined {
  if (left.length === 0) return undefined;
  return new UserError("E_GUEST_FAILED", `${formatGuests(left.map(({ guest }) => guest))} did not start`, {
    likely: left.map(({ guest, why }) => `${guest}: ${why}`).join("\n"),
    fix,
  });
}

export async function runTest(cluster: Cluster, options: TestOptions, ui: Ui): Promise<Done> {
  const { site, nodes } = await findNodeOrSite(await cluster.config(), options.node);
  const reports = await testFailovers(cluster, { ...options, node: site ?? options.node }, nodes, ui);
  if (!reports?.[0]) return DRY_RUN;
  const report = {
    ...reports[0],
    ...(site !== undefined && { node: site }),
    guests: reports.flatMap(({ guests }) => guests),
  };
  const failed = report.guests.filter(({ ok }) => !ok).map(({ guest, words }) => ({ guest, why: words }));
  const outcome = report.guests.length > 0 ? "tested" : "nothing to do";
  return {
    outcome,
    result: { outcome, ...listedTest(report), ...(site !== undefined && { nodes }) },
    lines: ["", outcome === "tested" ? `${formatTestFailover(report)}.` : "No guest was tested."],
    failure: notRunning(
      failed,
      "correct the cause, then repeat the test. tailmox replicate shows which guests have a replica",
    ),
  };
}

async function runShow(cluster: Cluster, options: SavedDataOptions, ui: Ui): Promise<Done> {
  const shown = await showSavedData(cluster, options, ui);
  if (!shown) return DRY_RUN;
  const { failover, volumes } = shown;
  const lines = [
    "",
    ...[
      ...formatMounted(volumes, { guest: failover.guest, point: pointNameOf(failover) }),
      ...formatWholeDisks(failover, volumes),
    ].map(plain),
    "",
    `Copy the files that you need. Then, to delete the changes permanently:\n  tailmox failover --unreplicated ${options.id} --delete`,
  ];
  return { outcome: "shown", result: { outcome: "shown", name: nameOf(failover), volumes }, lines };
}

async function runDeleteAll(
  cluster: Cluster,
  options: Omit<SavedDataOptions, "id"> & Pick<FailoverFlags, "delete">,
  ui: Ui,
): Promise<Done> {
  if (!options.delete || options.withSnapshots)
    throw new UserError("E_USAGE", "--unreplicated all needs --delete, and takes no --with-snapshots", {
      likely: "only one set of saved data can be mounted, or be deleted together with your snapshots",
      fix: "tailmox failover and tailmox restore list the saved data",
    });
  const result = await deleteAllSavedData(cluster, options, ui);
  if (!result) return DRY_RUN;
  const names = result.deleted.map(nameOf);
  const outcome = names.length > 0 ? "deleted" : "nothing to do";
  const lines = names.length > 0 ? [] : ["There is no saved data."];
  return { outcome, result: { outcome, names }, lines, failure: result.failure };
}

async function runDelete(cluster: Cluster, options: SavedDataOptions, ui: Ui): Promise<Done> {
  const failover = await deleteSavedData(cluster, options, ui);
  if (!failover) return DRY_RUN;
  return {
    outcome: "deleted",
    result: { outcome: "deleted", name: nameOf(failover), volumes: [] },
    lines: [],
  };
}
