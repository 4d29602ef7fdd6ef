/** Proxmox starts QEMU with `enforce`, so a VM does not start if the node lacks any feature of its CPU model. */

import { setting } from "../../pve/files/section-file.ts";
import { propertiesOf } from "../../pve/guests/config.ts";
import type { Check } from "./context.ts";
import { usesKvm } from "./cpu.ts";
import { hasFlag, linuxFlag } from "./cpu-flags.ts";

const V2 = "pni ssse3 sse4_1 sse4_2 popcnt";
const V3 = `${V2} aes avx avx2 bmi1 bmi2 f16c fma abm movbe xsave`;
const V4 = `${V3} avx512f avx512bw avx512cd avx512dq avx512vl`;

/** Proxmox's portable models, the most capable first. */
const LEVELS = new Map([
  ["x86-64-v4", V4],
  ["x86-64-v3", V3],
  ["x86-64-v2-AES", `${V2} aes`],
  ["x86-64-v2", V2],
  ["kvm64", ""],
]);

const INTEL = "GenuineIntel";
const AMD = "AuthenticAMD";
const SANDY = `${V2} aes pclmulqdq avx xsave`;
const HASWELL = `${V3} pcid invpcid erms`;
const BROADWELL = `${HASWELL} adx rdseed smap`;
const SKYLAKE = `${BROADWELL} ${V4} clwb pku`;
const ICELAKE = `${SKYLAKE} avx512_vnni avx512vbmi gfni vaes`;
const SAPPHIRE = `${ICELAKE} amx_tile avx512_fp16 avx_vnni`;
const EPYC = `${V3} sse4a adx sha_ni clflushopt`;
const MILAN = `${EPYC} clwb rdpid wbnoinvd pcid invpcid pku`;

/**
 * QEMU's models by the start of their name, with the features that mark their generation, by their names in
 * /proc/cpuinfo. A model with a vendor has further features, which only that vendor's CPUs are sure to have.
 */
const MODELS: readonly (readonly [name: RegExp, flags: string, vendor?: string])[] = [
  [/^(?:kvm|qemu)(?:32|64)|^(?:486|pentium|coreduo)/, ""],
  [/^(?:core2duo|Conroe)/, "ssse3"],
  [/^Penryn/, "ssse3 sse4_1"],
  [/^Nehalem/, V2],
  [/^Westmere/, `${V2} aes pclmulqdq`],
  [/^SandyBridge/, SANDY],
  [/^IvyBridge/, `${SANDY} f16c rdrand fsgsbase smep erms`],
  [/^Haswell/, HASWELL, INTEL],
  [/^Broadwell/, BROADWELL, INTEL],
  [/^Skylake-Client/, `${BROADWELL} xsavec`, INTEL],
  [/^Skylake-Server/, SKYLAKE, INTEL],
  [/^Cascadelake/, `${SKYLAKE} avx512_vnni`, INTEL],
  [/^Cooperlake/, `${SKYLAKE} avx512_vnni avx512_bf16`, INTEL],
  [/^Icelake-Server/, ICELAKE, INTEL],
  [/^SapphireRapids/, SAPPHIRE, INTEL],
  [/^Opteron_G[12]/, "pni"],
  [/^Opteron_G3/, "sse4a abm misalignsse", AMD],
  [/^Opteron_G[45]/, `${SANDY} sse4a xop fma4`, AMD],
  [/^EPYC-Genoa/, `${MILAN} ${V4} avx512_bf16 gfni`, AMD],
  [/^EPYC-Milan/, MILAN, AMD],
  [/^EPYC-Rome/, `${EPYC} clwb rdpid wbnoinvd`, AMD],
  [/^EPYC(?:-IBPB|-v\d)?$/, EPYC, AMD],
];

/** Proxmox still accepts these names, which QEMU has dropped (docs/dev/facts/proxmox.md#cpu-names). */
const RETIRED = new Map([
  ["Icelake-Client", "Icelake-Server"],
  ["Icelake-Client-noTSX", "Icelake-Server-noTSX"],
]);

