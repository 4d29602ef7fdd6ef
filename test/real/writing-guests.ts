/**
 * A VM and a container that boot from real volumes and keep counting on two disks, always on the first before the
 * second. After a boot, they continue where the second disk ends. docs/dev/lab.md names the packages that the root needs.
 */

import { expect } from "bun:test";
import type { Fixture } from "../scenarios/fixture.ts";
import { copyModules, scriptFile } from "./linux-guests.ts";

export const [VM, CONTAINER] = [100, 101];

/** On both disks of the VM, each number has a sector of its own from here on, behind the boot files. */
export const COUNT_MIB = 24;

export async function startWritingGuests(lab: Fixture, host: string, storage: string): Promise<void> {
  await lab.sh(
    host,
    `set -e; ${HELPERS}
    qm create ${VM} --name web --memory 192 --kvm 0 --onboot 1 --tablet 0 --boot order=virtio0 \\
      --virtio0 ${storage}:0.03125,discard=on --virtio1 ${storage}:0.03125,discard=on \\
      --efidisk0 ${storage}:1,efitype=4m --tpmstate0 ${storage}:1,version=v2.0
    ${VM_IMAGE}
    dd if=/tmp/image of=$(disk ${VM} virtio0) bs=1M conv=sparse,fsync
    ${CONTAINER_TEMPLATE}
    pct create ${CONTAINER} /tmp/template.tar.gz --hostname files --ostype unmanaged --arch amd64 --memory 64 \\
      --onboot 1 --rootfs ${storage}:0.03125 --mp0 ${storage}:0.03125,mp=/data,backup=1
    qm start ${VM}; pct start ${CONTAINER}`,
    600_000,
  );
}

/** Gives both running guests new random data, and returns what `dataOn` must find wherever they go. */
export async function changeData(lab: Fixture, host: string): Promise<string> {
  await lab.sh(
    host,
    `set -e; ${HELPERS}
    dd if=/dev/urandom of=$(disk ${VM} virtio1) bs=4k seek=$((RANDOM % 1024)) count=64 oflag=direct conv=fsync
    dd if=/dev/urandom of=$(disk ${VM} efidisk0) bs=4k seek=512 count=1 oflag=direct conv=fsync
    head -c 100000 /dev/urandom | lxc-attach ${CONTAINER} -- /bin/sh -c '/bin/cat >/data/unsynced'`,
  );
  return dataOn(lab, host);
}

export function dataOn(lab: Fixture, host: string): Promise<string> {
  return lab.sh(
    host,
    `set -eo pipefail; ${HELPERS}
    for key in virtio1 efidisk0; do dd if=$(disk ${VM} $key) bs=1M count=8 iflag=direct | md5sum; done
    md5sum <$(root ${CONTAINER})/data/unsynced`,
  );
}

/** Expects that both guests count on, that no number is missing, and that each boot found disks of one instant. */
export async function expectCounting(lab: Fixture, host: string): Promise<void> {
  const text = await lab.sh(
    host,
    `set -eo pipefail; ${HELPERS}
    vm() { dd if=$(disk ${VM} virtio$1) bs=1M skip=${COUNT_MIB} count=4 iflag=direct | tr -d '\\0'; }
    container() { cat $(root ${CONTAINER})/$1/count; }
    for read in 'vm 0' 'vm 1' 'container .' 'container data'; do
      before=$($read); until [ "$($read)" != "$before" ]; do sleep 3; done
      $read | uniq; echo
    done`,
  );
  for (const disk of text.trim().split("\n\n")) {
    const lines = disk.split("\n");
    expect(lines).toEqual(lines.map((_, index) => `${index + 1}`));
  }
}

export const HELPERS = `disk() { sed -n "/^$2:/ { s|.*:\\(vm-[^,]*\\).*|/dev/pve/\\1|p; q }" /etc/pve/qemu-server/$1.conf; }
root() { echo /proc/$(lxc-info -Hp $1)/root; }`;

export function busyBoxIn(directory: string): string {
  return `mkdir -p ${directory}; cd ${directory}; mkdir -p bin sbin etc dev proc sys; cp /bin/busybox bin
for applet in $(busybox --list | grep -vx busybox); do ln -sf busybox bin/$applet; done`;
}

/** Needs `last DISK` and `put DISK TEXT`. Disks from different instants leave a word among the numbers. */
function countOn(first: string, second: string): string {
  return `n=$(last ${second}); ahead=$(($(last ${first}) + 0 - \${n:=0}))
case $ahead in 0 | 1) ;; *) torn=" torn by $ahead" ;; esac
while :; do n=$((n + 1)); put ${first} "$n$torn"; put ${second} $n; torn=; sleep 1; done`;
}

const VM_BOOT = `mount -t proc proc /proc; mount -t devtmpfs dev /dev
for module in /*.ko; do insmod $module; done
for input in /dev/input/event*; do (head -c 24 $input >/dev/null && poweroff -f) & done`;

const VM_COUNT = `last() { dd if=$1 bs=1M skip=${COUNT_MIB} count=4 | tr -d '\\0' | wc -l; }
put() { echo $2 | dd of=$1 seek=$((${COUNT_MIB} * 2048 + n)) conv=sync,fsync status=none; }
${countOn("/dev/vda", "/dev/vdb")}`;

export const KERNEL_OPTIONS = "quiet no_timer_check mitigations=off cryptomgr.notests";

/** A script that writes a boot disk to /tmp/image. The VM runs `init`, and also has the files in /tmp/initrd. */
export function vmImage(init: string): string {
  return `${busyBoxIn("/tmp/initrd")}
${scriptFile("init", `${VM_BOOT}\n${init}`)}
${copyModules("virtio_blk")}
find . | busybox cpio -o -H newc >/tmp/initrd.img
mformat -C -i /tmp/image -t ${COUNT_MIB} -h 64 -s 32
mcopy -i /tmp/image /boot/vmlinuz-*-cloud-* ::linux; mcopy -i /tmp/image /tmp/initrd.img ::
echo 'default linux initrd=initrd.img ${KERNEL_OPTIONS}' | mcopy -i /tmp/image - ::syslinux.cfg
syslinux /tmp/image`;
}

export const VM_IMAGE = vmImage(VM_COUNT);

/** Like VM_IMAGE, but OVMF can boot it too. The root needs systemd-boot-efi. */
export const UEFI_IMAGE = `${VM_IMAGE}
mmd -i /tmp/image ::EFI ::EFI/BOOT ::loader ::loader/entries
mcopy -i /tmp/image /usr/lib/systemd/boot/efi/systemd-bootx64.efi ::EFI/BOOT/BOOTX64.EFI
printf '%s\\n' 'linux /linux' 'initrd /initrd.img' 'options ${KERNEL_OPTIONS}' | mcopy -i /tmp/image - ::loader/entries/linux.conf`;

/** It never syncs, so its numbers reach a snapshot only if the file system is frozen for it. */
const CONTAINER_INIT = `trap exit PWR 37
last() { tail -n 1 $1; }
put() { echo $2 >>$1; }
${countOn("/count", "/data/count")}`;

/** A script that writes /tmp/template.tar.gz. */
export const CONTAINER_TEMPLATE = `${busyBoxIn("/tmp/template")}
${scriptFile("sbin/init", CONTAINER_INIT)}
tar -czf /tmp/template.tar.gz .`;
