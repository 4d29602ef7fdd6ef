import { afterAll, expect, test } from "bun:test";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { readJsonEntry } from "../../../src/host/json-entry.ts";
import { localTransport } from "../../../src/host/local.ts";

const directory = mkdtempSync(join(tmpdir(), "tailmox-entry-"));
afterAll(() => rmSync(directory, { recursive: true }));

const GUEST = '"100": { "node": "pve1", "type": "qemu", "version": 3 }';
const STATE = { 100: { "local/a": { error: 'a "}" and a \\', storeid_list: ["z"] }, "local/b": {} } };

test.each([
  ["the list of guests", `{\n"ids": {\n${GUEST},\n"1100": { "node": "b" }}\n}`, JSON.parse(`{${GUEST}}`)],
  ["the state of the jobs", JSON.stringify({ ...STATE, 1000: { "local/a": {} } }), STATE],
  ["a file without the guest", '{"1000":{}}', {}],
  ["a file in another format", JSON.stringify(STATE, null, 2), undefined],
  ["a missing file", undefined, undefined],
])("the real grep reads one guest's entry, or says that it cannot: %s", async (name, text, expected) => {
  const path = join(directory, name);
  if (text !== undefined) writeFileSync(path, text);
  const entry = await readJsonEntry(localTransport("here"), path, "100");
  expect(entry && JSON.parse(entry)).toEqual(expected);
});
