/**
 * Every key of a guest's configuration in Proxmox VE 8 and 9, with the check of whether another node can provide what it
 * asks for. test/real/guest-keys.test.ts compares this table with Proxmox's own schemas.
 */

import type { GuestSetup } from "../../../pve/guests/guest.ts";
import type { Check } from "./context.ts";
import {
  checkAffinity,
  checkArch,
  checkConfidential,
  checkCpuset,
  checkHugepages,
  checkNuma,
} from "./cpu.ts";
import { checkCpuModel } from "./cpu-models.ts";
import {
  checkContainerDevice,
  checkDisplay,
  checkPci,
  checkPort,
  checkRng,
  checkSharedMemory,
  checkUsb,
  checkVirtiofs,
} from "./devices.ts";
import {
  checkAppArmorProfile,
  checkArgs,
  checkCloudInitSnippets,
  checkHookscript,
  checkIdMap,
  checkMountEntries,
  checkRawFile,
} from "./files.ts";
import { checkNetworkCard, checkRawNetwork } from "./network.ts";
import { checkLock, checkTemplate, needsRelease } from "./state.ts";

/** The key means the same on every node. */
const portable: Check = () => undefined;
/** assess.ts checks the key together with others, because it has a default or takes part in a sum. */
const combined: Check = () => undefined;

/** A list of keys and their check. "N" stands for a number, and "*" for any rest. */
type Row = readonly [keys: string, check: Check];

const COMMON: readonly Row[] = [
  ["description tags onboot startup protection ostype nameserver searchdomain cpulimit cpuunits", portable],
  ["parent snaptime snapstate unusedN", portable],
  ["memory", combined],
  ["arch", checkArch],
  ["hookscript", checkHookscript],
  ["lock", checkLock],
  ["netN", checkNetworkCard],
  ["template", checkTemplate],
];

const VM: readonly Row[] = [
  ["name meta acpi agent audioN autostart balloon bios boot bootdisk freeze hotplug keyboard", portable],
  ["localtime migrate_downtime migrate_speed numa reboot scsihw shares smbiosN spice_enhancements", portable],
  ["startdate tablet tdf vmgenid vmstatestorage watchdog keephugepages", portable],
  ["cipassword citype ciupgrade ciuser ipconfigN sshkeys", portable],
  ["cores sockets smp vcpus kvm machine", combined],
  ["ideN sataN scsiN virtioN cdrom efidiskN tpmstateN", combined],
  ["vmstate runningcpu runningmachine running-nets-host-mtu", combined],
  ["affinity", checkAffinity],
  ["allow-ksm", needsRelease(9)],
  ["amd-sev intel-tdx", checkConfidential],
  ["args", checkArgs],
  ["cicustom", checkCloudInitSnippets],
  ["cpu", checkCpuModel],
  ["hostpciN", checkPci],
  ["hugepages", checkHugepages],
  ["ivshmem", checkSharedMemory],
  ["numaN", checkNuma],
  ["rngN", checkRng],
  ["serialN parallelN", checkPort],
  ["usbN", checkUsb],
  ["vga", checkDisplay],
  ["virtiofsN", checkVirtiofs],
];

const CONTAINER: readonly Row[] = [
  // A container with more cores than the node gets all of them.
  ["hostname cmode console cores debug features swap timezone tty unprivileged", portable],
  ["rootfs mpN", combined],
  ["devN", checkContainerDevice],
  [
    "entrypoint env lxc.environment.* lxc.init.cwd lxc.init.uid lxc.init.gid lxc.init.groups",
    needsRelease(9),
  ],
  ["lxc.mount.entry", checkMountEntries],
  ["lxc.idmap", checkIdMap],
  [
    "lxc.cgroup.cpuset.cpus lxc.cgroup2.cpuset.cpus lxc.cgroup.cpuset.mems lxc.cgroup2.cpuset.mems",
    checkCpuset,
  ],
  // The hook "start" runs inside the container.
  ["lxc.hook.start lxc.hook.version lxc.hook.clone lxc.hook.destroy", portable],
  ["lxc.hook.* lxc.include lxc.mount.fstab lxc.seccomp.profile", checkRawFile],
  ["lxc.net.*", checkRawNetwork],
  ["lxc.apparmor.profile", checkAppArmorProfile],
  ["lxc.apparmor.* lxc.selinux.context lxc.seccomp.notify.* lxc.cap.* lxc.arch lxc.uts.name", portable],
  [
    "lxc.signal.* lxc.init.* lxc.pty.max lxc.tty.max lxc.devtty.dir lxc.console.* lxc.autodev lxc.kmsg",
    portable,
  ],
  ["lxc.mount.auto lxc.rootfs.* lxc.log.* lxc.start.* lxc.group lxc.environment lxc.sysctl.*", portable],
  ["lxc.cgroup.* lxc.cgroup2.* lxc.prlimit.* lxc.limit.*", portable],
];

function compile(rows: readonly Row[]) {
  return rows.map(([keys, check]) => {
    const source = keys
      .replaceAll(".", "\\.")
      .replaceAll("N", "\\d+")
      .replaceAll("*", ".+")
      .replaceAll(" ", "|");
    return { pattern: new RegExp(`^(?:${source})$`), check };
  });
}

const TABLES = { qm: compile([...COMMON, ...VM]), pct: compile([...COMMON, ...CONTAINER]) };

/** Returns undefined for a key that is not classified. The first row that matches counts. */
export function checkOf(tool: GuestSetup["tool"], key: string): Check | undefined {
  return TABLES[tool].find(({ pattern }) => pattern.test(key))?.check;
}
