/** The lived-in home of the stories, on either kind of storage, and the checks of its guests' data. */

import { expect } from "bun:test";
import { setLink } from "../../lab/fabric/relay-control.ts";
import {
  type DefaultHosts,
  type HostName,
  type Installed,
  prepareDefaultHosts,
} from "../real/default-hosts.ts";
import { sh } from "../real/on-default-hosts.ts";
import { recall, remember } from "../real/story.ts";
import { CONTAINER_TEMPLATE, COUNT_MIB, UEFI_IMAGE, VM_IMAGE } from "../real/writing-guests.ts";

/** MEDIA has a bind mount, mapped users and a hook that works only at home, and runs without "Start at boot". */
export const [WEB, FILES, MEDIA] = [100, 101, 102];
export const AT_HOME = [WEB, FILES, MEDIA];
/** The second host's guest 100, after the join. */
export const MUSIC = 103;
/** It is created after the setup. */
export const WIKI = 104;

export const isOnZfs = ({ lab }: DefaultHosts) => lab.host("first").zfs === true;

export const CONTAINER = "/tmp/template.tar.gz --ostype unmanaged --arch amd64 --memory 64";
const card = (address: string) =>
  `--net0 name=eth0,bridge=vmbr0,ip=${address}/24,gw=${address.replace(/\d+$/, "1")}`;

/** The VM boots with UEFI, and its EFI disk is in a directory that only this host has. */
const WEB_ON_LVM = `mkdir -p /srv/data; pvesm add dir data --path /srv/data --content rootdir,images --nodes pve
qm set ${WEB} --bios ovmf --machine q35 --memory 256 --efidisk0 data:1,efitype=4m,pre-enrolled-keys=0,format=qcow2 \\
  --tpmstate0 local-lvm:1,version=v2.0
${UEFI_IMAGE}`;

function first(installed: Installed): string {
  const disk = `local-${installed}:0.03125`;
  return `qm create ${WEB} --name web --memory 192 --kvm 0 --onboot 1 --tablet 0 --boot order=virtio0 \\
  --virtio0 ${disk} --virtio1 ${disk}
${installed === "lvm" ? WEB_ON_LVM : VM_IMAGE}
dd if=/tmp/image of=$(pvesm path local-${installed}:vm-${WEB}-disk-0) bs=1M conv=sparse,fsync
qm start ${WEB}

${CONTAINER_TEMPLATE}
pct create ${FILES} ${CONTAINER} --hostname files --onboot 1 --unprivileged 1 --rootfs ${disk} \\
  --mp0 ${disk},mp=/data,backup=1 ${card("192.168.1.51")}
mkdir -p /srv/media; echo film >/srv/media/film; chown -R 1000:1000 /srv/media
echo root:1000:1 | tee -a /etc/subuid >>/etc/subgid
pct create ${MEDIA} ${CONTAINER} --hostname media --unprivileged 1 --rootfs ${disk} --mp0 /srv/media,mp=/media
for kind in u g; do
  printf "lxc.idmap: $kind %s\\n" '0 100000 1000' '1000 1000 1' '1001 101001 64535' >>/etc/pve/lxc/${MEDIA}.conf
done
ln -s /bin/true /usr/local/bin/only-at-home
echo 'lxc.hook.pre-start: /usr/local/bin/only-at-home' >>/etc/pve/lxc/${MEDIA}.conf
pct start ${FILES}; pct start ${MEDIA}
${installed === "zfs" ? programsOf([MUSIC]) : ""}`;
}

function second(installed: Installed): string {
  return `${CONTAINER_TEMPLATE}
pct create 100 ${CONTAINER} --hostname music --onboot 1 --unprivileged 1 --rootfs local-${installed}:0.03125
pct start 100
ln -s /bin/false /usr/local/bin/only-at-home
${installed === "zfs" ? programsOf([FILES, MEDIA, WIKI]) : ""}`;
}

