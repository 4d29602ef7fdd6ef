import { expect } from "bun:test";
import { loginServer } from "../../lab/tailnet/login-server.ts";
import { scheduledStartMs } from "../../src/backups/late-start.ts";
import { parseState } from "../../src/host/state-file.ts";
import {
  ARCHIVES_PATH,
  BACKUP_COPIES_STATE,
  BACKUP_HOOK,
  COPIES_PATH,
  COPIES_STORAGE,
  COPIES_UNIT,
  INCOMING_PATH,
  STOP_TAG,
} from "../../src/state/records/backup-copies.ts";
import {
  expectNoTransit,
  guestsListedOn,
  listed,
  runCopies,
  runJobs,
  START_COPIES,
} from "../real/backup-nights.ts";
import {
  type DefaultHosts,
  defaultHostsOf,
  HOSTS,
  type HostName,
  prepareDefaultHosts,
} from "../real/default-hosts.ts";
import { scriptFile } from "../real/linux-guests.ts";
import { bringBack, cutPower, HELPERS, sh, show } from "../real/on-default-hosts.ts";
import { setUpWithEnter } from "../real/setup-with-enter.ts";
import { tell } from "../real/story.ts";
import { CONTAINER, CONTAINER_TEMPLATE, COUNT_MIB, VM, VM_IMAGE } from "../real/writing-guests.ts";

const MIB = 2 ** 20;

/** What the VM writes between its two backups, which is enough to cut its copy in the middle. */
const CHANGED_MIB = 6;

/** The tmpfs stands for a root file system that is too small for the archives. */
const HOME = `${HELPERS}
mount -t tmpfs -o size=40M,mode=755 small /var/lib/vz
mkdir -p /srv/data; pvesm add dir data --path /srv/data --content rootdir,images
qm create ${VM} --name web --memory 192 --kvm 0 --onboot 1 --tablet 0 --boot order=virtio0 \\
  --virtio0 local-lvm:0.03125 --virtio1 local-lvm:0.03125
${VM_IMAGE}
dd if=/tmp/image of=$(disk ${VM} virtio0) bs=1M conv=sparse,fsync
qm start ${VM}
${CONTAINER_TEMPLATE}
pct create ${CONTAINER} /tmp/template.tar.gz --hostname files --ostype unmanaged --arch amd64 --memory 64 \\
  --onboot 1 --unprivileged 1 --features fuse=1 --rootfs data:0 --mp0 data:0,mp=/data,backup=1 \\
  --mp1 local-lvm:0.03125,mp=/extra
start ${CONTAINER}`;

function prepare(name: string): Promise<DefaultHosts> {
  return prepareDefaultHosts(name, [], { first: HOME, second: "true" }, { first: "lvm", second: "zfs" });
}

const DIGESTS = `dd if=$(disk ${VM} virtio1) bs=1M count=16 iflag=direct status=none | md5sum
inside ${CONTAINER} 'cd /data; md5sum *.bin; stat -c "%n %u %a" *.bin; cat /extra/names'`;

/** Gives both guests new data. Both hosts keep its digests under that name. */
async function write(hosts: DefaultHosts, host: HostName, name: string, mib: number): Promise<void> {
  const digests = await sh(
    hosts,
    host,
    `dd if=/dev/urandom of=$(disk ${VM} virtio1) bs=1M count=${mib} iflag=fullblock oflag=direct conv=fsync
    head -c ${name === "first" ? 4 * MIB : 100_000} /dev/urandom |
      inside ${CONTAINER} 'cd /data; cat >${name}.bin; chown 33 ${name}.bin; chmod 640 ${name}.bin; echo ${name} >>/extra/names'
    ${DIGESTS}`,
  );
  await sh(hosts, host, `echo -n '${digests}' >/etc/pve/${name}.digests`);
}

/** Waits until both guests count on, and expects the data of that name. */
async function expectRunning(hosts: DefaultHosts, host: HostName, name: string): Promise<void> {
  const found = await sh(
    hosts,
    host,
    `device=$(disk ${VM} virtio1)
    vm() { dd if=$device bs=1M skip=${COUNT_MIB} count=1 iflag=direct status=none | md5sum; }
    container() { md5sum <$(root ${CONTAINER})/count; }
    for read in container vm; do before=$($read); while [ "$($read)" = "$before" ]; do sleep 2; done; done
    ${DIGESTS}`,
  );
  expect(found).toBe(await sh(hosts, host, `cat /etc/pve/${name}.digests`));
}

