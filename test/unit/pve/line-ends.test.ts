import { describe, expect, test } from "bun:test";
import { blocksOf } from "../../../src/config-merge/lines.ts";
import { parseSections } from "../../../src/pve/files/section-file.ts";
import { parseGuestConfig, replaceVolumes } from "../../../src/pve/guests/config.ts";
import { settingsIn, withOnlySettings, withSettings } from "../../../src/pve/guests/edit-config.ts";
import { withStorageIds } from "../../../src/pve/guests/storage-names.ts";

describe.each([
  ["U+2028", "\u2028"],
  ["U+2029", "\u2029"],
  ["a carriage return", "\r"],
])("a value with %s", (_, mark) => {
  const env = ["A=1", "[old]", "#note", "mp0: tank:subvol-100-disk-1\u00a0"].join(mark);
  const text = `env: ${env}\nunprivileged: 1\n`;

  test("is read whole, and begins no section", () => {
    expect(settingsIn(text)).toEqual({ env, unprivileged: "1" });
    expect(parseGuestConfig(text).settings.get("env")).toBe(env);
    expect([...blocksOf(text)]).toEqual([["", text]]);
  });

  test("leaves a container unprivileged when its settings are restored or changed", () => {
    expect(withOnlySettings(text, parseGuestConfig(text).settings)).toBe(text);
    expect(withSettings(text, new Map([["lock", "rollback"]]))).toBe(
      `env: ${env}\nlock: rollback\nunprivileged: 1\n`,
    );
  });

  test("names no volume", () => {
    expect(replaceVolumes(text, () => "other")).toBe(text);
    expect(withStorageIds(text, new Map([["tank", "other"]]))).toBe(text);
  });

  test("stays in its section file", () => {
    const [job] = parseSections(`vzdump: nightly\n\tnotes-template ${env}\n`);
    expect(job?.settings).toEqual([["notes-template", env]]);
  });
});

test("the line ends of Windows are no part of a value, and stay", () => {
  expect(replaceVolumes("unused0: a:b\r\n", (volid) => `${volid}2`)).toBe("unused0: a:b2\r\n");
  expect(withStorageIds("storage: a\r\n", new Map([["a", "b"]]))).toBe("storage: b\r\n");
});
