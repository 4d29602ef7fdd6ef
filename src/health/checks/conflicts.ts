import type { InspectedCluster } from "../../cluster/inspection/inspected.ts";
import { savedFiles } from "../../config-merge/conflicts.ts";
import { guestOf } from "../../config-merge/paths.ts";
import type { Conflict } from "../../state/records/conflicts.ts";
import type { Finding } from "../finding.ts";

/** Reports the changes that could not be merged after a split brain, until the owner has dealt with them. */
export function mergeConflicts({ members }: InspectedCluster): Finding[] {
  const conflicts = members.find(({ here }) => here)?.conflicts ?? [];
  return conflicts.map((conflict) =>
    conflict.duplicate ? duplicateFinding(conflict) : fileFinding(conflict),
  );
}

function duplicateFinding(conflict: Conflict): Finding {
  const { id = "", node = "" } = guestOf(conflict.path) ?? {};
  const jobs = conflict.duplicate?.jobs ?? [];
  const paused = ` The other guest's replication (${jobs.join(", ")}) is disabled, because it would overwrite these disks.`;
  return {
    id: "vmid-twice",
    level: "danger",
    members: [],
    guest: id,
    what: `two guests got the VMID ${id} during a split brain, and Proxmox no longer lists the one on ${node}`,
    why:
      "That guest has its disks and may still be running, but it is neither replicated nor backed up, and does not start at boot. " +
      `Its configuration is in ${savedFiles(conflict).discarded}.${jobs.length > 0 ? paused : ""}`,
    fix: `give it a free VMID, which restarts it if it is running: tailmox recover --renumber ${id}`,
  };
}

function fileFinding(conflict: Conflict): Finding {
  const { id, path, nodes, why, isDeleted } = conflict;
  const side = nodes.join(" and ");
  const { discarded } = savedFiles(conflict);
  const file = `/etc/pve/${path}`;
  const compare = `compare the versions with diff -N ${discarded} ${/^[\w./-]+$/.test(file) ? file : "FILE"}`;
  const repeat =
    path === "corosync.conf"
      ? "Never copy this file back; repeat the command that changed it, such as tailmox remove or tailmox tune"
      : "Repeat the changes that you still want";
  const guest = guestOf(path)?.id;
  return {
    id: "merge-conflict",
    level: "danger",
    members: [],
    ...(guest !== undefined && { guest }),
    subjects: [`file:${file}`],
    what: `not all changes to ${file} could be merged after a split brain: ${why}`,
    why: isDeleted ? `The file was deleted on ${side}.` : `The version of ${side} has been saved.`,
    fix: `${compare}. ${repeat}. Then run: tailmox recover --dismiss ${id}`,
  };
}
