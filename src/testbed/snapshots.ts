import { UserError } from "../errors.ts";
import { qm } from "../pve/guests/qm.ts";
import { readSnapshots, readVm, type Snapshot } from "../pve/guests/vms.ts";
import { unlockVm } from "./power.ts";
import type { TestbedHost, TestVm, VmState } from "./vms.ts";
import { type RecordedDevice, readSnapshotMark, snapshotText } from "./vms.ts";

/** The rollback of one VM to a snapshot. */
export interface Rollback {
  readonly vm: TestVm;
  readonly to: Snapshot;
  /**
   * The testbed's newer snapshots, newest first. ZFS cannot roll back past them
   * (docs/dev/facts/proxmox.md#virtual-machines).
   */
  readonly remove: readonly Snapshot[];
}

/**
 * Throws E_TESTBED_SNAPSHOT if a VM's snapshot is missing or incomplete, or if there is a newer one that tailmox did
 * not take, which would either be lost or block the rollback.
 */
export function planRollbacks(vmStates: readonly VmState[], wanted: string | undefined): Rollback[] {
  return vmStates.map(({ vm, snapshots }) => {
    const name = wanted ?? vm.mark.snapshot;
    const to = snapshots.find((snapshot) => snapshot.name === name);
    if (!to) throw missing(vm, name, snapshots);
    if (to.unfinished) throw unfinished(vm, to);
    const remove = newerThan(to, snapshots);
    const foreign = remove.find(({ description }) => !readSnapshotMark(description, vm.mark));
    if (foreign) throw inTheWay(vm, to, foreign);
    return { vm, to, remove };
  });
}

/** The snapshots that were taken after `to` or descend from it, newest first. */
function newerThan(to: Snapshot, all: readonly Snapshot[]): Snapshot[] {
  const newer = new Set<Snapshot>();
  for (const snapshot of all) {
    const parent = all.find(({ name }) => name === snapshot.parent);
    if (snapshot === to) continue;
    if (snapshot.time > to.time || parent === to || (parent && newer.has(parent))) newer.add(snapshot);
  }
  // `all` is sorted by time, and a parent precedes a child that was taken in the same second.
  return [...newer].reverse();
}

export async function deleteSnapshot(hypervisor: TestbedHost, vm: TestVm, snapshot: Snapshot): Promise<void> {
  const { host, node } = hypervisor;
  await unlockVm(hypervisor, vm);
  const id = String(vm.vmid);
  const isThere = async () =>
    (await readSnapshots(host, node, vm.vmid)).some(({ name }) => name === snapshot.name);
  if (!(await isThere())) return;
  await qm(hypervisor, vm.vmid, {
    // An interrupted snapshot may already lack some of its parts.
    args: ["delsnapshot", id, snapshot.name, ...(snapshot.unfinished ? ["--force", "1"] : [])],
    what: `delete the snapshot ${snapshot.name} of VM ${vm.vmid}`,
    undo: "none: the snapshot is deleted permanently",
    timeoutMs: 300_000,
    task: "qmdelsnapshot",
    isDone: async () => !(await isThere()),
  });
}

/** Takes a snapshot, unless the testbed already has a complete one of that name. */
export async function takeSnapshot(
  hypervisor: TestbedHost,
  vm: TestVm,
  name: string,
  device: RecordedDevice | undefined,
): Promise<void> {
  const { host, node } = hypervisor;
  await unlockVm(hypervisor, vm);
  const find = async () => (await readSnapshots(host, node, vm.vmid)).find((one) => one.name === name);
  const present = await find();
  if (present && !readSnapshotMark(present.description, vm.mark)) throw foreignName(vm, name);
  if (present && !present.unfinished) return;
  if (present) await deleteSnapshot(hypervisor, vm, present);
  const { uuid } = vm.mark;
  const description = snapshotText({ vmid: vm.vmid, uuid: uuid ?? "", device: device ?? null });
  await qm(hypervisor, vm.vmid, {
    args: ["snapshot", String(vm.vmid), name, "--description", description],
    what: `take the snapshot ${name} of VM ${vm.vmid}`,
    undo: `delete the snapshot: qm delsnapshot ${vm.vmid} ${name}`,
    timeoutMs: 300_000,
    task: "qmsnapshot",
    isDone: async () => (await find())?.unfinished === false,
  });
}

/** Rolls a VM back, which powers it off if it is running. */
export async function rollBack(hypervisor: TestbedHost, { vm, to }: Rollback): Promise<void> {
  const { host, node } = hypervisor;
  await unlockVm(hypervisor, vm);
  const id = String(vm.vmid);
  await qm(hypervisor, vm.vmid, {
    args: ["rollback", id, to.name],
    what: `roll VM ${vm.vmid} back to ${to.name}`,
    undo: "none: the changes since the snapshot are lost",
    timeoutMs: 600_000,
    task: "qmrollback",
    // A stopped VM that was already at this snapshot looks the same afterwards, so the task's result decides.
    isDone: async () => {
      const { lock, parent } = await readVm(host, node, vm.vmid);
      return lock === undefined && parent === to.name;
    },
  });
}

function missing(vm: TestVm, name: string, there: readonly Snapshot[]): UserError {
  return new UserError("E_TESTBED_SNAPSHOT", `${vm.name} (VM ${vm.vmid}) has no snapshot "${name}"`, {
    likely:
      there.length === 0
        ? "it was deleted, or tailmox testbed create did not finish"
        : `its snapshots are ${there.map((one) => one.name).join(", ")}`,
    fix: "run tailmox testbed create again to finish the setup, or choose a different snapshot with --snapshot NAME",
  });
}

function unfinished(vm: TestVm, { name }: Snapshot): UserError {
  return new UserError("E_TESTBED_SNAPSHOT", `the snapshot "${name}" of VM ${vm.vmid} is incomplete`, {
    likely: "taking or deleting it was interrupted",
    fix: `delete the incomplete snapshot: qm delsnapshot ${vm.vmid} ${name} --force; then run tailmox testbed create, which takes it again`,
  });
}

function inTheWay(vm: TestVm, to: Snapshot, { name }: Snapshot): UserError {
  return new UserError(
    "E_TESTBED_SNAPSHOT",
    `VM ${vm.vmid} has a newer snapshot than "${to.name}" that is not part of the testbed: "${name}"`,
    {
      likely: "it was taken manually, and ZFS cannot roll back past it; nothing was changed",
      fix: `if you do not need that snapshot, delete it permanently: qm delsnapshot ${vm.vmid} ${name}`,
    },
  );
}

function foreignName(vm: TestVm, name: string): UserError {
  return new UserError("E_TESTBED_SNAPSHOT", `VM ${vm.vmid} already has another snapshot called "${name}"`, {
    likely: "it was taken manually",
    fix: `choose a different name with --snapshot NAME, or delete that snapshot permanently: qm delsnapshot ${vm.vmid} ${name}`,
  });
}
