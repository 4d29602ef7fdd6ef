/**
 * A VM and a container that boot from real volumes and keep counting on two disks, always on the first before the
 * second. After a boot, they continue where the second disk ends. docs/dev/lab.md names the packages that the root needs.
 */

import { copyModules, scriptFile } from "./linux-guests.ts";

export const [VM, CONTAINER] = [100, 101];

/** On both disks of the VM, each number has a sector of its own from here on, behind the boot files. */
export const COUNT_MIB = 24;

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
