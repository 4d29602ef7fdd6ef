import { expect, test } from "bun:test";
import { keyAndValue } from "../../../src/commands/config.ts";
import { longTime, timeSpan } from "../../../src/format.ts";
import { replicateAutomatically } from "../../../src/replication/replicate.ts";
import { changeSetting } from "../../../src/settings/change.ts";
import { listSettings, settingLines } from "../../../src/settings/list.ts";
import { SWITCHES } from "../../../src/settings/switches.ts";
import { REPLICATE_WINDOW, SETTINGS } from "../../../src/state/settings/keys.ts";
import { readSettings, writeSettings } from "../../../src/state/settings/settings.ts";
import { storedText } from "../../../src/state/settings/spelling.ts";
import { formatRate } from "../../../src/state/uplinks.ts";
import { simulate } from "../../sim/simulator.ts";
import { LEAVES, parse } from "../cli/parse.ts";
import { replicate } from "../replication/simulated.ts";

function settingOf(key: string) {
  const setting = [...SETTINGS, ...SWITCHES].find((one) => one.key === key);
  if (!setting) throw new Error(`no setting ${key}`);
  return setting;
}

/** What `tailmox config set LINE` stores. */
async function stored(line: string) {
  const [key, typed] = keyAndValue((await parse(`config set ${line}`)).args);
  const text = storedText(settingOf(key), typed);
  if (text === undefined) return "unset";
  return settingOf(key).schema.safeParse(text).success ? text : "refused";
}

// The stored spellings are those that Proxmox and older releases read.
test.each([
  ["monitor=On", "on"],
  ["monitor = no", "off"],
  ["replicate-thin 0", "off"],
  ["monitor perhaps", "refused"],
  ["start-without-quorum Tagged", "tagged"],
  ["start-without-quorum on", "refused"],
  ["web off", "none"],
  ["web On", "serve"],
  ["traffic-shaping=Yes", "on"],
  ["guest-network Disabled", "off"],
  ["webhooks Off", "off"],
  ["site.NODE Detected", "unset"],
  ["site.NODE no", "no"],
  ["site.NODE 1", "refused"],
  [`replicate-rate ${formatRate(20)}`, "20mbit"],
  [`replicate-rate ${formatRate(1200)}`, "1.2gbit"],
  ["replicate-rate 20Mbps", "20mbit"],
  ["replicate-rate 2.5 MB/s", "20mbit"],
  ["replicate-rate 20 mb/s", "refused"],
  ["replicate-rate 20", "refused"],
  ["replicate-rate No limit", "unset"],
  ["replicate-rate unlimited", "unset"],
  ["replicate-schedule every 15 min", "*/15"],
  [`replicate-schedule every ${longTime(7_200_000)}`, "*/2:00"],
  ["replicate-schedule every hour", "hourly"],
  ["replicate-schedule Daily", "daily"],
  ["replicate-schedule daily at 3", "3:00"],
  ["replicate-schedule mon..fri 8..17:00 UTC", "mon..fri 8..17:00 UTC"],
  ["replicate-schedule daily 3", "refused"],
  ["replicate-schedule every 5", "refused"],
  ["replicate-schedule every 45 min", "refused"],
  ["replicate-schedule off", "refused"],
  ["test-failover every Sunday at 12:30am", "Sunday 0:30"],
  ['test-failover "sun 03:00"', "sun 03:00"],
  ["test-failover never", "off"],
  ["replicate-window 11pm to 7am", "23:00-7:00"],
  ["replicate-window 18-24", "18:00-00:00"],
  ["replicate-window 1-5pm", "refused"],
  ["restore-points=Daily=7, keep-weekly = 4", "keep-daily=7,keep-weekly=4"],
  [`alert-after ${timeSpan(90_000)}`, "90 s"],
  ["alert-after 1M", "refused"],
  [`keep-deleted ${longTime(190_800_000)}`, "2 days 5 h"],
  ["keep-deleted Forever", "forever"],
  ["keep-deleted never", "refused"],
])("config set %s: %s", async (line, text) => {
  expect(await stored(line)).toBe(text);
});

test.each(["monitor", "monitor="])("config set %s does not unset it", (word) => {
  expect(() => keyAndValue([word])).toThrow("value is missing");
});

