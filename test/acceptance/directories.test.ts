import { expect } from "bun:test";
import { waitFor } from "../../src/host/run.ts";
import { MIRRORS_STATE, MIRRORS_UNIT } from "../../src/state/records/mirrors.ts";
import { MIRRORS_PATH } from "../../src/storage-tools/mirror-names.ts";
import { SET_ASIDE } from "../../src/storage-tools/rsync/directories.ts";
import {
  type DefaultHosts,
  defaultHostsOf,
  type HostName,
  prepareDefaultHosts,
} from "../real/default-hosts.ts";
import { scriptFile } from "../real/linux-guests.ts";
import { bringBack, cutPower, HELPERS, sh, show } from "../real/on-default-hosts.ts";
import { setUpWithEnter } from "../real/setup-with-enter.ts";
import { recall, remember, tell } from "../real/story.ts";
import { busyBoxIn, COUNT_MIB, vmImage } from "../real/writing-guests.ts";

/** LIBRARY has the whole directory and writes to its database. GALLERY has only the photos in it. */
const [LIBRARY, GALLERY] = [100, 101];
/** A VM that adds a line to a file in that directory at each boot, through virtiofs. */
const SCANNER = 102;
const DIRECTORY = "/mnt/disk/library";
const MOUNT_DISK = "lvchange -ay pve/disk; mount /dev/pve/disk /mnt/disk";

const SCHEMA =
  "pragma journal_mode = wal; create table entries(data); create table state(total, mark); insert into state values(0, 0)";
const WRITE =
  "begin immediate; insert into entries values(randomblob(500)); update state set total = total + 1; commit;";
/** Prints "ok", 1 if no transaction is torn, and the mark. */
const CHECK = "pragma integrity_check; select total = (select count(*) from entries), mark from state";
const SQL = "/usr/bin/sqlite3 -cmd '.timeout 30000' /library/db/db";

const INIT = `trap exit PWR 37
if [ -d /library/db ]; then while :; do echo '${WRITE}'; usleep 100000; done | ${SQL} & fi
while :; do sleep 1; done`;

/** A test failover waits until the VM writes to its disk. */
const SCANNER_INIT = `echo boot | dd of=/dev/vda seek=$((${COUNT_MIB} * 2048)) conv=sync,fsync status=none
mkdir /scans; mount -t virtiofs scans /scans && echo boot >>/scans/boots; sync
while :; do sleep 1000; done`;

const CONTAINER =
  "/tmp/template.tar.gz --ostype unmanaged --arch amd64 --memory 64 --onboot 1 --unprivileged 1 --rootfs local-lvm:0.03125";

const HOME = `${HELPERS}
lvcreate -V 300M -T pve/data -n disk; mkfs.ext4 -q /dev/pve/disk; mkdir /mnt/disk; ${MOUNT_DISK}
mkdir -p ${DIRECTORY}/{db,scans,photos/{2025,2026,2027}} /srv/films; echo film >/srv/films/film; cd ${DIRECTORY}
for name in photos/{2025,2026,2027}/{1..10}.jpg; do head -c 200000 /dev/urandom >$name; done
sqlite3 db/db '${SCHEMA}'; chown -R 100000:100000 . /srv/films; chown 100033 photos/2025/1.jpg
setfacl -m u:100034:r photos/2025/1.jpg; setfattr -n user.rating -v 5 photos/2025/1.jpg
pvesh create /cluster/mapping/dir --id scans --map node=pve,path=${DIRECTORY}/scans
qm create ${SCANNER} --name scanner --memory 192 --kvm 0 --onboot 1 --tablet 0 --boot order=virtio0 \\
  --virtio0 local-lvm:0.03125 --virtiofs0 scans
${vmImage(SCANNER_INIT)}
dd if=/tmp/image of=$(disk ${SCANNER} virtio0) bs=1M conv=sparse,fsync; qm start ${SCANNER}
${busyBoxIn("/tmp/template")}
cp -L --parents /usr/bin/sqlite3 $(ldd /usr/bin/sqlite3 | grep -o '/[^ ]*') .
${scriptFile("sbin/init", INIT)}
tar -czf /tmp/template.tar.gz .
pct create ${LIBRARY} ${CONTAINER} --hostname library --mp0 ${DIRECTORY},mp=/library
pct create ${GALLERY} ${CONTAINER} --hostname gallery --mp0 ${DIRECTORY}/photos,mp=/photos --mp1 /srv/films,mp=/films
echo "lxc.mount.entry: /srv/films films none bind,create=dir 0 0" >>/etc/pve/lxc/${LIBRARY}.conf
echo "lxc.mount.entry: ${DIRECTORY}/photos/2025 album none bind,create=dir 0 0" >>/etc/pve/lxc/${LIBRARY}.conf
start ${LIBRARY}; start ${GALLERY}`;

