import { shutdownVm, startVm } from "../guests/power.ts";
import { vmStatuses } from "../guests/status.ts";
import { loadVm } from "../guests/vm-files.ts";
import { openNode, type PveNode } from "../node/pve-node.ts";
import { isQuorate } from "../node/quorum.ts";
import { runTask, type TaskOutput, type Work } from "../tasks/task.ts";

/** What a host does with its VMs when it comes and goes: `start` those with `onboot`, `stop` all in good order. */
export async function pveGuestsMain([command]: readonly string[]): Promise<number> {
  const node = await openNode();
  if (command === "stop") await stopAll(node);
  else await runTask(node, { type: "startall", id: "", user: "root@pam" }, (out) => startAll(node, out));
  return 0;
}

/**
 * The task `startall`: starts this node's VMs with `onboot`. Without quorum nothing may be started, so it waits for
 * that, however long it takes (docs/dev/facts/proxmox.md#joining-with-guests).
 */
export async function startAll(node: PveNode, output: TaskOutput): Promise<void> {
  if (!(await isQuorate(node))) {
    output.print("waiting for quorum ...\n");
    while (!(await isQuorate(node))) await Bun.sleep(1_000);
    output.print("got quorum\n");
  }
  for (const { vmid, status, template } of await vmStatuses(node)) {
    const { current } = await loadVm(node, vmid);
    if (current.onboot !== "1" || template || status === "running") continue;
    output.print(`Starting VM ${vmid}\n`);
    const ended = await asTask(node, "qmstart", vmid, (out) => startVm(node, { vmid }, out));
    if (ended !== "OK") output.print(`Starting VM ${vmid} failed: ${ended}\n`);
  }
}

/** The task `stopall`, which needs no quorum. */
export async function stopAll(node: PveNode): Promise<void> {
  const running = (await vmStatuses(node)).filter(({ status }) => status === "running");
  await Promise.all(
    running.map(({ vmid }) =>
      asTask(node, "qmshutdown", vmid, (output) =>
        shutdownVm(node, { vmid, timeout: STOP_SECONDS, forceStop: 1 }, output),
      ),
    ),
  );
}

/** Less than the 90 s that systemd gives; Proxmox's own 180 s would outlast a test. */
const STOP_SECONDS = 30;

/** A task of its own for one VM; gives how it ended. */
async function asTask(node: PveNode, type: string, vmid: number, work: Work): Promise<string> {
  return (await runTask(node, { type, id: `${vmid}`, user: "root@pam" }, work)).status;
}
