/** The first host has LVM-thin, a directory and a NAS, and the second only ZFS. */

import { expect } from "bun:test";
import { GUESTS_DIR } from "../../lab/pve/guests/lab-paths.ts";
import { loginServer } from "../../lab/tailnet/login-server.ts";
import { ARCHIVES_PATH, COPIES_PATH, STOP_TAG } from "../../src/state/records/backup-copies.ts";
import { until } from "../scenarios/lan-site.ts";
import { expectNoTransit, guestsListedOn, listed, runCopies, runJobs } from "./backup-nights.ts";
import { type DefaultHosts, defaultHostsOf, type HostName, prepareDefaultHosts } from "./default-hosts.ts";
import { scriptFile } from "./linux-guests.ts";
import { bringBack, cutPower, HELPERS, sh, show } from "./on-default-hosts.ts";
import { setUpWithEnter } from "./setup-with-enter.ts";
import { tell } from "./story.ts";
import { CONTAINER_TEMPLATE } from "./writing-guests.ts";

const [THIN, IMAGE, ON_NAS, STOPPED, ON_ZFS] = [101, 102, 103, 104, 201];
/** One is too large for its own node, and the other for the node at the other site. */
const [HUGE, LARGE] = [105, 106];
const AT_HOME = [THIN, IMAGE, ON_NAS, STOPPED];

/** A host of the lab has no nodes for loop devices. It gets only that of a free one, because the others are disks of hosts. */
const LOOP_DEVICES = `mv /usr/sbin/losetup /usr/sbin/losetup.real
${scriptFile(
  "/usr/sbin/losetup",
  `[ "$1 $2" = "--show -f" ] || exec /usr/sbin/losetup.real "$@"
