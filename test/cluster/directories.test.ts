/** directory.sh and the real rsync, between two directories of this machine. The script needs root for its mounts. */

import { afterEach, beforeEach, expect, test } from "bun:test";
import { randomBytes } from "node:crypto";
import { mkdirSync, mkdtempSync, realpathSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { runOk } from "../../scripts/run-ok.ts";
import { openGate } from "../../src/host/gate.ts";
import { openHost } from "../../src/host/host.ts";
import { localTransport } from "../../src/host/local.ts";
import { noJournal } from "../../src/host/log.ts";
import { run } from "../../src/host/run.ts";
import { spawn } from "../../src/host/spawn.ts";
import { paced } from "../../src/storage-tools/pipe.ts";
import {
  copyTree,
  deleteSetAside,
  linkFiles,
  listTree,
  readRecorded,
  recordTree,
  SET_ASIDE,
  type TreeCopy,
} from "../../src/storage-tools/rsync/directories.ts";
import {
  changedSince,
  directoriesWith,
  findMoves,
  missingIn,
} from "../../src/storage-tools/rsync/listing.ts";
import { describeLab } from "../lab-only.ts";

const hostCalled = (name: string, login: readonly string[] = []) =>
  openHost(
    {
      ...localTransport(name),
      spawn: (argv, signal) => spawn(["env", ...login, ...argv], signal),
    },
    openGate(noJournal),
    noJournal,
  );
const pve1 = hostCalled("pve1");
/** Its root has a .bashrc that prints a greeting. */
const pve2 = hostCalled("pve2", ["sh", "-c", 'printf "Welcome\\nto pve2"; exec "$@"', "login"]);

const MB = 1e6;

describeLab("the directory of a guest", () => {
  let root = "";
  const home = () => ({ host: pve1, path: join(root, "my photos") });
  const mirror = () => ({ host: pve2, path: join(root, "mirror") });
  beforeEach(() => {
    root = realpathSync(mkdtempSync(join(tmpdir(), "tailmox-directories-")));
    for (const name of ["my photos", "mirror", "outside"]) mkdirSync(join(root, name));
    writeFileSync(join(root, "outside/secret"), "of the host");
  });
  afterEach(() => rmSync(root, { recursive: true }));

  /** Runs a script in the guest's directory. */
  async function sh(script: string): Promise<string> {
    const { exitCode, stdout, stderr } = await run(["bash", "-ec", `cd "$0"; ${script}`, home().path]);
    if (exitCode !== 0) throw new Error(stdout + stderr);
    return stdout;
  }

  /** Returns the bytes that the sender has sent. */
  async function copy(extent: Partial<TreeCopy> = {}): Promise<number> {
    let sent = 0;
    const pace: TreeCopy["pace"] = (stream) => paced(stream, undefined, (bytes) => (sent += bytes));
    expect(await copyTree({ from: home(), to: mirror(), pace, ...extent })).toBe(true);
    return sent;
  }

  const DESCRIBE = `find . -printf '%p %y %U:%G %m %n %l %T@\\n' | LC_ALL=C sort; find . -type f -exec md5sum {} + | LC_ALL=C sort`;
  async function expectEqual(): Promise<void> {
    expect(await sh(`cd ../mirror; ${DESCRIBE}`)).toBe(await sh(DESCRIBE));
  }

  test("arrives with its owners, modes, links, holes and names of any bytes", async () => {
    await sh(`mkdir -p 2027/01 '[a]*'; echo a >$'2027/new\\nline'; echo b >$'caf\\xe9'; echo c >'[a]*/-rf'; echo d >'#x'
      chown -R 101000:101033 2027; chmod 2750 2027; ln '#x' 2027/01/same; ln -s ../outside link; mkfifo pipe
      truncate -s 500M holes; touch -d 1969-07-20 '#x'`);
    expect(await copy()).toBeLessThan(MB);
    await expectEqual();
    expect(Number(await sh("du -sk ../mirror | cut -f1"))).toBeLessThan(1_000);
    const [there, here] = await Promise.all([listTree(mirror()), listTree(home())]);
    expect(here.entries.size).toBe(12);
    expect(missingIn(there.entries, here.entries)).toEqual([]);
  });

  test("only the directories that two listings differ in have to be sent again", async () => {
    await sh(
      `mkdir -p db old/deep same '#odd'; echo 1 >db/db; echo 1 >db/db-journal; echo 1 >old/deep/photo; echo 1 >same/photo`,
    );
    const before = await listTree(home());
    await copy();
    expect((await listTree(home())).digest).toBe(before.digest);
    await sh(`echo 2 >db/db; rm db/db-journal; mv old $'n\\xe9w'; echo 2 >'#odd/;file'`);
    const directories = directoriesWith(changedSince(before.entries, (await listTree(home())).entries));
    expect(directories).not.toContain("same");
    // This one has vanished since the listing.
    await copy({ directories: [...directories, "gone"] });
    await expectEqual();
  });

  test("a listing is complete while other files and directories come and go", async () => {
    await sh("mkdir stays; touch stays/{1..200}");
    const churn = Bun.spawn(
      ["bash", "-c", "while :; do mkdir -p t/{1..30}/{1..5}; touch t/{1..30}/f; rm -r t; done"],
      { cwd: home().path },
    );
    try {
      for (let round = 0; round < 40; round++) {
        const { entries } = await listTree(home());
        expect([...entries.keys()].filter((path) => path.startsWith("stays/"))).toHaveLength(200);
      }
      for (let round = 0; round < 10; round++) {
        await copy();
        await copy({ directories: directoriesWith([...(await listTree(home())).entries]) });
      }
    } finally {
      churn.kill();
      await churn.exited;
      await Bun.sleep(200);
    }
  });

  test("a folder that has moved is not sent again, and a file that only looks the same is", async () => {
    await sh("mkdir inbox");
    for (const name of ["a", "b", "c"]) writeFileSync(join(home().path, "inbox", name), randomBytes(3 * MB));
    await copy();
    await sh(
      "mkdir 2027; mv inbox 2027/trip; cd 2027/trip; cp -p c ref; echo other | dd of=c conv=notrunc; touch -r ref c; rm ref",
    );
    const moves = findMoves((await listTree(mirror())).entries, (await listTree(home())).entries);
    expect(moves).toHaveLength(3);
    await linkFiles(mirror(), moves);
    expect((await copy({ verified: moves.map(([, path]) => path) })) + (await copy())).toBeLessThan(0.1 * MB);
    await expectEqual();
  });

  test("the files that a basis has do not cross the link", async () => {
    writeFileSync(join(home().path, "film"), randomBytes(5 * MB));
    await sh("cp -a . ../clone");
    expect(await copy({ basis: join(root, "clone") })).toBeLessThan(0.1 * MB);
    await expectEqual();
  });

  test("a copy that was stopped resumes, and leaves nothing behind", async () => {
    writeFileSync(join(home().path, "film"), randomBytes(20 * MB));
    let sent = 0;
    async function* cut(stream: AsyncIterable<Uint8Array>) {
      for await (const chunk of stream) {
        yield chunk;
        sent += chunk.length;
        if (sent > 12 * MB) return;
      }
    }
    await expect(copyTree({ from: home(), to: mirror(), pace: cut })).rejects.toMatchObject({
      code: "E_COPY_FAILED",
    });
    expect(await copy()).toBeLessThan(10 * MB);
    await expectEqual();
  });

  test("what a failback replaces or deletes is set aside, and other directories stay", async () => {
    await sh(`mkdir db other; echo away >db/db; cp -a . ../mirror; cd ../mirror
      echo home >db/db; echo stale >db/db-wal; mkdir db/sub; echo deep >db/sub/file; echo unsent >other/photo`);
    await copy({ directories: ["", "db"], setAside: "1" });
    await copy({ directories: ["", "db"], setAside: "2" });
    const contents = "cd ../mirror; grep -r . | LC_ALL=C sort";
    const aside = ["db/db-wal:stale", "db/db:home", "db/sub/file:deep"].map(
      (line) => `${SET_ASIDE}/1/${line}\n`,
    );
    expect(await sh(contents)).toBe(`${aside.join("")}db/db:away\nother/photo:unsent\n`);
    await deleteSetAside(mirror(), "1", ["db/db", "db/sub/file"]);
    expect(await sh(`cd ../mirror/${SET_ASIDE}; find . | sort`)).toBe(".\n./1\n./1/db\n./1/db/db-wal\n");
    await deleteSetAside(mirror(), "1", ["db/db-wal"]);
    expect(await sh("ls -A ../mirror")).toBe("db\nother\n");
  });

  test("the entries that a failback keeps stay, whatever their names are", async () => {
    await sh(`mkdir db; echo away >db/db; cd ../mirror; mkdir -p 'db/[a]*' db/a
      touch 'db/[a]*/file' db/a/file 'db/b\\c' $'db/d\\ne '`);
    await copy({ directories: ["db"], setAside: "1", kept: ["db/[a]*", "db/b\\c", "db/d\ne "] });
    expect(await sh("cd ../mirror; find . -type f -print0 | LC_ALL=C sort -z | tr '\\0' '|'")).toBe(
      `./${SET_ASIDE}/1/db/a/file|./db/[a]*/file|./db/b\\c|./db/d\ne |./db/db|`,
    );
  });

  test("no link leads a program out of the directory", async () => {
    await sh(`ln -s ../outside to-read; mkdir to-write; echo guest >to-write/secret; echo 1 >file
      cd ../mirror; ln -s ../outside to-write; ln -s ../outside ${SET_ASIDE}; echo old >file`);
    const ignore = () => undefined;
    await copy({ directories: ["to-read"] }).catch(ignore);
    await copy({ verified: ["to-read/secret", "to-write/secret"] }).catch(ignore);
    await sh("cd ../mirror; rm -rf to-write; ln -s ../outside to-write");
    await linkFiles(mirror(), [
      ["to-write/secret", "stolen"],
      ["file", "to-write/planted"],
    ]);
    await deleteSetAside(mirror(), ".", ["secret"]).catch(ignore);
    await copy({ directories: [""], setAside: "1" }).catch(ignore);
    expect(await sh("cd ../outside; grep -r .; find . | sort")).toBe("secret:of the host\n.\n./secret\n");
    expect(await sh("cd ../mirror; grep -rl 'of the host' || true")).toBe("");
    const refused = { code: "E_DIRECTORY", likely: expect.stringContaining("symbolic link") };
    await expect(listTree({ host: pve1, path: `${home().path}/to-read` })).rejects.toMatchObject(refused);
    await expect(listTree({ host: pve1, path: `${home().path}/none` })).rejects.toMatchObject({
      code: "E_DIRECTORY",
    });
  });

  test.each([
    ["full", "size=1M", "No space left on device"],
    ["read-only", "ro", "Read-only file system"],
    ["out of inodes", "nr_inodes=3", "No space left on device"],
  ])("a receiver that is %s fails the copy, which names the cause", async (_, option, cause) => {
    await sh("head -c 3000000 /dev/urandom >film; touch {1..5}");
    await runOk(["mount", "-t", "tmpfs", "-o", option, "disk", mirror().path]);
    try {
      await expect(copy()).rejects.toMatchObject({
        code: "E_COPY_FAILED",
        likely: expect.stringContaining(cause),
      });
    } finally {
      await runOk(["umount", mirror().path]);
    }
  });

  test("a listing names its file system, and leaves out those below it", async () => {
    const disk = join(home().path, "second disk");
    mkdirSync(disk);
    await runOk(["mount", "-t", "tmpfs", "disk", disk]);
    try {
      writeFileSync(join(disk, "film"), "");
      const outer = await listTree(home());
      expect([outer.below, [...outer.entries.keys()]]).toEqual([[disk], ["", "second disk"]]);
      expect((await listTree({ host: pve1, path: disk })).mount).toBe(disk);
      await recordTree(home(), join(root, "listing.gz"));
      expect(await readRecorded({ host: pve1, path: join(root, "listing.gz") })).toEqual(outer);
    } finally {
      await runOk(["umount", disk]);
    }
  });
});
