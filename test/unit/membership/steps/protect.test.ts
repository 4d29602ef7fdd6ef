import { afterEach, expect, test } from "bun:test";
import { existsSync, mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { projectDir } from "../../../../lab/paths.ts";
import { run } from "../../../../src/host/run.ts";

/** Lists the file "snapshots", and logs every other command. `sleep` runs the next line of the file "rounds". */
const PROGRAMS = {
  zfs: `case $1 in
    list) [ ! -e unimported ] || { echo 'dataset does not exist' >&2; exit 1; }; cat snapshots ;;
    holds) cat holds ;;
    *) echo "zfs $*" | sed 's/lost-[0-9]\\{13\\}/lost-NOW/g' >>log
       [ ! -e full ] || case "$*" in snapshot*"$(cat full)"*) echo 'out of space' >&2; exit 1 ;; esac ;;
  esac`,
  systemctl: 'echo "systemctl $*" >>log',
  sync: "",
  sleep:
    '[ -s rounds ] || exit 1; next=$(head -n 1 rounds); sed -i 1d rounds; echo "-- $next" >>log; eval "$next"',
};

const SYNCED = "rpool/data/vm-100-disk-0@__replicate_100-0_1000__\t0\n";
const HOLD = "zfs hold tailmox rpool/data/vm-100-disk-0@tailmox-lost-NOW";
const RECORDED = join(projectDir, "test/recordings/pve9/three-members/files/etc/pve");

let root = "";
afterEach(() => rmSync(root, { recursive: true, force: true }));

/** Runs the script on pve1 of three nodes, with the .members and .vmlist of the real pmxcfs: pve3 has VM 100. */
async function protect(verb: string, files: Readonly<Record<string, string | undefined>> = {}) {
  root = mkdtempSync(join(tmpdir(), "protect-"));
  const all: Record<string, string | undefined> = {
    "etc/corosync/corosync.conf": "",
    "etc/pve/.members": readFileSync(join(RECORDED, ".members"), "utf8"),
    "etc/pve/.vmlist": readFileSync(join(RECORDED, ".vmlist"), "utf8"),
    "etc/pve/storage.cfg": "rbd: ceph\n\tpool rbd\n\nzfspool: local-zfs\n\tpool rpool/data\n",
    "var/lib/tailmox/replicated": "pool rpool/data\n",
    ...(verb === "watch" && { "run/tailmox/held-pools": "rpool/data\n" }),
    ...Object.fromEntries(
      Object.entries(PROGRAMS).map(([name, text]) => [`bin/${name}`, `#!/bin/sh\n${text}\n`]),
    ),
    ...{ snapshots: SYNCED, log: "", ...files },
  };
  for (const [path, text] of Object.entries(all)) {
    mkdirSync(dirname(join(root, path)), { recursive: true });
    if (text !== undefined) writeFileSync(join(root, path), text, { mode: 0o755 });
  }
  const env = { TAILMOX_ROOT: root, PATH: `${root}/bin:${process.env.PATH}` };
  const result = await run(["sh", join(projectDir, "src/pve/zfs/protect.sh"), verb], { cwd: root, env });
  return { ...result, log: read("log").split("\n").filter(Boolean) };
}

const read = (path: string) => readFileSync(join(root, path), "utf8");

test("at boot it holds the replicated volumes that have no hold since their last sync, without /etc/pve", async () => {
  const { exitCode, log } = await protect("hold", {
    "etc/pve/.members": undefined,
    "var/lib/tailmox/replicated": "job 104\npool rpool/data\n",
    snapshots: `rpool/data/vm-100-disk-0@tailmox-lost-5\t1\n${SYNCED}${[
      "vm-101-disk-0@__replicate_101-0_1000__\t0",
      "vm-101-disk-0@recv-77-1\t1",
      "vm-102-disk-0@not-replicated\t0",
      "vm-103-disk-0@__replicate_tailmox_pve1_5__\t0",
      "subvol-104-disk-0@after-a-rollback\t0",
      "kept-105-20260101-000000-vm-105-disk-0@__replicate_105-0_1000__\t0",
    ]
      .map((line) => `rpool/data/${line}\n`)
      .join("")}`,
  });
  expect(exitCode).toBe(0);
  expect(
    log
      .at(-1)
      ?.match(/(?:vm|subvol)-\d+/g)
      ?.sort(),
  ).toEqual(["subvol-104", "vm-100"]);
  expect(log.at(-1)).toStartWith("zfs hold tailmox ");
});

test("a volume without space is reported, and does not leave the others unprotected", async () => {
  const snapshots = `${SYNCED}${SYNCED.replaceAll("100-", "101-")}`;
  const { exitCode, log } = await protect("hold", { snapshots, full: "vm-101" });
  expect(exitCode).toBe(1);
  expect(log).toContain(HOLD);
  expect(read("run/tailmox/hold-errors")).toBe("out of space\n");
});

test("a standalone host takes no hold", async () => {
  expect((await protect("hold", { "etc/corosync/corosync.conf": undefined })).log).toEqual([]);
});

test.each([
  ["tailmox-takeovers.json", true],
  ["tailmox-decisions.json", true],
  ["user.cfg", false],
])("without ZFS, %s starts the comparison: %p", async (name, starts) => {
  const files = { "etc/pve/storage.cfg": "", "var/lib/tailmox/replicated": "", [`etc/pve/${name}`]: "" };
  const { log } = await protect("watch", files);
  expect(log.includes("systemctl start --no-block tailmox-compare.service")).toBe(starts);
});

const LOSE_QUORUM = `sed -i 's/"quorate": 1/"quorate": 0/' etc/pve/.members`;
const REGAIN_QUORUM = `sed -i 's/"quorate": 0/"quorate": 1/' etc/pve/.members`;
const move = (from: string, to: string) => `sed -i '/"100"/s/${from}/${to}/' etc/pve/.vmlist`;
const MIGRATE =
  "mkdir -p var/log/pve/tasks/A; touch var/log/pve/tasks/A/UPID:pve1:1:2:3:qmigrate:100:root@pam:";

test.each([
  ["quorum is lost", [LOSE_QUORUM, ":", ":"], true],
  ["corosync is only restarted", [LOSE_QUORUM, REGAIN_QUORUM, ":", ":"], false],
  ["a guest is taken away from this node", [move("pve3", "pve1"), move("pve1", "pve2")], true],
  [
    "a guest migrates away from this node",
    [move("pve3", "pve1"), `${MIGRATE}; ${move("pve1", "pve2")}`],
    false,
  ],
  [
    "a guest of an offline node is recovered",
    [`sed -i '/pve3/s/"online": 1/"online": 0/' etc/pve/.members`, move("pve3", "pve2")],
    true,
  ],
  ["a guest moves between two other nodes", [move("pve3", "pve2")], false],
])("when %s", async (_, rounds, holds) => {
  const { log } = await protect("watch", { rounds: `${rounds.join("\n")}\n` });
  const expected = ["systemctl stop tailmox-compare.service", expect.stringContaining("zfs snapshot"), HOLD];
  if (holds)
    expect(log.slice(-4)).toEqual([...expected, "systemctl start --no-block tailmox-compare.service"]);
  else expect(log.join()).not.toContain("zfs");
});

test.each([
  ["pve1", true],
  ["pve3", false],
])("after a restart, a guest that the previous watcher saw on %s is held: %p", async (node, holds) => {
  const { log } = await protect("watch", { "run/tailmox/guest-view": `self pve1\nguest 100 ${node}\n` });
  expect(log.includes(HOLD)).toBe(holds);
  expect(read("run/tailmox/guest-view")).toContain("guest 100 pve3\n");
});

test("note records the view for a watcher that does not", async () => {
  expect(await protect("note")).toMatchObject({ exitCode: 0, log: [] });
  expect(read("run/tailmox/guest-view")).toContain("guest 100 pve3\n");
});

test("a pool that is imported late gets its holds then, and new storages and jobs are noted for the next boot", async () => {
  const { log } = await protect("watch", {
    "run/tailmox/held-pools": "",
    "etc/pve/replication.cfg": "local: 100-0\n\ttarget pve1\n",
    "var/lib/tailmox/replicated": undefined,
    unimported: "",
    rounds: `rm unimported\n${":\n".repeat(4)}`,
  });
  expect(log.indexOf(HOLD)).toBeGreaterThan(log.indexOf("-- rm unimported"));
  expect(read("var/lib/tailmox/replicated")).toBe("job 100\npool rpool/data\n");
});

const HELD = {
  snapshots: `${SYNCED}rpool/data/vm-100-disk-0@recv-7-1\t1\nrpool/data/vm-101-disk-0@daily\t1\n`,
  holds: "rpool/data/vm-100-disk-0@recv-7-1\ttailmox\ttoday\nrpool/data/vm-101-disk-0@daily\tbackup\ttoday\n",
  "etc/systemd/system/tailmox-protect.service": "",
};
const hasUnit = () => existsSync(join(root, "etc/systemd/system/tailmox-protect.service"));

test("removal refuses on a cluster node that has holds, and keeps the protection running", async () => {
  const { exitCode, stderr, log } = await protect("remove", HELD);
  expect([exitCode, hasUnit(), log.at(-1)]).toEqual([1, true, "systemctl start tailmox-protect.service"]);
  expect(stderr).toEndWith(": rpool/data/vm-100-disk-0@recv-7-1\n");
});

test("removal releases the holds of a standalone host, and only those of tailmox", async () => {
  const { exitCode, log } = await protect("remove", { ...HELD, "etc/corosync/corosync.conf": undefined });
  expect([exitCode, hasUnit()]).toEqual([0, false]);
  expect(log.filter((line) => line.startsWith("zfs"))).toEqual([
    "zfs destroy -d rpool/data/vm-100-disk-0@recv-7-1",
    "zfs release tailmox rpool/data/vm-100-disk-0@recv-7-1",
  ]);
});

test("removal refuses while changes to /etc/pve have yet to be put back", async () => {
  const { exitCode, log } = await protect("remove", { "run/tailmox/lost-period": "" });
  expect([exitCode, log]).toEqual([1, []]);
});

test("lost changes to /etc/pve start the comparison, also on a node without ZFS", async () => {
  const { log } = await protect("watch", {
    "var/lib/tailmox/replicated": undefined,
    "etc/pve/storage.cfg": "",
    rounds: "touch run/tailmox/lost-period\n",
  });
  expect(log.slice(1)).toEqual(["systemctl start --no-block tailmox-compare.service"]);
});
