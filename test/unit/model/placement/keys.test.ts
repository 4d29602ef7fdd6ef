import { expect, test } from "bun:test";
import { checkOf } from "../../../../src/model/placement/checks/keys.ts";
import { assess, CT, outcome } from "./assessed.ts";

/** The keys of qemu-server and pve-container in Proxmox VE 8.4 and 9.2. test/real/guest-keys.test.ts asks the programs. */
const KEYS = {
  qm: `acpi affinity agent allow-ksm amd-sev arch args audio0 autostart balloon bios boot bootdisk cdrom cicustom
    cipassword citype ciupgrade ciuser cores cpu cpulimit cpuunits description efidisk0 freeze hookscript hostpci15
    hotplug hugepages ide3 intel-tdx ipconfig31 ivshmem keephugepages keyboard kvm localtime lock machine memory meta
    migrate_downtime migrate_speed name nameserver net31 numa numa7 onboot ostype parallel2 parent protection reboot
    rng0 running-nets-host-mtu runningcpu runningmachine sata5 scsi30 scsihw searchdomain serial3 shares smbios1 smp
    snaptime sockets spice_enhancements sshkeys startdate startup tablet tags tdf template tpmstate0 unused255 usb13
    vcpus vga virtio15 virtiofs9 vmgenid vmstate vmstatestorage watchdog`,
  pct: `arch cmode console cores cpulimit cpuunits debug description dev255 entrypoint env features hookscript hostname
    lock memory mp255 nameserver net31 onboot ostype parent protection rootfs searchdomain snaptime startup swap tags
    template timezone tty unprivileged unused255 lxc.apparmor.profile lxc.apparmor.raw lxc.cap.drop
    lxc.cgroup.devices.allow lxc.cgroup2.cpuset.cpus lxc.environment lxc.environment.runtime lxc.hook.pre-start
    lxc.idmap lxc.include lxc.init.cmd lxc.mount.auto lxc.mount.entry lxc.mount.fstab lxc.net.1.link lxc.prlimit.nofile
    lxc.seccomp.profile lxc.sysctl.kernel.sem`,
} as const;

test.each(["qm", "pct"] as const)("every key of %s is classified", (tool) => {
  expect(KEYS[tool].split(/\s+/).filter((key) => checkOf(tool, key) === undefined)).toEqual([]);
});

test.each([
  ["", "teleport"],
  ["", "mp0x"],
  [CT, "hostpci0"],
  [CT, "lxc.future.thing"],
])("a key that is not classified is never taken for harmless: %#", (config, key) => {
  expect(outcome(assess(`${config}${key}: 1`))).toBe(
    `starts; unknown: tailmox does not know the setting ${key}, and cannot check it`,
  );
});
