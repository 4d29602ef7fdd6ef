import { expect, test } from "bun:test";
import { flagName } from "../../../src/cli/command.ts";
import { parseDuration } from "../../../src/host/duration.ts";
import { LEAVES } from "./parse.ts";

test.each([
  ["500ms", 500],
  ["90s", 90_000],
  ["1.5h", 5_400_000],
  ["5min", 300_000],
  ["5 minutes", 300_000],
  ["1h30m", 5_400_000],
  ["0", 0],
  ["10Min", 600_000],
  ["2H", 7_200_000],
  ["2w", 1_209_600_000],
])("%s is %d ms", (text, ms) => {
  expect(parseDuration(text)).toBe(ms);
});

test.each(["", "5", "m", "1M", "-5s", "1h30", "5m!", "5 parsecs", "1.2.3s", "1,5h"])(
  "%j is no duration",
  (text) => {
    expect(parseDuration(text)).toBeUndefined();
  },
);

test("a number without a unit is accepted only where it has a meaning", () => {
  expect(["300", "5m", "1h30"].map((text) => parseDuration(text, "s"))).toEqual([
    300_000,
    300_000,
    undefined,
  ]);
});

const durations = LEAVES.flatMap(([name, { flags }]) =>
  Object.values(flags)
    .filter(([syntax]) =>
      /<(?:TIME|SECONDS|MINUTES|DAYS|MS)>|(?:wait|timeout|after|within|expiry|duration) </.test(syntax),
    )
    .map((flag) => [`${name} ${flagName(flag)}`, flag] as const),
);

test.each(durations)("tailmox %s takes units", (_name, [syntax, , takes]) => {
  expect(syntax).toEndWith("<TIME>");
  expect(["120s", "2m", "2 min", "1m60s"].map((text) => takes?.parse(text))).toEqual(Array(4).fill(120_000));
  expect(takes?.safeParse("120").success).toBe(false);
});
