import { afterEach, describe, expect, test } from "bun:test";
import { existsSync, readdirSync, readFileSync, statSync } from "node:fs";
import { join } from "node:path";
import { HOLD, protect, RECORDED, read, removeRoot, root, SYNCED } from "./protect-script.ts";

afterEach(removeRoot);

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
const UNTIL_IDLE = ":\n".repeat(18);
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
  for (const before of ["", UNTIL_IDLE]) {
    removeRoot();
    const { log } = await protect("watch", { rounds: `${before}${rounds.join("\n")}\n` });
    const expected = [
      "systemctl stop tailmox-compare.service",
      expect.stringContaining("zfs snapshot"),
      HOLD,
    ];
    if (holds)
      expect(log.slice(-4)).toEqual([...expected, "systemctl start --no-block tailmox-compare.service"]);
    else expect(log.join()).not.toContain("zfs");
  }
});

describe("an idle watcher", () => {
  const LOGGED = { "bin/timeout": '#!/bin/sh\nshift; echo "$1" >>log; exec "$@"\n' };
  const NOT_IMPORTED = { "run/tailmox/held-pools": "", unimported: "", "proc/spl/kstat/zfs/arcstats": "" };
  const afterIdle = async (first: string, rounds: string, files = {}) => {
    const all = `${first}\n${UNTIL_IDLE}: idle\n${rounds}\n`;
    const { log } = await protect("watch", { ...LOGGED, ...files, rounds: all });
    return log.slice(log.indexOf("-- : idle")).filter((line) => !line.startsWith("--"));
  };

  test.each([
    ["in a complete cluster", ":", {}],
    ["while a node is off", `sed -i '/pve3/s/"online": 1/"online": 0/' etc/pve/.members`, {}],
    ["without quorum", LOSE_QUORUM, {}],
    ["with a pool that only other nodes have", ":", NOT_IMPORTED],
  ])("starts no program %s", async (_, first, files) => {
    expect(await afterIdle(first, ":\n".repeat(8), files)).toEqual([]);
  });

  test("holds the volumes of a pool as soon as it is imported", async () => {
    const imported = "rm unimported; mkdir proc/spl/kstat/zfs/rpool; : >proc/spl/kstat/zfs/rpool/state";
    expect(await afterIdle(":", imported, NOT_IMPORTED)).toContain(HOLD);
  });

  test("tries a failed hold again within five rounds", async () => {
    const files = { "run/tailmox/held-pools": "", full: "vm-100", "proc/spl/kstat/zfs/rpool/state": "" };
    expect(await afterIdle(":", "rm full\n:\n:\n:\n:", files)).toContain(HOLD);
  });

  test("starts the comparison for lost changes to /etc/pve", async () => {
    expect((await afterIdle(":", "touch run/tailmox/lost-period")).join()).toContain("systemctl start");
  });

  test("counts the wait that ran into a hanging /etc/pve as the first of three failed reads", async () => {
    const log = await afterIdle(":", "rm etc/pve/.[mv]*; kill -ALRM $PPID\n:\n:");
    expect(log.filter((line) => line === "grep" || line === HOLD)).toEqual(["grep", "grep", HOLD]);
  });

  test.each([undefined, "", "die"])("polls if await-change.pl is %p", async (text) => {
    const files = { "var/lib/tailmox/await-change.pl": text };
    expect(await afterIdle(":", `${LOSE_QUORUM}\n:\n:`, files)).toContain(HOLD);
  });
});

test.each([
  ["pve1", true],
  ["pve3", false],
])("after a restart, a guest that the previous watcher saw on %s is held: %p", async (node, holds) => {
  const { log } = await protect("watch", { "run/tailmox/guest-view": `self pve1\nguest 100 ${node}\n` });
  expect(log.includes(HOLD)).toBe(holds);
  expect(read("run/tailmox/guest-view")).toContain("guest 100 pve3 qemu 2\n");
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
  expect(read("var/lib/tailmox/replicated")).toBe("job 100\npool rpool/data\nstorage local-zfs\n");
});

