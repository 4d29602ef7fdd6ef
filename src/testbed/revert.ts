import { UserError } from "../errors.ts";
import { counted, utcTime } from "../format.ts";
import { concurrently } from "../host/run.ts";
import { applySteps, type Step } from "../host/step.ts";
import { agreed, type Consent, type Ui } from "../host/ui.ts";
import { listVms, readSnapshots, readVm } from "../pve/guests/vms.ts";
import type { ControlPlane } from "../tailnet/api/server.ts";
import { type DeviceHistory, forgetDevices, readDevice, recordDevice } from "./devices.ts";
import { awaitGuest, tryGuest } from "./guest.ts";
import { bootVm, unlockVm } from "./power.ts";
import { deleteSnapshot, planRollbacks, type Rollback, rollBack } from "./snapshots.ts";
import {
  chooseVms,
  isCalled,
  onlyVm,
  READY_SNAPSHOT,
  type RecordedDevice,
  readMark,
  readSnapshotMark,
  readTestbed,
  readVmStates,
  type TestbedHost,
  type TestVm,
  updateMark,
  type VmState,
  withDevice,
} from "./vms.ts";

export interface RevertOptions extends Consent {
  /** Names or VMIDs. An empty list means all test VMs. */
  readonly wanted: readonly string[];
  /** By default this is the snapshot that `testbed create` took. */
  readonly snapshot: string | undefined;
  /** The tailnet's API. Without credentials it is undefined, and stale devices are not deleted. */
  readonly plane: ControlPlane | undefined;
  readonly bootMs: number;
}

/** The `result` of `tailmox testbed revert --json`. */
export interface RevertResult {
  readonly outcome: "reverted" | "dry run";
  readonly vms: readonly {
    readonly name: string;
    readonly vmid: number;
    readonly snapshot: string;
    readonly removedSnapshots: readonly string[];
    readonly answersBy?: "agent" | "ssh";
  }[];
  readonly removedDevices: readonly string[];
}

/** Rolls VMs back to their snapshots concurrently, and starts them. It refuses before it changes any of them. */
export async function revertTestbed(
  hypervisor: TestbedHost,
  options: RevertOptions,
  ui: Ui,
): Promise<RevertResult> {
  const { progress } = ui;
  const phase = progress.phase("Testbed", "checking its VMs and their snapshots");
  const vms = await chosenVms(hypervisor, options.wanted);
  const vmStates = await readVmStates(hypervisor, vms);
  const rollbacks = planRollbacks(vmStates, options.snapshot);
  phase.ok(vms.map(({ name, vmid }) => `${name} (VM ${vmid})`).join(", "));
  const planned = {
    vms: rollbacks.map(({ vm, to, remove }) => ({
      name: vm.name,
      vmid: vm.vmid,
      snapshot: to.name,
      removedSnapshots: remove.map(({ name }) => name),
    })),
    removedDevices: [],
  };
  const run = planRevert(hypervisor, options, vmStates, rollbacks);
  const plan = {
    command: "testbed revert",
    title: `Plan for ${counted(vms.length, "VM")} on ${hypervisor.node}`,
    steps: run.steps,
    losses: run.losses,
  };
  if (!(await agreed(plan, options, ui))) return { ...planned, outcome: "dry run" };
  await applySteps(hypervisor.host, run.steps, progress);
  return {
    outcome: "reverted",
    vms: planned.vms.map((vm) => {
      const by = run.answers.get(vm.vmid);
      return by === undefined ? vm : { ...vm, answersBy: by };
    }),
    removedDevices: run.removed,
  };
}

interface RevertRun {
  readonly steps: readonly Step[];
  readonly losses: readonly string[];
  /** The steps fill these in: how each VM responded, and which devices were removed. */
  readonly answers: ReadonlyMap<number, "agent" | "ssh">;
  readonly removed: readonly string[];
}

export function planRevert(
  hypervisor: TestbedHost,
  options: Pick<RevertOptions, "plane" | "bootMs">,
  vmStates: readonly VmState[],
  rollbacks: readonly Rollback[],
): RevertRun {
  const answers = new Map<number, "agent" | "ssh">();
  const removed: string[] = [];
  // The devices are remembered here, because the rollback may restore an older description.
  const recorded = new Map<number, readonly RecordedDevice[]>();
  const vms = rollbacks.map(({ vm }) => vm);
  const steps: Step[] = [
    {
      name: "devices",
      title: "record each VM's current tailnet device",
      usually: "usually 1-5 s",
      do: async () => {
        await concurrently(vms, async (vm) => {
          await unlockVm(hypervisor, vm);
          const guest = await tryGuest(hypervisor, vm).catch(() => undefined);
          const noted = guest ? await recordDevice(hypervisor, guest) : vm;
          recorded.set(vm.vmid, noted.mark.devices);
        });
        return `${[...recorded.values()].flat().length} recorded`;
      },
    },
    {
      name: "roll back",
      title: rollbacks.map(describeRollback).join("; "),
      why: "newer snapshots of the testbed are deleted first, because ZFS cannot roll back past them",
      usually: "usually 5-30 s",
      do: async () => {
        await concurrently(rollbacks, async (rollback) => {
          for (const snapshot of rollback.remove) await deleteSnapshot(hypervisor, rollback.vm, snapshot);
          await rollBack(hypervisor, rollback);
          const devices = recorded.get(rollback.vm.vmid) ?? [];
          // Proxmox keeps the description in a rollback. The marker is rewritten anyway, in case a later release does
          // not.
          const { mark: before } = rollback.vm;
          await updateMark(hypervisor, rollback.vm, ({ devices: old }) =>
            [...old, ...devices].reduce(withDevice, { ...before, devices: [] }),
          );
        });
        return counted(rollbacks.length, "VM");
      },
    },
    {
      name: "start",
      title: "start the VMs and wait until their guest agent or SSH responds",
      usually: "usually 30-90 s",
      do: async () => {
        const guests = await concurrently(vms, (vm) => bootVm(hypervisor, vm, options.bootMs));
        for (const { vm, by } of guests) answers.set(vm.vmid, by);
        return `${guests.length} responding (${[...new Set(guests.map(({ by }) => by))].join(", ")})`;
      },
    },
  ];
  const { plane } = options;
  if (plane) {
    steps.push({
      name: "stale devices",
      title: "delete the old devices of these VMs from the tailnet",
      why: "otherwise a later test run would wait for hosts that no longer exist",
      usually: "usually 1-3 s",
      do: async () => {
        removed.push(
          ...(await forgetDevices(hypervisor, plane, await histories(hypervisor, vms, options.bootMs))),
        );
        return removed.length === 0 ? "none" : removed.join(", ");
      },
    });
  }
  return { steps, losses: losses(vmStates, rollbacks), answers, removed };
}

