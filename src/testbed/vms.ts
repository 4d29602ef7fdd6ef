import { z } from "zod";
import { isGuestCalled } from "../cluster/names.ts";
import { UserError } from "../errors.ts";
import type { Host, Reader } from "../host/host.ts";
import { parseJson } from "../host/json.ts";
import {
  type Power,
  readPower,
  readSnapshots,
  readVm,
  type Snapshot,
  type VmConfig,
} from "../pve/guests/vms.ts";
import { readLocalNode } from "../pve/node.ts";

/** A VM whose marker has its own VMID and UUID. */
export interface TestVm {
  readonly vmid: number;
  /** The hostname inside the VM. It comes from the marker, because anybody can change the name in Proxmox. */
  readonly name: string;
  readonly mark: Mark;
  /** Set for a VM that somebody else created and named in `revert`. Its `mark` is never written to its description. */
  readonly unmarked?: true;
  readonly config: VmConfig;
}

export interface Testbed {
  readonly vms: readonly TestVm[];
  /** Clones that have inherited another VM's marker. They are never changed. */
  readonly copies: readonly { readonly vmid: number; readonly name: string }[];
}

/** Reads this node's test VMs, sorted by name. Throws E_COMMAND_FAILED. */
export async function readTestbed(reader: Reader, node: string): Promise<Testbed> {
  const folder = `/etc/pve/nodes/${node}/qemu-server`;
  const files = (await reader.list(folder)).filter((name) => /^\d+\.conf$/.test(name));
  const vms: TestVm[] = [];
  const copies: { vmid: number; name: string }[] = [];
  for (const file of files) {
    // Asking Proxmox about every VM of a full host would take a minute, so files without a marker are skipped.
    if (!(await reader.text(`${folder}/${file}`))?.includes(MARK_WORD)) continue;
    const vmid = Number.parseInt(file, 10);
    const config = await readVm(reader, node, vmid);
    const mark = readMark(config.description);
    if (mark && isOwn(mark, vmid, config.uuid)) vms.push({ vmid, name: mark.name, mark, config });
    else if (mark) copies.push({ vmid, name: config.name });
  }
  vms.sort((a, b) => a.name.localeCompare(b.name, "en", { numeric: true }) || a.vmid - b.vmid);
  return { vms, copies };
}

/** Returns the named VMs, or all if none is named. Throws E_TESTBED_NONE or E_TESTBED_NODE. */
export function chooseVms(vms: readonly TestVm[], wanted: readonly string[]): readonly TestVm[] {
  if (vms.length === 0) throw noTestbed();
  if (wanted.length === 0) return vms;
  const chosen = wanted.map((name) => {
    const vm = onlyVm(vms, name);
    if (vm) return vm;
    throw new UserError("E_TESTBED_NODE", `the testbed has no VM "${name}"`, {
      likely: `its VMs are ${vms.map((one) => one.name).join(", ")}`,
      fix: "list them with tailmox testbed status",
    });
  });
  return [...new Set(chosen)];
}

/** Returns the VM that `wanted` names. Throws E_TESTBED_NODE if several have that name. */
export function onlyVm<Vm extends Pick<TestVm, "name" | "vmid">>(
  vms: readonly Vm[],
  wanted: string,
): Vm | undefined {
  const found = vms.filter((vm) => isCalled(vm, wanted));
  if (found.length <= 1) return found[0];
  const vmids = found.map(({ vmid }) => vmid).join(", ");
  throw new UserError("E_TESTBED_NODE", `"${wanted}" could mean several VMs: ${vmids}`, {
    likely: "Proxmox does not require the names of VMs to be unique",
    fix: "use one of these VMIDs",
  });
}

/** Whether `wanted` is the VM's name or its VMID. */
export function isCalled({ name, vmid }: Pick<TestVm, "name" | "vmid">, wanted: string): boolean {
  return isGuestCalled({ id: String(vmid), tool: "qm", name }, wanted);
}

