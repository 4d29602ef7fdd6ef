import { qm } from "../pve/guests/qm.ts";
import { readVm } from "../pve/guests/vms.ts";
import { hasTrait } from "../pve/traits/storage-types.ts";
import { destroyVm } from "./destroy.ts";
import type { CreateOptions, CreatePlan, NodePlan } from "./plan.ts";
import { awaitTasks, unlockVm } from "./power.ts";
import { isOwn, type Mark, readMark, type TestbedHost, type TestVm, updateMark, withMark } from "./vms.ts";

/**
 * Creates a VM, or finishes one whose creation was interrupted. The command that creates it also writes its marker,
 * because a VM without one would never be cleaned up.
 */
export async function makeVm(
  hypervisor: TestbedHost,
  plan: CreatePlan,
  options: CreateOptions,
  node: NodePlan,
  onProgress: (message: string) => void,
): Promise<TestVm> {
  const found = await findVm(hypervisor, node);
  if (found) await awaitTasks(hypervisor, found);
  const made = found && (await findVm(hypervisor, node));
  // A power failure may have left a clone with half a disk, so it is created again.
  const isHalf = made?.mark.uuid === null && made.config.lock !== undefined;
  if (made && isHalf) {
    await unlockVm(hypervisor, made);
    await destroyVm(hypervisor, made);
  }
  const vm = made && !isHalf ? made : await createOrClone(hypervisor, plan, options, node, onProgress);
  if (vm.mark.stage !== "making") return vm;
  const withDisk =
    plan.source.kind === "image" ? await importImage(hypervisor, plan, plan.source.file, vm, onProgress) : vm;
  const set = [
    ...cpuOption(withDisk.config.cpu, options.acceptNoNested),
    ...(withDisk.config.agent ? [] : ["--agent", "1"]),
    ...(withDisk.config.uuid === undefined ? ["--smbios1", `uuid=${crypto.randomUUID()}`] : []),
  ];
  if (set.length > 0) await setVm(hypervisor, withDisk, set, "set the CPU type and enable the guest agent");
  const { uuid } = await readVm(hypervisor.host, hypervisor.node, node.vmid);
  return updateMark(hypervisor, withDisk, (mark) => ({ ...mark, uuid: uuid ?? null, stage: "made" }));
}

/** Returns the planned VM if it exists and has its own marker. */
export async function findVm(
  { host, node }: TestbedHost,
  { vmid, name }: Pick<NodePlan, "vmid" | "name">,
): Promise<TestVm | undefined> {
  if ((await host.text(`/etc/pve/nodes/${node}/qemu-server/${vmid}.conf`)) === undefined) return undefined;
  const config = await readVm(host, node, vmid);
  const mark = readMark(config.description);
  return mark && isOwn(mark, vmid, config.uuid) ? { vmid, name, mark, config } : undefined;
}

async function createOrClone(
  hypervisor: TestbedHost,
  plan: CreatePlan,
  options: CreateOptions,
  { name, vmid }: NodePlan,
  onProgress: (message: string) => void,
): Promise<TestVm> {
  const { source, storage } = plan;
  const uuid = source.kind === "image" ? crypto.randomUUID() : null;
  const mark: Mark = { vmid, uuid, name, stage: "making", snapshot: options.snapshot, devices: [] };
  const id = String(vmid);
  const full = ["--full", "1", "--storage", storage.name, ...formatFor(storage)];
  const description = withMark("", mark);
  const args: [string, ...string[]] =
    source.kind === "image"
      ? ["create", id, "--name", name, "--description", description, ...hardware(options, uuid ?? "")]
      : [
          ...(["clone", String(source.template), id, "--name", name] as const),
          ...["--description", description, ...(source.kind === "full clone" ? full : [])],
        ];
  await qm(hypervisor, vmid, {
    args,
    what: `create VM ${vmid}, "${name}"`,
    undo: `delete the VM and its disks: qm destroy ${vmid}`,
    timeoutMs: 3_600_000,
    task: source.kind === "image" ? "qmcreate" : "qmclone",
    ...(source.kind !== "image" && { taskOf: source.template }),
    isDone: async () => {
      const vm = await findVm(hypervisor, { name, vmid });
      return vm !== undefined && vm.config.lock === undefined;
    },
    onOutput: (output) => showPercent(vmid, output, onProgress),
  });
  const vm = await findVm(hypervisor, { name, vmid });
  if (vm) return vm;
  throw new Error(`VM ${vmid} disappeared right after it was created`);
}