/** The second host also has a ZFS pool, which becomes a storage only later. */
function prepare(name: string): Promise<DefaultHosts> {
  const scripts = { first: HOME, second: "pvesm remove local-zfs" };
  return prepareDefaultHosts(name, [], scripts, { first: "lvm", second: "both" });
}

/** Lists what LIBRARY has from its lines of lxc.mount.entry. */
const ENTRIES = "ls /album/1.jpg; ls /films";

const UNTIL_IDLE = `while systemctl -q is-active ${MIRRORS_UNIT}; do sleep 1; done`;

/** Lets the timer find that an hour has passed. A run that is under way has read the record already, so it must end first. */
function passHour(hosts: DefaultHosts): Promise<string> {
  return show(
    hosts,
    "first",
    `systemctl start tailmox-config.service; ${UNTIL_IDLE}; since=$(date +%s)
    record=$(sed -E 's/"triedMs": ?[0-9]+/"triedMs": 0/g' ${MIRRORS_STATE.path}); echo "$record" >${MIRRORS_STATE.path}
    systemctl start tailmox-config.service; ${UNTIL_IDLE}; journalctl -o cat -u ${MIRRORS_UNIT} --since @$since`,
  );
}

/** Each photo as a guest sees it, with its digest. Both guests must see the same. */
async function photos(hosts: DefaultHosts, host: HostName): Promise<string[]> {
  const list = (guest: number, path: string) =>
    sh(hosts, host, `inside ${guest} 'cd ${path}; find . -type f | sort | xargs md5sum'`);
  const seen = await list(LIBRARY, "/library/photos");
  expect(await list(GALLERY, "/photos")).toBe(seen);
  return seen.trim().split("\n");
}

function addPhotos(hosts: DefaultHosts, host: HostName, names: string, bytes = 200_000): Promise<string> {
  const script = `cd /photos; for name in ${names}; do head -c ${bytes} /dev/urandom >$name; done; sync`;
  return sh(hosts, host, `inside ${GALLERY} '${script}'`);
}

function sql(hosts: DefaultHosts, host: HostName, statement: string): Promise<string> {
  return sh(hosts, host, `inside ${LIBRARY} "${SQL} '${statement}'"`);
}

async function expectMetadata(hosts: DefaultHosts, host: HostName): Promise<void> {
  const read = `cd $(root ${GALLERY})/photos/2025; stat -c %u 1.jpg; getfacl -cn 1.jpg | grep 100034; getfattr --only-values -n user.rating 1.jpg`;
  expect(await sh(hosts, host, read)).toBe("100033\nuser:100034:r--\n5");
}

async function expectProtected(hosts: DefaultHosts): Promise<void> {
  const isSaid = async () =>
    (await show(hosts, "first", "tailmox status || true")).includes("All 3 guests are protected");
  expect(await waitFor(120_000, 10_000, isSaid)).toBe(true);
}

/** `directory` is a pattern for where the node has the files of DIRECTORY. */
async function expectBoots(hosts: DefaultHosts, host: HostName, directory: string, count: number) {
  const boots = async () => Number(await sh(hosts, host, `cat ${directory}/scans/boots | wc -l || true`));
  await waitFor(180_000, 2_000, async () => (await boots()) >= count);
  expect(await boots()).toBe(count);
}