shift 2; [ -e /dev/loop-control ] || mknod /dev/loop-control c 10 237
free=$(/usr/sbin/losetup.real -f | cut -d ' ' -f 1)
[ -e $free ] || mknod $free b 7 \${free#/dev/loop}
exec /usr/sbin/losetup.real --show $free "$@"`,
)}`;

/** All hosts of a lab share that directory. */
const MOUNT_NAS = `mkdir -p /mnt/nas ${GUESTS_DIR}/nas; mountpoint -q /mnt/nas || mount --bind ${GUESTS_DIR}/nas /mnt/nas`;

const BOTH = `${HELPERS}
${LOOP_DEVICES}
${MOUNT_NAS}
${CONTAINER_TEMPLATE}`;

function create(id: number, options: string): string {
  return `pct create ${id} /tmp/template.tar.gz --hostname ct${id} --ostype unmanaged --arch amd64 --memory 64 \\
    --onboot 1 --unprivileged 1 ${options}; start ${id}`;
}

const FIRST = `${BOTH}
pvesm add dir nas --path /mnt/nas --shared 1 --is_mountpoint 1 --content rootdir,backup
mkdir -p /srv/data; pvesm add dir data --path /srv/data --content rootdir,images
${create(THIN, "--rootfs local-lvm:0.03125 --mp0 local-lvm:0.03125,mp=/data,backup=1 --mp1 local-lvm:0.03125,mp=/media,backup=0")}
${create(IMAGE, "--rootfs data:0.03125")}
${create(ON_NAS, "--rootfs nas:0.03125")}
${create(STOPPED, `--rootfs data:0.03125 --features fuse=1 --tags ${STOP_TAG}`)}
pvesh create /cluster/backup --id own --vmid ${IMAGE} --storage nas --schedule 02:00 --compress zstd --mode snapshot`;

/** Its files are outside of the lab's pool, and so not in a snapshot. */
const SECOND = `${BOTH}
${create(ON_ZFS, `--rootfs local-zfs:0.03125 --tags ${STOP_TAG}`)}`;

function prepare(name: string): Promise<DefaultHosts> {
  return prepareDefaultHosts(name, [], { first: FIRST, second: SECOND }, { first: "lvm", second: "zfs" });
}

const digestsOf = (id: number) => `inside ${id} 'md5sum /*.bin /data/*.bin; stat -c "%n %u %a" /*.bin'`;

/** Gives running containers a new file on each disk of their backups. /etc/pve keeps the digests. */
async function write(hosts: DefaultHosts, host: HostName, ids: readonly number[], name: string) {
  for (const id of ids) {
    await sh(
      hosts,
      host,
      `inside ${id} 'mkdir -p /data; for file in /${name}.bin /data/${name}.bin; do
        head -c 200000 /dev/urandom >$file; chown 33 $file; chmod 640 $file; done'
      ${digestsOf(id)} | cat >/etc/pve/${id}.digests`,
    );
  }
}

async function expectData(hosts: DefaultHosts, host: HostName, ids: readonly number[]): Promise<void> {
  for (const id of ids)
    expect(await sh(hosts, host, digestsOf(id))).toBe(await sh(hosts, host, `cat /etc/pve/${id}.digests`));
}

/** The storage of each volume, as in "101 rootfs local-lvm". */
async function placesOn(hosts: DefaultHosts, host: HostName): Promise<string[]> {
  const text = await sh(hosts, host, "cd /etc/pve/local/lxc; grep -HoE '^(rootfs|mp.): [^:]*' *.conf");
  return text.replaceAll(".conf:", " ").replaceAll(":", "").trim().split("\n");
}

async function doctor(hosts: DefaultHosts): Promise<string> {
  const text = await show(hosts, "first", "systemctl start tailmox-config; tailmox doctor || true");
  return text.replace(/\s+/g, " ");
}

async function setUp(hosts: DefaultHosts): Promise<void> {
  await setUpWithEnter(hosts);
  // The first backup that setup has begun locks its guests.
  await runCopies(hosts, "first");
  await show(hosts, "first", "pvesm set nas --delete nodes; tailmox config set served-by.nas site1 --yes");
  for (const host of ["second", "first"] as const) await sh(hosts, host, "systemctl start tailmox-config");
  const jobs = await show(hosts, "first", "cat /etc/pve/jobs.cfg");
  for (const ids of [[IMAGE], [THIN, ON_NAS], [STOPPED, ON_ZFS]]) expect(jobs).toContain(`vmid ${ids}\n`);
}

async function firstNight(hosts: DefaultHosts): Promise<void> {
  await write(hosts, "first", AT_HOME, "first");
  await write(hosts, "second", [ON_ZFS], "first");
  const log = await runJobs(hosts, "first", "own", "tailmox-backups", "tailmox-backups-stop");
  expect(log.match(/^TASK OK$/gm)).toHaveLength(3);
  for (const mode of ["snapshot", "suspend", "stop"]) expect(log).toContain(`backup mode: ${mode}`);
  await until(hosts.lab, "second", "grep -q ':vzdump:.* OK' /var/log/pve/tasks/index");
  await expectData(hosts, "first", [STOPPED]);
}

async function copyAll(hosts: DefaultHosts): Promise<void> {
  for (const host of ["first", "second"] as const) await runCopies(hosts, host);
  expect(await guestsListedOn(hosts, "second")).toEqual([...AT_HOME, ON_ZFS]);
  expect(await guestsListedOn(hosts, "first")).toEqual([THIN, ON_NAS, STOPPED, ON_ZFS]);
  expect(await sh(hosts, "second", `cd ${ARCHIVES_PATH}; sha256sum *.zst`)).toBe(
    await sh(hosts, "first", "cd /mnt/nas/dump; sha256sum *.zst"),
  );
}

async function testOnSchedule(hosts: DefaultHosts): Promise<void> {
  const volumes = () => sh(hosts, "second", "zfs list -Ho name; ls /etc/pve/local/lxc");
  await sh(hosts, "second", "while systemctl -q is-active tailmox-test-failover; do sleep 2; done");
  const before = await volumes();
  // That minute begins in 30 to 90 s, and so after the command has recorded it.
  await sh(
    hosts,
    "first",
    `due=$((($(date +%s) + 90) / 60 * 60))
    tailmox config set test-failover $(date -d @$due +%H:%M) --yes; until [ $(date +%s) -gt $due ]; do sleep 1; done`,
  );
  // The first node plans the round, and each node plays its part.
  for (const host of ["first", "second"] as const)
    await show(
      hosts,
      host,
      `systemctl start tailmox-config; while systemctl -q is-active tailmox-test-failover; do sleep 2; done
      journalctl -o cat -u tailmox-test-failover`,
    );
  const results = await show(hosts, "first", "tailmox failover");
  for (const id of [...AT_HOME, ON_ZFS]) expect(results).toMatch(new RegExp(`guest ${id}, .* passed`));
  expect(await volumes()).toBe(before);
  await sh(hosts, "first", "tailmox config unset test-failover --yes");
}

async function lackSpace(hosts: DefaultHosts): Promise<void> {
  // The owner's small disk takes the archives of the second host.
  await sh(
    hosts,
    "second",
    `cp -a ${COPIES_PATH} /tmp/archives; mount -t tmpfs -o size=32M,mode=755 small ${COPIES_PATH}
    cp -aT /tmp/archives ${COPIES_PATH}`,
  );
  await sh(
    hosts,
    "first",
    `${create(HUGE, "--rootfs data:4")}
    ${create(LARGE, "--rootfs data:0.0625")}
    fallocate --length 3G /srv/data/images/${HUGE}/*.raw
    head -c 20M /dev/urandom | inside ${LARGE} 'cat >/photos'; systemctl start tailmox-config`,
  );
  const before = await listed(hosts, "second");

  const log = await runJobs(hosts, "first", "tailmox-backups");
  await runCopies(hosts, "first");

  expect(log.match(/Backup of VM \d+ failed/g)).toEqual([`Backup of VM ${HUGE} failed`]);
  const renewed = (await listed(hosts, "second")).filter((name) => !before.includes(name));
  expect(renewed.map((name) => Number(name.split("-")[2]))).toEqual([THIN, ON_NAS]);
  const told = [
    `pve has no room for the backup of guest ${HUGE}`,
    `pve2 has no room for the backup of guest ${LARGE}`,
  ];
  const findings = await doctor(hosts);
  for (const text of told) expect(findings).toContain(text);
  for (const text of told)
    await hosts.lab.sh("hooks", `until grep -qF '${text}' /root/told; do sleep 3; done`, 900_000);
}

async function endShortage(hosts: DefaultHosts): Promise<void> {
  await sh(
    hosts,
    "second",
    `rm -r /tmp/archives; cp -a ${COPIES_PATH} /tmp/archives; umount ${COPIES_PATH}
    rsync -a --delete /tmp/archives/ ${COPIES_PATH}`,
  );
  await runCopies(hosts, "first");
  expect(await guestsListedOn(hosts, "second")).toContain(LARGE);
  await sh(hosts, "first", `for id in ${HUGE} ${LARGE}; do pct stop $id; pct destroy $id; done`);
  expect(await doctor(hosts)).not.toContain("no room");
}

/** The tailnet lists a node as online for some minutes after its power cut. */
const RISKS = "--yes --accept-risk node-is-off alive second-start";

async function loseHome(hosts: DefaultHosts): Promise<void> {
  await sh(hosts, "first", `inside ${THIN} 'echo film >/media/film'`);
  await cutPower(hosts, "first");
  await sh(hosts, "second", "umount /mnt/nas");
  await show(hosts, "second", `tailmox failover pve ${RISKS} missing-data`);
  await expectData(hosts, "second", AT_HOME);
  const volumes = [`${THIN} mp0`, ...[...AT_HOME, ON_ZFS].map((id) => `${id} rootfs`)];
  const placeholder = `${THIN} mp1 /mnt/tailmox-directories/empty,mp=/media,replicate=0,ro=1,shared=1`;
  expect(await placesOn(hosts, "second")).toEqual(
    [placeholder, ...volumes.map((volume) => `${volume} local-zfs`)].sort(),
  );
  await write(hosts, "second", AT_HOME, "away");
}

async function returnHome(hosts: DefaultHosts): Promise<void> {
  await bringBack(hosts, "first");
  for (const host of ["first", "second"] as const) await sh(hosts, host, MOUNT_NAS);
  await show(hosts, "second", "tailmox failback --yes");
  await expectData(hosts, "first", AT_HOME);
  expect(await placesOn(hosts, "first")).toEqual([
    ...["mp0", "mp1", "rootfs"].map((slot) => `${THIN} ${slot} local-lvm`),
    ...[`${IMAGE} rootfs data`, `${ON_NAS} rootfs nas`, `${STOPPED} rootfs data`],
  ]);
  expect(await sh(hosts, "first", `inside ${THIN} 'cat /media/film'`)).toBe("film\n");
  await expectNoTransit(hosts);
}

async function leaveZfsAndReturn(hosts: DefaultHosts): Promise<void> {
  await cutPower(hosts, "second");
  await show(hosts, "first", `tailmox failover pve2 --restore-to local-lvm ${RISKS}`);
  await expectData(hosts, "first", [ON_ZFS]);
  expect(await placesOn(hosts, "first")).toContain(`${ON_ZFS} rootfs local-lvm`);
  await write(hosts, "first", [ON_ZFS], "away");

  await bringBack(hosts, "second");
  await sh(hosts, "second", MOUNT_NAS);
  await show(hosts, "first", "tailmox failback --yes");
  await expectData(hosts, "second", [ON_ZFS]);
  expect(await placesOn(hosts, "second")).toEqual([`${ON_ZFS} rootfs local-zfs`]);
  await expectNoTransit(hosts);
}

async function moveArchives(hosts: DefaultHosts): Promise<void> {
  const archives = await guestsListedOn(hosts, "first");
  await show(
    hosts,
    "first",
    `fallocate --length $(df --output=avail,size -B1 / | awk 'END { printf "%.0f", $1 - $2 / 10 }') /srv/filler
    tailmox setup --yes --skip guest-network test-failover --login-server ${loginServer(hosts.lab.plan)}
    rm /srv/filler; findmnt ${COPIES_PATH}`,
  );

  expect(archives).not.toBeEmpty();
  expect(await guestsListedOn(hosts, "first")).toEqual(archives);
}

async function remove(hosts: DefaultHosts): Promise<void> {
  // The failback has ended the record of that node's last copy.
  await sh(hosts, "second", "systemctl start tailmox-config");
  await runCopies(hosts, "second");
  const before = await listed(hosts, "first");
  await cutPower(hosts, "second");
  const said = (await show(hosts, "first", `tailmox remove pve2 --yes --accept-risk alive`)).replace(
    /\s+/g,
    " ",
  );
  expect(said).toContain("are no longer copied to pve2");
  expect(said).toContain(`The last backups of guest ${ON_ZFS} stay in the storage tailmox-backups on pve,`);

  const jobs = await show(hosts, "first", "systemctl start tailmox-config; cat /etc/pve/jobs.cfg");
  expect(jobs.match(/^vzdump: .*/gm)).toEqual(["vzdump: own"]);
  expect(await runCopies(hosts, "first")).not.toContain("Start");
  expect(await listed(hosts, "first")).toEqual(before);
}

tell("containers on LVM-thin, ZFS, an image and a NAS are protected by nightly backups", {
  lab: "backup-cases",
  prepare,
  reopen: defaultHostsOf,
  steps: [
    ["setup leaves the owner's job alone, and adds one job for each mode", setUp],
    ["Proxmox runs all three jobs, and the stopped container runs again", firstNight],
    ["all archives arrive at the other site, also that of the owner's job", copyAll],
    ["the scheduled test restores each guest, and leaves nothing", testOnSchedule],
    ["guests that do not fit are skipped, the others are copied, and the owner is told", lackSpace],
    ["the copy follows once there is room", endShortage],
    [
      "without their node and its NAS, the guests start on ZFS, one without its omitted mount point",
      loseHome,
    ],
    ["they return to LVM-thin, to images and to the NAS, and the mount point is back", returnHome],
    ["a container goes from ZFS to LVM-thin and back", leaveZfsAndReturn],
    ["with a full root file system, the archives move to a thin volume", moveArchives],
    ["removing the other node ends tailmox's jobs, and says what stays", remove],
  ],
});
