import { describe, expect, test } from "bun:test";
import { MOVED, pageOf, readable, TOPICS } from "../../../src/commands/help.ts";

describe("a page in the terminal", () => {
  test("shows a table as a list that names its columns", () => {
    const page = "| code | exit | fix |\n|---|---|---|\n| `E_X` | 4 | `a \\| b` |\n| `E_Y` | 1 | |\n";
    expect(readable(page)).toBe("* E_X\n      * exit: 4\n      * fix: a | b\n  * E_Y\n      * exit: 1");
  });

  test("shows commands so that they can be copied", () => {
    expect(readable("So:\n\n    tailmox up\n\n    tailmox status\n")).toBe(
      "So:\n\n    tailmox up\n\n    tailmox status",
    );
  });

  test("leaves pictures out", () => {
    expect(readable("One.\n\n![a page](a.png)\n\nTwo.\n")).toBe("One.\n\nTwo.");
  });

  test("leaves out the comments that instruct the lab", () => {
    expect(readable("One.\n\n<!-- lab: pve1 boots -->\n\nTwo.\n")).toBe("One.\n\nTwo.");
  });

  test("names the command that shows another page, and leaves out what is not there", () => {
    const page =
      "See [votes](qdevice.md#which-host), [why](decisions.md#leaving), [it](https://example.com).";
    expect(readable(page)).toBe("See votes (tailmox help qdevice), why, it (https://example.com).");
  });
});

test.each(Object.keys(MOVED))("%s, the name of an earlier page, still shows a page", (old) => {
  expect(pageOf(old)).toStartWith("# ");
});

test.each(Object.entries(TOPICS))("%s breaks no word that somebody might copy", (_, page) => {
  const shown = readable(page);
  const words = page
    .replace(/\[[^\]]+\]\([^)]+\)/g, "")
    .split(/[\s|`]+/)
    .filter((word) => word.length > 12 && /^[\w./:@-]+$/.test(word));
  expect(words.filter((word) => !shown.includes(word))).toEqual([]);
});

test.each(Object.entries(TOPICS))("%s fits into 80 columns, but for commands to copy", (_, page) => {
  const isCopied = (line: string) => page.includes(line.trim().replace(/^\| ?/, ""));
  const long = readable(page)
    .split("\n")
    .filter((line) => line.length > 80 && !(line.startsWith("    ") && isCopied(line)));
  expect(long).toEqual([]);
});
