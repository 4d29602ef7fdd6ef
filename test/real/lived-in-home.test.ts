import { afterAll, beforeAll, expect, test } from "bun:test";
import { waitForVotes } from "../../lab/flows/cut-and-return.ts";
import { bootHost } from "../../lab/machines/boot.ts";
import { crashHost } from "../../lab/machines/power.ts";
import { describeLab } from "../lab-only.ts";
import { untilSaved } from "../scenarios/failovers.ts";
import { type DefaultHosts, HOSTS, prepareDefaultHosts } from "./default-hosts.ts";
import { setUpWithEnter } from "./setup-with-enter.ts";
import { CONTAINER_TEMPLATE, COUNT_MIB, HELPERS, UEFI_IMAGE } from "./writing-guests.ts";

const [MEDIA, CLOUD, VM] = [100, 101, 102];

const CONTAINER =
  "/tmp/template.tar.gz --ostype unmanaged --arch amd64 --memory 64 --onboot 1 --unprivileged 1";

/** Only the first host has the directory storage, the shared directory, and the entries for the mapped user. */
const HOME = `${HELPERS}
mkdir -p /srv/data /srv/media; pvesm add dir data --path /srv/data --content rootdir,images
echo film >/srv/media/film; chown -R 1000:1000 /srv/media; echo root:1000:1 | tee -a /etc/subuid >>/etc/subgid

qm create ${VM} --name web --bios ovmf --machine q35 --memory 256 --kvm 0 --onboot 1 --tablet 0 --boot order=virtio0 \\
  --virtio0 local-lvm:0.03125 --virtio1 local-lvm:0.03125 --virtio2 data:0.03125 \\
  --efidisk0 data:1,efitype=4m,pre-enrolled-keys=0,format=qcow2
${UEFI_IMAGE}
dd if=/tmp/image of=$(disk ${VM} virtio0) bs=1M conv=sparse,fsync
echo archive | dd of=$(echo /srv/data/images/${VM}/*.raw) conv=notrunc,fsync
qm start ${VM}

${CONTAINER_TEMPLATE}
pct create ${MEDIA} ${CONTAINER} --hostname media --rootfs local-lvm:0.03125 --mp0 /srv/media,mp=/media
for kind in u g; do
  printf "lxc.idmap: $kind %s\\n" '0 100000 1000' '1000 1000 1' '1001 101001 64535' >>/etc/pve/lxc/${MEDIA}.conf
done
pct create ${CLOUD} ${CONTAINER} --hostname cloud --features fuse=1 \\
  --rootfs local-lvm:0.03125 --mp0 data:0.03125,mp=/data,backup=1
pct start ${MEDIA}; pct start ${CLOUD}
lxc-attach ${CLOUD} -- /bin/sh -c 'echo photo >/data/photo'`;

/** Each test continues where the one before ended. */
describeLab("a home with a bind mount, mapped users, FUSE, disks in a directory and a UEFI VM", () => {
  let hosts: DefaultHosts;

  const sh = (host: string, script: string) =>
    hosts.lab.sh(host, `set -eo pipefail; ${HELPERS}\n${script}`, 1_200_000);
  async function tailmox(host: string, words: string): Promise<string> {
    const text = await sh(host, `tailmox ${words} 2>&1`);
    console.log(text);
    return text;
  }
  const configs = (host: string) =>
    sh(host, `cd /etc/pve/local; grep -E '^(rootfs|mp|virtio|efi|unused|features|lxc)' lxc/* qemu-server/*`);

  /** Waits until every guest counts on. */
  const untilWriting = (host: string) =>
    sh(
      host,
      `vm() { dd if=$(disk ${VM} virtio1) bs=1M skip=${COUNT_MIB} count=4 iflag=direct status=none | md5sum; }
      container() { md5sum <$(root $1)/count; }
      for read in 'container ${MEDIA}' 'container ${CLOUD}' vm; do
        before=$($read); while [ "$($read)" = "$before" ]; do sleep 3; done
      done`,
    );

  /** Each guest's system disk gets the word and its VMID. The VM has it in the gap before its numbers. */
  const write = (host: string, word: string) =>
    sh(
      host,
      `for id in ${MEDIA} ${CLOUD}; do lxc-attach $id -- /bin/sh -c "echo ${word} $id >/word"; done
      echo ${word} ${VM} | dd of=$(disk ${VM} virtio1) oflag=direct conv=sync,fsync status=none`,
    );

  async function expectRunning(host: string, word: string): Promise<void> {
    await untilWriting(host);
    const words = await sh(
      host,
      `cat $(root ${MEDIA})/word $(root ${CLOUD})/word
      dd if=$(disk ${VM} virtio1) count=1 iflag=direct status=none | tr -d '\\0'`,
    );
    expect(words).toBe([MEDIA, CLOUD, VM].map((id) => `${word} ${id}\n`).join(""));
    expect(await sh(host, `cat /proc/$(lxc-info -Hp ${MEDIA})/uid_map`)).toMatch(/ 1000 +1000 +1\n/);
    expect(await sh(host, `pct config ${CLOUD}`)).toContain("fuse=1");
  }

  beforeAll(async () => {
    hosts = await prepareDefaultHosts("lived-in-home", [], { first: HOME, second: "true" });
    await untilWriting("first");
    await write("first", "home");
  });
  afterAll(() => hosts?.lab.close());

  test("setup moves the EFI disk of the running VM, and gives every guest a replica that passes its test", async () => {
    const pid = `cat /run/qemu-server/${VM}.pid`;
    const before = await sh("first", pid);

    const { second } = await setUpWithEnter(hosts);

    expect(second).toMatch(/test-failover +done +3 guests started/);
    expect(await configs("first")).toContain("efidisk0: local-lvm:");
    expect(await sh("first", pid)).toBe(before);
    await expectRunning("first", "home");
  });

  let atHome: string;

  test("after a power cut they start at the other site, without what only home has", async () => {
    const { lab } = hosts;
    atHome = await configs("first");
    await sh("first", "sync");
    await crashHost(lab.plan, lab.host("first"));
    await waitForVotes(lab.plan, [lab.host("second")], { quorate: false, votes: 1 });

    // The tailnet lists the node as online for some minutes more.
    await tailmox("second", "failover pve --yes --accept-risk node-is-off alive missing-data second-start");

    await expectRunning("second", "home");
    expect(await configs("second")).not.toMatch(/data:|\/srv\/media/);
    await write("second", "away");
  });

  test("the failback brings them home with all of their disks and mounts, and with what they wrote", async () => {
    const { lab } = hosts;
    await bootHost(lab.plan, lab.host("first"));
    await waitForVotes(lab.plan, HOSTS.map(lab.host), { quorate: true, votes: 3 });
    await untilSaved(lab, "second");

    await tailmox("second", "failback --yes");

    await expectRunning("first", "away");
    expect(await configs("first")).toBe(atHome);
    const leftOut = `cat $(root ${MEDIA})/media/film $(root ${CLOUD})/data/photo; head -n 1 /srv/data/images/${VM}/*.raw`;
    expect(await sh("first", leftOut)).toBe("film\nphoto\narchive\n");
  });
});
