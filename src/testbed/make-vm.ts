import { qm } from "../pve/guests/qm.ts";
import { readVm } from "../pve/guests/vms.ts";
import { destroyVm } from "./destroy.ts";
import type { CreateOptions, CreatePlan, NodePlan } from "./plan.ts";
import { awaitTasks, freeVm } from "./power.ts";
import { isOwn, type Mark, readMark, type TestbedHost, type TestVm, updateMark, withMark } from "./vms.ts";

/**
 * Makes a VM, or finishes one that was interrupted. It gets the description with its mark in the same command: without
 * a mark it would never be cleaned up. Throws E_QM, E_TESTBED_*.
 */
export async function makeVm(
  hypervisor: TestbedHost,
  plan: CreatePlan,
  options: CreateOptions,
  node: NodePlan,
  doing: (words: string) => void,
): Promise<TestVm> {
  const found = await findVm(hypervisor, node);
  if (found) await awaitTasks(hypervisor, found);
  const made = found && (await findVm(hypervisor, node));
  // After a power cut a clone may have half a disk: it is made again.
  const isHalf = made?.mark.uuid === null && made.config.lock !== undefined;
  if (made && isHalf) {
    await freeVm(hypervisor, made);
    await destroyVm(hypervisor, made);
  }
  const vm = made && !isHalf ? made : await begin(hypervisor, plan, options, node, doing);
  if (vm.mark.stage !== "making") return vm;
  const whole = plan.source.kind === "image" ? await fill(hypervisor, plan, plan.source.file, vm, doing) : vm;
  const set = [
    ...(whole.config.cpu === "host" || options.acceptNoNested ? [] : ["--cpu", "host"]),
    ...(whole.config.agent ? [] : ["--agent", "1"]),
    ...(whole.config.uuid === undefined ? ["--smbios1", `uuid=${crypto.randomUUID()}`] : []),
  ];
  if (set.length > 0) await setVm(hypervisor, whole, set, "enable nested virtualization and the guest agent");
  const { uuid } = await readVm(hypervisor.host, hypervisor.node, node.vmid);
  return updateMark(hypervisor, whole, (mark) => ({ ...mark, uuid: uuid ?? null, stage: "made" }));
}

/** The VM of a plan if it exists and has its mark. */
export async function findVm(
  { host, node }: TestbedHost,
  { vmid, name }: Pick<NodePlan, "vmid" | "name">,
): Promise<TestVm | undefined> {
  if ((await host.text(`/etc/pve/nodes/${node}/qemu-server/${vmid}.conf`)) === undefined) return undefined;
  const config = await readVm(host, node, vmid);
  const mark = readMark(config.description);
  return mark && isOwn(mark, vmid, config.uuid) ? { vmid, name, mark, config } : undefined;
}

async function begin(
  hypervisor: TestbedHost,
  plan: CreatePlan,
  options: CreateOptions,
  { name, vmid }: NodePlan,
  doing: (words: string) => void,
): Promise<TestVm> {
  const { host, node } = hypervisor;
  const { source, storage } = plan;
  const uuid = source.kind === "image" ? crypto.randomUUID() : null;
  const mark: Mark = { vmid, uuid, name, stage: "making", snapshot: options.snapshot, devices: [] };
  const id = String(vmid);
  const full = ["--full", "1", "--storage", storage.name, ...(FILES.includes(storage.type) ? QCOW2 : [])];
  const description = withMark("", mark);
  const words: [string, ...string[]] =
    source.kind === "image"
      ? ["create", id, "--name", name, "--description", description, ...hardware(options, uuid ?? "")]
      : [
          ...(["clone", String(source.template), id, "--name", name] as const),
          ...["--description", description, ...(source.kind === "full clone" ? full : [])],
        ];
  await qm(host, {
    node,
    vmid,
    words,
    what: `create VM ${vmid}, "${name}"`,
    undo: `delete the VM and its disks: qm destroy ${vmid}`,
    timeoutMs: 3_600_000,
    task: source.kind === "image" ? "qmcreate" : "qmclone",
    ...(source.kind !== "image" && { taskOf: source.template }),
    isDone: async () => {
      const vm = await findVm(hypervisor, { name, vmid });
      return vm !== undefined && vm.config.lock === undefined;
    },
    onOutput: (text) => {
      const percent = text.match(/\((\d+)[.\d]*\s?%\)/g)?.at(-1);
      if (percent) doing(`VM ${vmid} ${percent}`);
    },
  });
  const vm = await findVm(hypervisor, { name, vmid });
  if (vm) return vm;
  throw new Error(`VM ${vmid} disappeared right after it was created`);
}

/** Puts the image into a VM that has no disk yet. */
async function fill(
  hypervisor: TestbedHost,
  { storage }: CreatePlan,
  file: string,
  vm: TestVm,
  doing: (words: string) => void,
): Promise<TestVm> {
  const { host, node } = hypervisor;
  await freeVm(hypervisor, vm);
  const read = () => readVm(host, node, vm.vmid);
  if ((await read()).disks.length > 0) return vm;
  if ((await read()).unused.length === 0) {
    await qm(host, {
      node,
      vmid: vm.vmid,
      words: [
        "disk",
        "import",
        String(vm.vmid),
        file,
        storage.name,
        ...(FILES.includes(storage.type) ? QCOW2 : []),
      ],
      what: `copy ${file} into VM ${vm.vmid}`,
      undo: `delete the VM and its disks: qm destroy ${vm.vmid}`,
      timeoutMs: 3_600_000,
      isDone: async () => (await read()).unused.length > 0,
      onOutput: (text) => {
        const percent = text.match(/\((\d+)[.\d]*\s?%\)/g)?.at(-1);
        if (percent) doing(`VM ${vm.vmid} ${percent}`);
      },
    });
  }
  const [volume = ""] = (await read()).unused;
  await setVm(hypervisor, vm, ["--scsi0", volume, "--boot", "order=scsi0"], "attach the imported disk");
  return { ...vm, config: await read() };
}

async function setVm(
  { host, node }: TestbedHost,
  { vmid }: TestVm,
  words: readonly string[],
  what: string,
): Promise<void> {
  const before = await readVm(host, node, vmid);
  await qm(host, {
    node,
    vmid,
    words: ["set", String(vmid), ...words],
    what: `VM ${vmid}: ${what}`,
    undo: `delete the VM and its disks: qm destroy ${vmid}`,
    timeoutMs: 60_000,
    isDone: async () => JSON.stringify(await readVm(host, node, vmid)) !== JSON.stringify(before),
  });
}

/** Source: docs/facts/proxmox.md#virtual-machines, the useful create line. */
function hardware({ memoryMiB, cores, bridge, acceptNoNested }: CreateOptions, uuid: string): string[] {
  return [
    ...["--memory", String(memoryMiB), "--cores", String(cores)],
    ...(acceptNoNested ? [] : ["--cpu", "host"]),
    ...["--ostype", "l26", "--scsihw", "virtio-scsi-single", "--net0", `virtio,bridge=${bridge}`],
    ...["--agent", "1", "--smbios1", `uuid=${uuid}`],
  ];
}

/** Storages that keep disks as files: only qcow2 has snapshots there. */
const FILES: readonly string[] = ["dir", "nfs", "cifs", "glusterfs"];
const QCOW2 = ["--format", "qcow2"];
