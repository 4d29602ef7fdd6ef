import { afterAll, expect, test } from "bun:test";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import * as fc from "fast-check";
import { bytesOf, textOf } from "../../../src/host/bytes.ts";
import { localTransport } from "../../../src/host/local.ts";
import { run } from "../../../src/host/run.ts";
import { filesByCommand } from "../../../src/host/ssh.ts";

const dir = mkdtempSync(join(tmpdir(), "bytes-"));
afterAll(() => rmSync(dir, { recursive: true }));

test("any bytes survive a round trip, and valid UTF-8 decodes normally", async () => {
  await fc.assert(
    fc.property(fc.uint8Array({ maxLength: 40 }), (bytes) => {
      expect(Buffer.from(bytesOf(textOf(bytes))).equals(Buffer.from(bytes))).toBe(true);
    }),
    { numRuns: 3_000 },
  );
  await fc.assert(
    fc.property(fc.string({ unit: "binary" }), fc.string({ unit: "binary" }), (one, other) => {
      expect(textOf(Buffer.from(one))).toBe(one);
      // Between stray bytes, too.
      const mixed = textOf(Buffer.concat([Buffer.from(one), Buffer.of(0xff), Buffer.from(other)]));
      expect(mixed).toBe(`${one}\uDCFF${other}`);
    }),
  );
});

test("a host's file keeps a comment in another encoding when another line is changed", async () => {
  const file = join(dir, "hosts");
  const before = Buffer.from("127.0.0.1 localhost\n10.0.0.9 printer # Büro, 2. Stock\n", "latin1");
  const after = before.toString("latin1").replace("10.0.0.9", "10.0.0.10");
  for (const host of [localTransport("here"), filesByCommand("there", run, "ssh")]) {
    writeFileSync(file, before);
    const text = (await host.text(file)) ?? "";
    await host.write(file, text.replace("10.0.0.9", "10.0.0.10"), 0o644);
    expect(readFileSync(file).toString("latin1")).toBe(after);
  }
});
