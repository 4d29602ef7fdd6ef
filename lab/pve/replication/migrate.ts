import { rename } from "node:fs/promises";
import { runOk } from "../../../scripts/run-ok.ts";
import { PveError } from "../errors.ts";
import { runningVm } from "../guests/running.ts";
import { assertUnlocked, loadVm } from "../guests/vm-files.ts";
import { at, type PveNode } from "../node/pve-node.ts";
import { assertQuorate } from "../node/quorum.ts";
import { runTask } from "../tasks/task.ts";
import { guestOf, ownJobs, putJob, readState } from "./jobs.ts";
import { onMember, runJob } from "./run.ts";

/** `qm migrate` of a VM that is off, to a member that has its copy. As in Proxmox, a disabled job runs, too. */
export async function migrate(node: PveNode, vmid: number, target: string): Promise<void> {
  const kind = { type: "qmigrate", id: String(vmid), user: "root@pam" };
  const { status } = await runTask(node, kind, async (output) => {
    await moveVm(node, vmid, target, (line) => output.print(`${line}\n`));
  });
  if (status !== "OK") throw new PveError(status);
}

async function moveVm(
  node: PveNode,
  vmid: number,
  target: string,
  log: (line: string) => void,
): Promise<void> {
  await assertQuorate(node);
  assertUnlocked(await loadVm(node, vmid));
  if (await runningVm(node, vmid)) throw new PveError("can't migrate running VM without --online");
  const jobs = (await ownJobs(node)).filter((one) => guestOf(one) === String(vmid));
  const job = jobs.find((one) => one.target === target);
  if (!job) throw new PveError("the lab's stand-in migrates only to a member that has a replica");
  await runJob(node, job);
  log("end replication job");
  const state = JSON.stringify({ [`local/${node.name}`]: await readState(node, job) });
  const config = (name: string) => at(node, `/etc/pve/nodes/${name}/qemu-server/${vmid}.conf`);
  await rename(config(node.name), config(target));
  for (const one of jobs)
    await putJob(node, one.id, { source: target, target: one === job ? node.name : one.target });
  await runOk([...onMember(target), "pvesr", "set-state", String(vmid), `'${state}'`]);
}