test.each([
  ["never has a ZFS storage", "", ":", []],
  ["gets one", "", String.raw`printf 'zfspool: a\n\tpool rpool/data\n' >etc/pve/storage.cfg`, ["started"]],
  ["has had one", "pool rpool/data\n", move("pve3", "pve2"), ["started"]],
])("give-way.pl runs only where it is needed, on a node that %s", async (_, known, change, expected) => {
  // The mock ends its loop by deleting itself, and the last round leaves it time to start.
  const script =
    'open my $log, ">>", "log"; print $log "started\\n"; close $log; select undef, undef, undef, 1; unlink $0';
  const { log } = await protect("watch", {
    "etc/pve/storage.cfg": "",
    "var/lib/tailmox/replicated": known,
    "var/lib/tailmox/give-way.pl": script,
    rounds: `${change}\n:\n/bin/sleep 0.5\n`,
  });
  expect(log.filter((line) => line.startsWith("started"))).toEqual(expected);
});

describe("what it notes about its own guests", () => {
  const CONF = "etc/pve/nodes/pve1/qemu-server/101.conf";
  const FILES = {
    [CONF]: "name: web\n",
    "etc/corosync/corosync.conf": readFileSync(join(RECORDED, "corosync.conf"), "utf8"),
  };
  const [CUT_OFF, LATER] = [`${LOSE_QUORUM}\n:\n:\n`, ":\n".repeat(15)];
  const votes = (expected: number, total: number) =>
    `Expected votes:   ${expected}\nTotal votes:      ${total}\n`;

  test.each([
    ["without quorum", { rounds: CUT_OFF }, true],
    ["with a forced quorum", { votes: votes(1, 1) }, true],
    ["with a majority", { votes: votes(3, 2) }, false],
    ["with a majority that expects fewer votes", { votes: votes(2, 2) }, false],
    ["with a quorum that was lost but never forced", { votes: votes(3, 1) }, false],
    ["with unknown votes", {}, false],
    ["after a restart of corosync", { rounds: `${LOSE_QUORUM}\n${REGAIN_QUORUM}\n` }, false],
    [
      "after a return that takes the guest away",
      { rounds: `${CUT_OFF}${REGAIN_QUORUM}\n:\nrm ${CONF}\n${LATER}` },
      true,
    ],
    ["after a return with the guest", { rounds: `${CUT_OFF}${REGAIN_QUORUM}\n${LATER}` }, false],
  ])("the configuration is there or not %s", async (_, files, isKept) => {
    await protect("watch", { ...FILES, ...files });
    expect(existsSync(join(root, "run/tailmox/owned/101.conf"))).toBe(isKept);
  });

  const OWN = "etc/pve/nodes/pve1/qemu-server/100.conf";
  const [ARRIVE, TAKE] = [move("pve3", "pve1"), `rm ${OWN}; ${move("pve1", "pve2")}`];

  test.each([
    ["was taken away", [ARRIVE, TAKE], "name: new\n"],
    ["migrated away", [ARRIVE, `${MIGRATE}; ${TAKE}`], undefined],
    ["has returned", [ARRIVE, TAKE, `echo name: x >${OWN}; ${move("pve2", "pve1")}`, LATER], undefined],
  ])("the last configuration of a replicated guest that %s", async (_, rounds, kept) => {
    await protect("watch", {
      [OWN]: "name: new\n",
      "etc/pve/nodes/pve2/qemu-server/100.conf": "name: old\n",
      "etc/pve/replication.cfg": "local: 100-0\n\ttarget pve3\n",
      rounds: `${rounds.join("\n")}\n`,
    });
    const path = "run/tailmox/owned/100.last";
    expect(existsSync(join(root, path)) ? read(path) : undefined).toBe(kept);
  });

  test("a decision is known only if the guest was still here with it", async () => {
    const path = "etc/pve/tailmox-decisions.json";
    const rounds = `rm ${CONF}; sed -i s/old/new/ ${path}; ${move("pve3", "pve2")}\n`;
    await protect("watch", { ...FILES, [path]: '{"decisions":[{"guest":"101","id":"old"}]}', rounds });
    expect(read("run/tailmox/owned/101.known")).toBe('"id":"old"\n');
  });
});

