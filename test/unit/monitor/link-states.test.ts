import { describe, expect, test } from "bun:test";
import { type Line, linesOf } from "../../../src/monitor/page/link-states.ts";
import { healthy, lossy, off } from "../../contract/monitor-page/views.ts";

const between = (lines: readonly Line[], a: string, b: string) =>
  lines.find(({ ends }) => ends.includes(a) && ends.includes(b));

describe("the links on the dashboard", () => {
  test("each pair of nodes has one link", () => {
    expect(linesOf(healthy(5))).toHaveLength(10);
    expect(linesOf(healthy(5)).every(({ state }) => state === "good")).toBe(true);
  });

  test("a link with packet loss comes first", () => {
    expect(linesOf(lossy(5))[0]).toMatchObject({
      ends: ["parents", "vps"],
      state: "lossy",
      lossRatio: 0.031,
    });
  });

  test("a link is down if one end receives nothing, and that end is named", () => {
    const view = healthy(3);
    const links = view.links.map((link) =>
      link.from === "vps" && link.to === "home" ? { ...link, up: false } : link,
    );
    expect(linesOf({ ...view, links })[0]).toMatchObject({
      state: "down",
      words: "down: vps receives nothing from home",
    });
  });

  test("links to an offline node are not shown as faulty", () => {
    const lines = linesOf(off(3, ["vps"]));
    expect(between(lines, "home", "vps")).toMatchObject({
      state: "away",
      words: "vps offline",
      lossRatio: null,
    });
    expect(between(lines, "home", "parents")?.state).toBe("good");
  });

  test("a link without measurements is not shown as good", () => {
    const view = healthy(2);
    const links = view.links.map((link) => ({ ...link, up: null, rttSeconds: null, lossRatio: null }));
    expect(linesOf({ ...view, links })[0]?.state).toBe("unknown");
    expect(linesOf({ ...view, links: [] })[0]?.state).toBe("unknown");
  });
});
