import { UserError } from "../errors.ts";
import type { Reader } from "../host/host.ts";
import { applySteps, type Step } from "../host/step.ts";
import { agreed, type Ui } from "../host/ui.ts";
import { qm } from "../pve/guests/qm.ts";
import { listVms } from "../pve/guests/vms.ts";
import type { ControlPlane, Device } from "../tailnet/api/server.ts";
import { readTailnet, withTag } from "../tailnet/cli/tailnet.ts";
import { tryGuest } from "./guest.ts";
import { noteDevice } from "./identity.ts";
import { atOnce, freeVm, stopVm } from "./power.ts";
import {
  chooseVms,
  lookAtVms,
  type RecordedDevice,
  readTestbed,
  sameDevice,
  stillOurs,
  type TestbedHost,
  type TestVm,
  updateMark,
  type VmState,
  vmCount,
} from "./vms.ts";

interface DestroyOptions {
  readonly wanted: readonly string[];
  readonly plane: ControlPlane | undefined;
  readonly yes: boolean;
  readonly dryRun: boolean;
}

/** The `result` of `tailmox testbed destroy --json`. */
export interface DestroyResult {
  readonly outcome: "destroyed" | "dry run";
  readonly vms: readonly { readonly name: string; readonly vmid: number }[];
  readonly removedDevices: readonly string[];
}

/** Destroys VMs of the testbed and nothing else, after showing them. Throws E_TESTBED_NONE where there is none. */
export async function destroyTestbed(
  hypervisor: TestbedHost,
  options: DestroyOptions,
  ui: Ui,
): Promise<DestroyResult> {
  const phase = ui.progress.phase("Testbed", "checking its VMs");
  const { vms, copies } = await readTestbed(hypervisor.host, hypervisor.node);
  const vmStates = await lookAtVms(hypervisor, chooseVms(vms, options.wanted));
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
  const always = { check: async () => false };
  const devices: Step = {
    ...always,
    name: "devices",
    title: "delete these VMs' devices from the tailnet",
    usually: "usually 1-5 s",
    do: async () => {
      if (!plane) return "no credentials";
      const histories = await atOnce(vms, async (vm) => {
        const guest =
          vm.mark.stage === "ready" ? await tryGuest(hypervisor, vm).catch(() => undefined) : undefined;
        const now = guest ? await noteDevice(hypervisor, guest) : vm;
        return { vm: now, recorded: now.mark.devices, kept: [] };
      });
      removed.push(...(await forgetDevices(hypervisor, plane, histories)));
      return removed.length === 0 ? "none" : removed.join(", ");
    },
  };
  const destroy: Step = {
    ...always,
    name: "destroy",
    title: `stop and destroy ${names}`,
    why: "only the disks in their configuration are deleted",
    usually: "usually 5-60 s",
    do: async () => {
      await atOnce(vms, async (vm) => {
        await freeVm(hypervisor, vm);
        await stopVm(hypervisor, vm, { hard: true });
        await destroyVm(hypervisor, vm);
      });
      return vmCount(vms.length);
    },
  };
  return plane ? [devices, destroy] : [destroy];
}

function row({ vm, power, snapshots }: VmState): string {
  const disks = vm.config.disks.map(({ storage, gib }) => `${gib.toFixed(0)} GiB on ${storage}`).join(", ");
  return `  ${vm.vmid}  ${vm.name}  ${power}  ${disks || "no disk"}  ${snapshots.length} ${snapshots.length === 1 ? "snapshot" : "snapshots"}`;
}

/**
 * Destroys a VM of the testbed that is off, with the disks in its configuration and no others: another disk with its
 * number on the storage may belong to somebody else. Throws E_QM, E_TESTBED_NODE.
 */
export async function destroyVm({ host, node }: TestbedHost, vm: TestVm): Promise<void> {
  await stillOurs(host, node, vm);
  await qm(host, {
    node,
    vmid: vm.vmid,
    words: ["destroy", String(vm.vmid), "--purge", "1"],
    what: `destroy ${vm.name} (VM ${vm.vmid})`,
    undo: "none: tailmox testbed create creates a new VM",
    timeoutMs: 300_000,
    task: "qmdestroy",
    isDone: async () => !(await listVms(host, node)).some(({ vmid }) => vmid === vm.vmid),
  });
}

