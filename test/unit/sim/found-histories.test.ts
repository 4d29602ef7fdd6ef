import { expect, test } from "bun:test";
import type { History } from "../../sim/histories/history.ts";
import { play } from "../../sim/histories/play.ts";

/* The shortest forms of random histories that have found a fault. */

const VM = [{ kind: "vm", replicas: 1 }] as const;

const FOUND: Record<string, History> = {
  "a guest starts after a power failure that follows its migration": {
    nodes: 2,
    qdevice: "at home",
    guests: VM,
    events: ["migrate", "wait", { kind: "migrate", seconds: 1 }, "site loses power", "site gets power"],
  },
};

test.each(Object.entries(FOUND))("%s", async (_, history) => {
  expect((await play(history)).failure).toBeUndefined();
});