/**
 * Reads a VM again, and throws E_TESTBED_NODE if it is no longer part of the testbed. It is called before every change,
 * because somebody may have replaced the VM between two steps.
 */
export async function stillOurs(reader: Reader, node: string, vm: TestVm): Promise<TestVm> {
  const config = await readVm(reader, node, vm.vmid);
  const mark = readMark(config.description);
  if (mark && isOwn(mark, vm.vmid, config.uuid)) return { ...vm, mark, config };
  if (vm.unmarked && !mark && (config.uuid ?? null) === vm.mark.uuid) return { ...vm, config };
  throw new UserError("E_TESTBED_NODE", `VM ${vm.vmid} is no longer marked as part of the testbed`, {
    likely: "its description was edited, or the VM was replaced; nothing was changed",
    fix: `check the VM on this host with qm config ${vm.vmid}`,
  });
}

/** Changes the marker in the VM's description, and verifies it. Throws E_QM or E_TESTBED_NODE. */
export async function updateMark(
  { host, node }: TestbedHost,
  vm: TestVm,
  update: (mark: Mark) => Mark,
): Promise<TestVm> {
  const now = await stillOurs(host, node, vm);
  if (now.unmarked) return now;
  const text = withMark(now.config.description, update(now.mark));
  if (sameMark(readMark(text), now.mark)) return now;
  const change = {
    what: `write the testbed marker to VM ${vm.vmid}`,
    undo: "tailmox testbed destroy (deletes the test VMs)",
  };
  await host.change(change, (writer) =>
    // qm decodes its arguments by the locale. Without UTF-8, accented letters in the description would be lost.
    writer.run(["qm", "set", String(vm.vmid), "--description", text], {
      timeoutMs: 60_000,
      env: { LC_ALL: "C.UTF-8" },
    }),
  );
  const config = await readVm(host, node, vm.vmid);
  const mark = readMark(config.description);
  if (mark && sameMark(mark, readMark(text))) return { ...vm, mark, config };
  throw new UserError("E_QM", `the testbed marker could not be written to the description of VM ${vm.vmid}`, {
    likely: config.lock === undefined ? "qm set had no effect" : `it is locked (${config.lock})`,
    fix: `check the VM on this host with qm config ${vm.vmid}`,
  });
}

function sameMark(a: Mark | undefined, b: Mark | undefined): boolean {
  return JSON.stringify(a) === JSON.stringify(b);
}

export interface VmState {
  readonly vm: TestVm;
  readonly power: Power;
  readonly snapshots: readonly Snapshot[];
}

export async function readVmStates({ host, node }: TestbedHost, vms: readonly TestVm[]): Promise<VmState[]> {
  return Promise.all(
    vms.map(async (vm) => {
      const [power, snapshots] = await Promise.all([
        readPower(host, node, vm.vmid),
        readSnapshots(host, node, vm.vmid),
      ]);
      return { vm, power, snapshots };
    }),
  );
}

export function noTestbed(): UserError {
  return new UserError("E_TESTBED_NONE", "there is no testbed on this host", {
    likely: "it was not created yet, or all its VMs were destroyed",
    fix: "create one with tailmox testbed create --template VMID --nodes 3",
  });
}

/** The snapshot that `create` makes unless told otherwise. */
export const READY_SNAPSHOT = "ready-for-testing";

const deviceJson = z.object({
  /** The control server's ID for it. Another server may use the same ID for a different device. */
  id: z.string(),
  address: z.string(),
  server: z.string(),
});

/** A tailnet device that was seen inside the VM. */
export type RecordedDevice = z.infer<typeof deviceJson>;