/**
 * Deletes old devices of these VMs from the tailnet, and from their marks, since an id may be used again later. Gives
 * the devices' names. Throws E_API_*, E_QM.
 */
export async function forgetDevices(
  hypervisor: TestbedHost,
  plane: ControlPlane,
  histories: readonly DeviceHistory[],
): Promise<string[]> {
  const stale = staleTestDevices(histories, await plane.devices(), plane);
  for (const { device, recorded, vm } of stale) {
    const change = {
      what: `delete the device ${device.name} (${device.id}), which belonged to ${vm.name}`,
      undo: "none: the VM logs in again as a new device",
    };
    await hypervisor.host.change(change, () => plane.deleteDevice(device.id));
    await updateMark(hypervisor, vm, (mark) => ({
      ...mark,
      devices: mark.devices.filter((one) => !sameDevice(one, recorded)),
    }));
  }
  return stale.map(({ device }) => device.name);
}

/** The known devices of one VM, after it was rolled back or before it is destroyed. */
export interface DeviceHistory {
  readonly vm: TestVm;
  /** All that it has had. */
  readonly recorded: readonly RecordedDevice[];
  /** The present one, and those that its snapshots still need. */
  readonly kept: readonly RecordedDevice[];
}

interface StaleTestDevice {
  readonly device: Device;
  readonly recorded: RecordedDevice;
  readonly vm: TestVm;
}

/**
 * The devices that may be deleted: recorded for one of these VMs, and no longer needed. Id, address and control server
 * have to match; tag and name do not count. Pure.
 */
export function staleTestDevices(
  histories: readonly DeviceHistory[],
  listed: readonly Device[],
  server: Pick<ControlPlane, "kind" | "url">,
): StaleTestDevice[] {
  const kept = histories.flatMap((history) => history.kept);
  return histories.flatMap(({ vm, recorded }) =>
    recorded.flatMap((device) => {
      const isIt = (other: RecordedDevice) => sameDevice(other, device);
      // Two VMs with the same device were clones of each other: it is not known which one it belongs to.
      const isShared = histories.some((other) => other.vm.vmid !== vm.vmid && other.recorded.some(isIt));
      if (kept.some(isIt) || isShared || !isOf(device, server)) return [];
      const found = listed.find(
        ({ id, addresses, external }) => id === device.id && addresses.includes(device.address) && !external,
      );
      return found ? [{ device: found, recorded: device, vm }] : [];
    }),
  );
}

/** headscale counts its ids from 1, so another one has the same; those of Tailscale's own server are unique. */
function isOf(device: RecordedDevice, { kind, url }: Pick<ControlPlane, "kind" | "url">): boolean {
  return kind !== "headscale" || hostOf(device.server) === hostOf(url);
}

function hostOf(url: string): string {
  return URL.parse(url)?.hostname ?? url;
}

/** A host of the tailnet with the trial's tag. */
interface Tagged {
  readonly id: string;
  readonly name: string;
}

/**
 * Throws E_TESTBED_STRANGER when a host with the tag is not part of the testbed, by the ids in the marks: the trial
 * would form a cluster with it.
 */
export function assertNoForeignDevices(tagged: readonly Tagged[], vms: readonly TestVm[], tag: string): void {
  const own = new Set(vms.flatMap(({ mark }) => mark.devices.map(({ id }) => id)));
  const others = tagged.filter(({ id }) => !own.has(id)).map(({ name }) => name);
  if (others.length === 0) return;
  throw new UserError(
    "E_TESTBED_STRANGER",
    `${others.join(", ")} ${others.length === 1 ? "has" : "have"} ${tag}, but ${others.length === 1 ? "is" : "are"} not part of this testbed`,
    {
      likely: "another testbed or your production hosts use the same tag; nothing was changed",
      fix: "choose a different tag with --tag tag:NAME; it must be listed under tagOwners in the tailnet policy",
    },
  );
}

/** The hosts with the tag as the control server lists them. */
export async function taggedByApi(plane: ControlPlane, tag: string): Promise<Tagged[]> {
  return (await plane.devices()).filter(({ tags, external }) => tags.includes(tag) && !external);
}

/** The hosts with the tag that one host sees, itself left out; none where it is in no tailnet. */
export async function taggedPeers(reader: Reader, tag: string): Promise<Tagged[]> {
  const facts = await readTailnet(reader);
  return facts.kind === "answers" ? withTag(facts.status.peers, tag) : [];
}
