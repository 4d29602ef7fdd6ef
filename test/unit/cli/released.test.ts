/** What the last release has offered to scripts and to its other nodes still works, or has an upgrade step. */

import { describe, expect, test } from "bun:test";
import changelog from "../../../CHANGELOG.md" with { type: "text" };
import { pageOf } from "../../../src/commands/help-places.ts";
import { ERROR_CODES } from "../../../src/error-codes.ts";
import { findService } from "../../../src/services/table.ts";
import documented from "../../data/released/8f9cf9ed/documented.json" with { type: "json" };
import { meaningOf } from "../../released/documented.ts";
import {
  RENAMED_FIELDS,
  RENAMED_OUTCOMES,
  WITHDRAWN_FLAGS,
  WITHDRAWN_TOPICS,
} from "../../released/upgrade-steps.ts";
import { parse, refusalOf } from "./parse.ts";
import released from "./released-8f9cf9ed.json" with { type: "json" };

test("every command line in its documentation has the same meaning", async () => {
  const meanings: Record<string, string | undefined> = {};
  for (const line of Object.keys(documented)) meanings[line] = await meaningOf(line);
  expect(meanings).toEqual(documented);
});

/** The recording has each command with its required arguments, and each flag with a sample value and its parsed form. */
describe.each(Object.entries<Record<string, unknown>>(released.commands))("tailmox %s", (line, flags) => {
  const words = line.split(" ");
  const args = words.filter((word) => word === "one");
  const name = words.filter((word) => word !== "one").join(" ");
  const isWithdrawn = (typed: string) =>
    WITHDRAWN_FLAGS.some(([pattern]) => pattern.test(`${name} ${typed}`));

  test("runs the same command", async () => {
    // A group's own name runs its usual command.
    expect((await parse(words)).name).toMatch(new RegExp(`^${name}(?: status| show| list)?$`));
  });

  for (const typed of Object.keys(flags).filter(isWithdrawn))
    test(`${typed} is refused`, async () => expect((await refusalOf(`${line} ${typed}`)).exitCode).toBe(2));

  for (const [typed, recorded] of Object.entries(flags).filter(([one]) => !isWithdrawn(one)))
    test(`${typed} gives the same value in any position`, async () => {
      const [flag = "", ...values] = typed.split(" ");
      const lines = [
        [...words, flag, ...values],
        ...(values.length > 0 ? [[...words, `${flag}=${values.join(",")}`]] : []),
        [flag, ...values, ...words],
      ];
      for (const argv of lines) {
        expect(findService(argv)).toBeUndefined();
        const parsed = await parse(argv);
        const given = parsed.flags[flag];
        const value = given instanceof Map ? [...given] : given;
        expect({ argv, name: parsed.name, args: parsed.args, value }).toEqual({
          argv,
          name,
          args,
          value: recorded,
        });
      }
    });
});

test("each error keeps its code and its exit status", () => {
  expect(ERROR_CODES).toMatchObject(released.exitCodes);
});

test.each(released.topics.filter((topic) => !WITHDRAWN_TOPICS.includes(topic)))(
  "tailmox help %s still shows a page",
  async (topic) => {
    expect(await parse(["help", topic])).toMatchObject({ name: "help", args: [topic] });
    expect(pageOf(topic)).toStartWith("# ");
  },
);

test("the changelog has an upgrade step for each flag, field and outcome that has changed", () => {
  const renamed = Object.entries({ ...RENAMED_FIELDS, ...RENAMED_OUTCOMES }).flat();
  const words = [
    ...WITHDRAWN_FLAGS.map(([, step]) => step),
    ...["mend", ...renamed].map((name) => `\`${name}\``),
  ];
  expect(words.filter((one) => !changelog.includes(one))).toEqual([]);
});

/** dpkg runs the old package's postrm with the new program, and that removes a unit if one of these is refused. */
test("its package finds the timer of the settings and tailmox guest after an update", async () => {
  expect(findService("config apply --dry-run --updated".split(" "))).toBeDefined();
  expect((await parse("guest list")).name).toBe("guest list");
});
