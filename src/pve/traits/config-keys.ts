/**
 * Every key of a guest's configuration in Proxmox VE 8 and 9, with what it means (qemu-server, `PVE/QemuServer.pm`;
 * pve-container, `PVE/LXC/Config.pm`). test/real/guest-keys.test.ts compares this table with Proxmox's own schemas. Each
 * release adds keys, and one that is not listed has no trait.
 */

/**
 * What the volume under a key is for. A "drive" is on one of a VM's buses, "firmware" holds its EFI variables or its
 * TPM state, a "mount" belongs to a container, and "memory" is the saved state of a snapshot or a hibernated VM.
 */
export type VolumeRole = "drive" | "firmware" | "mount" | "unused" | "memory";

type KeyTrait =
  /** It affects nothing but the guest, so a clone can have it. Any other key might reach the host. */
  | "contained"
  /** It has the node run a program as root, or hands raw options to QEMU or LXC. */
  | "hostCode"
  /** It has no part in whether a guest without a network starts. */
  | "incidental"
  /** It describes the saved memory of a hibernated VM or of a snapshot. */
  | "savedMemory"
  /** It describes the data on one node, although it may name no volume. */
  | "ofData"
  /** It names hardware of one node. */
  | "nodeBound"
  /** It hands a device of the node to the guest. */
  | "passthrough"
  /** That device is on a VM's PCI or USB bus, so it may be a network card or a boot disk. */
  | "onBus"
  /** It keeps a VM from migrating live. */
  | "noLiveMigration"
  /** Its value may name a file of the node, and has no free text, which may hold a secret. */
  | "namesFile"
  /** Its value has parts that Proxmox VE 8 does not know. */
  | "newerProperties";

/** What a key asks of the node on which the guest starts. */
export type Need =
  | ("arch" | "cpuModel" | "affinity" | "cpuset" | "numa" | "hugepages" | "confidential")
  | ("pci" | "usb" | "device" | "port" | "display" | "rng" | "sharedMemory" | "virtiofs")
  | ("hookscript" | "snippets" | "args" | "file" | "mountEntries" | "idMap" | "appArmorProfile")
  | ("bridge" | "rawNetwork" | "unlocked" | "noTemplate" | "release9");

interface Meaning {
  readonly traits?: readonly KeyTrait[];
  readonly volume?: VolumeRole;
  /** It is absent if the key means the same on every node, or counts only together with others, as disks and CPUs do. */
  readonly need?: Need;
}

/** "N" in a key stands for a number, and "*" for any rest. The first row that matches counts. */
type Row = readonly [keys: string, meaning: Meaning];

const CONTAINED: Meaning = { traits: ["contained"] };
const INCIDENTAL: Meaning = { traits: ["incidental"] };

const COMMON: readonly Row[] = [
  ["memory cores cpulimit cpuunits meta ostype nameserver searchdomain", CONTAINED],
  ["description tags onboot startup protection", INCIDENTAL],
  ["snaptime snapstate", {}],
  ["parent", { traits: ["incidental", "ofData"] }],
  ["unusedN", { ...INCIDENTAL, volume: "unused" }],
  ["arch", { ...CONTAINED, need: "arch" }],
  ["hookscript", { traits: ["namesFile", "hostCode"], need: "hookscript" }],
  ["lock", { traits: ["incidental", "ofData"], need: "unlocked" }],
  ["netN", { traits: ["incidental", "newerProperties"], need: "bridge" }],
  ["template", { traits: ["ofData"], need: "noTemplate" }],
];

const VM: readonly Row[] = [
  ["acpi audioN autostart balloon bios freeze hotplug keyboard kvm localtime numa reboot scsihw", CONTAINED],
  ["migrate_downtime migrate_speed shares smbiosN smp sockets spice_enhancements startdate", CONTAINED],
  ["tablet tdf vcpus watchdog cipassword citype ciupgrade ciuser sshkeys", CONTAINED],
  ["name ipconfigN keephugepages vmstatestorage", INCIDENTAL],
  ["agent machine", { traits: ["contained", "newerProperties"] }],
  ["boot bootdisk vmgenid", { traits: ["contained", "ofData"] }],
  ["ideN sataN scsiN virtioN", { traits: ["namesFile"], volume: "drive" }],
  // Proxmox reads it as an alias of "ide2".
  ["cdrom", { volume: "drive" }],
  ["efidiskN tpmstateN", { volume: "firmware" }],
  ["vmstate", { traits: ["savedMemory"], volume: "memory" }],
  ["runningcpu runningmachine running-*", { traits: ["savedMemory", "ofData"] }],
  ["affinity", { ...CONTAINED, need: "affinity" }],
  ["allow-ksm", { ...CONTAINED, need: "release9" }],
  ["amd-sev intel-tdx", { ...CONTAINED, need: "confidential" }],
  ["args", { traits: ["hostCode"], need: "args" }],
  ["cicustom", { traits: ["contained", "namesFile"], need: "snippets" }],
  ["cpu", { traits: ["contained", "newerProperties"], need: "cpuModel" }],
  ["hostpciN", { traits: ["nodeBound", "passthrough", "onBus", "noLiveMigration"], need: "pci" }],
  ["hugepages", { ...CONTAINED, need: "hugepages" }],
  ["ivshmem", { need: "sharedMemory" }],
  ["numaN", { ...CONTAINED, need: "numa" }],
  ["rngN", { ...CONTAINED, need: "rng" }],
  ["serialN parallelN", { traits: ["nodeBound", "namesFile"], need: "port" }],
  ["usbN", { traits: ["nodeBound", "passthrough", "onBus", "noLiveMigration"], need: "usb" }],
  ["vga", { ...CONTAINED, need: "display" }],
  ["virtiofsN", { traits: ["nodeBound", "noLiveMigration"], need: "virtiofs" }],
];

