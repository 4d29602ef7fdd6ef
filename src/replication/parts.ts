import { createHash } from "node:crypto";
import { readFile } from "node:fs/promises";
import { join } from "node:path";
import { UserError } from "../errors.ts";
import type { Reader, Writer } from "../host/host.ts";
import WRITE_SEED_PART from "./write-seed-part.sh" with { type: "text" };

/**
 * On a seed disk, a stream is a directory of parts that FAT32 can hold. Each is named by its index and its checksum.
 */
const PART_BYTES = 64 * 2 ** 20;
/** This file lists the parts, one on each line. It is written last, so it marks the stream as complete. */
const INDEX = "parts";

/** Writes a stream to a directory, skipping the parts that an earlier run has written. Throws E_COPY_FAILED. */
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

export async function isComplete(reader: Reader, folder: string): Promise<boolean> {
  return (await reader.list(folder)).includes(INDEX);
}

/** Reads a stream back. At a part that is damaged or missing, it throws what `damaged` returns. */
export async function* readParts(
  folder: string,
  damaged: (path: string) => Promise<UserError>,
): AsyncGenerator<Uint8Array> {
  const names = (await readFile(join(folder, INDEX), "latin1")).trim().split("\n");
  for (const [index, name] of names.entries()) {
    if (!/^\d+-[0-9a-f]+$/.test(name)) throw await damaged(join(folder, INDEX));
    const part = await readFile(join(folder, name)).catch(() => undefined);
    if (!part || nameOf(index, part) !== name) throw await damaged(join(folder, name));
    yield part;
  }
}

function nameOf(index: number, part: Uint8Array): string {
  return `${String(index).padStart(6, "0")}-${createHash("sha256").update(part).digest("hex").slice(0, 16)}`;
}

/** All parts share one buffer, so each is valid only until the next one is requested. */
async function* inParts(stream: AsyncIterable<Uint8Array>, partBytes: number): AsyncGenerator<Uint8Array> {
  const part = new Uint8Array(partBytes);
  let filled = 0;
  for await (const chunk of stream) {
    for (let at = 0; at < chunk.length;) {
      const slice = chunk.subarray(at, at + partBytes - filled);
      part.set(slice, filled);
      at += slice.length;
      filled = (filled + slice.length) % partBytes;
      if (filled === 0) yield part;
    }
  }
  if (filled > 0) yield part.subarray(0, filled);
}
