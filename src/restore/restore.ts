/** Decides what a request to `tailmox restore` means, asks for consent, and applies it. */

import { activitiesOf } from "../activity/activity.ts";
import { findHindrance } from "../activity/read.ts";
import { hindranceTo, refuseFor } from "../activity/rules.ts";
import type { Cluster } from "../cluster/cluster.ts";
import { readClusterFacts } from "../cluster/guests/cluster-facts.ts";
import {
  chooseVersion,
  hideSteps,
  type MountedDirectory,
  readHistories,
  shownAt,
  showStep,
} from "../directories/points.ts";
import { afterChanges, UserError } from "../errors.ts";
import { applySteps, type Plan } from "../host/step.ts";
import { agreed, type Consent, type Ui } from "../host/ui.ts";
import { isRouter } from "../placement/routers.ts";
import { isSet } from "../pve/guests/config.ts";
import { type GuestSetup, readSetup } from "../pve/guests/guest.ts";
import { nameOf } from "../state/records/failovers.ts";
import type { RestoreSwitch, UndeleteSwitch } from "../state/records/switches.ts";
import { readOpenSwitches } from "../state/records/switches.ts";
import type { MountedVolume } from "../storage/driver.ts";
import { refusal } from "../storage/driver.ts";
import { choosePoint, describePoint, explainChoice, savedVersion } from "../versions/choose.ts";
import { readAllVersions, readVersions } from "../versions/list.ts";
import type { Naming } from "../versions/own-snapshots.ts";
import { planSwitch } from "../versions/plan-switch.ts";
import { parseTime } from "../versions/times.ts";
import type { DiskVersion, Version, Versions } from "../versions/version.ts";
import { assertAllowedVmid, assertFreeVmid, planBeside, planMount, planUnmount } from "./beside.ts";
import { ALL_SCHEDULED, planDelete, planDeleteScheduled } from "./delete.ts";
import { checkDiscarded, formatPresentState, formatReplicas, goBackSteps } from "./go-back.ts";
import type { FileArchive } from "./keep-files.ts";
import { isWhole, planUndelete, undeleteSteps } from "./undelete.ts";
import { findUnpacked, planUnpack } from "./unpack.ts";

export interface RestoreOptions extends Consent, Naming {
  readonly guest: string;
  /** A name or a time. Without it, the newest state of a deleted guest is meant. */
  readonly point?: string | undefined;
  readonly action?: "mount" | "unmount" | "delete" | undefined;
  /** The VMID of a second guest, or the new one of a deleted guest. */
  readonly as?: string | undefined;
  /** The directory into which a deletion first archives the changed files. */
  readonly keepFiles?: string | undefined;
  readonly acceptRisks: readonly string[];
  /** The command line as the user typed it, without "tailmox". */
  readonly command: string;
}

/** The `result` of --json. */
export interface RestoreResult {
  readonly outcome:
    | "restored"
    | "undeleted"
    | "started"
    | "mounted"
    | "unmounted"
    | "deleted"
    | "nothing to do"
    | "dry run";
  /** The guest that has the point's data now, or else the point's own. */
  readonly guest: string;
  readonly point?: string;
  readonly node?: string;
  readonly tool?: GuestSetup["tool"];
  /** The point under which the former state is saved. */
  readonly saved?: string;
  /** The guest ran before the restore, but does not run now. */
  readonly hasNotStarted?: boolean;
  readonly volumes?: readonly MountedVolume[];
  readonly directories?: readonly MountedDirectory[];
  readonly archives?: readonly FileArchive[];
}

