/** The checks of CPUs, memory and the machine type (qemu-server, `config_to_command`). */

import { size } from "../../format.ts";
import { isSet, memoryBytesOf, propertiesOf, withProperty } from "../../pve/guests/config.ts";
import { memoryNeedOf } from "../memory.ts";
import type { Check, Context } from "./context.ts";

/** Proxmox counts every CPU that could be plugged in, whatever `vcpus` says. */
export function checkCpuCount(context: Context): void {
  const { settings, node } = context;
  const cpus = context.hardware()?.cpus;
  const sockets = Number(settings.get("sockets") ?? settings.get("smp") ?? 1);
  const needed = sockets * Number(settings.get("cores") ?? 1);
  if (cpus === undefined || needed <= cpus) return;
  const changes = {
    ...(sockets > 1 && { sockets: "1" }),
    cores: String(cpus),
    ...(Number(settings.get("vcpus")) > cpus && { vcpus: String(cpus) }),
  };
  // A NUMA topology names the CPUs that no longer exist.
  const topology = [...settings.keys()].filter((key) => /^numa\d+$/.test(key));
  const args = Object.entries(changes).flatMap(([key, value]) => [`--${key}`, value]);
  const fix = context.set(...args, ...(topology.length > 0 ? ["--delete", topology.join()] : []));
  context.changeHardware(
    { key: "cores", why: `${node.name} has ${cpus} CPUs, but it needs ${needed}`, fix },
    { with: `${cpus} CPUs` },
    { ...changes, ...Object.fromEntries(topology.map((key) => [key, undefined])) },
  );
}

/** Whether a VM asks for hardware virtualization, which is the default on its own architecture. */
export function usesKvm(context: Context): boolean {
  const { settings, node } = context;
  if (settings.has("kvm")) return isSet(context, "kvm");
  return !settings.has("arch") || settings.get("arch") === node.hardware?.arch;
}

export function checkKvm(context: Context): void {
  const { name, hardware } = context.node;
  if (!hardware?.machines.length || hardware.features.has("kvm") || !usesKvm(context)) return;
  const isHostCpu = propertiesOf(context.settings.get("cpu"), "cputype").get("cputype") === "host";
  context.changeHardware(
    {
      key: "kvm",
      why: `${name} has no hardware virtualization (KVM)`,
      fix: `enable VT-x or AMD-V in the firmware of ${name}, or nested virtualization if it is a VM`,
    },
    { with: "slow software emulation" },
    { kvm: "0", ...(isHostCpu && { cpu: "max" }) },
  );
}

/** The architectures of containers that each kind of node can run. */
const CONTAINER_ARCHS: Readonly<Record<string, readonly string[]>> = {
  x86_64: ["amd64", "i386"],
  aarch64: ["arm64", "armhf"],
};

export const checkArch: Check = (context, key, arch) => {
  const { name } = context.node;
  const own = context.hardware()?.arch;
  if (own === undefined || arch === own || CONTAINER_ARCHS[own]?.includes(arch)) return;
  const why = `it is built for ${arch}, but ${name} is ${own}`;
  if (context.guest.tool === "pct" || usesKvm(context))
    context.block({ key, why, fix: `use a node with the architecture ${arch}` });
  else context.remarks.add(`${why}, so it runs in slow software emulation`);
};

/** A VM without `arch` has that of its node. */
export function checkDefaultArch(context: Context): void {
  const arch = context.options.home?.hardware?.arch;
  if (arch && !context.settings.has("arch")) checkArch(context, "arch", arch);
}

/** A pinned machine version must be one that the node's QEMU and qemu-server know. */
export function checkMachine(context: Context): void {
  const { settings, node } = context;
  const value = settings.get("machine") ?? "";
  const type = propertiesOf(value, "type").get("type") ?? "pc";
  const family = type.includes("q35") ? "pc-q35" : type.startsWith("virt") ? "virt" : "pc-i440fx";
  const [, version = implicitVersion(context), revision = 0] =
    /-(\d+\.\d+)[\d.]*(?:\+pve(\d+))?/.exec(type) ?? [];
  const hardware = context.hardware();
  if (version === undefined || !hardware) return;
  const versions = hardware.machines
    .flatMap((machine) => (machine.startsWith(`${family}-`) ? machine.slice(family.length + 1) : []))
    .sort(byVersion);
  const [oldest, newest] = [versions[0], versions.at(-1)];
  if (oldest === undefined || newest === undefined) {
    context.unknowns.add(`the machine types of ${node.name} could not be read`);
    return;
  }
  const isKnownRevision =
    hardware.revisions.size === 0 || Number(revision) <= (hardware.revisions.get(version) ?? 0);
  if (versions.includes(version) && isKnownRevision) return;
  const isTooOld = byVersion(version, oldest) < 0;
  // Proxmox itself lowers a version that it has pinned implicitly.
  if (!isTooOld && !type.includes(version)) return;
  const nearest = `${family}-${isTooOld ? oldest : versions.includes(version) ? version : newest}`;
  const machine = value.includes(type)
    ? value.replace(type, nearest)
    : [nearest, value].filter(Boolean).join();
  const set = context.set("--machine", machine);
  const why = isTooOld
    ? `${node.name} no longer supports its machine version ${version}`
    : `its machine type ${type} is too new for ${node.name}`;
  const fix = isTooOld ? set : `upgrade ${node.name}, or ${set}`;
  context.changeHardware({ key: "machine", why, fix }, { with: `machine type ${nearest}` }, { machine });
}

