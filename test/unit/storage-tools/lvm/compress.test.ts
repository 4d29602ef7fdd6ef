import { expect, test } from "bun:test";
import { createHash, randomBytes } from "node:crypto";
import { Readable } from "node:stream";
import { run } from "../../../../src/host/run.ts";
import COMPRESS from "../../../../src/storage-tools/lvm/scripts/compress.pl" with { type: "text" };
import { feed, outputOf } from "../../../../src/storage-tools/pipe.ts";
import { CHUNK, FilePool } from "./file-pool.ts";

const MIB = 2 ** 20;

async function perl(pool: FilePool, code: string): Promise<string> {
  const { stdout, stderr } = await run(pool.argv(["perl", "-e", COMPRESS + code, "--"]));
  expect(stderr).toBe("");
  return stdout;
}

/** Its zstd takes 1 MiB at a time, and needs more than a period for that. */
function poolWithSlowZstd(): FilePool {
  const pool = new FilePool();
  const slowly = "while sleep 0.3; head -c 1M >piece; [ -s piece ]; do cat piece; done";
  pool.mock("zstd", `[ "$2" != -d ] || exec /usr/bin/zstd "$@"; ${slowly} | /usr/bin/zstd "$@"`);
  return pool;
}

const levelsIn = (pool: FilePool) => String(pool.read("log")).match(/(?<=--no-check ).*/g) ?? [];
const sent = async (pool: FilePool, ...args: string[]) =>
  Buffer.concat(await Array.fromAsync(outputOf(pool.end("send", ...args))));

const [ZSTD, LINK, DISK, BOTH] = ["0, 0.9", "0.9, 0", "0, 0.1", "0.4, 0.5"];
const times = (count: number, period: string) => Array.from({ length: count }, () => period);

test.each([
  ["a link whose buffers fill", [ZSTD, LINK, ZSTD, ...times(30, LINK)], 0],
  ["a slow disk", times(30, DISK), 0],
  ["a link as fast as zstd", times(30, BOTH), 0],
  ["a fast link", times(4, ZSTD), 2],
  ["a slow processor", times(30, ZSTD), 4],
  ["a link that stalls briefly", [...times(4, ZSTD), ...times(24, LINK), BOTH, LINK], 2],
  ["a link that has become slow", [...times(4, ZSTD), ...times(50, LINK)], 0],
])("the level for %s", async (_, periods, level) => {
  using pool = new FilePool();
  const code = periods.map((period) => `choose_level(${period});`).join("");
  expect(await perl(pool, `${code} print $level`)).toBe(String(level));
});

test("waiting for zstd while the output is full counts for the link", async () => {
  using pool = poolWithSlowZstd();
  await perl(
    pool,
    `pipe(my $unread, my $full); open(STDOUT, '>&', $full); syswrite(STDOUT, 'x' x 65_000);
     for (1 .. 7) { write_stream('x' x 2**20); adapt_level() } flush_stream()`,
  );
  expect(levelsIn(pool)).toEqual(["-3 --single-thread"]);
});

test("a slow zstd is replaced in the middle of a stream, and the copy is exact", async () => {
  using pool = poolWithSlowZstd();
  const data = Buffer.alloc(10 * MIB, randomBytes(5_000));
  pool.add("disk", data);
  pool.add("copy", Buffer.alloc(data.length), { tags: "tmx.copy.of=id=disk,tmx.copy.on=empty" });
  const stream = await sent(pool, "pve/disk", "id=disk", "0", "empty");
  await feed(pool.end("receive", "pve/copy", "90"), Readable.from([stream]));
  expect(levelsIn(pool).slice(0, 2)).toEqual(["-3 --single-thread", "-3 -T0"]);
  expect(pool.read("dev/pve/copy").equals(data)).toBe(true);
});

test("a sender fails if its zstd does", async () => {
  using pool = new FilePool();
  pool.add("disk", randomBytes(CHUNK));
  pool.mock("zstd", "cat >/dev/null; exit 1");
  expect(await pool.run("send", "pve/disk", "id=disk", "0", "empty")).toMatchObject({ exitCode: 1 });
});

test("the stream is that of 79839d48, because a seed disk may be read by another release", async () => {
  using pool = new FilePool();
  pool.add("disk", Buffer.alloc(3 * MIB, "data").fill(0, MIB + 4096, MIB + 3 * CHUNK));
  const stream = Bun.zstdDecompressSync(await sent(pool, "pve/disk", "id=disk", "0", "empty"));
  expect(createHash("sha256").update(stream).digest("hex")).toBe(
    "dea8394d6e6d4748abc621480a4037cf670060a1c7fff941b355097acba2d7dd",
  );
});
