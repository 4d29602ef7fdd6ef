import { UserError } from "../errors.ts";
import { concurrently, waitFor } from "../host/run.ts";
import { applySteps, type Step } from "../host/step.ts";
import { agreed, type Consent, type Ui } from "../host/ui.ts";
import { qm, runningTasks } from "../pve/guests/qm.ts";
import { readPower, readVm } from "../pve/guests/vms.ts";
import { recordDevice } from "./devices.ts";
import { awaitGuest, type Guest } from "./guest.ts";
import { chooseVms, readTestbed, readVmStates, stillOurs, type TestbedHost, type TestVm } from "./vms.ts";

/** Starts a stopped VM, or resumes a paused one. */
export async function startVm(hypervisor: TestbedHost, vm: TestVm): Promise<void> {
  const { host, node } = hypervisor;
  await unlockVm(hypervisor, vm);
  const power = await readPower(host, node, vm.vmid);
  if (power === "running") return;
  const verb = power === "stopped" ? "start" : "resume";
  await qm(hypervisor, vm.vmid, {
    args: [verb, String(vm.vmid)],
    what: `${verb} ${vm.name} (VM ${vm.vmid})`,
    undo: `qm shutdown ${vm.vmid}`,
    timeoutMs: 120_000,
    task: `qm${verb}`,
    isDone: async () => (await readPower(host, node, vm.vmid)) === "running",
  });
}

/** Starts a VM and waits until it responds. Throws E_TESTBED_SILENT after `ms`. */
export async function bootVm(hypervisor: TestbedHost, vm: TestVm, ms: number): Promise<Guest> {
  await startVm(hypervisor, vm);
  return awaitGuest(hypervisor, vm, ms);
}

/** Shuts a VM down, and powers it off after 90 s. With `hard`, it is powered off at once. */
export async function stopVm(hypervisor: TestbedHost, vm: TestVm, { hard = false } = {}): Promise<void> {
  const { host, node } = hypervisor;
  await unlockVm(hypervisor, vm);
  const power = await readPower(host, node, vm.vmid);
  if (power === "stopped") return;
  const id = String(vm.vmid);
  // A VM that is paused cannot shut itself down.
  const gently = power === "running" && !hard;
  await qm(hypervisor, vm.vmid, {
    args: gently ? ["shutdown", id, "--timeout", "90", "--forceStop", "1"] : ["stop", id],
    what: `stop ${vm.name} (VM ${vm.vmid})`,
    undo: `qm start ${vm.vmid}`,
    timeoutMs: 200_000,
    task: gently ? "qmshutdown" : "qmstop",
    isDone: async () => (await readPower(host, node, vm.vmid)) === "stopped",
  });
}

/**
 * Verifies that the VM is still a test VM, waits for its tasks, and removes a lock that an interrupted task of the
 * testbed has left. Throws E_TESTBED_LOCKED for any other lock.
 */
export async function unlockVm(hypervisor: TestbedHost, vm: TestVm): Promise<void> {
  const { host, node } = hypervisor;
  await stillOurs(host, node, vm);
  await awaitTasks(hypervisor, vm);
  const { lock } = await readVm(host, node, vm.vmid);
  if (lock === undefined) return;
  if (!OWN_LOCKS.includes(lock)) throw locked(vm, `it is locked (${lock})`);
  await qm(hypervisor, vm.vmid, {
    args: ["unlock", String(vm.vmid)],
    what: `unlock VM ${vm.vmid}: "${lock}" was interrupted, and no task is using the VM`,
    undo: "not needed",
    timeoutMs: 60_000,
    isDone: async () => (await readVm(host, node, vm.vmid)).lock === undefined,
  });
}

/** Waits until no task works on a VM. Throws E_TESTBED_LOCKED after 10 minutes. */
export async function awaitTasks({ host, node }: TestbedHost, vm: TestVm): Promise<void> {
  const isFree = await waitFor(TASK_MS, 2_000, async () => {
    const tasks = await runningTasks(host, node);
    const own = tasks.find(({ vmid, type }) => vmid === vm.vmid && type.startsWith("qm"));
    const clone = tasks.find(({ type }) => vm.config.lock === "clone" && type === "qmclone");
    return (own ?? clone) === undefined;
  });
  if (!isFree) throw locked(vm, `a task has been running on it for ${TASK_MS / 60_000} min`);
}

/** The locks that the testbed's own operations take. Others, such as "backup" and "migrate", are never removed. */
const OWN_LOCKS: readonly string[] = ["clone", "create", "rollback", "snapshot", "snapshot-delete"];
const TASK_MS = 600_000;

function locked(vm: TestVm, likely: string): UserError {
  return new UserError("E_TESTBED_LOCKED", `${vm.name} (VM ${vm.vmid}) cannot be changed now`, {
    likely,
    fix: `on this host, check pvenode task list --source active; if no task is using the VM, run: qm unlock ${vm.vmid}`,
  });
}

interface SwitchOptions extends Consent {
  readonly to: "running" | "stopped";
  readonly wanted: readonly string[];
  readonly bootMs: number;
}

/** The `result` of `tailmox testbed start` and `stop` with --json. */
export interface SwitchResult {
  readonly outcome: "done" | "nothing to do" | "dry run";
  /** The VMs whose power state changed. */
  readonly vms: readonly { readonly name: string; readonly vmid: number }[];
}

/** Starts VMs of the testbed, or shuts them down, all at once. */
export async function switchTestbed(
  hypervisor: TestbedHost,
  options: SwitchOptions,
  ui: Ui,
): Promise<SwitchResult> {
  const { to } = options;
  const phase = ui.progress.phase("Testbed", "checking its VMs");
  const chosen = chooseVms((await readTestbed(hypervisor.host, hypervisor.node)).vms, options.wanted);
  const vmStates = await readVmStates(hypervisor, chosen);
  const vms = vmStates.filter(({ power }) => power !== to).map(({ vm }) => vm);
  const named = vms.map(({ name, vmid }) => ({ name, vmid }));
  phase.ok(vmStates.map(({ vm, power }) => `${vm.name} ${power}`).join(", "));
  if (vms.length === 0) return { outcome: "nothing to do", vms: [] };
  const names = vms.map(({ name }) => name).join(", ");
  const step: Step = {
    name: to === "running" ? "start" : "stop",
    title: to === "running" ? `start ${names} and wait for a response` : `shut down ${names}`,
    usually: to === "running" ? "usually 30-90 s" : "usually 5-30 s",
    do: async () => {
      await concurrently(vms, async (vm) => {
        if (to === "stopped") await stopVm(hypervisor, vm);
        else await recordDevice(hypervisor, await bootVm(hypervisor, vm, options.bootMs));
      });
      return names;
    },
  };
  const command = to === "running" ? "testbed start" : "testbed stop";
  const plan = { command, title: `Plan for ${hypervisor.node}`, steps: [step], losses: [] };
  if (!(await agreed(plan, options, ui))) return { outcome: "dry run", vms: named };
  await applySteps(hypervisor.host, [step], ui.progress);
  return { outcome: "done", vms: named };
}
