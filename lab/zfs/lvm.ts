import { existsSync } from "node:fs";
import { join } from "node:path";
import { UserError } from "../../src/errors.ts";
import { type ImageFile, masked } from "../images/recipe.ts";
import type { HostPlan } from "../plan.ts";

/** Every other program of LVM and of the thin tools is a link to one of these. */
const PROGRAMS = ["lvm", "dmsetup", "pdata_tools"];
const MONITOR = "lvm2-monitor.service";
const UNITS = ["lvm2-lvmpolld.socket", "dm-event.socket", "blk-availability.service"];
const STORAGE_UNIT = "lab-local-lvm.service";
const CONFIG = "/etc/lvm/lvmlocal.conf";

const WITHOUT_DEVICES = `devices { global_filter = ["r|.*|"] }
global { activation = 0 }
`;

/** That kernel has neither udev nor dmeventd, and each page that a program touches there is expensive. */
const IN_KERNEL = `devices { global_filter = ["r|/dev/zd.*|", "r|/dev/ubda|"] obtain_device_list_from_udev = 0 }
activation { udev_sync = 0 udev_rules = 0 monitoring = 0 reserved_memory = 0 }
global { use_lvmpolld = 0 notify_dbus = 0 }
`;

/**
 * Moves the LVM programs of a host's root into its user-mode kernel, whose files are in `dir`. Without `lvm: true` they
 * get no devices, because they would otherwise work on those of the lab's machine. Throws E_LAB_IMAGE.
 */
export function lvmFiles({ name, lvm }: HostPlan, root: string, dir: string): ImageFile[] {
  const programs = join(root, "usr/sbin");
  const has = (program: string) => existsSync(join(programs, program));
  if (!lvm) {
    if (!has("lvm")) return [];
    return [
      ...[MONITOR, ...UNITS].map(masked),
      { path: CONFIG, content: WITHOUT_DEVICES },
      { path: "/usr/sbin/dmsetup", link: "/usr/bin/false" },
    ];
  }
  if (!PROGRAMS.every(has)) {
    throw new UserError("E_LAB_IMAGE", `the root file system of ${name} has no LVM`, {
      likely: "a host with `lvm: true` needs the packages lvm2 and thin-provisioning-tools",
      fix: "install them in the root that you give to --rootfs (docs/dev/lab.md#real-proxmox-programs)",
    });
  }
  return [
    ...UNITS.map(masked),
    // Units that need LVM are ordered after this name on a real host.
    { path: `/etc/systemd/system/${MONITOR}`, link: "/usr/lib/systemd/system/lab-zfs.service" },
    { path: CONFIG, content: IN_KERNEL },
    ...PROGRAMS.flatMap((program) => [
      { path: `${dir}/sbin/${program}`, mode: 0o755, from: join(programs, program) },
      { path: `/usr/sbin/${program}`, link: `${dir}/agent` },
    ]),
    ...["check", "dump", "repair"].map((verb) => ({ path: `${dir}/sbin/thin_${verb}`, link: "pdata_tools" })),
    { path: `${dir}/lvm.sh`, from: join(import.meta.dir, "lvm.sh") },
    { path: `/etc/systemd/system/${STORAGE_UNIT}`, from: join(import.meta.dir, STORAGE_UNIT) },
    { path: `/etc/systemd/system/multi-user.target.wants/${STORAGE_UNIT}`, link: `../${STORAGE_UNIT}` },
  ];
}