/** Reads the old and the current devices of each VM. A VM that cannot be asked keeps all of them. */
async function histories(
  hypervisor: TestbedHost,
  vms: readonly TestVm[],
  bootMs: number,
): Promise<DeviceHistory[]> {
  return concurrently(await readVmStates(hypervisor, vms), async ({ vm, snapshots }) => {
    const { inside } = await awaitGuest(hypervisor, vm, bootMs);
    const { mark } = await updateMark(hypervisor, vm, (same) => same);
    const now = await readDevice(inside).catch(() => "unknown" as const);
    if (now === "unknown") return { vm, recorded: [], needed: mark.devices };
    const inSnapshots = snapshots.flatMap(({ description }) => {
      const device = readSnapshotMark(description, mark)?.device;
      return device ? [device] : [];
    });
    return { vm, recorded: mark.devices, needed: [...(now ? [now] : []), ...inSnapshots] };
  });
}

function describeRollback({ vm, to, remove }: Rollback): string {
  const first = remove.length === 0 ? "" : ` (after deleting ${remove.map(({ name }) => name).join(", ")})`;
  return `roll ${vm.name} back to "${to.name}"${first}`;
}

function losses(vmStates: readonly VmState[], rollbacks: readonly Rollback[]): string[] {
  return [
    "The following will be lost:",
    ...rollbacks.map(({ vm, to, remove }) => {
      const power = vmStates.find((state) => state.vm === vm)?.power ?? "unknown";
      const since = utcTime(to.time * 1000);
      const whose = vm.unmarked ? ", not created by tailmox" : "";
      const lost = remove.length === 0 ? "" : `; snapshots: ${remove.map(({ name }) => name).join(", ")}`;
      return `  ${vm.name} (VM ${vm.vmid}${whose}, ${power}): everything since ${since} UTC${lost}`;
    }),
  ];
}

/** Returns the chosen test VMs, and any other named VMs that were prepared for `revert`. */
async function chosenVms(hypervisor: TestbedHost, wanted: readonly string[]): Promise<readonly TestVm[]> {
  const { vms } = await readTestbed(hypervisor.host, hypervisor.node);
  const unknown = wanted.filter((name) => !vms.some((vm) => isCalled(vm, name)));
  const prepared = unknown.length === 0 ? [] : await preparedVms(hypervisor, unknown);
  const rest = wanted.filter((name) => !prepared.some((vm) => isCalled(vm, name)));
  return [...(wanted.length > 0 && rest.length === 0 ? [] : await readyVms(hypervisor, rest)), ...prepared];
}

/**
 * Finds the named VMs that have no marker, but have the snapshot that says what they are for. They were created by
 * hand, or for the bash script that tailmox began as.
 */
async function preparedVms(
  { host, node }: TestbedHost,
  wanted: readonly string[],
): Promise<readonly TestVm[]> {
  const all = await listVms(host, node);
  const named = all.filter((vm) => wanted.some((name) => onlyVm(all, name) === vm));
  const found = await Promise.all(
    named.map(async ({ vmid, name }): Promise<TestVm[]> => {
      const [config, snapshots] = await Promise.all([
        readVm(host, node, vmid),
        readSnapshots(host, node, vmid),
      ]);
      const isPrepared = snapshots.some((snapshot) => snapshot.name === READY_SNAPSHOT);
      if (readMark(config.description) || !isPrepared) return [];
      const mark = { vmid, uuid: config.uuid ?? null, name, snapshot: READY_SNAPSHOT, devices: [] };
      return [{ vmid, name, mark: { ...mark, stage: "ready" }, unmarked: true, config }];
    }),
  );
  return found.flat();
}

/** Returns the chosen test VMs, and throws E_TESTBED_SNAPSHOT if `testbed create` has not finished one of them. */
export async function readyVms(
  hypervisor: TestbedHost,
  wanted: readonly string[],
): Promise<readonly TestVm[]> {
  const vms = chooseVms((await readTestbed(hypervisor.host, hypervisor.node)).vms, wanted);
  const unready = vms.find(({ mark }) => mark.stage !== "ready");
  if (unready) throw notReady(unready);
  return vms;
}

function notReady({ name, vmid }: TestVm): UserError {
  return new UserError("E_TESTBED_SNAPSHOT", `${name} (VM ${vmid}) has not been fully set up`, {
    likely: "tailmox testbed create was interrupted, or failed",
    fix: "run tailmox testbed create again with the same options to resume",
  });
}