async function setUp(hosts: DefaultHosts): Promise<void> {
  const { second } = await setUpWithEnter(hosts);
  await expectBoots(hosts, "first", DIRECTORY, 1);
  expect(second).toMatch(/\/mnt\/disk\/library\s+\(\d/);
  await expectProtected(hosts);
  await show(hosts, "first", "tailmox replicate");
  // The photos are in the mirror of the directory around them.
  expect(
    (await show(hosts, "second", "lvs -o name,data_percent,size")).match(/tailmox-dir-\w+ /g),
  ).toHaveLength(2);
}

/** Returns the directory on the second host that shows a point. */
async function mountPoint(hosts: DefaultHosts, point: string): Promise<string> {
  const said = await show(hosts, "first", `tailmox restore ${DIRECTORY} ${point} --mount --yes`);
  return new RegExp(`${MIRRORS_PATH}/\\S+`).exec(said)?.[0] ?? "none";
}

async function recoverPhoto(hosts: DefaultHosts): Promise<void> {
  const digest = await sh(hosts, "first", `cd ${DIRECTORY}; md5sum photos/2026/3.jpg`);
  const [before = ""] =
    /v\d+-\d{8}-\d{6}\S*/.exec(await show(hosts, "first", `tailmox restore ${GALLERY} --list`)) ?? [];
  await sh(hosts, "first", `inside ${GALLERY} 'rm /photos/2026/3.jpg'`);
  await passHour(hosts);

  const [old, newest] = [await mountPoint(hosts, before), await mountPoint(hosts, "")];

  expect(await sh(hosts, "second", `cd ${old}; md5sum photos/2026/3.jpg`)).toBe(digest);
  expect(await sh(hosts, "second", `ls ${newest}/photos/2026`)).not.toContain("3.jpg");
  expect(await sh(hosts, "second", `stat -c %a ${old}/..`)).toBe("700\n");
  // SQLite has to write in order to recover its log.
  for (const folder of [old, newest]) {
    expect(folder).not.toContain("torn");
    const check = `cd $(mktemp -d); cp ${folder}/db/db* .; sqlite3 db '${CHECK}'`;
    expect(await sh(hosts, "second", check)).toBe("ok\n1|0\n");
  }
  await show(hosts, "first", `tailmox restore ${DIRECTORY} --unmount --yes`);
  expect(await sh(hosts, "second", `ls ${MIRRORS_PATH}`)).not.toContain("view");
}

async function unmountDisk(hosts: DefaultHosts): Promise<void> {
  const newest = async () => /v\d+-\S+/.exec(await sh(hosts, "first", `tailmox restore ${DIRECTORY}`))?.[0];
  const before = await newest();
  // Some program has made the directory again, on the root file system.
  await sh(hosts, "first", `umount /mnt/disk; mkdir -p ${DIRECTORY}/photos; touch ${DIRECTORY}/lock`);

  await passHour(hosts);

  expect(await newest()).toBe(before);
  expect((await sh(hosts, "second", "lvs -o name")).match(/tailmox-dir-\w+ /g)).toHaveLength(2);
  const findings = await show(
    hosts,
    "first",
    "systemctl start tailmox-config.service; tailmox doctor || true",
  );
  expect(findings.replace(/\s+/g, " ")).toContain("nothing is mounted on /mnt/disk");
  await sh(hosts, "first", MOUNT_DISK);
}

async function changeDirectories(hosts: DefaultHosts): Promise<void> {
  await show(hosts, "first", "tailmox replicate --remove /srv/films --yes");
  await sh(
    hosts,
    "second",
    "pvesm add zfspool tank --pool rpool/data --sparse 1 --content images --nodes pve2",
  );
  await sh(
    hosts,
    "first",
    `mkdir /srv/notes; echo home >/srv/notes/note; chown -R 100000 /srv/notes
    settle pct shutdown ${GALLERY}; settle pct set ${GALLERY} --mp2 /srv/notes,mp=/notes; start ${GALLERY}`,
  );

  await passHour(hosts);

  expect(await show(hosts, "second", "zfs list -t all -r rpool/data")).toMatch(/tailmox-dir-\w+@v1-/);
  expect((await sh(hosts, "second", "lvs -o name")).match(/tailmox-dir-\w+ /g)).toHaveLength(1);
  await show(hosts, "first", "systemctl start tailmox-config.service");
  await expectProtected(hosts);
  await show(hosts, "second", "tailmox doctor --space");
}

async function testFailover(hosts: DefaultHosts): Promise<void> {
  const said = await show(hosts, "second", `tailmox failover pve ${GALLERY} --test --yes`);
  expect(said).not.toMatch(/not tried:[^)]*mp[02]/);
  expect(await sh(hosts, "second", "lvs -o name; zfs list -Ho name")).not.toContain("rehearsal");
}

async function failOver(hosts: DefaultHosts): Promise<void> {
  await sql(hosts, "first", "update state set mark = 1");
  await passHour(hosts);
  const mirrored = await photos(hosts, "first");
  await addPhotos(hosts, "first", "2026/unsent.jpg 2027/unsent.jpg");
  await sql(hosts, "first", "update state set mark = 2");
  await remember(
    hosts.lab,
    "unsent",
    (await photos(hosts, "first")).filter((one) => !mirrored.includes(one)).join("\n"),
  );
  await cutPower(hosts, "first");

  // The tailnet lists the node as online for some minutes more.
  await show(hosts, "second", "tailmox failover pve --yes --accept-risk node-is-off alive second-start");

  expect(await photos(hosts, "second")).toEqual(mirrored);
  await expectMetadata(hosts, "second");
  expect(await sql(hosts, "second", CHECK)).toBe("ok\n1|1\n");
  expect(
    await sh(
      hosts,
      "second",
      `inside ${GALLERY} 'cat /notes/note; ls /films; touch /films/new || echo refused'`,
    ),
  ).toBe("home\nrefused\n");
  expect(await sh(hosts, "second", `inside ${LIBRARY} '${ENTRIES}; touch /films/new || echo refused'`)).toBe(
    "/album/1.jpg\nrefused\n",
  );
  await show(
    hosts,
    "second",
    `pct config ${GALLERY}; cat /etc/fstab; systemctl daemon-reload; tailmox status || true`,
  );
  await addPhotos(hosts, "second", "2027/away.jpg", AWAY_BYTES);
  await sh(hosts, "second", `inside ${GALLERY} 'rm /photos/2027/1.jpg; echo away >/notes/note'`);
  await sql(hosts, "second", "update state set mark = 3");
  await expectBoots(hosts, "second", `${MIRRORS_PATH}/*.live-*/files`, 2);
}