/** LXC sees only a plain directory at a subvolume's mount point (docs/dev/lab.md#real-volumes), which no sync fills. */
function programsOf(containers: readonly number[]): string {
  return `for id in ${containers.join(" ")}; do
  mkdir -p /rpool/data/subvol-$id-disk-0; cp -a /tmp/template/. $_; chown -Rh 100000:100000 /rpool/data/subvol-$id-disk-0
  mkdir -p /rpool/data/subvol-$id-disk-1; chown 100000:100000 $_
done`;
}

export async function prepareHome(name: string, installed: Installed): Promise<DefaultHosts> {
  const guests = { first: first(installed), second: second(installed) };
  const hosts = await prepareDefaultHosts(name, [], guests, { first: installed, second: installed });
  await setLink(hosts.lab.plan, "router-home", "router-parents", { rttMs: 30, rateMbit: 20 });
  return hosts;
}

/**
 * The VM has its random data in the gap before its numbers. A TPM that has lost its state gets new certificates, whose time
 * follows their issuer's name.
 */
const DATA = `
put() {
  if [ -e /etc/pve/lxc/$1.conf ]; then files $1 'head -c 100000 /dev/urandom >photo; sync photo'
  else dd if=/dev/urandom of=$(disk $1 virtio1) bs=4k seek=$((RANDOM % 1024)) count=64 oflag=direct conv=fsync status=none
  fi
}
get() {
  if [ -e /etc/pve/lxc/$1.conf ]; then files $1 'md5sum photo'
  else
    dd if=$(disk $1 virtio1) bs=1M count=8 iflag=direct status=none | md5sum
    [ -z "$(volume $1 tpmstate0)" ] || LC_ALL=C grep -aoE 'swtpm-localca.{17}' $(disk $1 tpmstate0) | md5sum
  fi
}`;

/** Gives these guests new random data, and remembers it under the name of a state. */
export async function write(hosts: DefaultHosts, host: HostName, state: string, guests = AT_HOME) {
  for (const guest of guests)
    await remember(
      hosts.lab,
      `${state}-${guest}`,
      await sh(hosts, host, `${DATA}\nput ${guest}; get ${guest}`),
    );
}

/** Expects that these guests run on the host, and have the data that `write` gave `writer` in that state. */
export async function expectData(
  hosts: DefaultHosts,
  host: HostName,
  state: string,
  guests = AT_HOME,
  writer?: number,
): Promise<void> {
  for (const guest of guests) {
    await expectCounting(hosts, host, guest);
    const expected = await recall(hosts.lab, `${state}-${writer ?? guest}`);
    expect([guest, state, await sh(hosts, host, `${DATA}\nget ${guest}`)]).toEqual([guest, state, expected]);
  }
}

/** Waits until a guest counts on, and expects that no number is missing and that each boot found disks of one instant. */
export async function expectCounting(hosts: DefaultHosts, host: HostName, guest: number): Promise<void> {
  const text = await sh(
    hosts,
    host,
    `if [ -e /etc/pve/lxc/${guest}.conf ]; then
      sources=$(root ${guest})/count; numbers() { cat $1; }
    else
      sources="$(disk ${guest} virtio0) $(disk ${guest} virtio1)"
      numbers() { dd if=$1 bs=1M skip=${COUNT_MIB} count=2 iflag=direct status=none | tr -d '\\0'; }
    fi
    for source in $sources; do
      before=$(numbers $source); while [ "$(numbers $source)" = "$before" ]; do sleep 1; done
      numbers $source | uniq; echo
    done`,
  );
  // Only these have two disks, and a container on ZFS counts in the plain directory.
  if (guest !== WEB && (guest !== FILES || isOnZfs(hosts))) return;
  for (const disk of text.trim().split("\n\n")) {
    const lines = disk.split("\n");
    expect(lines).toEqual(lines.map((_, index) => `${index + 1}`));
  }
}
