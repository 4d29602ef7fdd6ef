/**
 * The smallest guest that `tailmox testbed` accepts as a Proxmox host, because a whole one is too slow without KVM. Its
 * guest agent, sshd and pmxcfs are real. docs/dev/lab.md names the packages that the root needs.
 */

import { copyModules, scriptFile } from "./linux-guests.ts";
import { busyBoxIn } from "./writing-guests.ts";

export const HOSTS_COMMENT = "# Büro";

const INIT = `mount -t devtmpfs dev /dev
for module in /*.ko; do insmod $module; done
mkdir /disk; until mount -t ext4 /dev/sda /disk; do sleep 1; done
mount --move /dev /disk/dev; exec switch_root /disk /bin/init`;

/** As on a real host, the agent does not wait for the network. */
const BOOT = `mount -t proc proc /proc; mount -t sysfs sys /sys; mount -t tmpfs run /run; mkdir /dev/shm /run/sshd
hostname -F /etc/hostname
qemu-ga --daemonize --path /dev/vport*p1
ip link set lo up; ip link set eth0 up; udhcpc -s /etc/lease
/usr/sbin/sshd; pmxcfs`;

const SCRIPTS = {
  "etc/init.d/rcS": BOOT,
  "etc/lease": '[ "$1" = bound ] && ip address add $ip/$mask dev eth0',
  "sbin/shutdown": "killall pmxcfs; exec busybox poweroff",
  "sbin/pveversion": "cat /etc/pveversion",
  "sbin/pvecm": "mkdir -p /etc/pve/nodes/$(hostname)/qemu-server",
  // It leaves the template's node behind, as the template's own boot would have.
  "sbin/systemctl": `[ "$*" = "restart pve-cluster" ] || exit 1
mkdir -p /etc/pve/nodes/template; killall pmxcfs; while pidof pmxcfs; do sleep 1; done; pmxcfs >/dev/null 2>&1`,
  // An emulated CPU can take too long for an RSA key.
  "usr/local/bin/ssh-keygen": "exec /usr/bin/ssh-keygen -q -t ed25519 -N '' -f /etc/ssh/ssh_host_ed25519_key",
};

/** A script that writes /tmp/initrd.img and the root file system /tmp/template.raw. */
export const TEMPLATE_FILES = `${busyBoxIn("/tmp/initrd")}
${scriptFile("init", INIT)}
${copyModules("virtio_console scsi_common scsi_mod sd_mod virtio_scsi failover net_failover virtio_net")}
find . | busybox cpio -o -H newc >/tmp/initrd.img
${busyBoxIn("/tmp/template")}
programs=$(echo /usr/sbin/{qemu-ga,sshd} /usr/lib/{openssh/sshd-*,*/libgcc_s.so.1} \\
  /usr/bin/{pmxcfs,ssh-keygen,ip,env,sh,cat,ls,find,sync,mv,install,stat})
cp --parents $programs $(ldd $programs | grep -oP '/\\S+(?= \\(0x)' | sort -u) /etc/{os-release,group} .
mkdir -p etc/{pve,ssh} root run tmp var/lib/pve-cluster; ln -s /run var/run; rm bin/env
sed 's|^root:.*|root:*:0:0::/root:/usr/bin/sh|' /etc/passwd >etc/passwd
printf '%s\\n' ::sysinit:/etc/init.d/rcS '::shutdown:/bin/umount -a -r' >etc/inittab
printf '%s\\n' '${HOSTS_COMMENT}' '192.168.1.9 template.lan template' >etc/hosts
echo template >etc/hostname; pveversion >etc/pveversion
touch etc/ssh/sshd_config; ssh-keygen -q -t ed25519 -N '' -f etc/ssh/ssh_host_ed25519_key
${Object.entries(SCRIPTS)
  .map(([path, text]) => scriptFile(path, text))
  .join("\n")}
mkfs.ext4 -q -d . /tmp/template.raw 128M`;