async function passNight(hosts: DefaultHosts): Promise<void> {
  const log = await runJobs(hosts, "first", "tailmox-backups");
  expect(log).toContain("backup mode: suspend");
  expect(log).toEndWith("TASK OK\n");
  // Proxmox has rewritten the job by now, and logs each notification, also one that it cannot deliver.
  for (const option of ["--notification-mode legacy-sendmail", "--mailnotification failure", "--mailto root"])
    expect(log).toContain(option);
  expect(log).not.toMatch(/notif(?:y|ied) via target/);
  // The hook reads this file to tell a late run from "Run now". The scheduler may have closed it by now.
  const state = await sh(hosts, "first", "cat /var/lib/pve-manager/jobs/vzdump-tailmox-backups.json");
  const [, start = ""] = /"upid":"UPID:(?:[^:]+:){3}(\w+):vzdump:/.exec(state) ?? [];
  expect(state).toMatch(/"state":"(?:started|stopped)"/);
  expect(scheduledStartMs(state.replace('"stopped"', '"started"'))).toBe(1000 * Number.parseInt(start, 16));
}

/** Returns what the VM's and the container's copy have sent. */
async function finishCopies(hosts: DefaultHosts) {
  await runCopies(hosts, "first");
  const record = await sh(hosts, "first", `cat ${BACKUP_COPIES_STATE.path}`);
  const copied =
    parseState(BACKUP_COPIES_STATE, record)?.backupCopies.flatMap(({ last }) => last ?? []) ?? [];
  const names = copied.map(({ archive }) => archive);
  expect(names).toHaveLength(2);
  const digests = `cd ${ARCHIVES_PATH}; sha256sum ${names.join(" ")}`;
  expect(await sh(hosts, "second", digests)).toBe(await sh(hosts, "first", digests));
  for (const host of HOSTS) {
    expect(await listed(hosts, host)).toEqual(expect.arrayContaining(names));
    const labels = await sh(
      hosts,
      host,
      `cd ${ARCHIVES_PATH}; cat ${names.map((name) => `${name}.tailmox`).join(" ")}`,
    );
    expect(labels.match(/"stay":"pve \d+"/g)).toHaveLength(2);
  }
  return copied;
}

/** vzdump alone would prune the night's new archive, because this one has a later name. */
const OF_FORMER_GUEST = `vzdump-lxc-${CONTAINER}-2099_01_01-01_30_00.tar.gz`;
const ADD_FORMER_GUEST = `mkdir -p /tmp/former/etc/vzdump
printf 'hostname: former\\nrootfs: data:0\\n' >/tmp/former/etc/vzdump/pct.conf
tar -czf ${ARCHIVES_PATH}/${OF_FORMER_GUEST} -C /tmp/former ./etc/vzdump/pct.conf`;

async function expectFormerGuestKept(hosts: DefaultHosts): Promise<void> {
  expect(await listed(hosts, "first")).toContain(OF_FORMER_GUEST);
  expect(await listed(hosts, "second")).not.toContain(OF_FORMER_GUEST);
  expect(await sh(hosts, "first", `cat ${ARCHIVES_PATH}/${OF_FORMER_GUEST}.tailmox`)).toContain('["former"]');
  expect(await sh(hosts, "first", `ls ${ARCHIVES_PATH}`)).not.toContain(".protected");
  const points = await show(hosts, "first", `tailmox restore ${CONTAINER} --list`);
  expect(points).toMatch(/Of a deleted guest that had the VMID \d+:\s+backup-/);
}

const EXCLUDE = `inside ${CONTAINER} 'echo lost >/data/excluded'; echo 'exclude-path: /data/excluded' >>/etc/vzdump.conf`;

