import { z } from "zod";
import { UserError } from "../errors.ts";
import type { Host, Reader, Writer } from "../host/host.ts";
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

/** A VM of the testbed: the mark has its number and its UUID. */
export interface TestVm {
  readonly vmid: number;
  /** Host name inside, by the mark: the name in Proxmox can be changed by anybody. */
  readonly name: string;
  readonly mark: Mark;
  /** Somebody else made it, and named it for `revert`: its description stays as it is, and `mark` is nowhere written. */
  readonly unmarked?: true;
  readonly config: VmConfig;
}

export interface Testbed {
  readonly vms: readonly TestVm[];
  /** VMs with the mark of another VM: copies, which are never changed. */
  readonly copies: readonly { readonly vmid: number; readonly name: string }[];
}

/** The VMs of this node that belong to the testbed, by name. Throws E_COMMAND_FAILED. */
export async function readTestbed(reader: Reader, node: string): Promise<Testbed> {
  const folder = `/etc/pve/nodes/${node}/qemu-server`;
  const files = (await reader.list(folder)).filter((name) => /^\d+\.conf$/.test(name));
  const vms: TestVm[] = [];
  const copies: { vmid: number; name: string }[] = [];
  for (const file of files) {
    // Reading each VM of a full host through Proxmox would take a minute: only those with a mark in their file.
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

/** The VMs that a command is for: those named, or all. Throws E_TESTBED_NONE, E_TESTBED_NODE. */
export function chooseVms(vms: readonly TestVm[], wanted: readonly string[]): readonly TestVm[] {
  if (vms.length === 0) throw noTestbed();
  if (wanted.length === 0) return vms;
  return [...new Set(wanted)].map((name) => {
    const vm = vms.find((one) => isCalled(one, name));
    if (vm) return vm;
    throw new UserError("E_TESTBED_NODE", `the testbed has no VM "${name}"`, {
      likely: `its VMs are ${vms.map((one) => one.name).join(", ")}`,
      fix: "list them with tailmox testbed status",
    });
  });
}

/** By its name or its number. */
export function isCalled({ name, vmid }: Pick<TestVm, "name" | "vmid">, word: string): boolean {
  return name === word || String(vmid) === word;
}

/**
 * The same VM as it is now. Read before every change: somebody may have replaced the VM between two steps. Throws
 * E_TESTBED_NODE when it is no longer the testbed's.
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

/** Changes the mark in the VM's description, and checks it. Throws E_QM, E_TESTBED_NODE. */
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
    // qm reads its arguments by the locale: without UTF-8 people's umlauts there become question marks.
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

/** A VM with its power state and its snapshots. */
export interface VmState {
  readonly vm: TestVm;
  readonly power: Power;
  readonly snapshots: readonly Snapshot[];
}

/** Power and snapshots of VMs. Throws E_COMMAND_FAILED. */
export async function lookAtVms({ host, node }: TestbedHost, vms: readonly TestVm[]): Promise<VmState[]> {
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

/** "1 VM", "3 VMs". */
export function vmCount(count: number): string {
  return `${count} ${count === 1 ? "VM" : "VMs"}`;
}

export function noTestbed(): UserError {
  return new UserError("E_TESTBED_NONE", "there is no testbed on this host", {
    likely: "it was not created yet, or all its VMs were destroyed",
    fix: "create one with tailmox testbed create --template VMID --nodes 3",
  });
}

/** The snapshot that `create` makes unless told otherwise. */
export const READY_SNAPSHOT = "ready-for-testing";

/**
 * Marks a VM as part of the testbed; it is in the VM's description, so that both exist or neither. Clones and rollbacks
 * copy descriptions, so a mark counts only on the VM that it names (docs/testbed.md#how-test-vms-are-identified).
 */
export interface Mark {
  readonly vmid: number;
  /** Of the VM's smbios1 setting; null until a clone has its own. */
  readonly uuid: string | null;
  /** Host name inside. */
  readonly name: string;
  /** making: its disk is not complete yet; made: still the same as its template; named: without its snapshot; ready. */
  readonly stage: "making" | "made" | "named" | "ready";
  /** What `revert` goes back to. */
  readonly snapshot: string;
  /** The tailnet devices of this VM, newest last. */
  readonly devices: readonly RecordedDevice[];
}

/** A device of the tailnet that was seen inside the VM. */
export interface RecordedDevice {
  /** The control server's own id; another server may have the same one for something else. */
  readonly id: string;
  readonly address: string;
  readonly server: string;
}

/** The mark in a description; undefined when there is none. It may be a copied one. */
export function readMark(description: string): Mark | undefined {
  const line = description.split("\n").find((text) => text.startsWith(HEAD));
  const parsed = line === undefined ? undefined : markJson.safeParse(parseJson(line.slice(HEAD.length)));
  return parsed?.success ? parsed.data : undefined;
}

/** The description with this mark instead of an older one; what people wrote there stays. */
export function withMark(description: string, mark: Mark): string {
  const kept = description
    .split("\n")
    .filter((line) => !line.startsWith(HEAD) && line !== NOTE)
    .join("\n")
    .trim();
  const recent = { ...mark, devices: mark.devices.slice(-LONGEST) };
  return [...(kept === "" ? [] : [kept, ""]), NOTE, `${HEAD}${JSON.stringify(recent)}`].join("\n");
}

/** Whether a mark belongs to this VM: a copy has another number or another UUID. */
export function isOwn(mark: Mark, vmid: number, uuid: string | undefined): boolean {
  if (mark.vmid !== vmid) return false;
  return mark.uuid === null ? mark.stage === "making" : mark.uuid === uuid;
}

/** The mark with one more device, if it is new. */
export function withDevice(mark: Mark, device: RecordedDevice): Mark {
  const others = mark.devices.filter((known) => !sameDevice(known, device));
  return { ...mark, devices: [...others, device] };
}

export function sameDevice(a: RecordedDevice, b: RecordedDevice): boolean {
  return a.id === b.id && a.server === b.server;
}

/** What tailmox writes into the description of its snapshots, to recognise them. */
interface SnapshotMark {
  readonly vmid: number;
  readonly uuid: string;
  /** The VM's tailnet device when the snapshot was taken, which it still needs. */
  readonly device: RecordedDevice | null;
}

/** The description of a snapshot. */
export function snapshotText(mark: SnapshotMark): string {
  return `${HEAD}${JSON.stringify(mark)}`;
}

/** The mark of a snapshot, undefined when somebody else made it. */
export function readSnapshotMark(description: string, { vmid, uuid }: Mark): SnapshotMark | undefined {
  const text = description.trim();
  const parsed = text.startsWith(HEAD)
    ? snapshotJson.safeParse(parseJson(text.slice(HEAD.length)))
    : undefined;
  if (!parsed?.success || parsed.data.vmid !== vmid || parsed.data.uuid !== uuid) return undefined;
  return parsed.data;
}

/** In the file of every VM with a mark, however Proxmox encodes the rest. */
const MARK_WORD = "tailmox-testbed";

const HEAD = `${MARK_WORD}: `;
const NOTE = "A test VM: `tailmox testbed revert` throws away what is on it.";
/** A description holds 8192 characters. */
const LONGEST = 20;

const deviceJson = z.object({ id: z.string(), address: z.string(), server: z.string() });

const markJson = z.object({
  vmid: z.number().int(),
  uuid: z.string().nullable(),
  name: z.string(),
  stage: z.enum(["making", "made", "named", "ready"]),
  snapshot: z.string(),
  devices: z.array(deviceJson).default([]),
});

const snapshotJson = z.object({
  vmid: z.number().int(),
  uuid: z.string(),
  device: deviceJson.nullable().default(null),
});

/** The Proxmox host that runs the testbed. */
export interface TestbedHost {
  readonly host: Host;
  readonly node: string;
  readonly pve: string;
  /** Runs commands on this host; for VMs they pass `host.other` first. */
  readonly carrier: Writer;
}

/** Throws E_NOT_PVE where there are no VMs of Proxmox to be had. */
export async function openTestbedHost(host: Host, carrier: Writer): Promise<TestbedHost> {
  const node = await readLocalNode(host);
  return { host, node: node.name, pve: node.pve.version, carrier };
}
