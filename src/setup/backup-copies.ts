/** The plan with which the backups stage gives the guests without a replica a nightly backup at another site. */

import {
  backupCopiesPart,
  findMountPoints,
  findSkipped,
  type MountPoint,
  type Outlook,
  type PlannedBackup,
  planBackups,
  previewCopies,
  requestBackups,
  withMountPoints,
} from "../backups/index.ts";
import type { Cluster } from "../cluster/cluster.ts";
import { UserError } from "../errors.ts";
import { formatGuests, size } from "../format.ts";
import { applySteps, joinResults, type Step } from "../host/step.ts";
import { agreed } from "../host/ui.ts";
import { applyOnAll, resultOfReports, settingSteps } from "../parts/steps.ts";
import { editPveFile } from "../pve/files/write.ts";
import { parseGuestConfig, sizeOf, tagsOf } from "../pve/guests/config.ts";
import { withSettings } from "../pve/guests/edit-config.ts";
import { configPath, type GuestSetup } from "../pve/guests/guest.ts";
import { STOP_TAG } from "../state/records/backup-copies.ts";
import { BACKUP_COPIES } from "../state/settings/keys.ts";
import type { Facts, Setup } from "./stage.ts";

export async function offerCopies(
  setup: Setup,
  { settings }: Facts,
  before: readonly PlannedBackup[],
  outlook: Outlook,
): Promise<void> {
  const { cluster, guide, options, ui } = setup;
  const { stopped, included } = await askAboutBackups(setup, before);
  const withTags = (guest: GuestSetup) =>
    stopped.some(({ id }) => id === guest.id)
      ? { ...guest, settings: new Map([...guest.settings, ["tags", withStopTag(guest)]]) }
      : guest;
  const changes = [[BACKUP_COPIES, "on"]] as const;
  const changed = (guest: GuestSetup) => withMountPoints(withTags(guest), included);
  const planned = await planBackups(cluster, undefined, { ...outlook, changed });
  const { losses, volumeSteps, startable } = await previewCopies(cluster, settings.with(changes), planned);
  const steps = [
    ...volumeSteps,
    ...stopped.map(tagStep),
    ...included.map(includeStep),
    ...(await settingSteps(cluster, changes, [backupCopiesPart.id])),
  ];
  if (!(await agreed({ command: "setup", title: "Plan", steps, losses }, options, ui))) return;
  await applySteps(cluster.here, steps, ui.progress);
  // The plan is about the night, so a backup by day needs an answer of its own.
  if (
    startable.length > 0 &&
    (await guide?.goOn(`Make the first backup of ${formatGuests(startable)} now, instead of tonight?`))
  )
    await applySteps(cluster.here, [firstBackupStep(cluster, startable)], ui.progress);
}

function firstBackupStep(cluster: Cluster, ids: readonly string[]): Step {
  return {
    name: "first backup",
    title: `back up ${formatGuests(ids)} in the background`,
    usually: "usually 5-30 s",
    async do() {
      await requestBackups(cluster, ids);
      const reports = await applyOnAll(cluster, [backupCopiesPart.id]);
      return joinResults("it runs in the background, and the copy follows", resultOfReports(reports));
    },
  };
}

/** Asks only about what the owner has not answered before the common plan. */
export async function askAboutBackups({ cluster, guide, options }: Setup, planned: readonly PlannedBackup[]) {
  const answers = new Map(options.backupAnswers);
  const ask = async (question: string, all: readonly (readonly [string, string])[], byDefault: boolean) => {
    const open = all.filter(([id]) => !answers.has(id));
    const selected = byDefault ? open.map(([id]) => id) : [];
    const chosen = guide && open.length > 0 ? await guide.pickMany(question, open, selected) : selected;
    for (const [id] of open) answers.set(id, chosen.includes(id));
  };
  const guests = (await findSkipped(cluster, planned)).filter(({ ha }) => ha !== "started");
  // Neither Enter nor --yes lets a backup stop a guest.
  await ask(
    "These containers are using FUSE, so they have to be off during a backup. Which may be shut down every night?",
    guests.map(({ id, title }) => [id, `shut down ${title} for its backup`]),
    false,
  );
  const points = await findMountPoints(cluster, planned, options.plannedSyncs);
  const idOf = ({ guest, volume }: MountPoint) => `${guest.id}:${volume.slot}`;
  await ask(
    "A backup leaves these mount points out, but there is room for them. Which should it include?",
    points.map((one) => [idOf(one), nameOf(one)]),
    true,
  );
  return {
    answers,
    stopped: guests.filter(({ id }) => answers.get(id)),
    included: points.filter((one) => answers.get(idOf(one))),
  };
}

function withStopTag(guest: Pick<GuestSetup, "settings">): string {
  return [...new Set([...tagsOf(guest), STOP_TAG])].join(";");
}

function tagStep(guest: GuestSetup): Step {
  const title = `give ${guest.title} the tag ${STOP_TAG}`;
  const update = (text: string | undefined) =>
    text && withSettings(text, new Map([["tags", withStopTag(parseGuestConfig(text))]]));
  return {
    name: `tag of guest ${guest.id}`,
    title,
    usually: "usually under 1 s",
    async do(host) {
      await editPveFile(
        host,
        configPath(guest, guest.home),
        title,
        update,
        "remove the tag in the web interface",
      );
      return "done";
    },
  };
}

function nameOf({ guest, volume }: MountPoint): string {
  return `${volume.options.get("mp") ?? volume.slot} (${size(sizeOf(volume))}) of ${guest.title}`;
}

/** It writes the file itself, because `pct set` would leave the option pending until the container restarts. */
function includeStep(point: MountPoint): Step {
  const { guest, volume } = point;
  const { slot } = volume;
  const title = `include ${nameOf(point)} in its backups, by adding backup=1 to ${slot}`;
  const update = (text: string | undefined) => {
    const { settings } = parseGuestConfig(text ?? "");
    if (text && settings.get(slot) === guest.settings.get(slot))
      return withSettings(text, new Map([[slot, withMountPoints(guest, [point]).settings.get(slot)]]));
    throw new UserError("E_COPY_GUEST", `${slot} of ${guest.title} has changed since the plan`, {
      likely: "the guest was edited, moved or deleted meanwhile",
      fix: "run tailmox setup again",
    });
  };
  return {
    name: `${slot} of guest ${guest.id}`,
    title,
    usually: "usually under 1 s",
    async do(host) {
      const undo = 'clear "Backup" for that mount point in the web interface';
      await editPveFile(host, configPath(guest, guest.home), title, update, undo);
      return "done";
    },
  };
}
