import { afterAll, beforeAll, expect, test } from "bun:test";
import { describeLab } from "../lab-only.ts";
import { bootStory } from "../manual/story.ts";
import { followPage, pagesInOrder } from "../manual/walk.ts";
import type { Fixture } from "./fixture.ts";
import { runningOn, takeoversOn } from "./takeovers.ts";

/** The walk of `npm run docs:output`, which here writes nothing. */
describeLab("the manual, followed literally", () => {
  let lab: Fixture;

  beforeAll(async () => {
    lab = await bootStory("manual");
  });
  afterAll(() => lab.close());

  test("every command exits as its page says, and VM 100 ends up running on pve1 again", async () => {
    for (const page of pagesInOrder()) await followPage(lab, page);

    expect(await runningOn(lab, "pve1")).toEqual([100]);
    expect(await runningOn(lab, "pve2")).toEqual([]);
    expect(await takeoversOn(lab, "pve1")).toEqual([]);
  });
});