async function expectExclusionNamed(hosts: DefaultHosts, archive: string): Promise<void> {
  expect(await sh(hosts, "first", `tar -tzf ${ARCHIVES_PATH}/${archive}`)).not.toContain("/data/excluded");
  expect(await show(hosts, "first", "tailmox doctor || true")).toContain("/data/excluded");
  await sh(hosts, "first", "sed -i '/^exclude-path/d' /etc/vzdump.conf");
}

async function setUp(hosts: DefaultHosts): Promise<void> {
  await write(hosts, "first", "first", 16);
  const { second, asked } = await setUpWithEnter(hosts);
  expect(asked.join("\n")).toContain("Make the first backup");
  expect(second).toMatch(/backups +(?:waiting +the first copy has yet to arrive|done)/);
  expect(await show(hosts, "first", "cat /etc/pve/jobs.cfg")).toContain(`vmid ${VM},${CONTAINER}`);
  expect(await sh(hosts, "first", `findmnt -no FSTYPE ${COPIES_PATH}`)).toBe("ext4\n");
  expect(await sh(hosts, "first", `pct config ${CONTAINER}`)).toMatch(/^mp1: .*backup=1/m);
}

/** vzdump has got the job's options on its command line. */
async function firstBackup(hosts: DefaultHosts): Promise<void> {
  for (const last of await finishCopies(hosts)) expect(last.sentBytes).toBeGreaterThan(last.bytes);
  expect(await sh(hosts, "first", "grep ':vzdump:' /var/log/pve/tasks/index")).toMatch(/^\S+ \w+ OK\n$/);
}

async function firstNight(hosts: DefaultHosts): Promise<void> {
  const before = (await listed(hosts, "second")).find((name) => name.includes("qemu")) ?? "none";
  await write(hosts, "first", "second", CHANGED_MIB);
  await sh(hosts, "first", "tailmox config set transfer-limit 2mbit --yes");
  await sh(hosts, "first", ADD_FORMER_GUEST);
  await sh(hosts, "first", EXCLUDE);
  await passNight(hosts);
  await sh(hosts, "first", START_COPIES);
  // The new data follows the system disk, which rsync takes from the basis at once.
  await sh(
    hosts,
    "second",
    `part() { cat ${INCOMING_PATH}/${VM}/parts/* 2>/dev/null | wc -c; }
    until [ "$(part)" -gt 0 ]; do sleep 0.5; done; sleep 12`,
  );
  await sh(hosts, "first", `systemctl kill --signal KILL ${COPIES_UNIT}`);
  expect((await listed(hosts, "second")).filter((name) => name.includes("qemu"))).toEqual([before]);

  const [vm, container] = await finishCopies(hosts);
  expect(vm?.sentBytes).toBeWithin(MIB, (CHANGED_MIB - 1) * MIB);
  expect(container?.sentBytes).toBeLessThan((container?.bytes ?? 0) / 4);
  expect(await sh(hosts, "second", `ls ${INCOMING_PATH}`)).toBe("");
  await sh(hosts, "first", "tailmox config unset transfer-limit --yes");
  await expectFormerGuestKept(hosts);
  await expectExclusionNamed(hosts, container?.archive ?? "");
}

async function failOver(hosts: DefaultHosts): Promise<void> {
  await write(hosts, "first", "lost", 1);
  await cutPower(hosts, "first");
  // The tailnet lists the node as online for some minutes more.
  await show(hosts, "second", "tailmox failover pve --yes --accept-risk node-is-off alive second-start");
  await expectRunning(hosts, "second", "second");
  // A mount point with a size leaves ZFS only as an image, and the lab's hosts have no loop devices for one.
  await sh(
    hosts,
    "second",
    `settle pct shutdown ${CONTAINER}; for slot in mp1 unused0; do settle pct set ${CONTAINER} --delete $slot; done
    start ${CONTAINER}`,
  );
  await write(hosts, "second", "away", 1);
}

async function failBack(hosts: DefaultHosts): Promise<void> {
  await bringBack(hosts, "first");
  await show(hosts, "second", "tailmox failback --yes");
  await expectRunning(hosts, "first", "away");
  const disks = `cd /etc/pve/local; grep -hoE '^(rootfs|mp.|virtio.): [^:]*' lxc/* qemu-server/*`;
  expect(await sh(hosts, "first", disks)).toBe(
    "mp0: data\nrootfs: data\nvirtio0: local-lvm\nvirtio1: local-lvm\n",
  );
  await expectNoTransit(hosts);
}

