/** What the scripts refuse, on streams, metadata and failures that a working pool never gives them. */

import { expect, test } from "bun:test";
import { constants } from "node:fs";
import { Readable } from "node:stream";
import { crc32 } from "node:zlib";
import { run } from "../../../../src/host/run.ts";
import { spawn } from "../../../../src/host/spawn.ts";
import { THIN_BLOCKS } from "../../../../src/storage-tools/lvm/programs.ts";
import { feed, outputOf } from "../../../../src/storage-tools/pipe.ts";
import { CHUNK, FilePool } from "./file-pool.ts";
import { contentsOf, ThinHost } from "./thin-host.ts";

const MIB = 2 ** 20;
const SIZE = 40 * CHUNK;
const NO_ROOM = 28;

type Record = readonly [kind: string, at: number, length: number];
const END: Record = ["E", 0, 0];

/** The data of each "D" consists of ones. */
function streamOf(records: readonly Record[], size = SIZE): Uint8Array {
  const heading = Buffer.from("format 1, id=disk onto empty from byte 0");
  let crc = 0;
  const parts = [["H", size, heading.length] as const, ...records].flatMap(([kind, at, length]) => {
    const head = Buffer.alloc(21, kind);
    head.writeBigUInt64BE(BigInt(at), 1);
    head.writeBigUInt64BE(BigInt(length), 9);
    const data = kind === "H" ? heading : Buffer.alloc(kind === "D" ? length : 0, 1);
    crc = crc32(Buffer.concat([head.subarray(0, 17), data]), crc);
    head.writeUInt32BE(crc, 17);
    return [head, data];
  });
  return Bun.zstdCompressSync(Buffer.concat(parts));
}

/** Block 2 of its metadata is the only leaf of "disk". */
function newPool(): FilePool {
  const pool = new FilePool();
  pool.add(
    "disk",
    Buffer.alloc(SIZE)
      .fill(1, 0, 2 * CHUNK)
      .fill(2, 4 * CHUNK, 5 * CHUNK),
  );
  pool.add("copy", Buffer.alloc(SIZE), { tags: "tmx.copy.of=id=disk,tmx.copy.on=empty" });
  return pool;
}

const receive = (pool: FilePool, records: readonly Record[], size = SIZE) =>
  run(pool.argv(THIN_BLOCKS, "receive", "pve/copy", "90"), { inputBytes: streamOf(records, size) });
const failure = (text: string, exitCode = 1) => ({ exitCode, stderr: expect.stringContaining(text) });
const edit = (pool: FilePool, path: string, from: string | RegExp, to: string) =>
  pool.write(path, String(pool.read(path)).replace(from, to));

test.each<[string, Record, number, string]>([
  ["for a volume of another size", END, SIZE + CHUNK, "extent sizes"],
  ["that writes beyond the end", ["D", SIZE - 4096, 8192], SIZE, "damaged"],
  ["with an unknown record", ["X", 0, 0], SIZE, "damaged"],
])("a stream %s is refused", async (_, record, size, text) => {
  using pool = newPool();
  expect(await receive(pool, [record, END], size)).toMatchObject(failure(text));
});

test.each([
  ["ENOSPC", NO_ROOM],
  ["EIO", 1],
])("a write that fails with %s ends the copy without a checkpoint", async (error, exitCode) => {
  using pool = newPool();
  pool.prelude = `use Errno (); BEGIN { *CORE::GLOBAL::syswrite = sub {
    if (-f $_[0] && sysseek($_[0], 0, 1) > 0) { $! = Errno::${error}(); return }
    return CORE::syswrite($_[0], $_[1], $_[2] // length $_[1], $_[3] // 0) } }`;
  const records: Record[] = [["D", 0, CHUNK], ["P", CHUNK, 0], ["D", CHUNK, CHUNK], END];
  expect(await receive(pool, records)).toMatchObject(failure("cannot write", exitCode));
  expect(String(pool.read("lv/copy"))).not.toContain("at=");
});

test("a copy is not complete if its flush fails", async () => {
  using pool = newPool();
  pool.prelude = "use IO::Handle; *IO::Handle::sync = sub { $! = 5; return };";
  expect(await receive(pool, [["D", 0, CHUNK], END])).toMatchObject(failure("cannot write"));
});

