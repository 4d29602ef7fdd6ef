import type { Cluster } from "../../cluster/cluster.ts";
import { closeConflict, readConflicts } from "../../config-merge/conflicts.ts";
import { guestOf } from "../../config-merge/paths.ts";
import { UserError } from "../../errors.ts";
import { backupPath } from "../../host/host.ts";
import { applySteps, type Step } from "../../host/step.ts";
import { agreed, type Consent, type Ui } from "../../host/ui.ts";
import { kindOfJob } from "../../pve/replication/jobs.ts";
import type { Conflict } from "../../state/records/conflicts.ts";

/** `tailmox recover --dismiss`. It changes no configuration, and deletes nothing. */
export async function dismissConflicts({ here }: Cluster, ids: readonly string[], options: Consent, ui: Ui) {
  const all = await readConflicts(here);
  const unknown = ids.find((id) => !all.some((one) => one.id === id));
  if (unknown !== undefined) {
    throw new UserError("E_NOTHING_TO_RECOVER", `there is no conflict "${unknown}"`, {
      likely:
        all.length === 0
          ? "no conflicts are left"
          : `the conflicts are: ${all.map(({ id }) => id).join(" ")}`,
      fix: "tailmox doctor shows each conflict with its command",
    });
  }
  const conflicts = all.filter(({ id }) => ids.includes(id));
  const copies = backupPath("conflicts");
  const steps = conflicts.map(
    (conflict): Step => ({
      name: "dismiss",
      title: `leave /etc/pve/${conflict.path} as it is, and move its saved versions to ${copies}`,
      usually: "usually 1 s",
      do: () => closeConflict(here, conflict, copies).then(() => conflict.id),
    }),
  );
  const plan = {
    command: `recover --dismiss ${ids.join(" ")}`,
    title: "Plan",
    steps,
    losses: conflicts.flatMap(lossesOf),
  };
  const result = { dismissed: conflicts.map(({ id }) => id), copies };
  if (!(await agreed(plan, options, ui))) return { outcome: "dry run", ...result };
  await applySteps(here, steps, ui.progress);
  return { outcome: "dismissed", ...result };
}

function lossesOf({ path, duplicate }: Conflict): string[] {
  const guest = guestOf(path);
  if (!duplicate || !guest) return [];
  return [
    `!! This gives up the second guest ${guest.id} on ${guest.node}. tailmox will stop it, and Proxmox takes its disks for those of the other guest. To keep it, run tailmox recover --renumber ${guest.id} instead.`,
    ...duplicate.jobs.map(
      (job) =>
        `The replication job ${job} stays disabled, because it could overwrite those disks. When they are gone, run: ${kindOfJob(job) === "thin" ? `tailmox replicate ${guest.id} NODE` : `pvesr enable ${job}`}`,
    ),
  ];
}