describe("the copies of the configurations", () => {
  const COPIES = "var/lib/tailmox/guests";
  const CONF = "etc/pve/nodes/pve3/qemu-server/100.conf";
  const CARD = "net0: virtio=BC:24:11:00:00:01,bridge=vmbr0\n";
  const OLD = `name: web\n${CARD}smbios1: uuid=aaaa-1\n\n[before]\nlock: create\nsmbios1: uuid=cccc-3\n`;
  const NEW = OLD.replace("aaaa-1", "bbbb-2");
  const REPLICATED = { [CONF]: OLD, "etc/pve/replication.cfg": "local: 100-0\n\ttarget pve1\n" };
  const NEXT_VERSION = `sed -i '/"100"/s/"version": /&1/' etc/pve/.vmlist`;
  const REPLACE = `cp next ${CONF}; ${NEXT_VERSION}`;
  const DELETE = `sed -i '/"100"/d' etc/pve/.vmlist; : >etc/pve/replication.cfg`;
  const watch = async (rounds: readonly string[], files: Record<string, string | undefined> = {}) => {
    const { log } = await protect("watch", { ...REPLICATED, rounds: `${rounds.join("\n")}\n`, ...files });
    const names = existsSync(join(root, COPIES)) ? readdirSync(join(root, COPIES)) : [];
    const copies = names.map((name) => [name.replace(/\.\d{13}\./, "."), read(`${COPIES}/${name}`)]);
    return { log, isHeld: log.includes(HOLD), copies: Object.fromEntries(copies) };
  };

  test("only root can read them, and only guests with a job have one", async () => {
    const { copies } = await watch([":"], {
      "etc/pve/replication.cfg": "local: 101-0\n\ttarget pve1\n",
      "etc/pve/nodes/pve3/lxc/101.conf": "hostname: db\n",
    });
    expect(copies).toEqual({ "101.conf": "hostname: db\n" });
    const modes = [COPIES, `${COPIES}/101.conf`].map((path) => statSync(join(root, path)).mode & 0o777);
    expect(modes).toEqual([0o700, 0o600]);
  });

  test("a configuration is read only for a new version, and written only for a new text", async () => {
    const { log } = await watch([":", `sed -i '/"103"/s/pve3/pve2/' etc/pve/.vmlist`, NEXT_VERSION], {
      "bin/timeout": '#!/bin/sh\nshift; [ "$1" != cat ] || echo read >>log; exec "$@"\n',
      "bin/sync": "#!/bin/sh\ncase $1 in */guests/new) echo flush >>log ;; esac\n",
    });
    expect(log.filter((line) => /^(?:read|flush)/.test(line))).toEqual(["read", "flush", "read"]);
    expect(log.at(-1)).toBe("read");
  });

  test.each([
    ["one of several guests", DELETE],
    ["the last guest", String.raw`printf '{\n"version": 8\n\n}\n' >etc/pve/.vmlist`],
  ])("deleting %s keeps the configuration and holds the volumes", async (_, deletion) => {
    const { log, copies } = await watch([deletion]);
    expect(copies).toEqual({ "100.former": OLD });
    expect(log.slice(-2)).toEqual([HOLD, "systemctl start --no-block tailmox-compare.service"]);
  });

  test.each([
    ["another UUID", OLD, NEW, true],
    ["another MAC address and no UUID", CARD, CARD.replace(":01", ":02"), true],
    ["nothing but another name", "hostname: a\n", "hostname: b\n", true],
    ["the same UUID", OLD, OLD.replace(":01", ":02").replace("web", "mail"), false],
    ["the same MAC address", `hostname: a\n${CARD}`, `hostname: b\n${CARD}`, false],
  ])("a configuration with %s may be of another guest", async (_, before, next, isHeld) => {
    const result = await watch([REPLACE], { [CONF]: before, next });
    expect(result.copies).toEqual({ "100.conf": next, ...(isHeld && { "100.former": before }) });
    expect(result.isHeld).toBe(isHeld);
  });

  test.each(["lock: destroyed\n", `lock: create\n${OLD}`])("the stub %j is not copied", async (next) => {
    const { copies, isHeld } = await watch([REPLACE, NEXT_VERSION], { next });
    expect([copies, isHeld]).toEqual([{ "100.former": OLD }, true]);
  });

  describe("on the guest's own node", () => {
    const OWN = {
      "etc/pve/.members": readFileSync(join(RECORDED, ".members"), "utf8").replace('"pve1"', '"pve3"'),
    };

    test.each([
      ["a restore locks it", REPLACE, `lock: create\n${OLD}`],
      ["a restore writes its stub", REPLACE, "memory: 128\n"],
      ["it gets another UUID", REPLACE, NEW],
      ["it is deleted", DELETE, ""],
    ])("nothing is held when %s", async (_, round, next) => {
      const { log, copies } = await watch([round], { ...OWN, next });
      expect([copies["100.earlier"], copies["100.former"]]).toEqual([OLD, undefined]);
      expect(log.join()).not.toContain("zfs");
      expect(log.at(-1)).toBe("systemctl start --no-block tailmox-compare.service");
    });

    test("the copy from before a migration, or of an earlier release, is marked as its own", async () => {
      const { copies } = await watch([":"], { ...OWN, [`${COPIES}/100.conf`]: OLD });
      expect(copies).toEqual({ "100.own": OLD });
    });

    test("nothing is held when a restore begins right after the guest's arrival", async () => {
      const files = { ...OWN, [`${COPIES}/100.conf`]: OLD, [CONF]: `lock: create\n${OLD}` };
      expect((await watch([":"], files)).isHeld).toBe(false);
    });
  });

  test("the node that a guest has left holds the replica when it is deleted", async () => {
    const { copies, isHeld } = await watch([DELETE], { [`${COPIES}/100.own`]: OLD });
    expect([copies, isHeld]).toEqual([{ "100.former": OLD }, true]);
  });

  test("a node that was off keeps the configuration that fits its replica", async () => {
    const before = `cores: 2\n${OLD}`;
    const { copies, isHeld } = await watch([":"], { [`${COPIES}/100.conf`]: before });
    expect([copies, isHeld]).toEqual([{ "100.conf": OLD, "100.earlier": before }, false]);
  });

  test("a node that was off notices that the VMID has been reused by a guest without a job", async () => {
    const files = { [`${COPIES}/100.conf`]: OLD, [CONF]: NEW, "etc/pve/replication.cfg": "" };
    const { copies, isHeld } = await watch([":"], files);
    expect([copies, isHeld]).toEqual([{ "100.conf": NEW, "100.former": OLD }, true]);
  });

  test.each([
    ["the configuration is empty", `: >${CONF}; ${NEXT_VERSION}`],
    ["the configuration cannot be read", `rm ${CONF}; ${NEXT_VERSION}`],
    [".vmlist is missing", "rm etc/pve/.vmlist"],
    [".vmlist breaks off", `sed -i '/"100"/d; /"103"/,$d' etc/pve/.vmlist`],
    ["there is no quorum", `${LOSE_QUORUM}; ${DELETE}`],
  ])("nothing counts as deleted if %s", async (_, round) => {
    const { copies, isHeld } = await watch([round, ":"]);
    expect([copies, isHeld]).toEqual([{ "100.conf": OLD }, false]);
  });

  test.each([
    ["conf", "mv", "*.former"],
    ["own", "mv", "*.earlier"],
    ["conf", "cat", "*/guests/100.conf"],
    ["conf", "sync", "*/guests/new"],
  ])("100.%s is not overwritten if %s fails", async (kind, program, path) => {
    const { copies } = await watch([":"], {
      [`${COPIES}/100.${kind}`]: OLD,
      [CONF]: program === "sync" ? `cores: 2\n${OLD}` : NEW,
      [`bin/${program}`]: `#!/bin/sh\ncase "$*" in ${path}) exit 1 ;; esac\nexec ${Bun.which(program)} "$@"\n`,
    });
    expect(copies[`100.${kind}`]).toBe(OLD);
  });

  test("a guest on LVM-thin is compared after its deletion, on a host without ZFS and after its job has ended", async () => {
    const { log, copies } = await watch([`rm etc/pve/tailmox-replication.cfg; ${DELETE}`], {
      "etc/pve/storage.cfg": "lvmthin: local-lvm\n\tthinpool data\n\tvgname pve\n",
      "etc/pve/replication.cfg": "",
      "etc/pve/tailmox-replication.cfg": "thin: 100-thin0\n\ttarget pve1\n",
      "var/lib/tailmox/replicated": "",
    });
    expect(copies).toEqual({ "100.former": OLD });
    expect(read("var/lib/tailmox/replicated")).toBe("thin\n");
    expect(log.at(-1)).toBe("systemctl start --no-block tailmox-compare.service");
  });

  test("a failed read is repeated although the version stays the same", async () => {
    const { copies } = await watch([`rm ${CONF}; ${NEXT_VERSION}`, `cp next ${CONF}`], { next: NEW });
    expect(copies).toEqual({ "100.conf": NEW, "100.former": OLD });
  });

  test("many guests are copied over several rounds", async () => {
    const ids = Array.from({ length: 70 }, (_, index) => 200 + index);
    const rows = ids.map((id) => `"${id}": { "node": "pve3", "type": "lxc", "version": ${id} }`);
    const { log, copies } = await watch([`find ${COPIES} -type f | wc -l >>log`], {
      "etc/pve/.vmlist": `{\n"version": 7,\n"ids": {\n${rows.join(",\n")}}\n\n}\n`,
      "etc/pve/replication.cfg": ids.map((id) => `local: ${id}-0\n`).join("\n"),
      ...Object.fromEntries(ids.map((id) => [`etc/pve/nodes/pve3/lxc/${id}.conf`, "hostname: a\n"])),
    });
    expect([log.at(-1), Object.keys(copies).length]).toEqual(["50", 70]);
  });

  test("a host that has left its cluster forgets them", async () => {
    const { copies } = await watch([`rm etc/corosync/corosync.conf; ${LOSE_QUORUM}`]);
    expect(copies).toEqual({});
  });

  test("removal deletes them", async () => {
    const { exitCode } = await protect("remove", { [`${COPIES}/100.conf`]: OLD });
    expect([exitCode, existsSync(join(root, COPIES))]).toEqual([0, false]);
  });
});

