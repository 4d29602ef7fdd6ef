/* Runs give-way.pl with the kernel's real leases. `zfs` and /proc are mocks. */

import { afterEach, expect, test } from "bun:test";
import {
  existsSync,
  mkdirSync,
  mkdtempSync,
  readFileSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { projectDir } from "../../../../lab/paths.ts";
import { poll, run } from "../../../../src/host/run.ts";

const DISK = "rpool/data/subvol-100-disk-0";
const PIN = `${DISK}@tailmox-lost-5`;
const KEPT = "rpool/data/kept-100-20270101-000000-subvol-100-disk-0";
const LOCK = "var/lock/pve-manager/pve-storage-local-zfs";
const JOURNAL = "var/lib/tailmox/give-way/100";
const RELEASE = `release tailmox ${PIN}`;

/** Changes take a moment, so that a task that does not wait would overtake them. */
const ZFS = `#!/bin/sh
if [ -e failing ] && echo "$*" | grep -qf failing; then exit 1; fi
case "$*" in
  list*snapshot*) for one; do grep -F -- "$one@" snapshots; done; true ;;
  list*) while [ -e hanging ]; do sleep 0.1; done; cat datasets ;;
  holds*) for one; do grep -F -- "$one\t" holds; done; true ;;
  send*) printf 'full\\t${DISK}@one\\t9\\n' ;;
  *) sleep 0.2; echo "$*" >>log
     case $1 in release) : >holds ;; promote) sed -i 's/[^\t]*@.*/-/' datasets ;; esac ;;
esac
`;

type Files = Readonly<Record<string, string>>;
let root = "";
const processes: Bun.Subprocess[] = [];

afterEach(async () => {
  for (const one of processes.splice(0)) {
    one.kill();
    await one.exited;
  }
  rmSync(root, { recursive: true, force: true });
});

function write(files: Files): void {
  for (const [path, text] of Object.entries(files)) {
    mkdirSync(dirname(join(root, path)), { recursive: true });
    writeFileSync(join(root, path), text, { mode: 0o755 });
  }
}

function spawn(...argv: string[]) {
  const env = { TAILMOX_ROOT: root, PATH: `${root}/bin:${process.env.PATH}` };
  const child = Bun.spawn(argv, { cwd: root, env, stdout: "ignore", stderr: "ignore" });
  processes.push(child);
  return child;
}

const datasets = (...rows: string[]) => ["rpool/data 1 -", ...rows, ""].join("\n").replaceAll(" ", "\t");
const log = () => readFileSync(join(root, "log"), "utf8").split("\n").filter(Boolean);
const until = async (isMet: () => boolean) =>
  expect(await poll(20_000, 20, async () => isMet() || undefined)).toBe(true);
const untilPutBack = () => until(() => !existsSync(join(root, JOURNAL)));

function task(type: string, guest = "100"): Files {
  const upid = `UPID:pve1:00000001:00000020:6B36EC8A:${type}:${guest}:root@pam:`;
  return {
    "proc/1/comm": "task UPID:pve1:\n",
    "proc/1/cmdline": `task ${upid}\0`,
    "proc/1/stat": `1 (task UPID:pve1:) S ${"0 ".repeat(18)}32 0\n`,
    [`var/log/pve/tasks/A/${upid}`]: "",
  };
}

/** Container 100 has a pin, and a hold of the owner's. */
async function start(files: Files) {
  root = mkdtempSync(join(tmpdir(), "give-way-"));
  write({
    ...{ "bin/zfs": ZFS, "bin/sync": "#!/bin/sh\n", "bin/systemctl": '#!/bin/sh\necho "$*" >started\n' },
    ...{
      "var/lib/tailmox/replicated": "pool rpool/data\nstorage local-zfs\n",
      "var/lock/other": "",
      log: "",
      "bin/logger": '#!/bin/sh\necho "$*" >events\n',
    },
    datasets: datasets(`${DISK} 7 -`),
    snapshots: `${DISK}@one\n${DISK}@two\n${PIN}\n`,
    holds: `${DISK}@one\tbackup\ttoday\n${PIN}\ttailmox\ttoday\n`,
    ...files,
  });
  const { pid } = spawn("perl", join(projectDir, "src/pve/zfs/give-way.pl"));
  const leases = () =>
    readFileSync("/proc/locks", "utf8").match(new RegExp(`LEASE +ACTIVE +READ +${pid} `, "g")) ?? [];
  const untilLeased = (count = 1) => until(() => leases().length >= count);
  await untilLeased();
  return untilLeased;
}

/** Opens the storage's lock file as Proxmox does, and returns the changes that were complete by then. */
async function lockStorage(path = LOCK): Promise<string[]> {
  const { stdout, exitCode } = await run(["sh", "-c", `exec cat log 9>>${path}`], {
    cwd: root,
    timeoutMs: 20_000,
  });
  expect(exitCode).toBe(0);
  return stdout.split("\n").filter(Boolean);
}

test.each(["vzrestore", "vzdestroy", "qmrestore", "qmdestroy"])(
  "%s waits until our holds are released",
  async (type) => {
    const untilLeased = await start({});
    expect(await lockStorage()).toEqual([]);
    await untilLeased();
    write(task(type));
    expect(await lockStorage()).toEqual([RELEASE]);
  },
);

test.each([
  ["another kind of task", task("vzmigrate")],
  ["the task of another guest", task("vzrestore", "10")],
  [
    "a title for which Proxmox has no log",
    { ...task("vzstart"), "proc/1/cmdline": task("vzrestore")["proc/1/cmdline"] ?? "" },
  ],
  [
    "the title of an earlier process",
    { ...task("vzrestore"), "proc/1/stat": `1 (x) S ${"0 ".repeat(18)}33 0\n` },
  ],
])("the holds stay for %s", async (_, files) => {
  await start(files);
  expect(await lockStorage()).toEqual([]);
});

test("a task is noticed while another process has the lock file open", async () => {
  await start({});
  spawn("sh", "-c", `exec 9>>${LOCK}; : >opened; exec sleep 60`);
  await until(() => existsSync(join(root, "opened")));
  write(task("vzrestore"));
  await until(() => log().includes(RELEASE));
});

test("a journal that cannot be written does not keep the holds", async () => {
  await start({ ...task("vzrestore"), "var/lib/tailmox/give-way": "" });
  expect(await lockStorage()).toEqual([RELEASE]);
});

test("Proxmox gets its lock although zfs hangs", async () => {
  await start({ ...task("vzrestore"), hanging: "" });
  expect(await lockStorage()).toEqual([]);
}, 30_000);

test.each([
  ["vzrestore", "rpool/data/mounted-100-one", [`promote ${KEPT}`]],
  ["vzrestore", "rpool/data/of-the-owner", []],
  ["qmrestore", "rpool/data/mounted-100-one", []],
])("%s with saved data and the older clone %s", async (type, other, promotions) => {
  await start({
    ...task(type),
    datasets: datasets(`${DISK} 7 -`, `${KEPT} 8 ${DISK}@two`, `${other} 9 ${DISK}@one`),
  });
  expect(await lockStorage()).toEqual([RELEASE, ...promotions]);
});

test("a volume that outlives the task gets its snapshots and its hold back, but only then", async () => {
  const untilLeased = await start({
    ...task("vzrestore"),
    datasets: datasets(`${DISK} 7 -`, `${KEPT} 8 ${DISK}@two`),
  });
  await lockStorage();
  await untilLeased();
  expect(await lockStorage()).toEqual([RELEASE, `promote ${KEPT}`]);
  await untilLeased();
  write({ datasets: datasets(`${DISK} 7 ${KEPT}@two`, `${KEPT} 8 -`), "proc/1/comm": "" });
  await untilPutBack();
  expect(log().slice(2)).toEqual([`promote ${DISK}`, `hold tailmox ${PIN}`]);
  expect(readFileSync(join(root, "started"), "utf8")).toContain("tailmox-compare");
});

test.each([
  ["a new disk with the old name gets no hold", "6\ttailmox-lost-5", []],
  [
    "a pin that went with its hold is taken again",
    "7\trecv-9-1",
    [`snapshot ${DISK}@recv-9-1`, `hold tailmox ${DISK}@recv-9-1`],
  ],
  ["another snapshot that is gone stays so", "7\tthree", []],
])("after a restart, %s", async (_, entry, changes) => {
  await start({ [JOURNAL]: `hold\t${DISK}\t${entry}\n`, holds: "" });
  await untilPutBack();
  expect(log()).toEqual(changes);
});

test("the journal stays while the pool is not imported", async () => {
  const untilLeased = await start({ [JOURNAL]: `hold\t${DISK}\t7\tone\n`, datasets: "" });
  await lockStorage()
    .then(() => untilLeased())
    .then(() => lockStorage());
  expect(existsSync(join(root, JOURNAL))).toBe(true);
});

function startSender(args: string, unit: string) {
  const sender = spawn("sleep", "60");
  write({
    [`proc/${sender.pid}/comm`]: "zfs\n",
    [`proc/${sender.pid}/cmdline`]: `zfs send ${args} `.replaceAll(" ", "\0"),
    [`proc/${sender.pid}/cgroup`]: `0::/system.slice/${unit}.service\n`,
  });
  return sender;
}

/** The news of an exit may arrive late, but the first fatal signal decides how a process ends. */
async function wasKilled(sender: Bun.Subprocess): Promise<boolean> {
  sender.kill("SIGTERM");
  await sender.exited;
  return sender.signalCode === "SIGKILL";
}

test.each([
  ["a replication run", `-Rpv -- ${DISK}@__replicate_100-0_5__`, "pvescheduler", true],
  ["a resumed initial sync", "-t 1-abc", "tailmox-copy", true],
  ["another guest", "-c rpool/data/subvol-101-disk-0@one", "tailmox-copy", false],
  ["the owner's own tool", `${DISK}@one`, "cron", false],
])("the stream of %s", async (_, args, unit, isEnded) => {
  await start(task("vzrestore"));
  const sender = startSender(args, unit);
  await lockStorage();
  expect(await wasKilled(sender)).toBe(isEnded);
});

const CONFIG = "etc/pve/local/lxc/100.conf";
const VOLID = "local-zfs:subvol-100-disk-0";
const OF_SYNC = `${DISK}@__replicate_tailmox_pve2_6__`;
const GUEST_LOCK = "var/lock/pve-manager/pve-migrate-100";
const STORAGES = {
  "etc/pve/storage.cfg": "zfspool: local-zfs\n\tsparse\n\tpool rpool/data\n\nzfspool: tank\n\tpool tank\n",
};

/** A process that is no task has locked the container's configuration. */
function lockConfig(): void {
  write({ "proc/locks": "1: FLOCK  ADVISORY  WRITE 2 00:1a:5 0 EOF\n", "proc/2/fd/0": "" });
  symlinkSync("/run/lock/lxc/pve-config-100.lock", join(root, "proc/2/fd/7"));
}

test.each([
  ["is unused", `unused0: ${VOLID}\n`, [RELEASE]],
  ["has been moved to another pool", "rootfs: tank:subvol-100-disk-0,size=1G\n", [RELEASE]],
  ["is removed by force", `mp1: ${VOLID},mp=/a\n\n[pve:pending]\ndelete: !mp1\n`, [RELEASE]],
  ["is attached", `rootfs: ${VOLID},size=1G\n`, []],
  ["is attached with its key", `mp0: mp=/a,volume=${VOLID}\n`, []],
  ["is a linked clone", "rootfs: local-zfs:basevol-9-disk-0/subvol-100-disk-0\n", []],
  ["is in a snapshot", `unused0: ${VOLID}\n\n[one]\nmp0: ${VOLID}\n`, []],
  ["is of an earlier guest", "lock: create\n", []],
  ["is a replica", "", []],
])("a change without a task, and a volume that %s", async (_, config, changes) => {
  await start({ ...STORAGES, [CONFIG]: config });
  lockConfig();
  expect(await lockStorage()).toEqual(changes);
});

test.each([
  ["job 100\n", []],
  ["", [`release tailmox ${DISK}@two`, `promote ${KEPT}`]],
])("a moved disk with saved data gives way only without a job: %j", async (job, changes) => {
  await start({
    ...{ ...STORAGES, ...task("move_volume"), [CONFIG]: "lock: disk\n" },
    "var/lib/tailmox/replicated": `${job}pool rpool/data\nstorage local-zfs\n`,
    datasets: datasets(`${DISK} 7 -`, `${KEPT} 8 ${DISK}@two`),
    holds: `${DISK}@two\ttailmox\ttoday\n`,
  });
  expect(await lockStorage()).toEqual(changes);
});

test("a moved disk with a job does not give way while its holds cannot be read", async () => {
  await start({
    ...{ ...STORAGES, ...task("move_volume"), [CONFIG]: "lock: disk\n", failing: "^holds" },
    "var/lib/tailmox/replicated": "job 100\npool rpool/data\nstorage local-zfs\n",
    datasets: datasets(`${DISK} 7 -`, `${KEPT} 8 ${DISK}@two`),
  });
  expect(await lockStorage()).toEqual([]);
});

test("an unused disk gets its hold back while another one is still being moved", async () => {
  await start({ ...STORAGES, ...task("move_volume"), [CONFIG]: `unused0: ${VOLID}\n` });
  await lockStorage();
  await untilPutBack();
  expect(log()).toEqual([RELEASE, `hold tailmox ${PIN}`]);
});

test.each([
  [
    "our later snapshots",
    [`${DISK}@one`, PIN, `${DISK}@__replicate_100-0_5__`, OF_SYNC],
    "arch: amd64",
    [RELEASE, `destroy ${OF_SYNC}`, `destroy ${PIN}`],
  ],
  ["no earlier ones", [PIN, OF_SYNC, `${DISK}@one`], "arch: amd64", []],
  ["nothing of a disk without a snapshot", [PIN, OF_SYNC], "arch: amd64", []],
  ["nothing of another node's guest", [`${DISK}@one`, PIN], "", []],
])("a rollback destroys %s", async (_, snapshots, config, changes) => {
  await start({
    ...{ ...task("vzrollback"), [CONFIG]: config, snapshots: `${snapshots.join("\n")}\n` },
    "var/lib/tailmox/replicated": "pool rpool/data\n",
    "run/tailmox/holds.json": '{"guests":[{"guest":"100"}]}',
  });
  expect(await lockStorage(GUEST_LOCK)).toEqual(changes);
});

test.each([
  ["vzdelsnapshot", `${DISK}@one`, "tailmox-copy", true],
  ["qmigrate", OF_SYNC, "tailmox-copy", true],
  ["qmigrate", `${DISK}@__replicate_100-0_5__`, "pvescheduler", false],
  ["vzdump", OF_SYNC, "tailmox-copy", false],
])("%s and the stream of %s", async (type, args, unit, isEnded) => {
  await start({
    ...task(type),
    "var/lib/tailmox/replicated": "pool rpool/data\n",
    "var/lib/tailmox/copies.json": '{"copies":[{"guest":"100"}]}',
  });
  const sender = startSender(args, unit);
  expect(await lockStorage(GUEST_LOCK)).toEqual([]);
  expect(await wasKilled(sender)).toBe(isEnded);
});

const POINT = `${DISK}@__replicate_tailmox-point-20270101-2345`;

test.each<[string, string, Files, string[]]>([
  ["go for a rollback past them", "two", {}, [`destroy ${POINT}`]],
  ["stay if the owner has a later snapshot", "one", {}, []],
  ["stay if the snapshot does not exist", "three", {}, []],
  ["stay if the guest is locked", "two", { [CONFIG]: "lock: backup\n[two]\n" }, []],
  ["stay if one has a clone", "two", { datasets: datasets(`${DISK} 7 -`, `${KEPT} 8 ${POINT}`) }, []],
  ["stay if one has a hold", "two", { holds: `${POINT}\tbackup\ttoday\n` }, []],
  ["stay if their holds cannot be read", "two", { failing: "^holds" }, []],
  [
    "stay if another disk cannot be listed",
    "two",
    { datasets: datasets(`${DISK} 7 -`, `${DISK}1 8 -`), failing: `snapshot.*${DISK}1` },
    [],
  ],
  ["stay if the snapshot is unfinished", "two", { [CONFIG]: "[two]\nsnapstate: delete\n" }, []],
  ["stay if the guest is a template", "two", { [CONFIG]: "template: 1\n[two]\n" }, []],
  ["stay if only ZFS has the snapshot", "two", { [CONFIG]: "[one]\n" }, []],
])("without a job, restore points %s", async (_, target, files, changes) => {
  const entry = (pid: number, name: string) =>
    `{"uid": 3, "pid": ${pid}, "node": "pve1", "user": "root@pam", "msg": "rollback snapshot LXC 100: ${name}"},\n`;
  const untilLeased = await start({
    ...{ ...task("vzrollback"), [CONFIG]: "[one]\n[two]\n", "run/lock/lxc/other": "" },
    "run/tailmox/guest-view": "self pve1\nguest 100 pve1 lxc 1\n",
    "etc/pve/.clusterlog": entry(11, "two"),
    snapshots: `${DISK}@one\n${POINT.replace("2027", "2026")}\n${DISK}@two\n${POINT}\n`,
    ...files,
  });
  await untilLeased(2);
  expect(await lockStorage(GUEST_LOCK)).toEqual([]);
  write({ "etc/pve/.clusterlog": entry(1, target) + entry(11, "two") });
  expect(await lockStorage("run/lock/lxc/pve-config-100.lock")).toEqual(changes);
  expect(existsSync(join(root, "events"))).toBe(changes.length > 0);
});