/** Proxmox pins a Windows VM without a version to that of its creation, or to 5.1 if that was before QEMU 9.1. */
function implicitVersion({ settings }: Context): string | undefined {
  if (!settings.get("ostype")?.startsWith("w")) return undefined;
  const created = /creation-qemu=(\d+\.\d+)/.exec(settings.get("meta") ?? "")?.[1] ?? "0";
  return byVersion(created, "9.1") < 0 ? "5.1" : created;
}

function byVersion(one: string, other: string): number {
  return one.localeCompare(other, "en", { numeric: true });
}

const NEEDS = { configured: "needs", used: "has used", assumed: "is assumed to need" } as const;

export function checkMemory(context: Context): void {
  const { node, options, settings } = context;
  const hardware = context.hardware();
  if (!hardware || options.overcommit || options.staysOff) return;
  const { bytes: needed, basis } = memoryNeedOf(context.guest, node);
  const reserved = settings.has("hugepages") ? [...hardware.hugepages.values()] : [];
  const free = Math.max(0, hardware.freeBytes + Math.max(0, ...reserved));
  if (needed <= free) return;
  context.block({
    key: "memory",
    why: `it ${NEEDS[basis]} ${size(needed)} of memory, but ${node.name} has only ${size(free)} free`,
    // Lowering a container's limit helps only below what it uses, where it would run out of memory.
    fix: `free memory on ${node.name}${basis === "configured" ? ", or give the guest less" : ""}`,
    override: "overcommit",
    ...(basis !== "assumed" && needed > (hardware.totalBytes ?? Infinity) && { isTooLarge: true }),
  });
}

export const checkHugepages: Check = (context, key, pageSize) => {
  const hardware = context.hardware();
  if (!hardware) return;
  const { name } = context.node;
  const sockets = Number(context.settings.get("sockets") ?? 1);
  if (pageSize === "any" ? hardware.hugepages.size === 0 : !hardware.hugepages.has(Number(pageSize)))
    context.omitHardware(key, `${name} does not support its huge pages (${pageSize})`);
  // Without a topology of its own, each socket takes its pages from the node's NUMA node of the same number.
  else if (!context.settings.has("numa0") && sockets > numbersIn(hardware.numaNodes).length)
    context.omitHardware(key, `its huge pages need ${sockets} NUMA nodes, which ${name} does not have`);
  else if (pageSize === "1024" && (hardware.hugepages.get(1024) ?? 0) < memoryBytesOf(context))
    context.unknowns.add(`${name} has too few free 1 GiB huge pages, and may be unable to allocate more`);
};

export const checkNuma: Check = (context, key, value) => {
  const wanted = numbersIn(propertiesOf(value).get("hostnodes") ?? "");
  const own = numbersIn(context.hardware()?.numaNodes ?? wanted.join());
  const missing = wanted.find((number) => !own.includes(number));
  if (missing === undefined || context.adjustments.has(key)) return;
  const changed = withProperty(value, "hostnodes", String(own[0]));
  const why = `${context.node.name} has no NUMA node ${missing}`;
  const fix = context.set(`--${key}`, changed);
  context.adjust({ kind: "hardware", key, value: changed, summary: { without: "NUMA pinning" }, why, fix });
};

/** `taskset` fails only if none of the CPUs exists. */
export const checkAffinity: Check = (context, key, value) => {
  const own = numbersIn(context.hardware()?.onlineCpus ?? value);
  const usable = numbersIn(value).filter((number) => own.includes(number));
  const why = `it is pinned to CPUs ${value}, but ${context.node.name} has ${context.node.hardware?.onlineCpus}`;
  if (usable.length === 0) context.omit("hardware", key, why, context.set("--delete", key));
  else if (usable.length < numbersIn(value).length) context.remarks.add(why);
};

/** The kernel refuses a cpuset with any CPU or NUMA node that cannot exist. */
export const checkCpuset: Check = (context, key, value) => {
  const hardware = context.hardware();
  const own = key.endsWith("mems") ? hardware?.numaNodes : hardware?.onlineCpus;
  if (own === undefined || numbersIn(value).every((number) => numbersIn(own).includes(number))) return;
  const why = `${key} is ${value}, but ${context.node.name} has ${own}`;
  context.omit(
    "hardware",
    key,
    why,
    `remove ${key} from /etc/pve/lxc/${context.guest.id}.conf on ${context.guest.home}`,
  );
};

export const checkConfidential: Check = (context, key, value) => {
  const type = propertiesOf(value, "type").get("type");
  const feature = key === "intel-tdx" ? "tdx" : type === "std" ? "sev" : `sev_${type}`;
  if (context.hardware()?.features.has(feature) === false)
    context.omitHardware(key, `${context.node.name} does not offer its memory encryption (${feature})`);
};

/** Expands a list such as "0-3,8" or "0-1;4". */
function numbersIn(list: string): number[] {
  return [...list.matchAll(/(\d{1,4})(?:-(\d{1,4}))?/g)].flatMap(([, first, last = first]) =>
    Array.from({ length: Number(last) - Number(first) + 1 }, (_, index) => Number(first) + index),
  );
}