export const checkCpuModel: Check = (context, key, value) => {
  const { node, cluster, guest } = context;
  const hardware = context.hardware();
  const cpu = propertiesOf(value, "cputype");
  const type = cpu.get("cputype") ?? "kvm64";
  if (!hardware) return;
  // The advice must leave the VM able to start on its own node too.
  const isOnBoth = (flag: string) =>
    hardware.flags.has(flag) && context.options.home?.hardware?.flags.has(flag) !== false;
  const best = [...LEVELS].find(([, flags]) => listed(flags).every(isOnBoth))?.[0] ?? "kvm64";
  const refuse = (why: string, cpuType = best) =>
    context.changeHardware(
      { key, why, fix: context.set("--cpu", cpuType) },
      { with: `CPU type ${cpuType}` },
      {
        cpu: cpuType,
      },
    );
  const custom = cluster.cpuModels.find(({ id }) => `custom-${id}` === type);
  if (type.startsWith("custom-") && !custom) {
    context.remarks.add(`its CPU model ${type} is not defined, so Proxmox uses the default one`);
    return;
  }
  const named = custom ? (setting(custom, "reported-model") ?? "kvm64") : type;
  const model = RETIRED.get(named) ?? named;
  // Proxmox does not enforce "host", and software emulation needs nothing of the CPU.
  if (model === "host" || !usesKvm(context) || hardware.arch !== "x86_64") return;
  const isQemuModel = !LEVELS.has(model) && model !== "max";
  if (isQemuModel && hardware.cpuModels.length > 0 && !hardware.cpuModels.includes(model))
    return refuse(`QEMU on ${node.name} does not know its CPU type ${model}`);

  const [, flags = LEVELS.get(model), vendor] = MODELS.find(([name]) => name.test(model)) ?? [];
  const needed = new Set([...listed(flags ?? ""), ...impliedFlags(model)]);
  for (const [, sign, name = ""] of `${custom ? setting(custom, "flags") : ""};${cpu.get("flags")}`.matchAll(
    /([+-])([\w.-]+)/g,
  )) {
    const flag = linuxFlag(name, [...needed, ...hardware.flags]);
    if (sign === "-") needed.delete(flag);
    else needed.add(flag);
    if (sign === "+" && /^(?:amd|virt)[_-]ssbd$/.test(name) && hardware.vendor !== AMD)
      return refuse(`its CPU flag ${name} needs an AMD CPU, which ${node.name} does not have`);
  }
  const missing = [...needed].filter((flag) => hasFlag(hardware, flag) === false);
  if (missing.length > 0)
    return refuse(
      `the CPU of ${node.name} lacks ${missing.slice(0, 3).join(", ")}, which its CPU type ${type} needs`,
    );
  const isUnfamiliar =
    model !== "max" && (flags === undefined || (vendor !== undefined && vendor !== hardware.vendor));
  if (isUnfamiliar || [...needed].some((flag) => hasFlag(hardware, flag) === undefined))
    context.unknowns.add(
      `only a start shows whether ${node.name} can run its CPU type ${type}: tailmox failover ${guest.home} ${guest.id} --test`,
    );
};

/** The features that a model's name adds to those of its generation. */
function impliedFlags(model: string): string[] {
  const hasTsx =
    /^(?:Haswell|Broadwell|Skylake-\w+|Cascadelake-Server|Icelake-Server)(?:-IBRS|-v1)?$|^Cooperlake|^Sapphire/;
  const isVersionWithTsx = /^(?:(?:Haswell|Broadwell)-v3|(?:Skylake|Cascadelake)-\w+-v2|Icelake-Server-v7)$/;
  return [
    ...(hasTsx.test(model) || isVersionWithTsx.test(model) ? ["hle", "rtm"] : []),
    ...(/-IB(?:RS|PB)$/.test(model) ? ["ibpb"] : []),
  ];
}

function listed(flags: string): string[] {
  return flags.split(" ").filter(Boolean);
}
