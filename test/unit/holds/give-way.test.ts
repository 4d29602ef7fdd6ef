import { afterEach, expect, test } from "bun:test";
import { existsSync, readFileSync, symlinkSync } from "node:fs";
import { join } from "node:path";
import {
  cleanUp,
  DISK,
  datasets,
  type Files,
  JOURNAL,
  KEPT,
  LOCK,
  lockStorage,
  log,
  PIN,
  RELEASE,
  root,
  spawn,
  start,
  task,
  until,
  untilPutBack,
  write,
} from "./give-way-script.ts";

afterEach(cleanUp);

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
  [
    "the title of another process",
    Object.fromEntries(
      Object.entries(task("vzrestore")).map(([path, text]) => [path.replace("proc/1", "proc/2"), text]),
    ),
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
});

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

test.each([
  ["^list.*snapshot", "hold", "two"],
  ["^hold ", "hold", "two"],
  ["^promote", "promote", KEPT],
])("the journal stays if %s fails", async (failing, action, name) => {
  await start({
    [JOURNAL]: `${action}\t${DISK}\t7\t${name}\n`,
    datasets: datasets(`${DISK} 7 ${KEPT}@two`),
    failing,
  });
  await until(() => existsSync(join(root, "started")));
  await lockStorage();
  expect(existsSync(join(root, JOURNAL))).toBe(true);
});

test("a volume that is a clone of something else is not promoted", async () => {
  await start({
    [JOURNAL]: `promote\t${DISK}\t7\t${KEPT}\n`,
    datasets: datasets(`${DISK} 7 rpool/data/basevol-9-disk-0@__base__`),
  });
  await untilPutBack();
  expect(log()).toEqual([]);
});

function startSender(args: string, unit: string, verb = "send") {
  const sender = spawn("sleep", "60");
  write({
    [`proc/${sender.pid}/comm`]: "zfs\n",
    [`proc/${sender.pid}/cmdline`]: `zfs ${verb} ${args} `.replaceAll(" ", "\0"),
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
  ["is being cloned", "lock: clone\n", []],
  ["is only being detached", `mp1: ${VOLID},mp=/a\n\n[pve:pending]\ndelete: mp1\n`, []],
  ["is a replica", "", []],
])("a change without a task, and a volume that %s", async (_, config, changes) => {
  await start({ ...STORAGES, [CONFIG]: config });
  lockConfig();
  expect(await lockStorage()).toEqual(changes);
});

const FREED = [`release tailmox ${DISK}@two`, `promote ${KEPT}`];
const jobTo = (node: string) => ({
  "etc/pve/replication.cfg": `local: 100-0\n\ttarget ${node}\n\nlocal: 101-0\n\ttarget pve1\n`,
});
const NO_JOB = { "var/lib/tailmox/replicated": "pool rpool/data\nstorage local-zfs\n" };

test.each<[string, string, Files, string[]]>([
  ["has been moved", "move_volume", { [CONFIG]: "rootfs: tank:subvol-100-disk-0\n" }, FREED],
  ["is unused, and replicated", "move_volume", { [CONFIG]: `unused0: ${VOLID}\n` }, []],
  ["is unused, and freed", "imgdel", { [CONFIG]: `unused0: ${VOLID}\n` }, FREED],
  ["is unused, without a job", "move_volume", { [CONFIG]: `unused0: ${VOLID}\n`, ...NO_JOB }, FREED],
  ["has migrated", "vzmigrate", jobTo("pve2"), FREED],
  ["has migrated without a job", "qmigrate", NO_JOB, FREED],
  ["has yet to migrate", "vzmigrate", { ...jobTo("pve2"), [CONFIG]: "lock: migrate\n" }, []],
  ["has become a replica", "vzmigrate", jobTo("pve1"), []],
  ["may have become a replica", "vzmigrate", {}, []],
  ["has a barrier", "vzmigrate", { ...jobTo("pve2"), snapshots: `${DISK}@two\n${PIN}\n` }, []],
])("a disk with saved data that %s", async (_, type, files, changes) => {
  await start({
    ...{ ...STORAGES, ...task(type), "etc/pve/.members": '{\n"nodename": "pve1",\n' },
    "var/lib/tailmox/replicated": "job 100\npool rpool/data\nstorage local-zfs\n",
    snapshots: `${DISK}@two\n`,
    datasets: datasets(`${DISK} 7 -`, `${KEPT} 8 ${DISK}@two`),
    holds: `${DISK}@two\ttailmox\ttoday\n`,
    ...files,
  });
  expect(await lockStorage()).toEqual(changes);
});

test("a replicated disk with saved data gives way to its removal, which has no task", async () => {
  await start({
    ...{ ...STORAGES, [CONFIG]: `unused0: ${VOLID}\n`, snapshots: `${DISK}@two\n` },
    "var/lib/tailmox/replicated": "job 100\npool rpool/data\nstorage local-zfs\n",
    datasets: datasets(`${DISK} 7 -`, `${KEPT} 8 ${DISK}@two`),
    holds: `${DISK}@two\ttailmox\ttoday\n`,
  });
  lockConfig();
  expect(await lockStorage()).toEqual(FREED);
});

test("an unused disk with a job does not give way while its holds cannot be read", async () => {
  await start({
    ...{ ...STORAGES, ...task("move_volume"), [CONFIG]: `unused0: ${VOLID}\n`, failing: "^holds" },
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

test.each<[string, Files]>([
  ["storage.cfg cannot be read", { ...task("move_volume"), [CONFIG]: `rootfs: ${VOLID}\n` }],
  [
    "a migration takes an unused disk along",
    { ...STORAGES, ...task("vzmigrate"), [CONFIG]: `unused0: ${VOLID}\n` },
  ],
])("nothing gives way if %s", async (_, files) => {
  await start(files);
  expect(await lockStorage()).toEqual([]);
});

test("a linked clone does not inherit from its template", async () => {
  const base = "rpool/data/basevol-100-disk-0";
  await start({
    ...task("vzdestroy"),
    datasets: datasets(`${base} 7 -`, `rpool/data/subvol-101-disk-0 8 ${base}@__base__`),
    snapshots: `${base}@__base__\n`,
  });
  expect(await lockStorage()).toEqual([]);
});

test.each([
  ["is no stream", "destroy", task("vzrestore")],
  ["sends a disk that stays attached", "send", {}],
])("a process of zfs that %s continues", async (_, verb, files) => {
  await start({ ...STORAGES, ...files, [CONFIG]: `rootfs: ${VOLID}\n` });
  lockConfig();
  const sender = startSender(OF_SYNC, "tailmox-copy", verb);
  await lockStorage();
  expect(await wasKilled(sender)).toBe(false);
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