const markJson = z.object({
  vmid: z.number().int(),
  /** The UUID in the VM's smbios1 setting. It is null until a clone has its own. */
  uuid: z.string().nullable(),
  /** The hostname inside the VM. */
  name: z.string(),
  /** How far its creation has come. `createTestbed` describes the stages. */
  stage: z.enum(["making", "made", "named", "ready"]),
  /** The snapshot to which `revert` rolls back. */
  snapshot: z.string(),
  /** The tailnet devices of this VM, newest last. */
  devices: z.array(deviceJson).default([]),
});

/**
 * The marker that identifies a test VM. It is stored in the VM's description, so that neither exists without the other.
 * Clones and rollbacks copy descriptions, so a marker counts only on the VM that it names
 * (docs/howto/install.md#how-test-vms-are-identified).
 */
export type Mark = z.infer<typeof markJson>;

/** Returns the marker in a description, if there is one. It may have been inherited from another VM. */
export function readMark(description: string): Mark | undefined {
  const line = description.split("\n").find((text) => text.startsWith(HEAD));
  return line === undefined ? undefined : markJson.safeParse(parseJson(line.slice(HEAD.length))).data;
}

/** Puts a marker into a description, replacing an older one and keeping all other text. */
export function withMark(description: string, mark: Mark): string {
  const otherText = description
    .split("\n")
    .filter((line) => !line.startsWith(HEAD) && line !== NOTE)
    .join("\n")
    .trim();
  const recent = { ...mark, devices: mark.devices.slice(-MAX_DEVICES) };
  return [...(otherText === "" ? [] : [otherText, ""]), NOTE, `${HEAD}${JSON.stringify(recent)}`].join("\n");
}

/** Whether a marker belongs to this VM. A clone has another VMID or another UUID. */
export function isOwn(mark: Mark, vmid: number, uuid: string | undefined): boolean {
  if (mark.vmid !== vmid) return false;
  return mark.uuid === null ? mark.stage === "making" : mark.uuid === uuid;
}

/** Returns the marker with this device as its newest. */
export function withDevice(mark: Mark, device: RecordedDevice): Mark {
  const others = mark.devices.filter((known) => !sameDevice(known, device));
  return { ...mark, devices: [...others, device] };
}

export function sameDevice(a: RecordedDevice, b: RecordedDevice): boolean {
  return a.id === b.id && a.server === b.server;
}

const snapshotJson = z.object({
  vmid: z.number().int(),
  uuid: z.string(),
  /** The VM's tailnet device when the snapshot was taken, which it still needs. */
  device: deviceJson.nullable().default(null),
});

/** What tailmox writes into the description of its snapshots, to recognise them. */
type SnapshotMark = z.infer<typeof snapshotJson>;

export function snapshotText(mark: SnapshotMark): string {
  return `${HEAD}${JSON.stringify(mark)}`;
}

/** Returns a snapshot's marker, or undefined if the testbed did not take the snapshot. */
export function readSnapshotMark(description: string, { vmid, uuid }: Mark): SnapshotMark | undefined {
  const text = description.trim();
  if (!text.startsWith(HEAD)) return undefined;
  const mark = snapshotJson.safeParse(parseJson(text.slice(HEAD.length))).data;
  return mark?.vmid === vmid && mark.uuid === uuid ? mark : undefined;
}

/** This word appears in the configuration file of every marked VM, however Proxmox encodes the rest. */
const MARK_WORD = "tailmox-testbed";

const HEAD = `${MARK_WORD}: `;
const NOTE = "A test VM: `tailmox testbed revert` throws away what is on it.";
/** The number of devices is limited because a description holds only 8192 characters. */
const MAX_DEVICES = 20;

/** The Proxmox host that runs the testbed. */
export interface TestbedHost {
  readonly host: Host;
  readonly node: string;
  readonly pve: string;
}

/** Throws E_NOT_PVE on a host without Proxmox VE. */
export async function openTestbedHost(host: Host): Promise<TestbedHost> {
  const node = await readLocalNode(host);
  return { host, node: node.name, pve: node.pve.version };
}
