import { z } from "zod";
import { UserError } from "../errors.ts";
import { counted } from "../format.ts";
import { pveshGet } from "../pve/ask.ts";
import {
  lowestVmid,
  NO_VMID_LEFT,
  readVmidRules,
  type VmidRules,
  whyVmidRefused,
} from "../pve/guests/vmids.ts";
import { listVms, readVm, type VmConfig, type VmRow } from "../pve/guests/vms.ts";
import { isNodeName } from "../pve/node.ts";
import { contentAllows, diskContent } from "../pve/traits/content-types.ts";
import { hasTrait } from "../pve/traits/storage-types.ts";
import { readTestbed, type Testbed, type TestbedHost, type TestVm } from "./vms.ts";

export interface CreateOptions {
  readonly template: number | undefined;
  /** The absolute path of a disk image that contains Proxmox. */
  readonly image: string | undefined;
  readonly nodes: number;
  readonly prefix: string;
  /** The VMID of the first new VM, which the others follow. By default the lowest free VMIDs are used. */
  readonly vmid: number | undefined;
  /** By default the template's storage is used, or else the one with the most free space that supports snapshots. */
  readonly storage: string | undefined;
  readonly bridge: string;
  readonly memoryMiB: number;
  readonly cores: number;
  readonly snapshot: string;
  readonly acceptNoNested: boolean;
}

/** A VM that is to be created, or that exists already. */
export interface NodePlan {
  readonly name: string;
  readonly vmid: number;
  /** The test VM that already has this name. */
  readonly present: TestVm | undefined;
}

export interface CreatePlan {
  readonly nodes: readonly NodePlan[];
  readonly source:
    | { readonly kind: "linked clone" | "full clone"; readonly template: number }
    | { readonly kind: "image"; readonly file: string };
  readonly storage: Storage;
  readonly neededGiB: number;
  readonly neededMiB: number;
  /** Other VMs with the same names, which stay as they are. */
  readonly namesakes: readonly { readonly vmid: number; readonly name: string }[];
}

/** Decides what to create, after checking everything that could prevent it. Throws E_TESTBED_*. */
export function planCreate(options: CreateOptions, facts: CreateFacts): CreatePlan {
  const names = nodeNames(options.prefix, options.nodes);
  assertSnapshotName(options.snapshot);
  if (facts.nested !== true && !options.acceptNoNested) throw noNested(facts.nested);
  const nodes = numbered(names, options, facts);
  const missing = nodes.filter(({ present }) => !present || present.mark.stage === "making").length;
  const source = chooseSource(options, facts);
  const storage = chooseStorage(options, facts, source);
  assertBridge(options, facts);
  const neededGiB = missing * gibPerNode(source, facts);
  if (neededGiB > storage.freeGiB) throw noSpace(storage, neededGiB, missing);
  const memory = facts.template?.memoryMiB ?? options.memoryMiB;
  // VMs that are ready may be running already, and their memory must not be counted twice.
  const starting = nodes.filter(({ present }) => present?.mark.stage !== "ready").length;
  const neededMiB = starting * memory;
  if (neededMiB > facts.freeMemoryMiB) throw noMemory(facts.freeMemoryMiB, neededMiB, starting);
  const own = new Set(nodes.map(({ vmid }) => vmid));
  const namesakes = facts.vms.filter(({ vmid, name }) => names.includes(name) && !own.has(vmid));
  return { nodes, source, storage, neededGiB, neededMiB, namesakes };
}

function numbered(names: readonly string[], { vmid: first }: CreateOptions, facts: CreateFacts): NodePlan[] {
  const taken = new Set(facts.taken);
  let next = first;
  return names.map((name) => {
    const present = facts.testbed.vms.find((vm) => vm.name === name);
    if (present) return { name, vmid: present.vmid, present };
    const vmid = next === undefined ? lowestVmid(facts.rules, (id) => taken.has(id)) : next++;
    if (vmid === undefined)
      throw new UserError("E_TESTBED_VMID", `there is no free VMID for ${name}`, NO_VMID_LEFT);
    if (taken.has(vmid)) throw takenId(vmid, facts);
    const likely = whyVmidRefused(facts.rules, vmid);
    if (likely)
      throw new UserError("E_TESTBED_VMID", `Proxmox would refuse the VMID ${vmid}`, {
        likely,
        fix: OTHER_VMID,
      });
    taken.add(vmid);
    return { name, vmid, present: undefined };
  });
}

