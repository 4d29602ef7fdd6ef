import { describe, expect, test } from "bun:test";
import { canSeeEnd } from "../../../src/health/age.ts";
import type { Finding } from "../../../src/health/finding.ts";
import { alertMessage } from "../../../src/monitor/alert-message.ts";
import { isNotifier, toNotify, type Watched, watchFindings } from "../../../src/monitor/alerts.ts";
import { clusterOf } from "../health/cluster-of.ts";

const away: Finding = {
  ...{ id: "member-away", level: "broken", members: ["pve3"] },
  ...{ what: "pve3 is off", why: "Its vote is missing.", fix: "switch it on" },
};
const SPEAKERS = { here: "pve1", heard: ["pve1", "pve2"], total: 3, quorate: true };

/** Rounds of 15 s, told after 60 s. Gives what was told, as "+3" for round 3, and "-20" where it went. */
function tell(isThere: (round: number) => boolean, rounds = 60, notifiers = () => SPEAKERS): string[] {
  let watched: readonly Watched[] = [];
  const told: string[] = [];
  for (let round = 0; round < rounds; round++) {
    const watch = watchFindings(watched, isThere(round) ? [away] : [], 15, 60);
    const news = toNotify(watch, notifiers(), {});
    watched = news.watched;
    told.push(...news.came.map(() => `+${round}`), ...news.went.map(() => `-${round}`));
  }
  return told;
}

describe("an alert", () => {
  test("is sent once when a problem has lasted, and once when it is resolved", () => {
    expect(tell((round) => round < 20)).toEqual(["+4", "-27"]);
  });

  test("is not sent for a brief problem", () => {
    expect(tell((round) => round < 3)).toEqual([]);
  });

  test("is sent only once for a flapping link", () => {
    const told = tell((round) => round % 3 !== 0, 200);
    expect(told).toHaveLength(1);
  });

  test("is resolved under the text with which it was sent", () => {
    const booted = { ...away, what: "pve3 was just booted" };
    let watch = watchFindings([], [away], 15, 10);
    for (const found of [[away], [booted], [], []]) watch = watchFindings(watch.watched, found, 15, 10);
    expect(watch.went.map(({ what }) => what)).toEqual(["pve3 is off"]);
  });

  test("is not resolved just because the node has stopped reporting", () => {
    const down = { ...away, id: "service-down", what: "pveproxy does not run on pve3" };
    const ends = (found: Finding, member: Parameters<typeof clusterOf>[0]) => {
      const facts = clusterOf(member);
      let watch = watchFindings([], [found], 15, 10);
      for (const round of [[found], [], []])
        watch = watchFindings(watch.watched, round, 15, 10, (...about) => canSeeEnd(facts, ...about));
      expect(watch.watched).toEqual([]);
      return watch.went.length === 1;
    };
    const silent = { pve3: { silent: "no monitor" } } as const;
    expect([ends(down, silent), ends(down, {})]).toEqual([false, true]);
    // corosync hears it again, with or without a monitor.
    expect([ends(away, silent), ends(away, { pve1: silent.pve3 })]).toEqual([true, false]);
  });

  test("is not sent for advice", () => {
    const watch = watchFindings([], [{ ...away, level: "advice" }], 15, 0);
    expect(watch.watched).toEqual([]);
  });
});

describe("the node that sends alerts", () => {
  const watched: Watched[] = [
    {
      ...{ key: "member-away pve3", level: "broken", what: "", why: "", fix: "" },
      seenS: 60,
      goneS: 0,
      isNoted: true,
      toldBy: null,
    },
  ];
  const watch = { watched, came: watched, went: [] };

  test("is the first of those that reach each other", () => {
    expect(isNotifier(SPEAKERS)).toBe(true);
    expect(isNotifier({ ...SPEAKERS, here: "pve2" })).toBe(false);
    expect(isNotifier({ ...SPEAKERS, here: "pve2", heard: ["pve2", "pve3"] })).toBe(true);
  });

  test("is not an isolated node, unless it is the remaining one of two", () => {
    expect(isNotifier({ ...SPEAKERS, heard: ["pve1"], quorate: false })).toBe(false);
    expect(isNotifier({ ...SPEAKERS, heard: ["pve1"], quorate: false, total: 2 })).toBe(true);
  });

  test("does not repeat an alert that another node has sent", () => {
    const second = { ...SPEAKERS, here: "pve2", heard: ["pve2", "pve3"] };
    expect(toNotify(watch, second, { "member-away pve3": "pve1" }).came).toEqual([]);
    expect(toNotify(watch, second, {}).came).toHaveLength(1);
  });

  test("reports a resolution if the node that sent the alert is unreachable", () => {
    const went = watched.map((one) => ({ ...one, toldBy: "pve1" }));
    const over = (here: string, heard: string[]) =>
      toNotify({ watched: [], came: [], went }, { ...SPEAKERS, here, heard }, {}).went.length;
    expect(over("pve2", ["pve1", "pve2"])).toBe(0);
    expect(over("pve1", ["pve1", "pve2"])).toBe(1);
    expect(over("pve2", ["pve2", "pve3"])).toBe(1);
  });
});

describe("its message", () => {
  const { watched: [pve3, pve2] = [] } = watchFindings(
    [],
    [away, { ...away, members: ["pve2"], what: "pve2 is off" }],
    0,
    60,
  );
  const both = [pve3, pve2].flatMap((one) => one ?? []);
  const page = "http://100.64.0.1:8016/";

  test("says each sentence once", () => {
    expect(alertMessage({ came: both.slice(0, 1), went: [] }, "home", page)).toEqual({
      title: "home: pve3 is off",
      text: `Its vote is missing.\nFix: switch it on\n\n${page}`,
      level: "broken",
    });
    const { title, text } = alertMessage({ came: both, went: [] }, "home", page);
    expect(title).toBe("home: pve3 is off (and 1 more)");
    expect(text.match(/is off/g)).toHaveLength(1);
    expect(alertMessage({ came: [], went: both }, "home", page)).toEqual({
      title: "home: resolved: pve3 is off (and 1 more)",
      text: `Resolved: pve2 is off.\n\n${page}`,
      level: "good",
    });
  });

  test("has the whole sentence where the title is too short for it", () => {
    const long = both.slice(0, 1).map((one) => ({ ...one, what: `${"pve3 ".repeat(60)}is off` }));
    const { title, text } = alertMessage({ came: long, went: [] }, "home", page);
    expect(title).toHaveLength(250);
    expect(text).toContain("pve3 is off.\n");
  });
});
