/** Perl's `$!` keeps the last error of any call, so a script must read it at the write that has failed. */

import { expect, test } from "bun:test";
import { run } from "../../../src/host/run.ts";
import { RUN_LVM, THIN_BLOCKS } from "../../../src/storage-tools/lvm/programs.ts";
import { FilePool } from "../storage-tools/lvm/file-pool.ts";
import { runScript } from "./sandbox.ts";

const FULL = "No space left on device";
/** These fill Perl's buffer of 8 KiB. A single range is lost when Perl flushes before it starts dmsetup. */
const RANGES = 512;

/** The scripts of the thin pools with this code in the place of their commands. */
function doing(pool: FilePool, code: string) {
  const script = THIN_BLOCKS[2].replace(/main\(\\&run_verb\);\n$/, () => `main(sub { ${code} });`);
  return run(pool.argv(["perl", "-e", script, "--"]));
}

test.each([1, RANGES])("a full /var/tmp is named as such, with %d ranges to store", async (count) => {
  using pool = new FilePool({ chunk: 4096, capacity: 252 });
  const chunks = Array.from({ length: 2 * count }, (_, at) => (at % 2 ? 0 : at + 1));
  pool.add("disk", Buffer.alloc(4096 * chunks.length), { chunks });
  const script = THIN_BLOCKS[2].replace("'+>:raw', undef", "'+>:raw', q(/dev/full)");
  const result = await run(pool.argv(["perl", "-e", script, "--"], "unshared", "pve/disk"));
  expect(result).toMatchObject({ exitCode: 1, stderr: `cannot write to /var/tmp: ${FULL}\n` });
  expect(String(pool.read("held"))).toBe("-\n");
});

test("output that was lost before the last flush is a failure", async () => {
  using pool = new FilePool();
  const code = `open(STDOUT, '>', q(/dev/full)) or die; print 'x' x 16 for 1 .. ${RANGES}; $! = 25`;
  expect(await doing(pool, code)).toMatchObject({
    exitCode: 1,
    stderr: `cannot write the output: ${FULL}\n`,
  });
});

/** Like a file system that fills up, it takes a part of the first write, and refuses the next. */
const SHORT_WRITE = `use Errno (); BEGIN { my $writes = 0; *CORE::GLOBAL::syswrite = sub :prototype(*$;$$) {
  return CORE::syswrite(STDOUT, $_[1]) if !ref $_[0];
  $! = $writes ? Errno::ENOSPC() : Errno::ENOTTY();
  return $writes++ ? undef : CORE::syswrite($_[0], $_[1], 2, $_[3] // 0) } }`;

test("a short write to a volume ends as a full pool", async () => {
  using pool = new FilePool();
  pool.add("copy", Buffer.alloc(4096));
  pool.prelude = SHORT_WRITE;
  const result = await doing(pool, "write_at(open_device('/dev/pve/copy', O_RDWR), 0, 'x' x 4096)");
  expect(result).toMatchObject({ exitCode: 28, stderr: expect.stringContaining(FULL) });
});

test("a short write to /etc/pve is reported with its cause, and leaves the file as it was", () => {
  const line = `a.cfg - x${Buffer.from("old").toHex()} x${Buffer.from("new text").toHex()}\n`;
  const files = { "etc/pve/a.cfg": "old" };
  const setup = { files, input: `${line.length}\n${line}`, prelude: SHORT_WRITE };
  expect(runScript("pve/files/change-pve.pl", ["/etc/pve", "0"], setup)).toMatchObject({
    ...{ status: 1, stdout: `a.cfg: ${FULL}\n`, files },
  });
});

test("LVM's messages are kept in /run, which a full root file system does not affect", async () => {
  using pool = new FilePool();
  pool.mock("lvcreate", "readlink /proc/self/fd/2 >&2; exit 5");
  expect((await run(pool.argv(RUN_LVM, "lvcreate"))).stderr).toStartWith(`${pool.dir}/run/`);
});
