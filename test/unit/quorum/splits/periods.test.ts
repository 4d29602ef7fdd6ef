import { afterEach, beforeEach, expect, test } from "bun:test";
import {
  cpSync,
  existsSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  statSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { projectDir } from "../../../../lab/paths.ts";
import type { Reader } from "../../../../src/host/host.ts";
import { run } from "../../../../src/host/run.ts";
import { PERIODS, readLostPeriods } from "../../../../src/quorum/splits/periods.ts";

/* The script itself, on pve1 of three nodes, with the .members of the real pmxcfs. */

const RECORDED = join(projectDir, "test/recordings/pve9/three-members/files/etc/pve");
const ALL = ["pve1", "pve2", "pve3"];
let root = "";

function write(path: string, text: string | Uint8Array): void {
  mkdirSync(dirname(root + path), { recursive: true });
  writeFileSync(root + path, text, { mode: 0o755 });
}

const list = (path: string) => (existsSync(root + path) ? readdirSync(root + path).sort() : []);
const node: Reader = {
  name: "pve1",
  run,
  list: async (path) => list(path),
  text: async (path) => (existsSync(root + path) ? readFileSync(root + path, "utf8") : undefined),
};

async function runScript(...args: string[]): Promise<number | null> {
  const env = { TAILMOX_ROOT: root, PATH: `${root}/bin:${process.env.PATH}` };
  return (await run(["perl", join(projectDir, "src/quorum/splits/periods.pl"), ...args], { env })).exitCode;
}

async function round(online: readonly string[], { quorate = 1, status = 0 } = {}): Promise<void> {
  const members = readFileSync(join(RECORDED, ".members"), "utf8")
    .replace(
      /"(pve\d)"(.*"online": )1/g,
      (_, name, rest) => `"${name}"${rest}${Number(online.includes(name))}`,
    )
    .replace('"quorate": 1', `"quorate": ${quorate}`);
  write("/etc/pve/.members", members);
  expect(Math.sign((await runScript()) ?? 1)).toBe(status);
}

const fork = () => cpSync(`${root}/etc/pve`, `${root}/other`, { recursive: true });

function otherSideWins(): void {
  rmSync(`${root}/etc/pve`, { recursive: true });
  cpSync(`${root}/other`, `${root}/etc/pve`, { recursive: true });
}

const setUsers = (text: string | Uint8Array) => write("/etc/pve/user.cfg", text);
const lostUsers = async () =>
  (await readLostPeriods(node)).map(({ base, lost }) => [base.get("user.cfg"), lost.get("user.cfg")]);
const leftovers = () => [...list(PERIODS), ...list("/etc/pve/priv").filter((name) => name !== "empty")];

beforeEach(async () => {
  root = mkdtempSync(join(tmpdir(), "periods-"));
  for (const path of [
    "/etc/corosync/corosync.conf",
    "/etc/pve/priv/empty",
    "/etc/pve/nodes/pve1/lrm_status",
    "/run/x",
    "/var/lib/tailmox/x",
  ])
    write(path, "");
  write("/bin/sync", "#!/bin/sh\n");
  write("/etc/pve/.vmlist", readFileSync(join(RECORDED, ".vmlist")));
  setUsers("before");
  await round(ALL);
  fork();
});
afterEach(() => rmSync(root, { recursive: true, force: true }));

test("a change right after the split outlives the database and a reboot, with every byte, for root only", async () => {
  setUsers(Buffer.from("Jos\xe9", "latin1"));
  await round(["pve1"]);
  expect(await lostUsers()).toEqual([]);
  rmSync(`${root}/run/tailmox`, { recursive: true });
  otherSideWins();
  for (const _ of ALL) await round(ALL);
  expect(await lostUsers()).toEqual([["before", "Jos\udce9"]]);
  expect(list("/run/tailmox")).toContain("lost-period");
  expect([PERIODS, "/run/tailmox/pve-view"].map((path) => statSync(root + path).mode & 0o077)).toEqual([
    0, 0,
  ]);
});

test("a migration is flushed to disk, and other changes of a complete cluster are not", async () => {
  write("/etc/pve/nodes/pve1/qemu-server/100.conf", "memory: 32");
  await round(ALL);
  write("/bin/sync", `#!/bin/sh\necho "$@" >>${root}/flushed\n`);
  setUsers("ours");
  await round(ALL);
  expect(await node.text("/flushed")).toBeUndefined();
  rmSync(`${root}/etc/pve/nodes/pve1/qemu-server/100.conf`);
  write("/etc/pve/nodes/pve2/qemu-server/100.conf", "memory: 32");
  for (const _ of ALL) await round(ALL);
  expect(await node.text("/flushed")).toBe(`--file-system ${root}/var/lib/pve-cluster\n`);
});

test("the other side's files never become this side's copy, even before .members shows that side", async () => {
  setUsers("ours");
  await round(["pve1"]);
  otherSideWins();
  setUsers("theirs");
  await round(["pve1"]);
  otherSideWins();
  expect(await lostUsers()).toEqual([["before", "ours"]]);
});

test("the copies stay while .members shows all nodes, but pmxcfs has yet to choose", async () => {
  setUsers("ours");
  await round(["pve1"]);
  await round(ALL);
  otherSideWins();
  expect(await lostUsers()).toEqual([["before", "ours"]]);
});

test("what the other side has seen before a second node went missing is not lost", async () => {
  setUsers("shared");
  await round(["pve1", "pve2"]);
  fork();
  await round(["pve1"], { quorate: 0 });
  setUsers("ours");
  await round(["pve1"]);
  otherSideWins();
  expect(await lostUsers()).toEqual([["shared", "ours"]]);
});

test("after recover has given the database to the other side, later changes get a mark of their own", async () => {
  setUsers("shared");
  await round(["pve1"]);
  fork();
  await runScript("anew");
  setUsers("ours");
  await round(["pve1"]);
  otherSideWins();
  expect(await lostUsers()).toEqual([["shared", "ours"]]);
});

test("only the period's name is left when this side's database wins, so a rolled back node forgets its copies", async () => {
  setUsers("ours");
  await round(["pve1"]);
  cpSync(root + PERIODS, `${root}/snapshot`, { recursive: true });
  write("/etc/pve/priv/tailmox-period-removed_ended", "removed_000001_0\n");
  for (const online of [["pve1", "pve2"], ALL, ALL]) await round(online);
  expect(leftovers()).toEqual(["tailmox-period-pve1_ended"]);
  cpSync(`${root}/snapshot`, root + PERIODS, { recursive: true });
  rmSync(`${root}/run/tailmox`, { recursive: true });
  expect(await lostUsers()).toEqual([]);
  await round(ALL);
  expect([list(PERIODS), list("/run/tailmox").includes("lost-period")]).toEqual([[], false]);
});

const restart = () => write("/etc/pve/.version", `{\n"starttime": ${process.hrtime.bigint()},\n}`);
const reboot = () => rmSync(`${root}/run/tailmox`, { recursive: true });
const mustAsk = async () => (await readLostPeriods(node)).map((period) => period.mustAsk);

test.each([
  ["a restart of pmxcfs", restart, ["pve1"], true],
  ["a reboot", reboot, ["pve1"], true],
  ["a reboot into the other side", reboot, ["pve1", "pve2"], false],
  ["a meeting between two rounds", () => {}, ["pve1"], false],
])(
  "whether the owner has replaced the database is judged once, after %s",
  async (_, event, online, isByHand) => {
    restart();
    setUsers("ours");
    await round(["pve1"]);
    cpSync(`${root}/etc/pve/.version`, `${root}/other/.version`);
    otherSideWins();
    event();
    await round(online, { quorate: 0 });
    await round(ALL);
    reboot();
    await round(["pve1"], { quorate: 0 });
    expect(await mustAsk()).toEqual([isByHand]);
  },
);

test("a period that has been put back is judged again if the owner then replaces the database", async () => {
  setUsers("ours");
  await round(["pve1"]);
  const mark = list("/etc/pve/priv").at(-1);
  otherSideWins();
  await round(["pve1", "pve2"]);
  write(`/etc/pve/priv/${mark}`, "");
  await round(["pve1", "pve2"]);
  otherSideWins();
  restart();
  await round(["pve1"], { quorate: 0 });
  expect(await mustAsk()).toEqual([true]);
});

test("a flapping node and Proxmox's status files pile nothing up", async () => {
  for (const count of [1, 2, 1, 2, 1]) {
    write("/etc/pve/nodes/pve1/lrm_status", String(count));
    await round(ALL.slice(0, count));
  }
  expect(leftovers()).toHaveLength(2);
});

test("neither does a disk that accepts no copy", async () => {
  write(PERIODS, "");
  for (const _ of ALL) await round(["pve1"], { status: 1 });
  expect(list("/etc/pve/priv")).toHaveLength(2);
});

test("a copy that fails is deleted, and so is one that an earlier run has left", async () => {
  write(`${PERIODS}/pve1_000001_0.base.new`, "nodes");
  await round(ALL);
  expect(list(PERIODS)).toEqual([]);
  write("/bin/sync", "#!/bin/sh\ncase $1 in *.new) exit 1 ;; esac\n");
  await round(["pve1"], { status: 1 });
  expect(list(PERIODS)).toEqual([]);
});

test("an unmounted /etc/pve is neither copied nor taken for a lost period, and a standalone host forgets", async () => {
  setUsers("ours");
  await round(["pve1"]);
  rmSync(`${root}/etc/pve`, { recursive: true });
  mkdirSync(`${root}/etc/pve`);
  expect(await runScript()).toBe(75);
  await expect(lostUsers()).rejects.toMatchObject({ code: "E_COMMAND_FAILED" });
  otherSideWins();
  write("/etc/pve/.members", '{\n"nodename": "pve1",\n"version": 0\n}\n');
  await runScript();
  expect(await lostUsers()).toEqual([["before", "ours"]]);
  rmSync(`${root}/etc/corosync/corosync.conf`);
  write(`${PERIODS}/set-aside/index.json`, "{}");
  await runScript();
  expect(leftovers()).toEqual([]);
});

test("a damaged copy is an error, and not a side that has deleted everything", async () => {
  setUsers("ours");
  await round(["pve1"]);
  otherSideWins();
  write(`${PERIODS}/${list(PERIODS).at(-1)}`, "");
  await expect(lostUsers()).rejects.toMatchObject({ code: "E_STATE_FILE" });
});