function chooseSource({ template, image }: CreateOptions, facts: CreateFacts): CreatePlan["source"] {
  if (image !== undefined) {
    if (facts.imageBytes === undefined) throw noImage(image);
    return { kind: "image", file: image };
  }
  if (template === undefined || !facts.template?.template) {
    throw noTemplate(template ?? 0, facts.template !== undefined);
  }
  return { kind: facts.template.canLink ? "linked clone" : "full clone", template };
}

function chooseStorage(
  { storage: wanted }: CreateOptions,
  facts: CreateFacts,
  source: CreatePlan["source"],
): Storage {
  // A linked clone is on its template's storage.
  const own = facts.template?.disks[0]?.storage;
  const name = source.kind === "linked clone" ? own : (wanted ?? own);
  if (source.kind === "linked clone" && wanted !== undefined && wanted !== own) {
    throw badStorage(wanted, `a linked clone must be on its template's storage, ${own}`);
  }
  if (name === undefined) {
    const fit = facts.storages.filter(({ images, type }) => images && !hasTrait({ type }, "noSnapshots"));
    const [best] = fit.sort((a, b) => b.freeGiB - a.freeGiB);
    if (best) return best;
    throw badStorage("(any)", "no storage on this host supports both VM disks and snapshots");
  }
  const storage = facts.storages.find((one) => one.name === name);
  if (!storage)
    throw badStorage(
      name,
      `it does not exist; the storages on this host are ${facts.storages.map((one) => one.name).join(", ")}`,
    );
  if (!storage.images) throw badStorage(name, "it does not allow VM disks, or is not active");
  if (hasTrait(storage, "noSnapshots"))
    throw badStorage(name, `a storage of type ${storage.type} does not support snapshots`);
  return storage;
}

function assertBridge({ bridge }: CreateOptions, { template, bridges }: CreateFacts): void {
  const wanted = template ? template.nets.map((net) => net.bridge) : [bridge];
  const gone = wanted.find((name) => !bridges.includes(name));
  if (gone === undefined && wanted.length > 0) return;
  throw new UserError(
    "E_TESTBED_BRIDGE",
    gone === undefined ? "the template has no network device" : `there is no bridge ${gone} on this host`,
    {
      likely: "the VMs are configured for a different host or network",
      fix: template
        ? `on this host, run: qm set ${template.vmid} --net0 virtio,bridge=vmbr0`
        : "choose an existing bridge with --bridge NAME",
    },
  );
}

/** A linked clone needs space only for what is written to it, which is Proxmox's updates and a few days of logs. */
function gibPerNode(source: CreatePlan["source"], facts: CreateFacts): number {
  if (source.kind === "linked clone") return 2;
  const whole = facts.template?.disks.reduce((sum, { gib }) => sum + gib, 0);
  return whole ?? (facts.imageBytes ?? 0) / 2 ** 30;
}

function noNested(nested: boolean | undefined): UserError {
  return new UserError("E_TESTBED_NESTED", "nested virtualization is not available on this host", {
    likely:
      nested === undefined
        ? "KVM is not loaded: virtualization is disabled in the firmware, or this host is itself a VM"
        : "nested virtualization is switched off in the KVM module",
    fix:
      "on this host, run echo 'options kvm-intel nested=1' > /etc/modprobe.d/kvm.conf (kvm-amd for AMD) and reboot; " +
      "or, if you will not start guests inside the test VMs, use --accept-risk no-nested",
  });
}

const OTHER_VMID = "use a different --vmid, or omit it to let tailmox choose free VMIDs";

