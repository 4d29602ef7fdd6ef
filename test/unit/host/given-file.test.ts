import { afterAll, expect, test } from "bun:test";
import { mkdtempSync, rmSync, truncateSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { keyLines, readGiven } from "../../../src/host/given-file.ts";
import { run } from "../../../src/host/run.ts";

const dir = mkdtempSync(join(tmpdir(), "given-"));
afterAll(() => rmSync(dir, { recursive: true }));

function readSaved(bytes: Uint8Array): Promise<string> {
  const file = join(dir, "saved");
  writeFileSync(file, bytes);
  return readGiven(file);
}

const utf16 = (text: string) => Buffer.from(text, "utf16le");
test.each([
  ["UTF-8", Buffer.from("pve1=grün\n")],
  ["UTF-8 with a mark", Buffer.from("\uFEFFpve1=grün\n")],
  ["UTF-16, as PowerShell writes it", utf16("\uFEFFpve1=grün\n")],
  ["UTF-16 the other way round", utf16("\uFEFFpve1=grün\n").swap16()],
])("text is read from %s", async (_, bytes) => expect(await readSaved(bytes)).toBe("pve1=grün\n"));

test("an empty file is empty", async () => {
  expect(await readSaved(new Uint8Array())).toBe("");
});

test.each([
  ["Windows-1251", Buffer.from("# hosts\r\npve1=\xe4\xee\xec\r\n", "latin1"), 2],
  ["Mac Roman", Buffer.from("# hosts\rpve1=gr\x9fn\r", "latin1"), 2],
  ["Windows-1252", Buffer.from("pve1=grün\n", "latin1"), 1],
  ["UTF-16 without a mark", utf16("pve1=green\n"), 1],
  ["UTF-16 that is cut off", utf16("\uFEFF# hosts\npve1=grün").subarray(0, -1), 2],
])("%s is refused with the line, but without its text, which may be a secret", async (_, bytes, line) => {
  await expect(readSaved(bytes)).rejects.toMatchObject({
    message: `line ${line} has an invalid character; save the file as UTF-8`,
  });
});

test("an oversized file is refused at once, even if its size is not known in advance", async () => {
  const file = join(dir, "disk.img");
  writeFileSync(file, "");
  truncateSync(file, 213_000_000);
  await expect(readGiven(file)).rejects.toThrow("213 MB");
  await expect(readGiven("/dev/zero")).rejects.toThrow("larger than 16 MB");
  await expect(readGiven(join(dir, "none"))).rejects.toThrow("ENOENT");
});

test("- is standard input", async () => {
  const code = `import { readGiven } from "${import.meta.dir}/../../../src/host/given-file.ts";
    console.log(JSON.stringify(await readGiven("-")));`;
  const { stdout } = await run([process.execPath, "-e", code], { input: "\uFEFFsecret\n" });
  expect(stdout).toBe(`${JSON.stringify("secret\n")}\n`);
});

test.each([
  ["a comment above", "# Sunday\ntskey-auth-k-b\n"],
  ["its variable before it", "export TS_AUTHKEY=tskey-auth-k-b\n"],
  ["quotes", '"tskey-auth-k-b"\r\n'],
  ["a character without width", "tskey-auth-k-b\u200B\n"],
])("a key is read with %s", (_, text) => expect(keyLines(text)).toEqual(["tskey-auth-k-b"]));