/** A host of the lab mounts nothing at boot, and the directory under the volume has gone with the tmpfs. */
async function remount(hosts: DefaultHosts): Promise<void> {
  const setup = "tailmox setup --yes --skip guest-network test-failover";
  const server = `--login-server ${loginServer(hosts.lab.plan)}`;
  await show(hosts, "first", `${setup} ${server}`);
  await sh(hosts, "first", `umount ${COPIES_PATH}`);
  const without = await show(
    hosts,
    "first",
    "pvesm status; systemctl start tailmox-config.service; tailmox doctor || true",
  );
  expect(without).toMatch(/tailmox-backups +dir +inactive/);
  expect(without).toContain("is not mounted on pve");
  await show(hosts, "first", `${setup} ${server}`);
  expect(await guestsListedOn(hosts, "first")).toEqual([VM, CONTAINER]);
  // The job has kept its changed time through both moves of its guests.
  expect(await sh(hosts, "first", "cat /etc/pve/jobs.cfg")).toMatch(/schedule (?!01:30)/);
}

/**
 * Hands /dev/fuse to the container once the start of its backup has been admitted. In the lab, only root may open it.
 * The process needs a session of its own, because a failed task kills its process group.
 */
const OPEN_FUSE = `${BACKUP_HOOK} "$@" || exit
[ $1 != backup-start ] || /usr/bin/setsid /usr/bin/lxc-attach ${CONTAINER} -- /bin/sh -c 'exec 3<&0; /bin/sleep 600 &' </dev/fuse >/dev/null 2>&1`;

async function useFuse(hosts: DefaultHosts): Promise<void> {
  await sh(hosts, "first", scriptFile("/root/open-fuse", OPEN_FUSE));
  const archives = await listed(hosts, "first");
  for (const script of ["/root/open-fuse", BACKUP_HOOK]) {
    const backUp = `vzdump ${CONTAINER} --storage ${COPIES_STORAGE} --script ${script} 2>&1 || true`;
    const log = await show(hosts, "first", backUp);
    expect(log).toContain(`guest ${CONTAINER} is using FUSE`);
    expect(log.includes("first sync finished")).toBe(script !== BACKUP_HOOK);
    expect(log).not.toContain("starting final sync");
    const state = `lxc-info -Hs ${CONTAINER}; grep ^lock /etc/pve/lxc/${CONTAINER}.conf || true`;
    expect(await sh(hosts, "first", state)).toBe("RUNNING\n");
  }
  expect(await listed(hosts, "first")).toEqual(archives);
  const findings = "systemctl start tailmox-config.service; tailmox doctor || true";
  expect(await show(hosts, "first", findings)).toContain(STOP_TAG);
}

async function switchOff(hosts: DefaultHosts): Promise<void> {
  await show(hosts, "first", "tailmox config set backup-copies off --yes");
  expect(await sh(hosts, "first", "cat /etc/pve/jobs.cfg")).not.toContain("tailmox");
  for (const host of HOSTS) expect(await hosts.lab.holds(host, `test -e ${BACKUP_HOOK}`)).toBe(false);
  expect(await guestsListedOn(hosts, "second")).toEqual([VM, CONTAINER]);
}

tell("nightly backups of a VM on LVM-thin and a container in a directory, to a host with only ZFS", {
  lab: "nightly-backups",
  prepare,
  reopen: defaultHostsOf,
  steps: [
    ["`setup` adds a backup job, a mount point to the backup, and a thin volume for the archives", setUp],
    ["without waiting for the night, Proxmox lists both archives at the other site", firstBackup],
    ["the copy of the night's backup is killed, resumes, and sends only the difference", firstNight],
    ["after a power cut, both guests start on ZFS with the data of that night", failOver],
    ["the failback brings them to their former storages, with what they wrote", failBack],
    ["without its volume the storage is inactive, and `setup` mounts it again", remount],
    [
      "while the container is using FUSE, its backup is skipped before the freeze, and `doctor` says so",
      useFuse,
    ],
    ["switching the setting off removes the job, and keeps the archives", switchOff],
  ],
});
