/** What the service of the initial syncs does on behalf of automatic replication. */

import { isSet } from "../../../pve/guests/config.ts";
import { readSetup } from "../../../pve/guests/guest.ts";
import type { ClusterConfig } from "../../../pve/nodes.ts";
import { findJob, jobsOf } from "../../../pve/replication/jobs.ts";
import {
  changeRecords,
  hasNoReplicaTag,
  observeJobs,
  readRecords,
  recordOf,
  unlessDamaged,
} from "../../../pve/replication/remembered.ts";
import { AUTO_REPLICATE } from "../../../pve/settings/keys.ts";
import { readSettings } from "../../../pve/settings/settings.ts";
import type { InitialSync } from "../../../pve/state/initial-syncs.ts";
import { settingsFor } from "./place.ts";
import { isRestorable } from "./survey.ts";

/**
 * Why an automatic sync is dropped. It may have waited for days, and nobody has told the owner to leave the guest alone
 * meanwhile. Once it has sent data, it is not dropped lightly, because a part of a replica would stay behind unnoticed.
 */
export async function whyCancelled(config: ClusterConfig, sync: InitialSync): Promise<string | undefined> {
  const { here } = config;
  const job = findJob(config, sync);
  if (config.homes.get(sync.guest) !== here.name) {
    const leavesNothing = sync.sent.length === 0 || job?.isEnabled;
    return leavesNothing ? `the guest is no longer on ${here.name}` : undefined;
  }
  if (sync.stage === "handing over") return !job || job.isBeingRemoved ? "its job was deleted" : undefined;
  if (sync.sent.length > 0) return undefined;
  if (job) return `it has the job ${job.id} by now`;
  const [guest, settings, records] = await Promise.all([
    readSetup(config, sync.guest),
    readSettings(here),
    readRecords(here),
  ]);
  if (hasNoReplicaTag(guest)) return "its tag excludes the guest";
  const { claim, lost } = recordOf(records.get(guest.id), guest);
  if (!claim || guest.settings.get("lock") === "create") return "the guest has to be checked again";
  // A template may be queued for the sake of a linked clone whose job is being restored.
  const isRestoring = lost.some(isRestorable) || isSet(guest, "template");
  return isRestoring || settings.get(AUTO_REPLICATE) ? undefined : "automatic replication is off";
}

/** Gives an automatic sync the present settings. It keeps a limit that has been unset, because that is the safe side. */
export async function followSettings(config: ClusterConfig, sync: InitialSync): Promise<void> {
  const record = (await readRecords(config.here)).get(sync.guest);
  if (!record || findJob(config, sync)) return;
  const {
    schedule,
    window,
    limitMbit = sync.limitMbit,
  } = settingsFor(await readSettings(config.here), record, sync.target);
  Object.assign(sync, { schedule, only: window, limitMbit } satisfies Partial<InitialSync>);
}

/** Records a new job at once, so that it is not created again if the owner deletes it before the timer has seen it. */
export async function rememberJob(config: ClusterConfig, sync: InitialSync): Promise<void> {
  const { here } = config;
  const [guest, settings] = await Promise.all([readSetup(config, sync.guest), readSettings(here)]);
  // Why any other job of the guest is disabled is left for the timer to decide.
  const seen = {
    members: [...config.members.keys()],
    settings,
    failedOver: new Set([guest.id]),
    queue: [sync],
  };
  await changeRecords(here, (stored) => [
    observeJobs(stored.get(guest.id), guest, jobsOf(config, guest.id), seen),
  ]).catch(unlessDamaged);
}
