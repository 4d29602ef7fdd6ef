import { expect, test } from "bun:test";
import { isKnownKey } from "../../../src/pve/traits/config-keys.ts";
import { assess, CT, outcome } from "./assessed.ts";

/** The keys of qemu-server and pve-container in Proxmox VE 8.4 to 9.3. test/real/guest-keys.test.ts asks the programs. */
const KEYS = {
  qm: `acpi affinity agent allow-ksm amd-sev arch args audio0 autostart balloon bios boot bootdisk cdrom cicustom
    cipassword citype ciupgrade ciuser cores cpu cpulimit cpuunits description efidisk0 freeze hookscript hostpci15
    hotplug hugepages ide3 intel-tdx ipconfig31 ivshmem keephugepages keyboard kvm localtime lock machine memory meta
    migrate_downtime migrate_speed name nameserver net31 numa numa7 onboot ostype parallel2 parent protection reboot
    rng0 running-nets-host-mtu runningcpu runningmachine sata5 scsi30 scsihw searchdomain serial3 shares smbios1 smp
    snaptime sockets spice_enhancements sshkeys startdate startup tablet tags tdf template tpmstate0 unused255 usb13
    vcpus vga virtio15 virtiofs9 vmgenid vmstate vmstatestorage watchdog`,
  pct: `arch cmode console cores cpulimit cpuunits debug description dev255 entrypoint env features hookscript hostname
    lock memory meta mp255 nameserver net31 onboot ostype parent protection rootfs searchdomain snaptime startup swap tags
    template timezone tty unprivileged unused255 lxc.apparmor.profile lxc.apparmor.raw lxc.cap.drop
    lxc.cgroup.devices.allow lxc.cgroup2.cpuset.cpus lxc.environment lxc.environment.runtime lxc.hook.pre-start
    lxc.idmap lxc.include lxc.init.cmd lxc.mount.auto lxc.mount.entry lxc.mount.fstab lxc.net.1.link lxc.prlimit.nofile
    lxc.seccomp.profile lxc.sysctl.kernel.sem`,
} as const;

test.each(["qm", "pct"] as const)("every key of %s is classified", (tool) => {
  expect(KEYS[tool].split(/\s+/).filter((key) => !isKnownKey(tool, key))).toEqual([]);
});

test.each([
  ["", "teleport"],
  ["", "mp0x"],
  [CT, "hostpci0"],
  [CT, "lxc.future.thing"],
])("a key that tailmox does not know is mentioned, and left to the start: %#", (config, key) => {
  for (const purpose of ["failover", "migration"] as const) {
    const assessment = assess(`${config}${key}: 1`, { purpose });
    expect(outcome(assessment)).toBe("starts");
    expect(assessment.remarks).toEqual([
      `tailmox does not know the setting ${key}, and leaves it to Proxmox`,
    ]);
  }
});

test.each([
  ["lvm:vm-1-disk-5,size=1G", {}, "starts without nvme0"],
  ["file=lvm:vm-1-disk-5", {}, "starts without nvme0"],
  ["zfs:vm-1-disk-5", {}, "starts"],
  ["ceph:vm-1-disk-5", {}, "starts"],
  ["lvm", {}, "starts"],
  ["lvm:vm-1-disk-5", { origin: "b" }, "starts"],
  ["lvm:vm-1-disk-5", { purpose: "migration" }, "starts"],
] as const)(
  "a disk under an unknown key is left out if nothing brings it along: %s %j",
  (value, given, expected) => {
    expect(outcome(assess(`nvme0: ${value}`, given))).toBe(expected);
  },
);

test.each([
  ["lock: import", "blocked: it is locked (import)"],
  [`${CT}lock: fstrim`, "starts"],
  ["lock: teleport", "starts"],
  [
    "lock: teleport\nscsi0: ceph:vm-1-disk-0",
    "blocked: tailmox does not know its lock (teleport), whose task may be changing ceph:vm-1-disk-0",
  ],
])("a failover with %j", (config, expected) => {
  expect(outcome(assess(config))).toBe(expected);
});

test("a migration waits for a lock that tailmox does not know", () => {
  expect(outcome(assess("lock: teleport", { purpose: "migration" }))).toBe(
    "blocked: it is locked (teleport)",
  );
});
