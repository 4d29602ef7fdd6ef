import { expect, test } from "bun:test";
import { randomBytes, randomFillSync } from "node:crypto";
import { rmSync } from "node:fs";
import { Readable } from "node:stream";
import { feed, outputOf } from "../../../../src/storage-tools/pipe.ts";
import { CHUNK, FilePool } from "./file-pool.ts";

const MIB = 2 ** 20;
const OLD = randomBytes(4 * MIB).fill(0, MIB, MIB + 5 * CHUNK);
/** It has three new blocks, of which one is in a hole, and a range of zeros that is not aligned to chunks. */
const NEW = Buffer.from(OLD).fill(0, 2 * MIB + 4096, 2 * MIB + 3 * CHUNK + 8192);
for (const at of [0, MIB + CHUNK + 4096, 4 * MIB - 4096]) randomFillSync(NEW, at, 4096);

function poolWithCopy(on: string, contents = on === "empty" ? Buffer.alloc(OLD.length) : OLD): FilePool {
  const pool = new FilePool();
  pool.add("old", OLD);
  pool.add("new", NEW);
  pool.add("copy", contents, { tags: `tmx.copy.of=id=new,tmx.copy.on=${on}` });
  return pool;
}

async function send(pool: FilePool, on: string, from = "0"): Promise<Buffer> {
  const sums = on === "unknown" ? outputOf(pool.end("sums", "pve/copy", from)) : undefined;
  const base = on.startsWith("id=") ? ["pve/old"] : [];
  return Buffer.concat(
    await Array.fromAsync(outputOf(pool.end("send", "pve/new", "id=new", from, on, ...base), sums)),
  );
}

function receive(pool: FilePool, stream: Uint8Array, name = "pve/copy"): Promise<void> {
  return feed(pool.end("receive", name, "90"), Readable.from([stream]));
}

const because = (text: string) => ({ likely: expect.stringContaining(text) });

test.each([
  ["empty", 4 * MIB - 8 * CHUNK],
  ["id=old", 3 * 4096],
  ["unknown", 3 * CHUNK],
])("a copy that builds on %s is exact, and gets only what it lacks", async (on, bytes) => {
  using pool = poolWithCopy(on);
  const stream = await send(pool, on);
  await receive(pool, stream);
  expect(pool.read("dev/pve/copy").equals(NEW)).toBe(true);
  expect(stream.length).toBeLessThan(bytes * 1.05);
  expect(String(pool.read("held"))).toBe("-\n");
});

test.each(["empty", "unknown"])(
  "a stream onto %s that breaks off fails, and resumes from its checkpoint",
  async (on) => {
    using pool = poolWithCopy(on, on === "unknown" ? randomBytes(NEW.length) : undefined);
    await expect(receive(pool, (await send(pool, on)).subarray(0, 3 * MIB))).rejects.toMatchObject(
      because("ended early"),
    );
    const rest = await send(pool, on, /at=(\d+)/.exec(String(pool.read("lv/copy")))?.[1]);
    await receive(pool, rest);
    expect(rest.length).toBeLessThan(2 * MIB);
    expect(pool.read("dev/pve/copy").equals(NEW)).toBe(true);
  },
);

test("a disk that was shrunk and has grown gets the source's hidden data, and loses the target's", async () => {
  using pool = poolWithCopy("id=old", randomFillSync(Buffer.from(OLD), MIB));
  pool.add("old", OLD, { size: MIB });
  await receive(pool, await send(pool, "id=old"));
  expect(pool.read("dev/pve/copy").equals(NEW)).toBe(true);
});

test("nothing is written from a damaged record, onto another base, or into a volume that is not a copy", async () => {
  using pool = poolWithCopy("id=old");
  const stream = await send(pool, "id=old");
  const damaged = Bun.zstdCompressSync(Bun.zstdDecompressSync(stream).fill(1, 500, 520));
  await expect(receive(pool, damaged)).rejects.toMatchObject(because("damaged"));
  await expect(receive(pool, await send(pool, "empty"))).rejects.toMatchObject(because("not meant for"));
  await expect(receive(pool, stream, "pve/old")).rejects.toMatchObject(because("not an unfinished copy"));
  await expect(send(pool, "id=other")).rejects.toMatchObject(because("pve/old is not the expected"));
  for (const name of ["copy", "old"]) expect(pool.read(`dev/pve/${name}`).equals(OLD)).toBe(true);
});

