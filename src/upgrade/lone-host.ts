/** Updates and reboots a host that has no other node, so that neither quorum nor replicas have to be considered. */

import { readMembership } from "../cluster/membership.ts";
import { obstacleOf, reasonOf } from "../errors.ts";
import { counted, listed } from "../format.ts";
import type { Host } from "../host/host.ts";
import { readState } from "../host/state-file.ts";
import type { Step } from "../host/step.ts";
import type { Progress } from "../host/ui.ts";
import { changeRepositories, planRepositories, type RepositoryChanges } from "../pve/repositories.ts";
import { isAlone } from "../pve/types.ts";
import { BOOT_ID } from "../state/records/join-guard.ts";
import { TRIAL_STATE } from "../state/records/upgrade.ts";
import { installUpdates, isInstalling } from "./install.ts";
import { beginTrial, endTrial, readKernels } from "./kernel.ts";
import { assertNoPendingNetwork } from "./network.ts";
import { orderReboot } from "./reboot.ts";
import { readUpdates } from "./updates.ts";

/** Throws E_COMMAND_FAILED if the repositories or the subscription cannot be read. */
export async function updateSteps(host: Host): Promise<Step[]> {
  const changes = await planRepositories(host);
  return [...(changes ? [repositoriesStep(changes)] : []), INSTALL_STEP];
}

function repositoriesStep(changes: RepositoryChanges): Step {
  const files = [...new Set(changes.refusing.map(({ path }) => path.slice(path.lastIndexOf("/") + 1)))];
  const parts = [
    ...(files.length > 0 ? [`disable the enterprise repositories in ${listed(files.toSorted())}`] : []),
    ...(changes.addsNoSubscription ? ["enable the repository pve-no-subscription"] : []),
  ];
  return {
    name: "repositories",
    title: parts.join(", and "),
    why: "this host has no subscription; Proxmox tests the free repository less",
    usually: "usually 5 s",
    async do(host) {
      await changeRepositories(host, changes);
      return "changed";
    },
  };
}

const INSTALL_STEP: Step = {
  name: "updates",
  title: "install all updates, as apt full-upgrade does",
  why: "guests keep running; updates cannot be rolled back",
  usually: "usually 2-10 min",
  async do(host, onProgress) {
    onProgress("listing the updates");
    // This refuses a new major version and a full disk. It cannot judge an installation that is still running.
    const updates = (await isInstalling(host)) ? undefined : await readUpdates(host);
    await installUpdates(host, (updates?.unfinished.length ?? 0) > 0, onProgress);
    return updates ? `installed ${counted(updates.packages.length, "update")}` : "installed";
  },
};

/** Proxmox itself shuts the guests down. The new kernel is on trial until `keepTriedKernel`. */
export function rebootStep(): Step {
  return {
    name: "reboot",
    title: "reboot",
    usually: "usually 10-60 s",
    async do(host) {
      await assertNoPendingNetwork(host);
      const bootId = await readBootId(host);
      try {
        await beginTrial(host, bootId);
        await orderReboot(host, true);
      } catch (error) {
        await endTrial(host, bootId);
        throw error;
      }
      return "rebooting in 10 s";
    },
  };
}

/** Makes the kernel that `rebootStep` has tried the default. In a larger cluster, a trial belongs to `tailmox upgrade`. */
export async function keepTriedKernel(host: Host, progress: Progress): Promise<void> {
  const failed = await obstacleOf(async () => {
    if (!(await readState(host, TRIAL_STATE)) || !isAlone(await readMembership(host))) return;
    const error = await endTrial(host, await readBootId(host));
    if (error) throw error;
    progress
      .phase("Kernel", "")
      .ok(`${(await readKernels(host)).running} is running, and its trial has ended`);
  });
  if (failed) progress.note(`!! ${reasonOf(failed)}`, `Fix: ${failed.fix}`);
}

async function readBootId(host: Host): Promise<string> {
  return (await host.text(BOOT_ID))?.trim() ?? "";
}
