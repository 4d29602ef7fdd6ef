import { describe, expect, test } from "bun:test";
import { lookUp, matchesFor } from "../../../src/commands/help.ts";
import { TOPICS } from "../../../src/commands/help-pages.ts";
import { pageOf, placeOf, sectionAt, sectionNamed } from "../../../src/commands/help-places.ts";
import { allSections } from "../../../src/commands/help-sections.ts";
import { COMMAND_TOPICS, SECTION_TOPICS, SYNONYMS } from "../../../src/commands/help-synonyms.ts";
import { readable } from "../../../src/commands/help-text.ts";
import { EXPLAINED_ERRORS } from "../../../src/error-codes.ts";
import { COMMANDS, whatIsMeant } from "../../../src/program.ts";
import { SWITCHES } from "../../../src/settings/switches.ts";
import { SETTINGS } from "../../../src/state/settings/keys.ts";
import { SEARCHED_WORDS } from "./help-words.ts";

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
      "See [votes](../howto/quorum.md#which-host), [why](../dev/decisions.md#leaving), [it](https://example.com).";
    expect(readable(page)).toBe("See votes (tailmox help quorum), why, it (https://example.com).");
  });
});

describe("tailmox help WORD", () => {
  test.each([
    ["Failover", "failover"],
    ["fail over", "failover"],
    ["zfs", "zfs"],
    ["backup", "backups"],
  ])("%s shows the page %s", (words, topic) => {
    expect(lookUp(words)).toBe(readable(TOPICS[topic] ?? ""));
  });

  // These name the subject and not the page, so that they outlast a new arrangement of the manual.
  test.each([
    ["usb", /USB/],
    ["Zigbee", /USB/],
    ["gpu", /PCI/],
    ["bind mount", /^Bind mounts/],
    ["limit", /Rate limits/],
    ["bandwidth", /traffic/],
    ["webhook", /^Webhooks/],
    ["discord", /^Webhooks/],
    ["email", /^Email/],
    ["heartbeat", /^Heartbeat/],
    ["grafana", /Prometheus/],
    ["error codes", /^Error codes/],
    ["exit code", /^Exit codes/],
    ["exit node", /Tailscale/],
    ["RPO", /RPO/],
    ["fencing", /fencing/],
    ["split brain", /split brain/],
    ["witness", /QDevice/],
    ["firewall", /firewall/],
    ["how do I move a guest", /^Moving a guest/],
    ["stop replication", /^Stop replicating/],
    ["undo failover", /^Undo a failover/],
    ["restore file", /files/],
    ["remove node", /^Remove or replace a node/],
    ["rename node", /^Rename a node/],
    ["reboot", /^Reboot/],
    ["vlan", /VLAN/],
    ["downgrade", /earlier version/],
    ["headscale", /^Headscale/],
    ["transfer-limit", /Rate limits/],
    ["lvm-thin limits", /^Limits/],
  ])("%s opens at a heading like %p", (words, heading) => {
    const shown = matchesFor(words)[0]?.section.heading ?? "";
    expect(shown).toMatch(heading);
    expect(lookUp(words).split("\n").slice(0, 8)).toContain(shown);
  });

  test("shows a section without the rest of its page, and says where more is", () => {
    const text = lookUp("usb");
    expect(text).toStartWith("USB and PCI devices\n");
    expect(text).not.toContain("Bind mounts");
    expect(text).toMatch(/^The whole page: tailmox help everyday\nSee also:\n {2}tailmox help \w/m);
  });

  test("shows only the introduction of a page if the word is just in that", () => {
    const text = lookUp("nfs");
    expect(text).toContain("NFS");
    expect(text.split("\n").length).toBeLessThan(60);
  });

  test("points a link to its section, also within the page", () => {
    expect(readable("[A](everyday.md#bind-mounts).")).toBe("A (tailmox help everyday bind).");
    const linking = allSections().filter(({ level, text }) => level > 1 && /\]\(#/.test(text));
    const silent = linking.filter(
      (one) => !new RegExp(`\\(tailmox\\s+help\\s+${one.topic}\\s`).test(lookUp(placeOf(one))),
    );
    expect(linking.length).toBeGreaterThan(0);
    expect(silent.map(placeOf)).toEqual([]);
  });

  test("every section can be opened with the words that help prints for it", () => {
    const commands = Object.values(COMMANDS).flat();
    const wrong: string[] = [];
    for (const section of allSections().filter(({ topic }) => topic !== "commands")) {
      const place = placeOf(section);
      // Otherwise the words would show a command's options.
      const { path } = whatIsMeant(["help", ...place.split(" ")], commands);
      if (path.join() !== "help" || matchesFor(place)[0]?.section !== section)
        wrong.push(`${place}: ${section.heading}`);
    }
    expect(wrong).toEqual([]);
  }, 300_000);

  test("every synonym leads to its own place, and hides no command's options", () => {
    const commands = Object.values(COMMANDS).flatMap((group) => group.map(({ name }) => name));
    const wrong = Object.entries(SYNONYMS).flatMap(([place, all]) =>
      all
        .split(", ")
        .filter(
          (word) => !sectionAt(place) || sectionNamed(word) !== sectionAt(place) || commands.includes(word),
        ),
    );
    expect(wrong).toEqual([]);
  });

  test("every word for which owners search opens a page or a section", () => {
    const opens = (word: string) => (matchesFor(word)[0]?.kind ?? "scattered") !== "scattered";
    expect(SEARCHED_WORDS.filter((word) => !opens(word))).toEqual([]);
  }, 300_000);

  test.each([...SETTINGS, ...SWITCHES].filter(({ key }) => !(key in TOPICS)))(
    "explains the setting $key",
    ({ key, byDefault }) => {
      const text = lookUp(key.replace("NODE", "pve2"));
      expect(text).toStartWith(`The setting ${key} (default: ${byDefault})\n`);
      expect(text).toContain(`tailmox config set ${key} `);
    },
  );

  test("begins with the glossary's definition of a term", () => {
    expect(lookUp("replica")).toStartWith("Replica: ");
  });

  test("explains an error code, and names a page that exists", () => {
    expect(lookUp("e_udp_filtered")).toMatch(
      /^E_UDP_FILTERED: .*UDP.*\nExit code 4: .*\nMore: tailmox help ports$/,
    );
    expect(EXPLAINED_ERRORS.filter(({ topic }) => !sectionAt(topic))).toEqual([]);
    expect(new Set(EXPLAINED_ERRORS.map(({ code }) => code)).size).toBe(EXPLAINED_ERRORS.length);
  });

  test("shows only the matching rows of a long table, and says so", () => {
    const text = lookUp("ssl_cert_file");
    expect(text).toMatch(/^Environment variables\n.*SSL_CERT_FILE.*other entries are left out/s);
    expect(text).not.toContain("TAILMOX_API_TOKEN");
  });

  test("only lists the sections if the words do not stand together", () => {
    expect(lookUp("graphics zigbee")).toMatch(/^These sections have all of the words:\n.* +USB and PCI/);
  });

  test("suggests the word that a typo stands for", () => {
    expect(() => lookUp("promethues")).toThrow(
      expect.objectContaining({ likely: "a typo. Did you mean prometheus?" }),
    );
  });

  test.each(["cooking", "__proto__", " "])("refuses %p, which no page mentions", (word) => {
    expect(() => lookUp(word)).toThrow("no page of the manual mentions");
  });
});

test.each(Object.entries({ ...COMMAND_TOPICS, ...SECTION_TOPICS }))(
  "%s, a command or a part of a page, opens at %s",
  (name, place) => {
    expect(pageOf(name)).toStartWith("# ");
    expect(lookUp(name).split("\n")).toContain(sectionAt(place)?.heading ?? "no such section");
  },
);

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