const AWAY_BYTES = 20e6;

async function failBack(hosts: DefaultHosts): Promise<void> {
  const away = await photos(hosts, "second");
  // A host of the lab mounts nothing at boot.
  await bringBack(hosts, "first");
  const refused = await show(hosts, "second", "tailmox failback --yes || true");
  expect(refused.replace(/\s+/g, " ")).toContain("nothing is mounted on /mnt/disk");
  expect(await photos(hosts, "second")).toEqual(away);
  await sh(hosts, "first", MOUNT_DISK);

  const said = await show(hosts, "second", "tailmox failback --yes");

  // Only the second host has changed 2027, so what home had not sent stays in 2026, and is set aside from 2027.
  const [staying = "", displaced = ""] = (await recall(hosts.lab, "unsent")).split("\n");
  expect((await photos(hosts, "first")).sort()).toEqual([...away, staying].sort());
  expect(said).toContain(SET_ASIDE);
  const aside = await show(hosts, "first", `cd ${DIRECTORY}/${SET_ASIDE}; find . -type f -exec md5sum {} +`);
  expect(aside.match(/^\w+(?= .*\.jpg$)/gm)).toEqual([displaced.slice(0, 32)]);
  const former = `cd $(mktemp -d); cp ${DIRECTORY}/${SET_ASIDE}/*-1/db/db* .; sqlite3 db '${CHECK}'`;
  expect(await sh(hosts, "first", former)).toBe("ok\n1|2\n");
  expect(await sql(hosts, "first", CHECK)).toBe("ok\n1|3\n");
  await expectMetadata(hosts, "first");
  expect(await sh(hosts, "first", `inside ${GALLERY} 'cat /notes/note /films/film'`)).toBe("away\nfilm\n");
  expect(await sh(hosts, "first", `inside ${LIBRARY} '${ENTRIES}'`)).toBe("/album/1.jpg\nfilm\n");
  await expectBoots(hosts, "first", DIRECTORY, 3);
}

async function resume(hosts: DefaultHosts): Promise<void> {
  const sent = async () => Number(await sh(hosts, "first", "awk '/tailscale0/ { print $10 }' /proc/net/dev"));

  await passHour(hosts);

  // The counter began with the boot.
  expect(await sent()).toBeLessThan(AWAY_BYTES);
  const traces = "lvs -o name; zfs list -Ho name; cat /etc/fstab /etc/pve/mapping/directory.cfg";
  expect(await sh(hosts, "second", traces)).not.toContain(".live-");
  const newest = await mountPoint(hosts, "");
  const digests = "find photos -type f -exec md5sum {} + | sort";
  expect(await sh(hosts, "second", `cd ${newest}; ${digests}`)).toBe(
    await sh(hosts, "first", `cd ${DIRECTORY}; ${digests}`),
  );
  await expectProtected(hosts);
}

tell("two containers and a VM that share a directory with photos and a busy SQLite database", {
  lab: "directories",
  prepare,
  reopen: defaultHostsOf,
  steps: [
    ["`setup` mirrors their bind mounts and virtiofs to LVM-thin, and the guests are then protected", setUp],
    ["a deleted photo is in an earlier point, and the database is intact in two points", recoverPhoto],
    ["an unmounted disk leaves the mirror as it is, and `doctor` names it", unmountDisk],
    ["one directory is left out, and a new one is mirrored to ZFS by itself", changeDirectories],
    ["a test failover uses clones of the mirrors, and deletes them", testFailover],
    ["after a power cut, all start with the mirrored files, owners, ACLs and attributes", failOver],
    ["the failback waits for the disk, brings new files home, and keeps the unsent ones", failBack],
    ["the next pass does not send those files again, and deletes the clones", resume],
  ],
});