test("every setting accepts its own line of tailmox config, and its default", () =>
  simulate({}, async (sim) => {
    const lineOf = async (key: string) =>
      settingLines(await sim.run("pve1", listSettings)).find((line) => line.startsWith(`${key} `)) ?? key;
    const samples = [
      "off",
      "cert",
      "5m",
      "30d",
      "20mbit",
      "sun 03:00",
      "23:00-07:00",
      "keep-daily=7",
      "protection",
    ];
    for (const setting of SETTINGS) {
      const { key, byDefault, schema } = setting;
      expect([key, await stored(`${key} ${byDefault}`)]).not.toContain("refused");
      expect([key, await stored(await lineOf(key))]).toEqual([key, "unset"]);
      const valid = samples.filter((one) => schema.safeParse(one).success);
      expect(valid).not.toBeEmpty();
      for (const value of valid) {
        await sim.run("pve1", ({ here }) => writeSettings(here, [[setting, value]]));
        expect([key, await stored(await lineOf(key))]).toEqual([key, value]);
      }
    }
  }));

test.each([undefined, "pve1"])("every switch accepts its own line, with the primary site %p", (primary) =>
  simulate({ nodes: 2, primary, namedSites: { home: ["pve1"], parents: ["pve2"] } }, async (sim) => {
    const lines = settingLines(await sim.run("pve1", listSettings));
    for (const { key, byDefault, read } of SWITCHES) {
      const line = lines.find((one) => one.startsWith(`${key} `)) ?? key;
      expect([key, await stored(line)]).toEqual([key, (await sim.run("pve1", read)) ?? "unset"]);
      expect([key, await stored(`${key} ${byDefault}`)]).toEqual([key, byDefault]);
    }
  }),
);

test.each([
  ["--web", "On", "serve"],
  ["--web", "Cert", "cert"],
  ["--web", "OFF", "none"],
  ["--start-without-quorum", "All", "all"],
])("up %s %s means %s", async (flag, typed, value) => {
  expect((await parse(["up", flag, typed])).flags).toMatchObject({ [flag]: value });
});

test("flags take the same spellings", async () => {
  const rates = LEAVES.flatMap(([, { flags }]) => Object.values(flags)).filter(([syntax]) =>
    syntax.endsWith("<RATE>"),
  );
  expect(new Set(rates.map(([, , takes]) => takes?.parse(formatRate(20))))).toEqual(new Set([20]));
  const { flags } = await parse([
    "replicate",
    "--auto",
    "--schedule=every 5 min",
    "--window=23-7",
    "--rate=no limit",
  ]);
  expect(flags).toMatchObject({ "--schedule": "*/5", "--window": "23:00-7:00", "--rate": null });
});

test("replicate --auto keeps a window that is left out, and removes it for any time", () =>
  simulate({}, async (sim) => {
    const after = (window: string | null | undefined) =>
      sim.run("pve1", async (cluster, ui) => {
        await replicateAutomatically(
          cluster,
          { yes: true, dryRun: false, command: "replicate", limitMbit: 20, window },
          ui,
        );
        return (await readSettings(cluster.here)).get(REPLICATE_WINDOW);
      });
    await after("23:00-07:00");
    expect([await after(undefined), await after(null)]).toEqual(["23:00-07:00", undefined]);
  }));

test.each([
  ["test-failover", "sun 3", /Sun \S+ 00:03, Sun \S+ 01:03, Sun \S+ 02:03.*24 times a day.*"sun 3:00"/s],
  ["test-failover", "sun 03:00", /(?:Sun \S+ 03:00\W+){3}(?!.*24 times)/s],
  ["replicate-schedule", "5", /:05, .*:05, .*24 times a day.*"\*\/5"/s],
])("the plan for %s %s shows the next runs", (key, value, shown) =>
  simulate({}, async (sim) => {
    const setting = settingOf(key);
    await sim.run("pve1", (cluster, ui) =>
      changeSetting(cluster, { setting, declared: setting }, value, { yes: true, dryRun: true }, ui),
    );
    expect(sim.output.join("\n")).toMatch(shown);
  }),
);

test("the plan for the new schedule of an existing job shows the next runs", () =>
  simulate({}, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2"] });
    await sim.run("pve1", replicate({ schedule: "5", dryRun: true }));
    expect(sim.output.join()).toContain('The next runs of "5"');
  }));
