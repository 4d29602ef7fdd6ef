import { afterAll, beforeAll, test } from "bun:test";
import { describeLab } from "../lab-only.ts";
import { bootStory } from "../manual/story.ts";
import { followPage, pagesInOrder } from "../manual/walk.ts";
import type { DefaultHosts } from "./default-hosts.ts";

/** The walk of `npm run docs:output`, which here writes nothing. The actions of test/manual/story.ts check the guests, their files, snapshots and archives. */
describeLab("the guide, followed literally on two default hosts", () => {
  let hosts: DefaultHosts;

  beforeAll(async () => {
    hosts = await bootStory("guide");
  });
  afterAll(() => hosts?.lab.close());

  test("setup, an outage in which the second node reboots, the failback and two restores go as the pages say", async () => {
    for (const page of pagesInOrder()) await followPage(hosts, page);
  });
});