test.each<[string, string, string, Record[]]>([
  ["has become read-only by the end", "mode", "ro", []],
  ["has run out of space", "mode", "out_of_data_space", [["D", 0, CHUNK]]],
  ["has no metadata left for a discard", "use", "900/1000 1/1000", [["Z", 0, CHUNK]]],
])("a copy fails in a pool that %s", async (_, file, text, records) => {
  using pool = newPool();
  pool.write(file, text);
  expect(await receive(pool, [...records, END])).toMatchObject({ exitCode: NO_ROOM });
});

test.each(["1/1000 $n/1000", "$n/1000 1/1000"])(
  "a pool that others fill is checked again before its limit, with the use %s",
  async (use) => {
    using pool = newPool();
    const status = `n=900; [ -e seen ] || n=890; touch seen; echo "0 9 thin-pool 7 ${use} - rw"`;
    edit(pool, "bin/dmsetup", /status\*\).*/, `status*) ${status};;`);
    expect(await receive(pool, [["D", 0, 16 * CHUNK], END])).toMatchObject({ exitCode: NO_ROOM });
  },
);

test("zeros are discarded, and not only overwritten", async () => {
  using pool = newPool();
  pool.prelude = `BEGIN { *CORE::GLOBAL::ioctl = sub { print join(' ', $_[1], unpack('Q2', $_[2])) } }`;
  expect((await receive(pool, [["Z", CHUNK, 2 * CHUNK], END])).stdout).toBe(
    `${0x1277} ${CHUNK} ${2 * CHUNK}`,
  );
});

test("a receiver does not wait for a sender that has fallen silent", async () => {
  using pool = newPool();
  pool.prelude = "my $real = \\&is_readable; *is_readable = sub { $real->($_[0], $_[1] / 1000) };";
  const child = spawn(pool.argv(THIN_BLOCKS, "receive", "pve/copy", "90"), AbortSignal.timeout(20_000));
  expect(await child.ended).toMatchObject(failure("silent"));
});

test("a copy is opened exclusively, and written past the page cache from an aligned address", async () => {
  using pool = newPool();
  pool.prelude = `BEGIN { *CORE::GLOBAL::sysopen = sub (*$$;$) {
      print "$_[2] " if $_[1] =~ /copy$/; CORE::sysopen($_[0], $_[1], $_[2] & ~Fcntl::O_DIRECT(), 0600) };
    *CORE::GLOBAL::syswrite = sub {
      print((unpack('Q', pack('p', $_[1])) + $_[3]) % 4096) if -f $_[0];
      CORE::syswrite($_[0], $_[1], $_[2] // length $_[1], $_[3] // 0) } } use Fcntl ();`;
  // The space keeps the pool from removing the flag.
  const program = ["perl", "-e", THIN_BLOCKS[2].replace("O_DIRECT()", "O_DIRECT( )"), "--"] as const;
  const inputBytes = streamOf([["D", 0, CHUNK], END]);
  const { stdout } = await run(pool.argv(program, "receive", "pve/copy", "90"), { inputBytes });
  expect(stdout).toBe(`${constants.O_RDWR | constants.O_EXCL | constants.O_DIRECT} 0`);
});

test("a volume that has been made writable is not sent", async () => {
  using pool = newPool();
  edit(pool, "lv/disk", "Vri", "Vwi");
  expect(await pool.run("send", "pve/disk", "id=disk", "0", "empty")).toMatchObject(
    failure("not the expected"),
  );
});

test("checksums that end in anything but the target's size are refused", async () => {
  using pool = newPool();
  const argv = pool.argv(THIN_BLOCKS, "send", "pve/disk", "id=disk", "0", "unknown");
  expect(await run(argv, { inputBytes: Buffer.alloc(24, 1) })).toMatchObject(failure("checksums"));
});

test.each([
  ["another magic number", 1, 32, 1, "format"],
  ["a later version", 1, 40, 3, "format"],
  ["an unknown feature", 1, 360, 1, "format"],
  ["a block in the wrong place", 2, 8, 3, "is damaged"],
  ["a block that is no node", 2, 4, 3, "not a node"],
  ["keys that are out of order", 2, 40, 9, "out of order"],
])("metadata with %s is refused", async (_, block, at, word, text) => {
  using pool = newPool();
  pool.patchMetadata(block, at, word);
  expect(await pool.run("digest", "pve/disk")).toMatchObject(failure(text));
});

