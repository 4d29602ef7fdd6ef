import { Database } from "bun:sqlite";
import { describe, expect, test } from "bun:test";
import { mkdirSync, mkdtempSync, rmSync, utimesSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import SCRIPT from "../../../src/holds/await-change.pl" with { type: "text" };
import { run } from "../../../src/host/run.ts";

const VERSION =
  '{\n"starttime": 5,\n"vmlist": 5,\n"ha/manager_status": 5,\n"user.cfg": 5,\n"kvstore": {\n"tasklist": 5}\n}\n';
const FILES = {
  "etc/pve/.version": VERSION,
  "etc/pve/firewall/100.fw": "old",
  "etc/pve/ha/manager_status": "",
  "etc/pve/nodes/pve1/lxc/100.conf": "",
  "etc/pve/priv/lock/old": "",
};

/** Counts the rounds on standard error, and makes the change in round 5. */
const SLEEP =
  'BEGIN { *CORE::GLOBAL::sleep = sub { print STDERR "."; system $ENV{CHANGE} if ++$ENV{ROUND} == 5 } }';

/** Calls the script as protect.sh does, and returns the rounds in which a call has returned. */
async function returnsIn(change: string): Promise<string> {
  const root = mkdtempSync(join(tmpdir(), "await-change-"));
  const cwd = join(root, "etc/pve");
  try {
    for (const [path, text] of Object.entries(FILES)) {
      mkdirSync(dirname(join(root, path)), { recursive: true });
      writeFileSync(join(root, path), text);
      utimesSync(join(root, path), 1, 1);
    }
    const returns: number[] = [];
    for (let round = 0, seen = ""; round < 10; returns.push(round)) {
      const argv = ["perl", "-e", SLEEP + SCRIPT, `${10 - round}`, seen, `${cwd}/.version`, cwd] as const;
      const { stdout, stderr } = await run(argv, {
        cwd,
        env: { CHANGE: change, ROUND: `${round}`, LC_ALL: "C" },
      });
      expect(stderr).toMatch(/^\.+$/);
      round += stderr.length;
      seen = stdout;
    }
    return returns.join(" ");
  } finally {
    rmSync(root, { recursive: true });
  }
}

test.each([
  "sed -i /vmlist/s/5/6/ .version",
  "sed -i /user.cfg/s/5/6/ .version",
  "sed -i /starttime/s/5/6/ .version",
  "rm .version",
  "printf new >firewall/100.fw",
  "mv firewall/100.fw firewall/101.fw",
  "rm firewall/100.fw",
  "mkdir sdn; : >sdn/.running-config",
  ": >nodes/pve1/lxc/100.conf.bak",
  ": >priv/tailmox-period-pve2_1",
])("it returns in the same round and in the next after: %s", async (change) => {
  expect(await returnsIn(change)).toBe("1 2 5 6 10");
});

test.each([
  "sed -i /tasklist/s/5/6/ .version",
  "sed -i /manager_status/s/5/6/ .version; echo new >ha/manager_status",
  ": >nodes/pve1/lrm_status",
  ": >user.cfg.tmp.123",
  "rm priv/lock/old",
])("it waits for the last round after: %s", async (change) => {
  expect(await returnsIn(change)).toBe("1 2 10");
});

describe("with the number of files and the database's log", () => {
  const WRITE = "update tree set version = version + 1 where name =";

  /** Plays 20 rounds in which HA writes, with a change in the 10th. Returns the rounds in which a file was looked at. */
  async function looksIn(change: (db: Database, pve: string) => unknown): Promise<number[]> {
    const root = mkdtempSync(join(tmpdir(), "await-change-"));
    const pve = join(root, "etc/pve");
    for (const path of [pve, `${root}/var/lib/pve-cluster`]) mkdirSync(path, { recursive: true });
    for (const name of ["100.fw", "101.fw"]) writeFileSync(join(pve, name), "");
    const db = new Database(`${root}/var/lib/pve-cluster/config.db`);
    db.run(`pragma journal_mode = wal; pragma synchronous = off;
      create table tree (inode integer primary key, parent, version, writer, mtime, type, name, data);
      insert into tree values (5, 0, 5, 1, 1, 8, '100.fw', zeroblob(9000)), (6, 0, 6, 1, 1, 8, 'lrm_status', '')`);
    const mocks = `BEGIN {
      $| = 1; $INC{"Filesys/Df.pm"} = 1;
      *Filesys::Df::df = sub { +{ fused => scalar(() = glob "$_[0]/*") } };
      *CORE::GLOBAL::sleep = sub { print "."; <STDIN>; $::round++ };
    }`;
    const script = SCRIPT.replace("last if $digest", "1 if $digest").replace(
      "sub state_of {",
      '$& print STDERR "$::round " if $_[0] =~ /100.fw/;',
    );
    const perl = Bun.spawn(["perl", "-e", mocks + script, "20", "", pve], { stdin: "pipe", stderr: "pipe" });
    try {
      const output = perl.stdout.getReader();
      for (let round = 1; round <= 20; round++) {
        await output.read();
        db.run(`${WRITE} 'lrm_status'`);
        if (round === 10) change(db, pve);
        await perl.stdin.write("\n");
        await perl.stdin.flush();
      }
      return [...new Set((await new Response(perl.stderr).text()).trim().split(" "))].map(Number);
    } finally {
      perl.kill();
      db.close();
      rmSync(root, { recursive: true });
    }
  }

  test("it looks at the files only after a write, a deletion or a new log", async () => {
    expect(await looksIn(() => undefined)).toEqual([1, 2]);
    expect(await looksIn((db) => db.run(`${WRITE} '100.fw'`))).toEqual([1, 2, 10, 11]);
    expect(await looksIn((_, pve) => rmSync(join(pve, "101.fw")))).toEqual([1, 2, 10]);
    const restart = `pragma wal_checkpoint(restart); ${WRITE} 'lrm_status'`;
    expect(await looksIn((db) => db.run(restart))).toEqual([1, 2, 10, 11]);
  });

  test("it looks in every round once the log has been deleted", async () => {
    expect(await looksIn((db) => rmSync(`${db.filename}-wal`))).toHaveLength(13);
  });
});