test("checksums that break off do not pass for an empty target", async () => {
  using pool = poolWithCopy("unknown");
  expect(await pool.run("send", "pve/new", "id=new", "0", "unknown")).toMatchObject({ exitCode: 1 });
  pool.write("lv/copy", "");
  await expect(send(pool, "unknown")).rejects.toMatchObject(because("pve/copy is not a thin volume"));
});

test.each(["1/1000 900/1000", "900/1000 1/1000"])("a pool whose use is %s takes no more", async (use) => {
  using pool = poolWithCopy("id=old");
  pool.write("use", use);
  await expect(receive(pool, await send(pool, "id=old"))).rejects.toMatchObject({ code: "E_COPY_ROOM" });
  expect(pool.read("dev/pve/copy").equals(OLD)).toBe(true);
});

test("digests and differences follow the contents, whatever is mapped", async () => {
  using pool = poolWithCopy("id=old", randomBytes(OLD.length));
  pool.write("dev/pve/copy", OLD);
  const ask = async (...args: string[]) => (await pool.run(...args)).stdout;
  const digest = await ask("digest", "pve/old");
  expect(await ask("digest", "pve/copy")).toBe(digest);
  expect(await ask("digest", "pve/new")).not.toBe(digest);
  expect(await ask("differ", "pve/old", "pve/copy")).toBe("0\n");
  expect(await ask("differ", "pve/old", "pve/new")).toBe(`${3 * CHUNK + 4 * 4096}\n`);
});

test("a copy needs no room for chunks that were rewritten with the same contents, or emptied", async () => {
  using pool = poolWithCopy("unknown", Buffer.concat([OLD.subarray(0, 3 * MIB), randomBytes(MIB)]));
  const needed = async (name: string) => (await pool.run("needed", `pve/${name}`, "pve/old")).stdout;
  const unmatched = async (name: string) => {
    const sums = outputOf(pool.end("sums", "pve/copy", "0"));
    return Buffer.concat(
      await Array.fromAsync(outputOf(pool.end("unmatched", `pve/${name}`), sums)),
    ).toString();
  };
  // The range of zeros begins and ends within a chunk.
  expect([await needed("old"), await needed("new")]).toEqual(["0\n", `${5 * CHUNK}\n`]);
  expect([await unmatched("old"), await unmatched("new")]).toEqual([`${MIB}\n`, `${MIB + 4 * CHUNK}\n`]);
  expect(await pool.run("unmatched", "pve/new")).toMatchObject({ exitCode: 1, stdout: "" });
});

test("trees of different shapes and heights differ in exactly the chunks that they do not share", async () => {
  using pool = new FilePool();
  const shapes = [
    () => 0,
    () => 1,
    (at: number) => at % 3,
    (at: number) => Number(at >= 64),
    (at: number) => Number(at !== 37),
  ];
  const volumes = shapes.map((shape) => Array.from({ length: 80 }, (_, at) => shape(at)));
  for (const [id, chunks] of volumes.entries()) {
    pool.add(`v${id}`, Buffer.concat(chunks.map((byte) => Buffer.alloc(CHUNK, byte))));
    for (const [base, others] of volumes.slice(0, id).entries()) {
      const bytes = CHUNK * chunks.filter((byte, at) => byte !== others[at]).length;
      expect((await pool.run("unshared", `pve/v${id}`, `pve/v${base}`)).stdout).toBe(`${bytes}\n`);
    }
  }
});

test("damaged metadata is an error, and the reservation still ends", async () => {
  using pool = poolWithCopy("empty");
  pool.write("dev/mapper/pve-data_tmeta", pool.read("dev/mapper/pve-data_tmeta").fill(9, 8260, 8264));
  await expect(send(pool, "id=old")).rejects.toMatchObject(because("is damaged"));
  expect(String(pool.read("held"))).toBe("-\n");
});

