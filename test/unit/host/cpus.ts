const KVM64 = "fpu cx8 cmov mmx fxsr sse sse2 syscall nx lm pni cx16 hypervisor";
const flags = (more: string) => `flags\t\t: ${KVM64}${more}\n`;

export const OLD_CPU = flags("");

/** A line of /proc/cpuinfo for each CPU, and what tailmox misses on it (docs/dev/facts/hosts.md#cpu). */
export const CPUS: [name: string, cpuinfo: string, lacks: string][] = [
  ["kvm64", OLD_CPU, "ssse3, sse4_1, sse4_2, popcnt"],
  ["Penryn", flags(" ssse3 sse4_1"), "sse4_2, popcnt"],
  ["Phenom", flags(" popcnt sse4a"), "ssse3, sse4_1, sse4_2"],
  ["Nehalem", flags(" ssse3 sse4_1 sse4_2 popcnt"), ""],
  ["arm64", "Features\t: fp asimd\n", ""],
  ["a CPU that cannot be read", "", ""],
];