test("lost changes to /etc/pve start the comparison, also on a node without ZFS", async () => {
  const { log } = await protect("watch", {
    "var/lib/tailmox/replicated": undefined,
    "etc/pve/storage.cfg": "",
    rounds: "touch run/tailmox/lost-period\n",
  });
  expect(log.slice(1)).toEqual(["systemctl start --no-block tailmox-compare.service"]);
});

test("a pin that has lost its hold does not count as protection", async () => {
  const snapshots = `${SYNCED}rpool/data/vm-100-disk-0@tailmox-lost-5\t0\n`;
  expect((await protect("hold", { snapshots })).log).toContain(HOLD);
});

test("a pool that cannot be listed is reported, and does not count as held", async () => {
  const { exitCode } = await protect("hold", { snapshots: undefined });
  expect([exitCode, read("run/tailmox/held-pools")]).toEqual([1, ""]);
});

test("a hold that has failed for a guest that was taken away is tried again", async () => {
  const files = { "run/tailmox/guest-view": "self pve1\nguest 100 pve1\n", full: "vm-100" };
  expect((await protect("watch", { ...files, rounds: "rm full\n:\n:\n:\n" })).log).toContain(HOLD);
});

test("a pool stays on record when its storage is removed", async () => {
  await protect("watch", { "etc/pve/storage.cfg": "" });
  expect(read("var/lib/tailmox/replicated")).toBe("pool rpool/data\n");
});
