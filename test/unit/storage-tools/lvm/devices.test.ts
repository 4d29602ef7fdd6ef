/* The real scripts that find a volume's device, its users and its pool's counters. */

import { expect, test } from "bun:test";
import { renameSync, symlinkSync } from "node:fs";
import { run, waitFor } from "../../../../src/host/run.ts";
import { END_USERS, READ_COUNT } from "../../../../src/storage-tools/lvm/programs.ts";
import { CHUNK, FilePool } from "./file-pool.ts";

/** The volumes "one" and "other" are dm-1 and dm-2, and udev's link for "one" leads to `node`. */
function linkedTo(node: string): FilePool {
  const pool = new FilePool();
  for (const [at, name] of ["one", "other"].entries()) {
    pool.add(name, Buffer.alloc(CHUNK, name));
    renameSync(`${pool.dir}/dev/pve/${name}`, `${pool.dir}/dev/dm-${at + 1}`);
  }
  symlinkSync(`../${node}`, `${pool.dir}/dev/pve/one`);
  return pool;
}

test.each(["dm-2", "dm-9"])("a volume is read although its link leads to %s", async (node) => {
  using right = linkedTo("dm-1");
  using stale = linkedTo(node);
  const [expected, found] = [await right.run("digest", "pve/one"), await stale.run("digest", "pve/one")];
  expect([found.exitCode, found.stdout]).toEqual([0, expected.stdout]);
});

test("a device whose number goes to another volume while it is being opened is not used", async () => {
  using pool = linkedTo("dm-2");
  pool.mock("lvs", 'echo >>calls; echo "  pve/one|data|1|$(($(wc -l <calls) % 2 + 1))|65536|a||Vri-aotz-k|"');
  pool.write("calls", "\n");
  expect(await pool.run("digest", "pve/one")).toMatchObject({ exitCode: 1, stdout: "" });
});

test.each([
  ["volume", "pve/one", "dev/dm-1"],
  ["lock", "run/x", "run/x"],
])("only the users of a %s are ended", async (kind, name, path) => {
  using pool = linkedTo("dm-2");
  pool.write("minor", "1");
  const holding = (file: string) =>
    Bun.spawn(["sh", "-c", 'exec 3<"$1"; echo; exec sleep 60', "sh", `${pool.dir}/${file}`]);
  const [user, guest] = [holding(path), holding("dev/dm-2")];
  try {
    for (const { stdout } of [user, guest]) await stdout.getReader().read();
    const { stdout } = await run(pool.argv(END_USERS, kind, kind === "lock" ? `${pool.dir}/${name}` : name));
    expect(stdout).toBe("1\n");
    await waitFor(10_000, 10, async () => user.signalCode !== null);
    expect([user.signalCode, guest.signalCode]).toEqual(["SIGTERM", null]);
  } finally {
    for (const one of [user, guest]) one.kill();
  }
});

test("the count is the highest thin ID of this pool if it has taken fewer snapshots, and fails without a superblock", async () => {
  using pool = linkedTo("dm-1");
  pool.mock("lvs", "printf '  |\\n  data|12\\n  data|9\\n  data2|99\\n'");
  expect((await run(pool.argv(READ_COUNT, "pve/data"))).stdout).toBe("12\n");
  pool.snapshotTime = 77;
  pool.add("third", Buffer.alloc(CHUNK));
  expect((await run(pool.argv(READ_COUNT, "pve/data"))).stdout).toBe("77\n");
  pool.write("dev/mapper/pve-data_tmeta", Buffer.alloc(4096));
  expect((await run(pool.argv(READ_COUNT, "pve/data"))).exitCode).toBe(1);
});

test("changes are found without activating a volume", async () => {
  using pool = new FilePool();
  for (const name of ["base", "same"]) pool.add(name, Buffer.alloc(2 * CHUNK, 1));
  pool.add("changed", Buffer.concat([Buffer.alloc(CHUNK, 1), Buffer.alloc(CHUNK, 2)]));
  pool.mock("lvs", "sed 's/||/|disk|/' lv/*");
  renameSync(`${pool.dir}/dev/pve`, `${pool.dir}/dev/gone`);
  const ask = async (verb: string, name: string) => (await pool.run(verb, `pve/${name}`, "pve/base")).stdout;
  const answers = [
    await ask("written", "same"),
    await ask("written", "changed"),
    await ask("unshared", "changed"),
  ];
  expect(answers).toEqual(["no\n", "yes\n", `${CHUNK}\n`]);
  expect(String(pool.read("log"))).not.toContain("lvchange");
});
