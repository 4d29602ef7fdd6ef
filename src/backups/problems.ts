/** Tells the owner which guests get no copy, and why. The monitor's own checks report a copy that is late. */

import { findLeftLock } from "../activity/left-locks.ts";
import { isRecent } from "../ages.ts";
import { formatGuests } from "../format.ts";
import { clock } from "../host/clock.ts";
import type { Reader } from "../host/host.ts";
import type { Problem } from "../state/problem.ts";
import {
  type BackupCopy,
  COPIES_PATH,
  COPIES_STORAGE,
  COPIES_UNIT,
  NO_BACKUP_TAG,
  needsStop,
} from "../state/records/backup-copies.ts";
import { stopAdvice } from "./fuse.ts";
import type { PlannedBackup } from "./promises.ts";

/** A copy that has failed is tried again several times before the owner hears of it. */
const PATIENCE_MS = 2 * 60 * 60_000;

const OR_LEAVE_OUT = `If it needs no backup, give it the Proxmox tag ${NO_BACKUP_TAG}.`;

export function problemsOf(
  node: string,
  planned: readonly PlannedBackup[],
  unreadable: ReadonlyMap<string, string>,
  lacksVolume: boolean,
): Problem[] {
  const unlisted = [...unreadable.keys()].filter((id) => !lacksVolume || id !== COPIES_STORAGE);
  return [
    ...(lacksVolume ? [unmountedProblem(node)] : []),
    ...planned.flatMap(({ copy }) => (copy ? obstacleProblems(copy) : [])),
    ...stopProblems(node, planned),
    ...unlisted.map(
      (storage): Problem => ({
        ...{ id: "backup-copy-failed", level: "danger", members: [node] },
        subjects: [`storage:${storage}`],
        what: `the backups in ${storage} cannot be listed on ${node}`,
        why: "They are not copied to another site.",
        fix: `on ${node}: pvesm list ${storage} --content backup`,
      }),
    ),
  ];
}

/** vzdump leaves its own lock if its node has no quorum at the end of a backup, and then fails every night. */
export async function lockProblems(here: Reader, planned: readonly PlannedBackup[]): Promise<Problem[]> {
  const problems: Problem[] = [];
  for (const { guest, copy } of planned) {
    const left = copy && (await findLeftLock(here, guest));
    if (!left) continue;
    problems.push({
      ...{ id: "backup-copy-failed", level: "danger", members: [guest.home], guest: guest.id },
      what: `no backup can be made of guest ${guest.id}`,
      why: `Proxmox refuses, because ${left.why}.`,
      fix: left.fix,
    });
  }
  return problems;
}

function unmountedProblem(node: string): Problem {
  return {
    ...{ id: "backup-copy-failed", level: "danger", members: [node] },
    subjects: [`storage:${COPIES_STORAGE}`],
    what: `the thin volume with the archives is not mounted on ${node}`,
    why: "No backup is written there, and a failover does not find the ones that it has.",
    fix: `Run tailmox setup, which mounts it. If its pool is gone for good, on ${node}: rm ${COPIES_PATH}/dump ${COPIES_PATH}/not-mounted`,
  };
}

function obstacleProblems({ guest, from, obstacle }: BackupCopy): Problem[] {
  if (!obstacle || obstacle.code === "fuse") return [];
  if (obstacle.code === "failed" && isRecent(obstacle.sinceMs, clock.now(), PATIENCE_MS)) return [];
  const { code, node, reason } = obstacle;
  const common = {
    level: "danger",
    members: [from],
    guest,
    dependsOn: [node],
    why: `It gets no new backup at another site: ${reason}.`,
  } as const;
  if (code === "no-room") {
    const ways = [
      `Free up space for ${COPIES_PATH} on ${node}, or leave a large disk out with backup=0.`,
      "If that node has a thin pool with more room, tailmox setup offers to keep the archives there.",
    ];
    const what = `${node} has no room for the backup of guest ${guest}`;
    return [{ ...common, id: "backup-copy-no-room", what, fix: [...ways, OR_LEAVE_OUT].join("\n") }];
  }
  const fix = `on ${from}: ${node === from ? `cat /var/log/vzdump/*-${guest}.log` : `journalctl -u ${COPIES_UNIT}`}`;
  const what = `the backup of guest ${guest} could not be ${node === from ? "made" : `copied to ${node}`}`;
  return [{ ...common, id: "backup-copy-failed", what, fix }];
}

function stopProblems(node: string, planned: readonly PlannedBackup[]): Problem[] {
  const skipped = planned.flatMap(({ guest, copy }) => (copy && needsStop(copy) ? guest : []));
  if (skipped.length === 0) return [];
  const guests = skipped.map(({ id }) => id);
  return [
    {
      ...{ id: "backup-needs-stop", level: "danger", members: [node], guests },
      what: `the backup of ${formatGuests(guests)} was skipped, because FUSE was in use`,
      why: "A backup freezes a running container, which can hang while it is using FUSE.",
      fix: [stopAdvice(skipped), KEEP_TAG, OR_LEAVE_OUT].join("\n"),
    },
  ];
}

const KEEP_TAG = "If a tool such as Terraform manages its tags, add the tag there.";
