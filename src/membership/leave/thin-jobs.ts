import type { Cluster } from "../../cluster/cluster.ts";
import { UserError } from "../../errors.ts";
import type { Reader } from "../../host/host.ts";
import type { Step } from "../../host/step.ts";
import { THIN_JOBS_FILE } from "../../pve/files/job-files.ts";
import { parseSections } from "../../pve/files/section-file.ts";
import { jobsOf } from "../../pve/replication/jobs.ts";
import { editJobs } from "../../pve/replication/replication.ts";
import { driver } from "../../storage/disks.ts";
import { replicationJob } from "../remove/references.ts";
import type { Parting } from "../shared-steps.ts";

/** Ends the jobs on LVM-thin as Proxmox ends its own: with their replicas, if both nodes can still be reached. */
export async function planThinJobs(cluster: Cluster, contact: Reader, parting: Parting): Promise<Step[]> {
  const jobs = parseSections((await contact.text(THIN_JOBS_FILE)) ?? "");
  const ids = jobs.filter((job) => !replicationJob(job, parting)).map(({ id }) => id);
  const step: Step = {
    name: "replication",
    title: `remove the replication jobs ${ids.join(", ")} and delete their replicas`,
    usually: "usually 10 s",
    async do(host) {
      let isComplete = true;
      for (const id of ids) if (!(await removeReplica(cluster, id).catch(unlessRefused))) isComplete = false;
      await editJobs(host, "delete", ids, () => undefined);
      return isComplete
        ? "removed"
        : { warning: "removed, but replicas may remain (check with tailmox doctor --space)" };
    },
  };
  return ids.length > 0 ? [step] : [];
}

function unlessRefused(error: unknown): undefined {
  if (!(error instanceof UserError) || error.code === "E_INTERRUPTED") throw error;
}

/** Returns false if something of it stays. */
async function removeReplica(cluster: Cluster, id: string): Promise<boolean> {
  const config = await cluster.config();
  const job = jobsOf(config).find((one) => one.id === id);
  if (!job?.source) return false;
  const [source, target] = await Promise.all([cluster.node(job.source), cluster.node(job.target)]);
  const removal = {
    guest: job.guest,
    target: job.target,
    source,
    queued: undefined,
    job: id,
    keep: false,
    datasets: [],
  };
  const { apply } = await driver.planRemoval(cluster, removal, target, []);
  await cluster.replication.deleteEntry(source, job);
  return (await apply()).length === 0;
}