function takenId(vmid: number, { vms }: CreateFacts): UserError {
  const name = vms.find((vm) => vm.vmid === vmid)?.name;
  return new UserError("E_TESTBED_VMID", `VMID ${vmid} is in use${name ? ` by "${name}"` : ""}`, {
    likely: "a VM or container that is not part of the testbed has it; nothing was changed",
    fix: OTHER_VMID,
  });
}

function noTemplate(vmid: number, isVm: boolean): UserError {
  return new UserError(
    "E_TESTBED_TEMPLATE",
    isVm ? `VM ${vmid} is not a template` : `there is no VM ${vmid} on this node`,
    {
      likely: isVm ? "it is an ordinary VM" : "a typo, or it is on another node",
      fix: "check the VMID with qm list; to create a template, see tailmox help testbed-template",
    },
  );
}

function noImage(file: string): UserError {
  return new UserError("E_TESTBED_TEMPLATE", `${file} is not a disk image`, {
    likely: "the file does not exist, or it is a directory or a device",
    fix: "give the path of a raw or qcow2 file",
  });
}

function badStorage(name: string, likely: string): UserError {
  return new UserError("E_TESTBED_STORAGE", `the storage "${name}" cannot hold a testbed`, {
    likely,
    fix: "list the storages with pvesm status, and choose a ZFS, LVM-thin or qcow2 storage with --storage NAME",
  });
}

function noSpace({ name, freeGiB }: Storage, neededGiB: number, nodes: number): UserError {
  return new UserError(
    "E_TESTBED_ROOM",
    `${formatGiB(neededGiB)} is needed for ${counted(nodes, "VM")} on the storage "${name}"`,
    {
      likely: `only ${formatGiB(freeGiB)} is free there`,
      fix: "use fewer --nodes or another --storage, or free some space",
    },
  );
}

function noMemory(freeMiB: number, neededMiB: number, nodes: number): UserError {
  return new UserError(
    "E_TESTBED_ROOM",
    `${formatGiB(neededMiB / 1024)} of memory is needed for ${counted(nodes, "VM")}`,
    {
      likely: `only ${formatGiB(freeMiB / 1024)} is free`,
      fix: "use fewer --nodes, or stop other guests",
    },
  );
}

function formatGiB(gib: number): string {
  return `${gib.toFixed(1)} GiB`;
}

/** What `testbed create` reads before it plans. */
interface CreateFacts {
  readonly testbed: Testbed;
  readonly vms: readonly VmRow[];
  /** The VMIDs of all guests in the cluster, including containers. */
  readonly taken: ReadonlySet<number>;
  readonly rules: VmidRules;
  /** This is undefined if no VM on this node has the template's VMID. */
  readonly template: (VmConfig & { readonly vmid: number; readonly canLink: boolean }) | undefined;
  /** The size of the image. It is undefined if there is no such file, or if no image was given. */
  readonly imageBytes: number | undefined;
  readonly storages: readonly Storage[];
  readonly freeMemoryMiB: number;
  readonly bridges: readonly string[];
  /** This is undefined if no KVM module is loaded. */
  readonly nested: boolean | undefined;
}

interface Storage {
  readonly name: string;
  readonly type: string;
  readonly images: boolean;
  readonly freeGiB: number;
}

/** Throws E_COMMAND_FAILED if Proxmox does not answer. */
export async function readCreateFacts(
  hypervisor: TestbedHost,
  { template, image }: { template: number | undefined; image: string | undefined },
): Promise<CreateFacts> {
  const { host, node } = hypervisor;
  const [testbed, vms, guests, storages, status, bridges, nested, rules] = await Promise.all([
    readTestbed(host, node),
    listVms(host, node),
    pveshGet(host, z.array(guestJson), "/cluster/resources", ["--type", "vm"]),
    pveshGet(host, z.array(storageJson), `/nodes/${node}/storage`),
    pveshGet(host, statusJson, `/nodes/${node}/status`),
    host.list("/sys/class/net"),
    readNested(hypervisor),
    readVmidRules(host),
  ]);
  const isHere = vms.some(({ vmid }) => vmid === template);
  return {
    testbed,
    vms,
    taken: new Set([...guests, ...vms].map(({ vmid }) => vmid)),
    rules,
    template: template !== undefined && isHere ? await readTemplate(hypervisor, template) : undefined,
    imageBytes: image === undefined ? undefined : await sizeOf(hypervisor, image),
    storages: storages.map(({ storage, type, content, avail, active }) => ({
      name: storage,
      type,
      images:
        contentAllows(content.split(","), diskContent({ tool: "qm" })) && active !== 0 && active !== false,
      freeGiB: (avail ?? 0) / 2 ** 30,
    })),
    freeMemoryMiB: (status.memory.available ?? status.memory.free) / 2 ** 20,
    bridges,
    nested,
  };
}