/** Imports the image into a VM that has no disk yet. */
async function importImage(
  hypervisor: TestbedHost,
  { storage }: CreatePlan,
  file: string,
  vm: TestVm,
  onProgress: (message: string) => void,
): Promise<TestVm> {
  const { host, node } = hypervisor;
  await unlockVm(hypervisor, vm);
  const read = () => readVm(host, node, vm.vmid);
  if ((await read()).disks.length > 0) return vm;
  if ((await read()).unused.length === 0) {
    await qm(hypervisor, vm.vmid, {
      args: ["disk", "import", String(vm.vmid), file, storage.name, ...formatFor(storage)],
      what: `copy ${file} into VM ${vm.vmid}`,
      undo: `delete the VM and its disks: qm destroy ${vm.vmid}`,
      timeoutMs: 3_600_000,
      isDone: async () => (await read()).unused.length > 0,
      onOutput: (output) => showPercent(vm.vmid, output, onProgress),
    });
  }
  const [volume = ""] = (await read()).unused;
  await setVm(hypervisor, vm, ["--scsi0", volume, "--boot", "order=scsi0"], "attach the imported disk");
  return { ...vm, config: await read() };
}

async function setVm(
  hypervisor: TestbedHost,
  { vmid }: TestVm,
  args: readonly string[],
  what: string,
): Promise<void> {
  const read = async () => JSON.stringify(await readVm(hypervisor.host, hypervisor.node, vmid));
  const before = await read();
  await qm(hypervisor, vmid, {
    args: ["set", String(vmid), ...args],
    what: `VM ${vmid}: ${what}`,
    undo: `delete the VM and its disks: qm destroy ${vmid}`,
    timeoutMs: 60_000,
    isDone: async () => (await read()) !== before,
  });
}

/** The options of `qm create` for a nested Proxmox host (docs/dev/facts/proxmox.md#virtual-machines). */
function hardware({ memoryMiB, cores, bridge, acceptNoNested }: CreateOptions, uuid: string): string[] {
  return [
    ...["--memory", String(memoryMiB), "--cores", String(cores)],
    ...cpuOption("", acceptNoNested),
    ...["--ostype", "l26", "--scsihw", "virtio-scsi-single", "--net0", `virtio,bridge=${bridge}`],
    ...["--agent", "1", "--smbios1", `uuid=${uuid}`],
  ];
}

/** Nesting needs the host's CPU. Without nesting, any type will do that can run tailmox (docs/dev/facts/hosts.md#cpu). */
function cpuOption(type: string, acceptNoNested: boolean): string[] {
  if (!acceptNoNested) return type === "host" ? [] : ["--cpu", "host"];
  return BELOW_V2.test(type || "kvm64") ? ["--cpu", "x86-64-v2"] : [];
}

const BELOW_V2 = /^(?:kvm64|qemu64|core2duo|Conroe|Penryn|phenom|Opteron_G[123])/;

/** A storage that keeps disks as files supports snapshots only with qcow2. */
function formatFor(storage: CreatePlan["storage"]): string[] {
  return hasTrait(storage, "files") ? ["--format", "qcow2"] : [];
}

/** Shows the last percentage in qm's output. */
function showPercent(vmid: number, output: string, onProgress: (message: string) => void): void {
  const percent = output.match(/\((\d+)[.\d]*\s?%\)/g)?.at(-1);
  if (percent) onProgress(`VM ${vmid} ${percent}`);
}
