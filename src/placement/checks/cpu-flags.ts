/** QEMU and Linux name CPU features differently, and Linux does not show them all (docs/dev/facts/proxmox.md#cpu-names). */

import type { Hardware } from "../node-facts.ts";

/** Linux's name for a flag of QEMU. Its spelling is taken from `known`, such as avx512_vnni for avx512vnni. */
export function linuxFlag(name: string, known: Iterable<string>): string {
  const flag = name.replace(/[.-]/g, "_");
  const bare = (one: string) => one.replaceAll("_", "");
  return LINUX_NAMES.get(flag) ?? [...known].find((one) => bare(one) === bare(flag)) ?? flag;
}

const LINUX_NAMES = new Map([
  ["sse3", "pni"],
  ["pclmuldq", "pclmulqdq"],
  ["xd", "nx"],
  ["ffxsr", "fxsr_opt"],
  ["i64", "lm"],
  ["ds", "dts"],
  ["spec_ctrl", "ibrs"],
  ["amd_ssbd", "ssbd"],
  ["virt_ssbd", "ssbd"],
]);

/** Whether the node has a feature. It is undefined if only a start can tell. */
export function hasFlag({ flags }: Hardware, flag: string): boolean | undefined {
  if (flags.has(flag) || UNCHECKED.test(flag)) return true;
  return HIDDEN.some((pattern) => pattern.test(flag)) ? undefined : false;
}

/** KVM provides these on any CPU, or they are common options of the web interface that /proc/cpuinfo does not show. */
const UNCHECKED = /^(?:hv_|kvm|amd_no_ssb|nested_virt|x2apic|tsc_deadline|hypervisor|invtsc)/;

/** These are missing from the flags in /proc/cpuinfo even on a CPU that has them. */
const HIDDEN = [
  /_(?:no|ctrl|psfd)$/,
  /^(?:vmx_|sgx.|avx10|avx_vnni_|xcrypt|xstore|lfence_|no_nested_|null_sel_|skip_l1dfl_|stibp_|ibpb_)/,
  /^(?:amd_stibp|auto_ibrs|ibrs_all|fb_clear|rfds_clear|rsba|sbpb|eraps|ddpd_u|core_capability)$/,
  /^(?:amx_complex|amx_fp16|avx_ifma|avx_ne_convert|cmpccxadd|fsrc|fsrs|fzrm|sha512|sm3|sm4|prefetchiti)$/,
  /^(?:fdp_excptn_only|full_width_write|intel_pt_lip|lkgs|pks|svme_addr_chk|wrmsrns|xfd|zero_fcs_fds)$/,
];