async function readTemplate({ host, node }: TestbedHost, vmid: number): Promise<CreateFacts["template"]> {
  const config = await readVm(host, node, vmid);
  const path = `/nodes/${node}/qemu/${vmid}/feature`;
  const answer = config.template
    ? await pveshGet(host, featureJson, path, ["--feature", "clone"])
    : { hasFeature: false };
  return { ...config, vmid, canLink: Boolean(answer.hasFeature) };
}

async function sizeOf({ host }: TestbedHost, image: string): Promise<number | undefined> {
  const { exitCode, stdout } = await host.run(["stat", "--dereference", "--format=%F %s", image]);
  const bytes = /^regular file (\d+)/.exec(stdout)?.[1];
  return exitCode === 0 && bytes !== undefined ? Number(bytes) : undefined;
}

/** Reads the setting of Intel's or AMD's KVM module. Newer kernels print "Y", and older ones "1". */
async function readNested({ host }: TestbedHost): Promise<boolean | undefined> {
  const modules = await Promise.all(
    ["kvm_intel", "kvm_amd"].map((module) => host.text(`/sys/module/${module}/parameters/nested`)),
  );
  const answers = modules.flatMap((text) => (text === undefined ? [] : [text.trim()]));
  return answers.length === 0 ? undefined : answers.some((answer) => answer === "Y" || answer === "1");
}

const guestJson = z.object({ vmid: z.coerce.number() });

const storageJson = z.object({
  storage: z.string(),
  type: z.string(),
  content: z.string().default(""),
  avail: z.coerce.number().optional(),
  active: z.union([z.number(), z.boolean()]).optional(),
});

const statusJson = z.object({
  memory: z.object({ free: z.number(), available: z.number().optional() }),
});

const featureJson = z.object({ hasFeature: z.union([z.boolean(), z.number()]) });

/** Throws E_TESTBED_NAME unless each resulting name is valid as a hostname and as a node name. */
function nodeNames(prefix: string, count: number): string[] {
  const names = Array.from({ length: count }, (_, index) => `${prefix}${index + 1}`);
  for (const name of names) {
    if (!isNodeName(name) || name.length > 63) {
      throw badName(
        name,
        "a hostname",
        "it must have at most 63 letters, digits and hyphens, and not start or end with a hyphen",
      );
    }
    // The tailnet uses lower case, so a name with capitals would have two spellings.
    if (name !== name.toLowerCase()) throw badName(name, "a test VM's hostname", "it must be in lower case");
  }
  return names;
}

/** Throws E_TESTBED_NAME unless Proxmox accepts the name for a snapshot (`pve-configid`, at most 40 characters). */
export function assertSnapshotName(name: string): string {
  if (/^[a-zA-Z][a-zA-Z0-9_-]{1,39}$/.test(name) && name !== "current" && name !== "pending") return name;
  throw badName(
    name,
    "a snapshot name",
    'it must have 2 to 40 letters, digits, - and _, start with a letter, and not be "current" or "pending"',
  );
}

function badName(name: string, what: string, rule: string): UserError {
  return new UserError("E_TESTBED_NAME", `"${name}" cannot be ${what}`, {
    likely: rule,
    fix: "choose another name; nothing was changed",
  });
}