test.each([
  ["a thin ID that the pool lacks", "|data|1|", "|data|7|", "no volume has ID 7"],
  ["another pool", "|data|", "|other|", "different pools"],
])("a base with %s is refused", async (_, from, to, text) => {
  using pool = newPool();
  edit(pool, "lv/disk", from, to);
  expect(await pool.run("needed", "pve/copy", "pve/disk")).toMatchObject(failure(text));
});

test.each([
  [
    "a short read",
    "BEGIN { *CORE::GLOBAL::sysread = sub (*\\$$;$) { CORE::sysread($_[0], $_[1]->$*, 4096, $_[3] // 0) } }",
    "early",
  ],
  [
    "a list of ranges that cannot be stored",
    "use IO::File; *IO::File::flush = sub { !-f $_[0] };",
    "/var/tmp",
  ],
])("%s is an error", async (_, prelude, text) => {
  using pool = newPool();
  pool.prelude = prelude;
  expect(await pool.run("digest", "pve/disk")).toMatchObject(failure(text));
});

test("the same data in another place, or in a larger volume, is a difference", async () => {
  using pool = new FilePool();
  pool.add("first", Buffer.alloc(2 * CHUNK).fill(1, 0, CHUNK));
  pool.add("moved", Buffer.alloc(2 * CHUNK).fill(1, CHUNK));
  pool.add("larger", Buffer.alloc(3 * CHUNK).fill(1, 0, CHUNK));
  const digests = new Set<string>();
  for (const name of ["first", "moved", "larger"])
    digests.add((await pool.run("digest", `pve/${name}`)).stdout);
  expect(digests.size).toBe(3);
  expect((await pool.run("differ", "pve/first", "pve/moved")).stdout).toBe(`${2 * CHUNK}\n`);
});

test("a node without OpenSSL's module gets the same digest", async () => {
  using pool = newPool();
  const { stdout } = await pool.run("digest", "pve/disk");
  pool.prelude = "unshift @INC, sub { die 'missing' if $_[1] =~ /SSLeay/; return };";
  expect(await pool.run("digest", "pve/disk")).toMatchObject({ exitCode: 0, stdout });
});

/** The records of the stream from "old" to "new" in MiB, without the first and the last. */
async function recordsOf(pool: FilePool, from: number): Promise<string[]> {
  const end = pool.end("send", "pve/new", "id=new", String(from * MIB), "id=old", "pve/old");
  const stream = Bun.zstdDecompressSync(Buffer.concat(await Array.fromAsync(outputOf(end))));
  const records = [];
  for (let at = 0; at < stream.length;) {
    const [kind, start, length] = [
      stream.toString("latin1", at, at + 1),
      stream.readUIntBE(at + 3, 6),
      stream.readUIntBE(at + 11, 6),
    ];
    records.push(kind === "P" ? `P ${start / MIB}` : `${kind} ${start / MIB}-${(start + length) / MIB}`);
    at += 21 + ("HD".includes(kind) ? length : 0);
  }
  return records.slice(1, -1);
}

test("neighbouring zeros are joined up to the end, and no checkpoint passes them before they are sent", async () => {
  using pool = new FilePool();
  pool.add("old", Buffer.alloc(4 * MIB, 1));
  pool.add("new", Buffer.alloc(4 * MIB).fill(1, 2 * MIB, 3 * MIB));
  expect(await recordsOf(pool, 0)).toEqual(["P 0", "P 0", "Z 0-2", "P 3", "Z 3-4"]);
});

test("a copy that resumes in the grown part does not clear what has arrived", async () => {
  using pool = new FilePool();
  pool.add("old", Buffer.alloc(MIB, 1));
  pool.add("new", Buffer.alloc(3 * MIB, 1));
  expect(await recordsOf(pool, 2)).toEqual(["Z 2-3", "D 2-3", "P 3"]);
});

test("a chunk that was discarded is cleared again before a part of it is written", async () => {
  using host = new ThinHost("pve2", { isZeroing: false });
  const copy = host.put("copy", { ...host.blank(SIZE), tags: ["tmx.copy.of=id=disk", "tmx.copy.on=empty"] });
  const stream = streamOf([["D", 0, 4096], ["Z", 0, CHUNK], ["D", 0, 4096], END]);
  const end = { host: host.host, argv: [...THIN_BLOCKS, "receive", "pve/copy", "90"] as const };
  await host.host.change({ what: "copy", undo: "" }, (access) =>
    feed({ ...end, access }, Readable.from([stream])),
  );
  expect(contentsOf(copy).equals(Buffer.alloc(SIZE).fill(1, 0, 4096))).toBe(true);
});
