import { expect, test } from "bun:test";
import { ANY, type History } from "../../sim/histories/history.ts";
import { play } from "../../sim/histories/play.ts";

/* Owners repair clusters by hand, and tailmox must not fight them. */

const VM = [{ kind: "vm", replicas: 2 }] as const;
const LAST_NODE = { node: ANY, other: 2 } as const;

const STORIES: Record<string, History> = {
  "a node whose root was rolled back does not bring a deleted user back": {
    nodes: 3,
    guests: VM,
    events: [
      { kind: "crash", ...LAST_NODE },
      "add a user",
      "back up the roots",
      "boot",
      "wait",
      "delete a user",
      { kind: "roll back a root", node: 1 },
    ],
  },
  "a node whose root was rolled back does not restart a guest from its replica": {
    nodes: 3,
    guests: VM,
    events: [
      { kind: "crash", ...LAST_NODE },
      "migrate by hand",
      "back up the roots",
      "boot",
      "wait",
      "migrate by hand",
      { kind: "roll back a root", node: 1 },
    ],
  },
  "HA on a node with forced quorum does not replace the majority's instance": {
    nodes: 3,
    guests: [{ kind: "ha", replicas: 2 }],
    events: [{ kind: "partition", ...LAST_NODE }, { kind: "force quorum", seconds: 150 }, "heal"],
  },
  "it does not either if that node's database survives": {
    nodes: 3,
    guests: [{ kind: "ha", replicas: 2 }],
    events: [
      { kind: "partition", ...LAST_NODE },
      { kind: "force quorum", seconds: 150 },
      "database gets ahead",
      "heal",
    ],
  },
  "a failover is undone while the original node is unreachable": {
    nodes: 2,
    guests: VM,
    events: ["site loses internet", "failover", "failback --undo", "heal"],
  },
  "a guest on LVM keeps running after all configurations were moved by hand": {
    nodes: 3,
    homeNodes: 2,
    guests: [{ kind: "backup only", replicas: 0 }, ...VM],
    events: ["site loses internet", "force quorum", "move all by hand", "database gets ahead", "heal"],
  },
  "a config.db that was restored while a node was off stays restored": {
    nodes: 3,
    guests: VM,
    events: [
      "add a user",
      "back up the roots",
      { kind: "crash", ...LAST_NODE },
      "delete a user",
      "restore config.db",
      "wait",
    ],
  },
  "the original instance keeps running if the owner has shut the copy down": {
    nodes: 2,
    guests: VM,
    events: ["site loses internet", "failover", "shut down the copy", "heal"],
  },
};

for (const dismisses of [false, true])
  test.each(Object.entries(STORIES))(
    `%s, and the owner ${dismisses ? "dismisses" : "applies"} what was discarded`,
    async (_, history) => {
      expect((await play({ ...history, dismisses })).failure).toBeUndefined();
    },
  );
