import { counted } from "../format.ts";
import { concurrently } from "../host/run.ts";
import { applySteps, type Step } from "../host/step.ts";
import { agreed, type Consent, type Ui } from "../host/ui.ts";
import { qm } from "../pve/guests/qm.ts";
import { listVms } from "../pve/guests/vms.ts";
import type { ControlPlane } from "../tailnet/api/server.ts";
import { forgetDevices, recordDevice } from "./devices.ts";
import { tryGuest } from "./guest.ts";
import { stopVm, unlockVm } from "./power.ts";
import {
  chooseVms,
  readTestbed,
  readVmStates,
  stillOurs,
  type TestbedHost,
  type TestVm,
  type VmState,
} from "./vms.ts";

interface DestroyOptions extends Consent {
  readonly wanted: readonly string[];
  readonly plane: ControlPlane | undefined;
}

/** The `result` of `tailmox testbed destroy --json`. */
export interface DestroyResult {
  readonly outcome: "destroyed" | "dry run";
  readonly vms: readonly { readonly name: string; readonly vmid: number }[];
  readonly removedDevices: readonly string[];
}

/** Shows the chosen test VMs, and destroys them after consent. Throws E_TESTBED_NONE if there are none. */
export async function destroyTestbed(
  hypervisor: TestbedHost,
  options: DestroyOptions,
  ui: Ui,
): Promise<DestroyResult> {
  const phase = ui.progress.phase("Testbed", "checking its VMs");
  const { vms, copies } = await readTestbed(hypervisor.host, hypervisor.node);
  const vmStates = await readVmStates(hypervisor, chooseVms(vms, options.wanted));
  phase.ok(vmStates.map(({ vm }) => vm.name).join(", "));
  for (const { vmid, name } of copies) {
    ui.progress.note(
      `VM ${vmid} "${name}" is a clone of a test VM. It is not part of the testbed, and will be kept.`,
    );
  }
  const removedDevices: string[] = [];
  const steps = destroySteps(hypervisor, options, vmStates, removedDevices);
  const losses = ["These VMs will be destroyed, including their disks and snapshots:", ...vmStates.map(row)];
  const plan = { command: "testbed destroy", title: `Plan for ${hypervisor.node}`, steps, losses };
  const named = vmStates.map(({ vm }) => ({ name: vm.name, vmid: vm.vmid }));
  if (!(await agreed(plan, options, ui))) return { outcome: "dry run", vms: named, removedDevices };
  await applySteps(hypervisor.host, steps, ui.progress);
  return { outcome: "destroyed", vms: named, removedDevices };
}

/** The devices are deleted before the VMs, since the VMs' descriptions list them. */
function destroySteps(
  hypervisor: TestbedHost,
  { plane }: DestroyOptions,
  vmStates: readonly VmState[],
  removed: string[],
): Step[] {
  const vms = vmStates.map(({ vm }) => vm);
  const names = vms.map(({ name, vmid }) => `${name} (VM ${vmid})`).join(", ");
  const devices: Step = {
    name: "devices",
    title: "delete these VMs' devices from the tailnet",
    usually: "usually 1-5 s",
    do: async () => {
      if (!plane) return "no credentials";
      const histories = await concurrently(vms, async (vm) => {
        const guest =
          vm.mark.stage === "ready" ? await tryGuest(hypervisor, vm).catch(() => undefined) : undefined;
        const now = guest ? await recordDevice(hypervisor, guest) : vm;
        return { vm: now, recorded: now.mark.devices, needed: [] };
      });
      removed.push(...(await forgetDevices(hypervisor, plane, histories)));
      return removed.length === 0 ? "none" : removed.join(", ");
    },
  };
  const destroy: Step = {
    name: "destroy",
    title: `stop and destroy ${names}`,
    why: "only the disks in their configuration are deleted",
    usually: "usually 5-60 s",
    do: async () => {
      await concurrently(vms, async (vm) => {
        await unlockVm(hypervisor, vm);
        await stopVm(hypervisor, vm, { hard: true });
        await destroyVm(hypervisor, vm);
      });
      return counted(vms.length, "VM");
    },
  };
  return plane ? [devices, destroy] : [destroy];
}

function row({ vm, power, snapshots }: VmState): string {
  const disks = vm.config.disks.map(({ storage, gib }) => `${gib.toFixed(0)} GiB on ${storage}`).join(", ");
  return `  ${vm.vmid}  ${vm.name}  ${power}  ${disks || "no disk"}  ${counted(snapshots.length, "snapshot")}`;
}

/**
 * Destroys a stopped test VM with only the disks in its configuration, because another disk with its VMID may belong to
 * somebody else. Throws E_QM or E_TESTBED_NODE.
 */
export async function destroyVm(hypervisor: TestbedHost, vm: TestVm): Promise<void> {
  const { host, node } = hypervisor;
  await stillOurs(host, node, vm);
  await qm(hypervisor, vm.vmid, {
    args: ["destroy", String(vm.vmid), "--purge", "1"],
    what: `destroy ${vm.name} (VM ${vm.vmid})`,
    undo: "none: tailmox testbed create creates a new VM",
    timeoutMs: 300_000,
    task: "qmdestroy",
    isDone: async () => !(await listVms(host, node)).some(({ vmid }) => vmid === vm.vmid),
  });
}
