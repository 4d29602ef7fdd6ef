import { createHash } from "node:crypto";
import { readFile } from "node:fs/promises";
import { join } from "node:path";
import { UserError } from "../../errors.ts";
import type { Reader, Writer } from "../../host/host.ts";
import WRITE_SEED_PART from "./write-seed-part.sh" with { type: "text" };

/** A stream lies in a folder, in parts that FAT32 can hold. Each is named by its place and its checksum. */
const PART_BYTES = 64 * 2 ** 20;
/** Their names, a line each. Written last. */
const INDEX = "parts";

/** Parts that an earlier run wrote are not written again. Throws E_COPY_FAILED. */
export async function writeParts(
  writer: Writer,
  folder: string,
  stream: AsyncIterable<Uint8Array>,
  partBytes = PART_BYTES,
): Promise<void> {
  const before = await writer.list(folder);
  const names: string[] = [];
  for await (const part of inParts(stream, partBytes)) {
    const name = nameOf(names.length, part);
    names.push(name);
    if (!before.includes(name)) await put(writer, join(folder, name), part);
  }
  for (const name of before.filter((one) => !names.includes(one))) await writer.remove(join(folder, name));
  await put(writer, join(folder, INDEX), Buffer.from(`${names.join("\n")}\n`));
}

async function put(writer: Writer, path: string, inputBytes: Uint8Array): Promise<void> {
  const { exitCode, stderr } = await writer.run(["sh", "-c", WRITE_SEED_PART, "tailmox", path], {
    inputBytes,
    timeoutMs: 600_000,
  });
  if (exitCode === 0) return;
  throw new UserError("E_COPY_FAILED", `${path} could not be written`, {
    likely: stderr.trim() || "the disk is full, or was unplugged",
    fix: "correct the cause, then run the same command again to resume",
  });
}

export async function isWhole(reader: Reader, folder: string): Promise<boolean> {
  return (await reader.list(folder)).includes(INDEX);
}

/** The stream again. At a part that is damaged or missing it throws what `damaged` gives. */
export async function* readParts(
  folder: string,
  damaged: (path: string) => Promise<UserError>,
): AsyncGenerator<Uint8Array> {
  const names = (await readFile(join(folder, INDEX), "latin1")).trim().split("\n");
  for (const [place, name] of names.entries()) {
    if (!/^\d+-[0-9a-f]+$/.test(name)) throw await damaged(join(folder, INDEX));
    const part = await readFile(join(folder, name)).catch(() => undefined);
    if (!part || nameOf(place, part) !== name) throw await damaged(join(folder, name));
    yield part;
  }
}

function nameOf(place: number, part: Uint8Array): string {
  return `${String(place).padStart(6, "0")}-${createHash("sha256").update(part).digest("hex").slice(0, 16)}`;
}

/** All in one buffer: a part is good only until the next one is asked for. */
async function* inParts(stream: AsyncIterable<Uint8Array>, partBytes: number): AsyncGenerator<Uint8Array> {
  const part = new Uint8Array(partBytes);
  let filled = 0;
  for await (const chunk of stream) {
    for (let at = 0; at < chunk.length; ) {
      const slice = chunk.subarray(at, at + partBytes - filled);
      part.set(slice, filled);
      at += slice.length;
      filled = (filled + slice.length) % partBytes;
      if (filled === 0) yield part;
    }
  }
  if (filled > 0) yield part.subarray(0, filled);
}
