import { join } from "node:path";
import type { Argv } from "../../src/host/host.ts";

/** The files of the volume groups pve and offsite. */
export const DISKS = ["pve.raw", "offsite.raw"] as const;

/** The limit of every wait. Emulation on a busy machine can be a hundred times slower than a real host. */
export const SLOWEST_MS = 30 * 60_000;

/** The command that boots the image in `dir`. The kernel ends it when this process ends, even by SIGKILL. */
export function qemuArgv(dir: string, kernelOptions: string): Argv {
  return [
    "setpriv",
    ...["--pdeathsig", "KILL", "qemu-system-x86_64", "-nodefaults", "-display", "none"],
    ...["-accel", "tcg", "-cpu", "Nehalem", "-smp", "1", "-m", "1024"],
    // The machine's clock counts its instructions, so a busy host makes no timeout of systemd, udev or LVM expire.
    ...["-icount", "shift=1"],
    ...["-kernel", join(dir, "vmlinuz"), "-initrd", join(dir, "initrd.img")],
    ...["-append", `console=ttyS0 quiet net.ifnames=0 panic=-1 ${FOR_SPEED.join(" ")} ${kernelOptions}`],
    ...DISKS.flatMap((name) => ["-drive", `if=virtio,format=raw,discard=unmap,file=${join(dir, name)}`]),
  ];
}

const FOR_SPEED = [
  // With random addresses, QEMU translates each program again whenever it starts, which doubles the time of an LVM command.
  "norandmaps",
  ...["mitigations=off", "init_on_alloc=0", "cryptomgr.notests", "systemd.ssh_auto=no"],
  ...["drm", "configfs", "efi_pstore"].map((module) => `systemd.mask=modprobe@${module}.service`),
];