export async function restore(cluster: Cluster, options: RestoreOptions, ui: Ui): Promise<RestoreResult> {
  const { guest, action, as } = options;
  const understood: string[] = [];
  const applyWith =
    (consent: Consent): Apply =>
    async (plan, result) => {
      const losses = [...understood.map((line) => `${line}.`), ...plan.losses];
      if (!(await agreed({ ...plan, losses, command: options.command }, consent, ui)))
        return { outcome: "dry run", guest };
      await applySteps(cluster.here, plan.steps, ui.progress).catch((error: unknown) => {
        throw afterChanges(error, "E_GUEST_FAILED");
      });
      return result();
    };
  const apply = applyWith(options);
  // A read-only mount changes no data. Unpacking a backup for it still asks, because that takes time and space.
  const applyUnasked = applyWith({ ...options, yes: true });
  if (guest.startsWith("/")) return showDirectory(cluster, options, applyUnasked);
  const begun = await findBegun(cluster, options);
  if (begun) return resume(cluster, begun, options, apply);
  const phase = ui.progress.phase("Points", `reading those of guest ${guest}`);
  // Listing the backups is slow, and most names show that no backup is meant.
  const isQuick =
    action === "unmount" || /^(?:auto|saved|deleted)-|^replica$/.test(options.point ?? "saved-");
  let found = await (isQuick ? readVersions : readAllVersions)(cluster, [guest]);
  phase.ok(found.unknown.size === 0 ? "read" : `read, except on ${[...found.unknown.keys()].join(", ")}`);
  if (action === "unmount") {
    const plan = planUnmount(cluster, guest, found);
    const steps = [...plan.steps, ...hideSteps(await readHistories(cluster, guest))];
    if (steps.length === 0) return { outcome: "nothing to do", guest };
    return applyUnasked({ ...plan, steps }, () => ({ outcome: "unmounted", guest }));
  }
  if (
    action === "delete" &&
    options.point === ALL_SCHEDULED &&
    options.keepFiles === undefined &&
    !found.points.some(({ name }) => name === ALL_SCHEDULED)
  )
    return apply(await planDeleteScheduled(cluster, guest, found), () => ({ outcome: "deleted", guest }));
  let point =
    options.point === undefined
      ? newestDeleted(found, guest)
      : choosePoint(found.points, guest, options.point, action === "delete");
  if (action === "delete") {
    if (point.kind === "snapshot" && options.point !== point.name && options.point !== point.snapshot)
      throw refusal(
        `"${options.point}" means your snapshot ${point.name}, which is deleted only by its name`,
        `to delete it permanently: tailmox restore ${guest} ${point.name} --delete`,
      );
    const archives: FileArchive[] = [];
    const plan = await planDelete(cluster, point, found, options, archives);
    const result = { outcome: "deleted", guest, point: point.name } as const;
    return apply(plan, () => ({ ...result, ...(archives.length > 0 && { archives }) }));
  }
  understood.push(...explainChoice(options.point ?? "", point));
  if (point.kind === "backup") {
    if (!findUnpacked(found, point)) {
      // Unpacking can take hours, so whatever can be refused without its result is refused before it.
      const id = as ?? (point.isOfDeleted ? guest : undefined);
      if (id !== undefined && action === undefined) {
        await assertFreeVmid(cluster, id, found, point.backup.nodes[0] ?? "");
        if (id !== guest) await assertAllowedVmid(cluster, id);
      }
      const goesBack = id === undefined && action === undefined;
      const replaced = goesBack ? (await findReplaced(cluster, point, found)).guest : undefined;
      const unpacked = await apply(await planUnpack(cluster, point, found, replaced), () => ({
        outcome: "restored",
        guest,
      }));
      if (unpacked.outcome === "dry run") return unpacked;
      found = await readVersions(cluster, [guest]);
    }
    point = findUnpacked(found, point) ?? choosePoint<DiskVersion>([], guest, point.name);
  }
  const chosen = { guest, point: point.name };
  if (action === "mount") {
    const volumes: MountedVolume[] = [];
    const directories: MountedDirectory[] = [];
    const plan = planMount(cluster, point, found, volumes);
    const shown = shownAt(await readHistories(cluster, guest), point.timeMs);
    const steps = [...plan.steps, ...shown.map((one) => showStep(cluster, one, directories))];
    return applyUnasked({ ...plan, steps }, () => ({
      outcome: "mounted",
      ...chosen,
      volumes,
      ...(directories.length > 0 && { directories }),
    }));
  }
  if (point.isOfDeleted && isWhole(point, found)) return undelete(cluster, point, found, options, apply);
  if (as !== undefined) {
    const { node, missing, ...plan } = await planBeside(cluster, point, found, as);
    const result = { outcome: "started", ...chosen, guest: as, node, tool: point.tool } as const;
    return apply({ ...plan, risks: dataRisks(missing, options) }, () => result);
  }
  return goBack(cluster, point, found, options, apply);
}

