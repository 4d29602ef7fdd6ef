/** What the service of the initial syncs does on behalf of automatic replication. */

import {
  changeRecords,
  hasNoReplicaTag,
  observeJobs,
  readRecords,
  recordOf,
  unlessDamaged,
} from "../../cluster/replicas/remembered.ts";
import { isSet } from "../../pve/guests/config.ts";
import { readSetup } from "../../pve/guests/guest.ts";
import type { ClusterConfig } from "../../pve/nodes.ts";
import { findJob, jobsOf } from "../../pve/replication/jobs.ts";
import { planReplica } from "../../replica-plan/plan.ts";
import type { InitialSync } from "../../state/records/initial-syncs.ts";
import { AUTO_REPLICATE, REPLICATE_THIN } from "../../state/settings/keys.ts";
import { readSettings } from "../../state/settings/settings.ts";
import { settingsFor } from "./place.ts";
import { isRestorable } from "./survey.ts";

/** Why an automatic sync of a guest on this node is no longer wanted. It may have waited for days. */
export async function whyCancelled(config: ClusterConfig, sync: InitialSync): Promise<string | undefined> {
  const { here } = config;
  const job = findJob(config, sync);
  // On LVM-thin the job is created in this stage, and Proxmox cannot delete it.
  if (sync.stage === "handing over" && sync.isThin) return undefined;
  if (sync.stage === "handing over") return !job || job.isBeingRemoved ? "its job was deleted" : undefined;
  const hasBegun = sync.sent.length > 0;
  if (job) return hasBegun ? undefined : `it has the job ${job.id} by now`;
  if (sync.datasets.length === 0) return "the guest has other disks, and has to be checked again";
  const guest = await readSetup(config, sync.guest);
  if (hasNoReplicaTag(guest)) return "its tag excludes the guest";
  const { mayHang } = planReplica(guest, config, sync.target);
  if (hasBegun && !mayHang) return undefined;
  const [settings, records] = await Promise.all([readSettings(here), readRecords(here)]);
  const { claim, lost } = recordOf(records.get(guest.id), guest);
  // Installation scripts often enable features after they have created the container.
  if (mayHang && !lost.some(isRestorable)) return "the container uses FUSE";
  if (hasBegun) return undefined;
  if (!claim || guest.settings.get("lock") === "create") return "the guest has to be checked again";
  // A template may be queued for the sake of a linked clone whose job is being restored.
  const isRestoring = lost.some(isRestorable) || isSet(guest, "template");
  const isOn = settings.get(AUTO_REPLICATE) && (!sync.isThin || settings.get(REPLICATE_THIN));
  return isRestoring || isOn ? undefined : "automatic replication is off";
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
