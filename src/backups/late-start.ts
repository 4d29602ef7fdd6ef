/**
 * Keeps the job that shuts guests down from doing so by day. Without quorum, Proxmox's scheduler puts a run off for as long
 * as that lasts, even without `repeat-missed` (docs/dev/facts/proxmox.md#making-a-backup).
 */

import { z } from "zod";
import { UserError } from "../errors.ts";
import { localTime } from "../format.ts";
import { clock } from "../host/clock.ts";
import type { Reader } from "../host/host.ts";
import { parseJson } from "../host/json.ts";
import { nextRunMs } from "../pve/replication/schedule.ts";
import type { BackupCopy } from "../state/records/backup-copies.ts";
import { STOP_JOB } from "../storage/archives/jobs.ts";

/** A run for 01:00 may begin until 04:00. */
const LATEST_MS = 3 * 3_600_000;

/** Throws E_COPY_GUEST if the scheduler has begun the present run too late. "Run now" does not involve the scheduler. */
export async function assertOnTime(here: Reader, { guest, schedule }: BackupCopy): Promise<void> {
  const text = await here.text(`/var/lib/pve-manager/jobs/vzdump-${STOP_JOB}.json`);
  const startMs = text === undefined ? undefined : scheduledStartMs(text);
  if (startMs === undefined || nextRunMs(schedule, startMs - LATEST_MS) <= startMs) return;
  throw new UserError(
    "E_COPY_GUEST",
    `guest ${guest} was not shut down for its backup, because the job for ${schedule} began only at ${localTime(startMs)}`,
    {
      likely: "its node had no quorum at that time",
      fix: `wait for the next run, or press "Run now" for ${STOP_JOB} under Datacenter > Backup`,
    },
  );
}

const stateJson = z.object({ state: z.string(), upid: z.string().optional() });

/** When the scheduler has begun the run that is under way, by its state file. If that does not say, it is the present. */
export function scheduledStartMs(text: string): number | undefined {
  const { state, upid = "" } = stateJson.safeParse(parseJson(text)).data ?? {};
  if (state === "created" || state === "stopped") return undefined;
  return 1000 * Number.parseInt(upid.split(":")[4] ?? "", 16) || clock.now();
}
