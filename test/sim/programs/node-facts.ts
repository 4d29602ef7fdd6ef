import { parseSections, setting } from "../../../src/pve/files/section-file.ts";
import { findVolume, kindOf } from "../storages.ts";
import type { Program, SimNode } from "../world.ts";

/*
 * The probes of src/placement/node-facts.ts. A test changes a node's hardware through its files: "processor" lines in
 * /proc/cpuinfo, /proc/meminfo and /sys/class/net/BRIDGE/mtu. Lines in HARDWARE take precedence over the defaults.
 */

export const HARDWARE = "/sim/hardware";
/** What Proxmox's statistics on a node say about the guests of all nodes, as lines of "VMID BYTES". */
export const MEMORY_USE = "/sim/memory-use";

const DEFAULTS = `arch x86_64
vendor GenuineIntel
flags pni ssse3 sse4_1 sse4_2 popcnt aes avx avx2 bmi1 bmi2 f16c fma abm movbe xsave
has kvm
machines pc-i440fx-5.1 pc-i440fx-9.2 pc-i440fx-10.0 pc-q35-5.1 pc-q35-9.2 pc-q35-10.0
`;

function hardware(node: SimNode): string {
  const cpus = node.read("/proc/cpuinfo")?.match(/^processor/gm)?.length ?? 8;
  const available = /MemAvailable: +(\d+)/.exec(node.read("/proc/meminfo") ?? "")?.[1];
  const total = /MemTotal: +(\d+)/.exec(node.read("/proc/meminfo") ?? "")?.[1];
  const bridges = node
    .list("/sys/class/net")
    .filter((name) => !/^(?:tap|veth)/.test(name))
    .map((name) => `bridge ${name} ${Number(node.read(`/sys/class/net/${name}/mtu`) ?? 1500)} trunks\n`);
  const subIds = ["u", "g"].flatMap((kind) =>
    [...(node.read(`/etc/sub${kind}id`) ?? "").matchAll(/^root:(\d+):(\d+)$/gm)].map(
      ([, first, count]) => `subid ${kind} ${first} ${count}\n`,
    ),
  );
  return `${node.read(HARDWARE) ?? ""}\ncpus ${cpus}\nmemory ${total}\navailable ${available}\n${[...bridges, ...subIds].join("")}${DEFAULTS}`;
}

/** Simulated files have no mode, so every file counts as executable. */
function guestFile(node: SimNode, name: string): string {
  if (kindOf(node, name) === "directory") return `${findVolume(node, name) ? "file" : "absent"} - ${name}\n`;
  const [, id, kind, rest] = /^([\w.-]+):(iso|snippets)\/(.+)/.exec(name) ?? [];
  const storage = parseSections(node.read("/etc/pve/storage.cfg") ?? "").find((one) => one.id === id);
  const root = (storage && setting(storage, "path")) ?? "/var/lib/vz";
  const path = id ? `${root}/${kind === "iso" ? "template/iso" : kind}/${rest}` : name;
  if (!path.startsWith("/")) return "";
  const text = node.read(path);
  if (text !== undefined) return `executable ${kind === "snippets" ? Bun.hash(text) : "-"} ${name}\n`;
  const isFilled = node.find(path).length > 0 || node.trees.list(path).length > 0;
  return `${isFilled ? "directory" : node.has(path) ? "empty" : "absent"} - ${name}\n`;
}

/** sshd takes the first value of a keyword. Only drop-ins without Match blocks are simulated. */
function rootLogin(node: SimNode, sources: readonly string[]): string {
  const lines = node.find("/etc/ssh/sshd_config.d").flatMap((path) =>
    (node.read(path) ?? "")
      .trimEnd()
      .split("\n")
      .map((text, index) => ({ text, place: `${path}:${index + 1}` })),
  );
  const all = [...lines.map(({ text }) => text.toLowerCase()), "permitrootlogin yes"];
  const settings = [...Map.groupBy(all, (text) => text.split(" ")[0]).values()].map(([first]) => first);
  return [
    ...lines.map(({ text, place }) => `line ${place} ${text}`),
    ...sources.flatMap((source) => settings.map((text) => `setting ${source} ${text}`)),
    "end of facts\n",
  ].join("\n");
}

export const programs: Record<string, Program> = {
  "read-root-login.pl": ({ node, args }) => rootLogin(node, args.slice(2)),
  "read-hardware.pl": ({ node }) => hardware(node),
  "read-memory-use.pl": ({ node }) => node.read(MEMORY_USE) ?? "",
  "read-guest-files.pl"({ node, args }) {
    const configs = [...node.db.guests.values()].map(({ path }) => path);
    const texts = [...configs, "/etc/pve/mapping/directory.cfg"].map((path) => node.read(path) ?? "");
    const names = [...args, ...texts]
      .flatMap((text) => text.split(/[\s,=]/))
      .filter((word) => word.includes("/"));
    return [...new Set(names)].map((name) => guestFile(node, name)).join("");
  },
};