const CONTAINER: readonly Row[] = [
  ["hostname cmode console debug features swap timezone tty unprivileged", CONTAINED],
  ["rootfs", { traits: ["newerProperties"], volume: "mount" }],
  ["mpN", { traits: ["newerProperties", "namesFile"], volume: "mount" }],
  ["devN", { traits: ["nodeBound", "passthrough", "namesFile"], need: "device" }],
  ["entrypoint env lxc.environment.*", { ...CONTAINED, need: "release9" }],
  ["lxc.init.cwd lxc.init.uid lxc.init.gid lxc.init.groups", { ...CONTAINED, need: "release9" }],
  ["lxc.mount.entry", { need: "mountEntries" }],
  ["lxc.idmap", { ...CONTAINED, need: "idMap" }],
  ["lxc.cgroup.cpuset.cpus lxc.cgroup2.cpuset.cpus", { ...CONTAINED, need: "cpuset" }],
  ["lxc.cgroup.cpuset.mems lxc.cgroup2.cpuset.mems", { ...CONTAINED, need: "cpuset" }],
  // The hook "start" runs inside the container.
  ["lxc.hook.start lxc.hook.version", CONTAINED],
  ["lxc.hook.clone lxc.hook.destroy", {}],
  ["lxc.hook.* lxc.include lxc.mount.fstab lxc.seccomp.profile", { traits: ["hostCode"], need: "file" }],
  ["lxc.net.*", { ...INCIDENTAL, need: "rawNetwork" }],
  ["lxc.apparmor.profile", { ...CONTAINED, need: "appArmorProfile" }],
  ["lxc.cgroup.devices.* lxc.cgroup2.devices.*", {}],
  ["lxc.apparmor.* lxc.cap.* lxc.arch lxc.signal.* lxc.init.* lxc.environment", CONTAINED],
  ["lxc.cgroup.* lxc.cgroup2.* lxc.prlimit.*", CONTAINED],
  ["lxc.selinux.context lxc.seccomp.notify.* lxc.uts.name lxc.pty.max lxc.tty.max lxc.devtty.dir", {}],
  ["lxc.console.* lxc.autodev lxc.kmsg lxc.mount.auto lxc.rootfs.* lxc.log.* lxc.start.* lxc.group", {}],
  ["lxc.sysctl.* lxc.limit.*", {}],
];

/** The parts of values that Proxmox VE 8 does not know. It drops such a setting from a VM, and starts no such container. */
export const PROPERTIES_OF_9 = [
  ...["aw-bits", "freeze-fs", "guest-fsfreeze", "guest-phys-bits", "host-managed", "host-tunnel", "idmap"],
  ...["keepattrs", "level", "sync-time-on-resume"],
];

/** The syntax is that of JavaScript and of `grep -E` alike. */
function patternOf(keys: string): string {
  return keys
    .replaceAll(".", "\\.")
    .replaceAll("N", "[0-9]+")
    .replaceAll("*", "[^:= ]+")
    .replaceAll(" ", "|");
}

const TABLE = [
  ...COMMON.map((row) => ({ row, tools: ["qm", "pct"] })),
  ...VM.map((row) => ({ row, tools: ["qm"] })),
  ...CONTAINER.map((row) => ({ row, tools: ["pct"] })),
].map(({ row: [keys, meaning], tools }) => ({
  ...meaning,
  tools,
  keys,
  pattern: new RegExp(`^(?:${patternOf(keys)})$`),
}));

/** The monitor asks about each key of each guest in every round. */
const found = new Map<string, (typeof TABLE)[number] | undefined>();

function rowOf(key: string) {
  if (!found.has(key))
    found.set(
      key,
      TABLE.find(({ pattern }) => pattern.test(key)),
    );
  return found.get(key);
}

export function isKnownKey(tool: "qm" | "pct", key: string): boolean {
  return rowOf(key)?.tools.includes(tool) ?? false;
}

export function keyIs(key: string, trait: KeyTrait): boolean {
  return rowOf(key)?.traits?.includes(trait) ?? false;
}

/** Returns undefined for a key that names no volume. */
export function volumeRole(key: string): VolumeRole | undefined {
  return rowOf(key)?.volume;
}

export function needOf(key: string): Need | undefined {
  return rowOf(key)?.need;
}

/** The alternatives of a regular expression for all keys with one of these traits or roles, to search a text with. */
export function keyPattern(...wanted: readonly (KeyTrait | VolumeRole)[]): string {
  const rows = TABLE.filter(({ traits = [], volume }) =>
    wanted.some((one) => one === volume || traits.some((trait) => trait === one)),
  );
  return rows.map(({ keys }) => patternOf(keys)).join("|");
}