test("a disk is compared with its snapshot without being activated or opened", async () => {
  using pool = poolWithCopy("id=old");
  const written = async (name: string) => (await pool.run("written", `pve/${name}`, "pve/old")).stdout;
  for (const name of ["new", "copy"]) rmSync(`${pool.dir}/dev/pve/${name}`);
  expect([await written("new"), await written("copy")]).toEqual(["yes\n", "no\n"]);
  expect(String(pool.read("log"))).not.toContain("lvchange");
  pool.mock("lvs", "cat lv/*; sed -i 's/|uuid-/&replaced/' lv/copy");
  expect(await written("copy")).toBe("yes\n");
});

/** The pool maps only the first chunk of "new", and none of "old". */
function poolWithOrigins(ofOld: string | undefined, ofNew: string | undefined): FilePool {
  const pool = poolWithCopy("empty");
  pool.add("old", OLD, { chunks: [], external: ofOld });
  pool.add("new", NEW, { chunks: [1], external: ofNew });
  return pool;
}

test("what a volume shows of its external origin is copied and compared", async () => {
  using pool = poolWithOrigins("9:1", "9:2");
  await receive(pool, await send(pool, "empty"));
  expect(pool.read("dev/pve/copy").equals(NEW)).toBe(true);
  pool.add("copy", NEW);
  expect((await pool.run("digest", "pve/new")).stdout).toBe((await pool.run("digest", "pve/copy")).stdout);
});

test.each([
  ["the same external origin", "9:1", "9:1", CHUNK],
  ["different external origins", "9:1", "9:2", NEW.length],
  ["an external origin that is gone", "9:1", undefined, NEW.length],
  ["tables that are not understood", "9:1 more", "9:1 more", NEW.length],
])("the changes between volumes with %s", async (_, ofOld, ofNew, bytes) => {
  using pool = poolWithOrigins(ofOld, ofNew);
  expect((await pool.run("unshared", "pve/new", "pve/old")).stdout).toBe(`${bytes}\n`);
});

test.each([0, 20, 63])("a digest fails if chunk %d has data that the pool does not list", async (hidden) => {
  using pool = new FilePool();
  const data = Buffer.alloc(64 * CHUNK).fill(1, hidden * CHUNK + 5, hidden * CHUNK + 6);
  pool.add("disk", data, { chunks: [0, 1, 2, 0, 0, 3] });
  expect(await pool.run("digest", "pve/disk")).toMatchObject({
    exitCode: 1,
    stderr: expect.stringContaining(`has data at byte ${hidden * CHUNK}`),
  });
});

test("the digest of a range covers exactly that range, and reads only its part of the metadata", async () => {
  using pool = poolWithCopy("empty");
  const digest = (name: string, from: number, to: number) =>
    pool.run("digest", `pve/${name}`, String(from * CHUNK), String(to * CHUNK));
  const isEqual = async (from: number, to: number) =>
    (await digest("old", from, to)).stdout === (await digest("new", from, to)).stdout;
  const answers = [await isEqual(1, 17), await isEqual(1, 18), await isEqual(35, 63), await isEqual(36, 63)];
  expect([...answers, await isEqual(36, 999)]).toEqual([true, false, false, true, false]);
  // Blocks 2 and 16 are the first and the last leaf of "old".
  const metadata = pool.read("dev/mapper/pve-data_tmeta");
  for (const leaf of [2, 16]) metadata.fill(9, leaf * 4096 + 70, leaf * 4096 + 74);
  pool.write("dev/mapper/pve-data_tmeta", metadata);
  const results = [await digest("old", 3, 40), await digest("old", 4, 61), await digest("old", 40, 62)];
  expect(results.map(({ exitCode }) => exitCode)).toEqual([1, 0, 1]);
});

test("a digest reads at idle priority, but holds no lock at that priority", async () => {
  using pool = new FilePool();
  pool.add("tmx", OLD);
  pool.mock("ionice", "");
  pool.write("open", "0");
  await pool.run("digest", "pve/tmx");
  expect(String(pool.read("log")).match(/release|ionice -c \d|-an/g)).toEqual([
    "release",
    "ionice -c 3",
    "ionice -c 0",
    "-an",
  ]);
});
