import { describe, expect, test } from "bun:test";
import { lookUp, MOVED, pageOf, readable, TOPICS } from "../../../src/commands/help.ts";
import { SYNONYMS } from "../../../src/commands/help-synonyms.ts";
import { EXPLAINED_ERRORS } from "../../../src/error-codes.ts";
import { COMMANDS } from "../../../src/program.ts";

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

describe("tailmox help WORD", () => {
  test.each([
    ["Failover", "failover"],
    ["fail back", "failback"],
    ["RPO", "replication"],
    ["fencing", "failures"],
    ["split brain", "recovery"],
    ["Split-Brain", "recovery"],
    ["splitbrain", "recovery"],
    ["witness", "qdevice"],
    ["purge", "uninstall"],
    ["firewall", "ports"],
  ])("%s shows the page %s", (words, topic) => {
    expect(lookUp(words)).toBe(readable(TOPICS[topic] ?? ""));
  });

  test("every synonym leads to its own page, and hides no command's options", () => {
    const commands = Object.values(COMMANDS).flatMap((group) => group.map(({ name }) => name));
    const wrong = Object.entries(SYNONYMS).flatMap(([topic, all]) =>
      all
        .split(", ")
        .filter((word) => !(topic in TOPICS) || pageOf(word) !== TOPICS[topic] || commands.includes(word)),
    );
    expect(wrong).toEqual([]);
  });

  test("explains an error code, and names a page that exists", () => {
    expect(lookUp("e_udp_filtered")).toMatch(
      /^E_UDP_FILTERED: .*UDP.*\nExit code 4: .*\nMore: tailmox help ports$/,
    );
    expect(EXPLAINED_ERRORS.filter(({ topic }) => !(topic in TOPICS))).toEqual([]);
    expect(new Set(EXPLAINED_ERRORS.map(({ code }) => code)).size).toBe(EXPLAINED_ERRORS.length);
  });

  test("lists the pages and sections that mention any other word", () => {
    const text = lookUp("ssl_cert_file");
    expect(text).toMatch(/^ {2}scripting +Scripting\n +- Environment variables$/m);
    expect(text).not.toContain("testbed-template");
  });

  test.each(["cooking", "__proto__", " "])("refuses %p, which no page mentions", (word) => {
    expect(() => lookUp(word)).toThrow("no page of the manual mentions");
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
