/** A Linux VM and a container for the real programs. The root needs busybox-static, xz and Debian's cloud kernel. */

import { DEVICE_PROGRAM } from "../../lab/pve/guests/lab-paths.ts";
import lans from "../../lab/scenarios/lans.ts";
import { newJob, SMALL_DISK } from "../scenarios/failovers.ts";
import type { Fixture } from "../scenarios/fixture.ts";
import { CURL, macOf, nodesOf, type Place, runAt } from "../scenarios/guest-lans.ts";
import { DATA } from "../scenarios/replicas.ts";

export const LANS_WITH_ZFS = { ...lans, hosts: lans.hosts.map((host) => ({ ...host, zfs: !host.plain })) };
export const TWO_HOMES = { ...lans, sites: lans.sites.slice(0, 2), hosts: LANS_WITH_ZFS.hosts.slice(0, 2) };

export const VM = { id: 100, name: "vm", address: "192.168.1.50" } as const;
export const CONTAINER = { id: 101, name: "container", address: "192.168.1.51" } as const;
export type LinuxGuest = typeof VM | typeof CONTAINER;

export const ROUTER = "192.168.1.1";
export const SHELL_PORT = 81;

const SUBVOL = `subvol-${CONTAINER.id}-disk-0`;
const INITRD = "/var/lib/vz/initrd";

/** Starts both on pve1, with replicas on pve2. The VM uses DHCP, and only the container itself knows its address. */
export async function startLinuxGuests(lab: Fixture): Promise<void> {
  // The contents of volumes are only in the ZFS kernel, so each node gets the files of both guests.
  await Promise.all(
    nodesOf(lab).map((node) => lab.sh(node, `set -e\n${VM_FILES}\n${CONTAINER_FILES}\nsync`)),
  );
  const card = ({ id }: LinuxGuest) => `${macOf(id).toUpperCase()},bridge=vmbr0,firewall=1`;
  await lab.sh(
    "pve1",
    `set -e; pvesm add zfspool local-zfs --pool ${DATA} --content images,rootdir
    qm create ${VM.id} --name ${VM.name} --memory 160 --kvm 0 --onboot 1 --scsi0 ${SMALL_DISK} \\
      --net0 virtio=${card(VM)} --args "-kernel $(ls /boot/vmlinuz-*-cloud-*) -initrd ${INITRD} -append no_timer_check"
    zfs create -o refquota=16M ${DATA}/${SUBVOL}
    printf '%s\\n' 'arch: amd64' 'memory: 64' 'ostype: unmanaged' \\
      'rootfs: local-zfs:${SUBVOL},size=16M' 'lxc.signal.halt: SIGUSR2' >/etc/pve/lxc/${CONTAINER.id}.conf
    pct set ${CONTAINER.id} --hostname ${CONTAINER.name} --onboot 1 --net0 name=eth0,hwaddr=${card(CONTAINER)}
    qm start ${VM.id}; pct start ${CONTAINER.id}`,
  );
  for (const { id } of [VM, CONTAINER]) await lab.sh("pve1", newJob(`${id}-0`, "pve2"));
}

/** The output of a script inside a guest, or "" if the guest does not answer. */
export async function runInside(from: Place, { address }: LinuxGuest, script: string): Promise<string> {
  const url = `http://${address}:${SHELL_PORT}/cgi-bin/sh`;
  return (await runAt(from, [...CURL, "--max-time", "20", "--data-binary", script, url])).stdout.trim();
}

export function scriptFile(path: string, text: string): string {
  return `install -D /dev/stdin ${path} <<'END'\n#!/bin/sh\n${text}\nEND`;
}

/** A script that fills a directory with a root file system, and stays in it. */
export function busyBoxRoot(directory: string, { name }: { name: string }, boot: string): string {
  return `mkdir -p ${directory}; cd ${directory}; mkdir -p bin sbin etc dev proc sys var/run var/log
cp /bin/busybox ${DEVICE_PROGRAM} bin
for applet in $(busybox --list | grep -vx busybox); do ln -sf busybox bin/$applet; done
ln -sf /bin/busybox sbin/init
printf '%s\\n' ::sysinit:/etc/boot '::respawn:/bin/lab-device serve -name ${name}' \\
  '::respawn:/bin/httpd -f -p ${SHELL_PORT} -h /www' >etc/inittab
${scriptFile("www/cgi-bin/sh", 'echo; sh -c "$(cat)" 2>&1')}
${scriptFile("etc/boot", boot)}`;
}

const VM_BOOT = `mount -t proc proc /proc; mount -t devtmpfs dev /dev
for module in /*.ko; do insmod $module; done
for input in /dev/input/event*; do (head -c 24 $input >/dev/null && poweroff -f) & done
ip link set eth0 up; udhcpc -b -s /etc/lease`;

/** A script that copies modules here in the order of loading. Debian 13 has the first five built in, and 12 compresses none. */
export function copyModules(drivers: string): string {
  const modules = `virtio virtio_ring virtio_pci_legacy_dev virtio_pci_modern_dev virtio_pci ${drivers} button evdev`;
  return `order=10
for file in $(for module in ${modules}; do find /usr/lib/modules/*-cloud-* -name "$module.ko*"; done); do
  xzcat --force $file >$order.ko; order=$((order + 1))
done`;
}

const VM_FILES = `${busyBoxRoot("/tmp/initrd", VM, VM_BOOT)}
ln -sf bin/busybox init
${scriptFile("etc/lease", '[ "$1" = bound ] && ip address add $ip/$mask dev eth0 && ip route add default via $router')}
${copyModules("failover net_failover virtio_net")}
find . | busybox cpio -o -H newc >${INITRD}`;

const CONTAINER_FILES = busyBoxRoot(
  `/${DATA}/${SUBVOL}`,
  CONTAINER,
  `ip link set eth0 up; ip address add ${CONTAINER.address}/24 dev eth0; ip route add default via ${ROUTER}`,
);