type Apply = (plan: Plan, result: () => RestoreResult | Promise<RestoreResult>) => Promise<RestoreResult>;

/** The points of a directory are only mounted, because several guests may use it. `guest` is its path. */
async function showDirectory(cluster: Cluster, { guest, point, action }: RestoreOptions, apply: Apply) {
  const histories = await readHistories(cluster, guest);
  if (action === "unmount") {
    const steps = hideSteps(histories);
    if (steps.length === 0) return { outcome: "nothing to do", guest } as const;
    return apply({ title: "Plan", steps, losses: [] }, () => ({ outcome: "unmounted", guest }));
  }
  const shown = chooseVersion(histories, guest, point);
  const directories: MountedDirectory[] = [];
  const plan = { title: "Plan", steps: [showStep(cluster, shown, directories)], losses: [] };
  return apply(plan, () => ({ outcome: "mounted", guest, point: shown.version.name, directories }));
}

/** The interrupted restore that this request continues. Throws if the guest's disks are in another exchange. */
async function findBegun(cluster: Cluster, { guest, point, action, as = guest }: RestoreOptions) {
  if (action === "unmount") return undefined;
  const activities = activitiesOf(
    { switches: await readOpenSwitches(await cluster.config()) },
    { id: guest },
  );
  const own = activities
    .flatMap((one) => ("change" in one && one.change.kind !== "undo" ? one.change : []))
    .find((one) => one.guest === as && one.stage !== "planned");
  // The name of a time or of a backup leads to another point by now, so only another name is told apart.
  const isSame =
    point === undefined ||
    point === own?.point ||
    point.startsWith("backup-") ||
    parseTime(point) !== undefined;
  if (own && isSame && action === undefined) return own;
  refuseFor(
    hindranceTo("restore", { id: guest }, activities),
    "E_RESTORE_POINT",
    `guest ${guest} cannot be restored now`,
  );
  return undefined;
}

async function resume(
  cluster: Cluster,
  change: RestoreSwitch | UndeleteSwitch,
  { withSnapshots }: RestoreOptions,
  apply: Apply,
): Promise<RestoreResult> {
  const guest = await readSetup(await cluster.config(), change.guest);
  const title = `Plan: finish restoring ${guest.title} to ${change.point}`;
  const steps =
    change.kind === "undelete"
      ? undeleteSteps(cluster, change)
      : goBackSteps(cluster, guest, change, withSnapshots);
  return apply({ title, steps, losses: [] }, () => resultOf(cluster, change));
}

function newestDeleted({ points, guests }: Versions, guest: string): Version {
  const deleted = points.flatMap((one) => (one.kind === "deleted" ? one : []));
  // What Proxmox could not delete on the guest's own node may be only some of its disks.
  const point = deleted.find(({ disks }) => disks.every(({ copies }) => copies.length > 0)) ?? deleted[0];
  if (point) return point;
  throw new UserError("E_NO_POINT", `no deleted guest with the VMID ${guest} has been kept`, {
    likely: guests.has(guest)
      ? "the restore point is missing from the command"
      : "it was deleted less than a minute ago, it had no replica, or the node with its replica has been offline since",
    fix: `to see its other points, such as backups: tailmox restore ${guest} --list`,
  });
}

async function goBack(
  cluster: Cluster,
  point: DiskVersion,
  found: Versions,
  options: RestoreOptions,
  apply: Apply,
) {
  const { guest, isRunning } = await findReplaced(cluster, point, found);
  const discards = options.acceptRisks.includes("discard-present");
  const planned = await planSwitch(cluster, guest, point, found, isRunning, discards);
  const { change } = planned;
  const plan = {
    title: `Plan: take ${guest.title} back to ${describePoint(point)}`,
    steps: goBackSteps(cluster, guest, change, options.withSnapshots),
    losses: [
      formatPresentState(change, planned.deletesPoints),
      ...(await checkDiscarded(cluster, change, options.withSnapshots)),
      ...planned.remarks,
      ...formatReplicas(found, point, change),
    ],
    risks: dataRisks(planned.missing, options),
  };
  return apply(plan, () => resultOf(cluster, change));
}

/** The guest that is to go back to the point. Throws E_RESTORE_POINT if it cannot do that now. */
async function findReplaced(cluster: Cluster, point: Version, found: Versions) {
  const guest = found.guests.get(point.guest);
  const beside = `to start the point beside it: tailmox restore ${point.guest} ${point.name} --as NEWID`;
  if (!guest || point.isOfDeleted)
    throw refusal("it belongs to a deleted guest, and depends on that guest's disks", beside);
  if (!found.nodes.has(guest.home)) {
    throw refusal(
      `${guest.home} does not answer: ${found.unknown.get(guest.home)}`,
      point.snapshot !== undefined && !point.saved && point.on.length > 0
        ? `if it has failed: tailmox failover ${guest.home} ${guest.id} --from ${point.name}`
        : `if it has failed, fail over first: tailmox failover ${guest.home} ${guest.id}`,
    );
  }
  const isRunning = await cluster.guests.isRunning(await cluster.node(guest.home), guest);
  await assertAtRest(cluster, guest, isRunning, beside);
  return { guest, isRunning };
}

async function assertAtRest(cluster: Cluster, guest: GuestSetup, isRunning: boolean, beside: string) {
  if (isSet(guest, "template")) throw refusal(`${guest.title} is a template`, beside);
  const [config, home] = await Promise.all([cluster.config(), cluster.node(guest.home)]);
  const busy = await findHindrance(config, "restore", guest, { home });
  refuseFor(
    busy && { ...busy, fix: `${busy.fix}. Or ${beside}` },
    "E_RESTORE_POINT",
    `${guest.title} cannot be restored now`,
  );
  if (isRunning && isRouter(await readClusterFacts(cluster.here), guest)) {
    throw refusal(
      `${guest.title} is the router of ${guest.home}. While it is off, that node would lose quorum, and could not finish the restore`,
      beside,
    );
  }
}

async function undelete(
  cluster: Cluster,
  point: DiskVersion,
  found: Versions,
  options: RestoreOptions,
  apply: Apply,
) {
  const { change, remarks, missing } = await planUndelete(cluster, point, found, options.as ?? point.guest);
  const plan = {
    title: `Plan: bring guest ${point.guest} back from ${describePoint(point)}`,
    steps: undeleteSteps(cluster, change),
    losses: ["It gets its network cards back, and stays off until you start it.", ...remarks],
    risks: dataRisks(missing, options),
  };
  return apply(plan, () => resultOf(cluster, change));
}

/** Reads the outcome again, because a step's end alone proves nothing. */
async function resultOf(cluster: Cluster, change: RestoreSwitch | UndeleteSwitch): Promise<RestoreResult> {
  const { guest: id, node, point } = change;
  const guest = await readSetup(await cluster.config(), id);
  const known = { guest: id, point, node, tool: guest.tool };
  if (change.kind === "undelete") return { outcome: "undeleted", ...known };
  const saved = savedVersion(await readVersions(cluster, [id]), nameOf(change))?.name;
  const hasNotStarted =
    change.mustStart && !(await cluster.guests.isRunning(await cluster.node(guest.home), guest));
  return { outcome: "restored", ...known, ...(saved !== undefined && { saved }), hasNotStarted };
}

function dataRisks(missing: readonly string[], { acceptRisks }: RestoreOptions): UserError[] {
  if (missing.length === 0 || acceptRisks.includes("missing-data")) return [];
  return [
    new UserError("E_RISK", `The point does not have ${missing.join(", ")}`, {
      likely: "the guest's services may find data from another time there, or none at all",
      fix: "add --accept-risk missing-data",
    }),
  ];
}
