import { expect, test } from "bun:test";
import type { History } from "../../sim/histories/history.ts";
import { play } from "../../sim/histories/play.ts";
import { historyOf } from "../../sim/histories/seeds.ts";

/* The shortest forms of random histories that have found a fault. */

const VM = [{ kind: "vm", replicas: 1 }] as const;
const BACKED_UP = [{ kind: "backup only", replicas: 0 }] as const;
const ROUTER = [{ kind: "vm", replicas: 2, isRouter: true }] as const;
const KEEP_HOME = ["site loses internet", "failover", "block corosync", "recover --keep"] as const;

const FOUND: Record<string, History> = {
  "doctor leads a guest back to its disks after a restored config.db has forgotten its migration": {
    nodes: 4,
    homeNodes: 2,
    guests: [{ kind: "vm", replicas: 2 }],
    events: [
      ...(["crash", "failover", "shut down the copy", "boot", "wait", "stop corosync"] as const),
      ...(["back up the roots", "crash", "migrate by hand", "restore config.db"] as const),
    ],
  },
  "a guest starts after a power failure that follows its migration": {
    nodes: 2,
    qdevice: "at home",
    guests: VM,
    events: ["migrate", "wait", { kind: "migrate", seconds: 1 }, "site loses power", "site gets power"],
  },
  "a migration by hand outlives a power failure of both nodes": {
    nodes: 3,
    homeNodes: 2,
    guests: [...BACKED_UP, ...VM],
    events: ["migrate by hand", "site loses power", "site gets power", "database gets ahead"],
  },
  "HA on the discarded side does not reverse recover --keep": {
    nodes: 4,
    homeNodes: 2,
    qdevice: "elsewhere",
    guests: [{ kind: "ha", replicas: 2 }],
    events: [
      { kind: "site loses internet", node: 1, other: 1, seconds: 150 },
      "block corosync",
      { kind: "recover --keep", node: 3, other: 5, seconds: 150 },
    ],
  },
  "recover --keep starts the instance that a failover has stopped": {
    nodes: 2,
    guests: VM,
    events: KEEP_HOME,
  },
  "recover --keep stops a restored instance": { nodes: 2, guests: BACKED_UP, events: KEEP_HOME },
  "recover --keep records the disk of a restored instance": {
    nodes: 3,
    homeNodes: 2,
    guests: BACKED_UP,
    events: KEEP_HOME,
  },
  "recover --keep does not leave two instances on a shared disk": {
    nodes: 2,
    guests: [{ kind: "shared", replicas: 0 }],
    events: ["one-way partition", "crash", "failover", "boot", "recover --keep"],
  },
  "leave names a disk that a failover has left on its node": {
    nodes: 2,
    guests: [{ kind: "unreplicated disk", replicas: 1 }],
    events: ["crash", "failover", "boot", "wait", "failover --delete", "leave"],
  },
  "a failover stands that follows recover --keep before the sides have met": {
    nodes: 3,
    homeNodes: 2,
    guests: BACKED_UP,
    events: [...KEEP_HOME, "site loses internet", "failover"],
  },
  "a move by hand outlives a power failure of its only node": {
    nodes: 4,
    homeNodes: 3,
    guests: VM,
    events: ["site loses power", "recover", "move by hand", "crash"],
  },
  "the service waits while a later failover is to start its guest": {
    nodes: 3,
    homeNodes: 2,
    guests: [{ kind: "ct", replicas: 1 }, ...BACKED_UP],
    events: [
      { kind: "site loses internet", seconds: 1 },
      ...KEEP_HOME.slice(1),
      "heal",
      { kind: "site loses power", seconds: 40 },
      { kind: "failover", run: 15, seconds: 1 },
      { kind: "site gets power", seconds: 8 },
      { kind: "heal", seconds: 40 },
    ],
  },
  "a guest keeps its route when its failover is put back": {
    nodes: 2,
    qdevice: "at home",
    network: "different subnets",
    guests: VM,
    events: ["site loses power", "failover", "site gets power", "database gets ahead"],
  },
  "a failover stands that repeats one which recover --keep has reversed": {
    nodes: 3,
    homeNodes: 2,
    guests: VM,
    events: [...KEEP_HOME, "site loses internet", "failover"],
  },
  "a setting survives a power failure just after it was stored": {
    nodes: 2,
    guests: VM,
    settings: { everyS: 300 },
    events: [{ kind: "config set", other: 1, seconds: 0 }, { kind: "crash", seconds: 0 }, "crash"],
  },
  "a replaced node gets its replica although saved changes keep the snapshot of the last run": {
    nodes: 5,
    guests: [{ kind: "two disks", replicas: 1 }, ...VM],
    settings: { everyS: 50 },
    events: [
      "site loses internet",
      "failover",
      { kind: "heal", seconds: 40 },
      "replicate --auto",
      "crash",
      "failover",
      "remove",
      "reinstall",
      "up",
    ],
  },
  "a router is not migrated away from its site": {
    nodes: 3,
    startMode: "all",
    guests: ROUTER,
    events: ["migrate"],
  },
  "an instance that a stale migration lock keeps running is not rolled back": {
    nodes: 3,
    startMode: "all",
    guests: VM,
    events: ["partition", "failover", "crash in a migration", "boot", "heal"],
  },
  "a record that a restored config.db brings back does not block the saving of newer data": {
    nodes: 3,
    guests: VM,
    dismisses: true,
    events: ["partition", "failover", "back up the roots", "heal", "failback", "restore config.db"],
  },
  "an undo does not rely on disks that the other side may have turned into replicas": {
    nodes: 3,
    homeNodes: 2,
    guests: [{ kind: "vm", replicas: 2 }],
    events: [
      "crash",
      "failover",
      { kind: "site gets power", seconds: 40 },
      "failover",
      "failback --undo",
      "heal",
    ],
  },
  "replication resumes after migrations by hand have renamed the disks of a failed-over guest": {
    nodes: 3,
    homeNodes: 3,
    guests: [{ kind: "two disks", replicas: 1 }],
    settings: { everyS: 300, auto: false, tests: false, isFresh: false, bySite: false },
    events: ["crash", "failover", "migrate by hand", "replicate --auto", "migrate by hand"],
  },
  "a power failure just after an initial sync has ended leaves no job disabled": {
    nodes: 3,
    homeNodes: 2,
    guests: [
      { kind: "vm", replicas: 1, tag: "start" },
      { kind: "vm", replicas: 2, tag: "start" },
    ],
    settings: { everyS: 300, auto: false, tests: false, isFresh: false, bySite: false },
    events: [
      { kind: "replicate", node: 2, other: 7, seconds: 1 },
      { kind: "migrate by hand", node: 7, other: 5 },
      { kind: "site loses power", node: 4, other: 2, guest: 1, seconds: 1, run: "background" },
      "crash",
    ],
    startMode: "all",
  },
  "a killed removal of an initial sync leaves no job disabled": {
    nodes: 3,
    homeNodes: 3,
    guests: [{ kind: "ct", replicas: 2 }],
    settings: { everyS: 300, auto: false, tests: false, isFresh: false, bySite: false },
    events: [
      "create a guest",
      { kind: "replicate --auto", node: 3, other: 5, guest: 1, seconds: 4 },
      { kind: "replicate --remove", other: 2, guest: 1, run: 3 },
    ],
  },
  "an instance that is kept after a restored config.db keeps the disks that it runs on": {
    nodes: 3,
    homeNodes: 3,
    guests: [
      { kind: "ct", replicas: 1 },
      { kind: "two disks", replicas: 1 },
    ],
    events: [
      "partition",
      "failover",
      "heal",
      "site loses internet",
      "failover",
      { kind: "migrate by hand", node: 4, other: 5, guest: 1, seconds: 150 },
      "back up the roots",
      { kind: "migrate by hand", other: 2, guest: 1, run: "background" },
      { kind: "heal", node: 6, other: 5, seconds: 150, run: 8 },
      "restore config.db",
    ],
    dismisses: true,
  },
  "--undo does not return to half-saved changes after a second failover has brought the guest back to its disks":
    {
      nodes: 2,
      primary: "pve2",
      guests: [{ kind: "unreplicated disk", replicas: 1 }],
      events: [
        "site loses internet",
        "failover",
        "heal",
        "crash",
        "failover",
        "boot",
        "wait",
        "failback --undo",
      ],
    },
  "a setting survives a power failure of another node, which then has quorum alone": {
    nodes: 2,
    primary: "pve1",
    guests: VM,
    settings: { everyS: 20 },
    startMode: "all",
    events: [
      { kind: "set the start mode", node: 7, other: 5, guest: 1, seconds: 4 },
      { kind: "isolated boot", node: 0, other: 2, guest: 1, seconds: 66 },
      "heal",
    ],
  },
  "an upgrade may take the quorum away while the primary node restarts": {
    nodes: 2,
    primary: "pve1",
    guests: VM,
    events: [{ kind: "follow doctor", node: 7, other: 0 }],
  },
  "an undo puts the disks back into their slots after a backup was restored over the guest": {
    nodes: 3,
    homeNodes: 1,
    qdevice: "elsewhere",
    guests: [{ kind: "two disks", replicas: 2 }],
    settings: { everyS: 50, auto: true, tests: false, isFresh: false, bySite: false },
    events: [
      { kind: "crash", node: 1, other: 6, guest: 0, seconds: 12, run: "wait" },
      { kind: "failover", node: 5, other: 2, guest: 0, seconds: 12, run: "wait" },
      { kind: "boot", node: 6, other: 1, guest: 1, seconds: 150, run: "wait" },
      { kind: "restore a backup", node: 6, other: 6, guest: 0, seconds: 12, run: "wait" },
      { kind: "wait", node: 6, other: 5, guest: 0, seconds: 150, run: "wait" },
      { kind: "failback --undo", node: 4, other: 3, guest: 0, seconds: 12, run: "wait" },
    ],
    points: false,
  },
  "the newer disk is saved after a move by hand to the target of an initial sync": {
    nodes: 3,
    homeNodes: 3,
    qdevice: "elsewhere",
    guests: [{ kind: "vm", replicas: 0 }],
    settings: { everyS: 50, auto: true, tests: false, isFresh: false, bySite: false },
    events: [
      { kind: "site loses power", node: 2, other: 4, guest: 0, seconds: 12, run: "wait" },
      { kind: "force quorum", node: 3, other: 2, guest: 0, seconds: 4, run: "background" },
      { kind: "move all by hand", node: 7, other: 4, guest: 1, seconds: 12, run: "wait" },
      { kind: "boot", node: 6, other: 6, guest: 1, seconds: 12, run: "background" },
      { kind: "wait", node: 6, other: 3, guest: 1, seconds: 12, run: 17 },
      { kind: "wait", node: 3, other: 2, guest: 1, seconds: 150, run: "wait" },
    ],
    dismisses: true,
  },
  "doctor leads a guest back to its disks on LVM-thin after a move by hand to a node without a job": {
    nodes: 3,
    homeNodes: 2,
    qdevice: "elsewhere",
    guests: [{ kind: "backup only", replicas: 2 }],
    events: [
      { kind: "delete a guest", node: 3, other: 5, guest: 0, seconds: 4, run: "wait" },
      { kind: "crash", node: 0, other: 7, guest: 1, seconds: 4, run: "wait" },
      { kind: "failover", node: 4, other: 7, guest: 1, seconds: 40, run: "background" },
      { kind: "boot", node: 7, other: 6, guest: 0, seconds: 4, run: "wait" },
      { kind: "run jobs", node: 0, other: 5, guest: 0, seconds: 12, run: "wait" },
      { kind: "failover --unreplicated", node: 5, other: 1, guest: 1, seconds: 4, run: "wait" },
      { kind: "site loses power", node: 7, other: 2, guest: 1, seconds: 40, run: 20 },
      { kind: "failover", node: 1, other: 4, guest: 1, seconds: 40, run: "wait" },
      { kind: "site gets power", node: 2, other: 0, guest: 0, seconds: 1, run: "wait" },
      { kind: "database gets ahead", node: 0, other: 4, guest: 0, seconds: 12, run: "background" },
      { kind: "heal", node: 4, other: 3, guest: 0, seconds: 12, run: "wait" },
      { kind: "run jobs", node: 7, other: 7, guest: 0, seconds: 12, run: "background" },
      { kind: "migrate", node: 0, other: 5, guest: 1, seconds: 150, run: "background" },
      { kind: "crash", node: 0, other: 2, guest: 1, seconds: 12, run: 2 },
      { kind: "move by hand", node: 7, other: 0, guest: 1, seconds: 12, run: "wait" },
      { kind: "boot", node: 7, other: 7, guest: 0, seconds: 1, run: "wait" },
      { kind: "wait", node: 6, other: 1, guest: 0, seconds: 1, run: "wait" },
      { kind: "failback --undo", node: 2, other: 4, guest: 0, seconds: 4, run: "wait" },
    ],
  },
  "a guest that was moved by hand to a node without its second disk cannot be migrated from there": {
    nodes: 2,
    qdevice: "at home",
    guests: [{ kind: "unreplicated disk", replicas: 1 }],
    events: ["partition", "move all by hand", "heal", "crash", "boot", "wait", "migrate by hand"],
  },
  "recover --put-back does not close a record whose job it leaves disabled": {
    nodes: 3,
    homeNodes: 2,
    guests: [{ kind: "ha", replicas: 1 }],
    settings: { everyS: 300, auto: true },
    events: [
      "partition",
      { kind: "failover", other: 7, seconds: 150 },
      { kind: "add a user", node: 5, seconds: 1 },
      ...(["back up the roots", "force quorum", "database gets ahead"] as const),
      { kind: "heal", seconds: 1 },
      ...(["failback", "restore config.db", "partition"] as const),
      { kind: "force quorum", node: 3, seconds: 150 },
      "database gets ahead",
    ],
  },
  "a guest is not migrated away from the start that its node's boot still owes it": {
    nodes: 3,
    homeNodes: 2,
    startMode: "all",
    guests: [{ kind: "shared", replicas: 1 }, ...ROUTER],
    events: ["crash", "site gets power", { kind: "migrate", node: 7, other: 5 }],
  },
  "it is enough to name the node of a second replica that is off": {
    nodes: 3,
    homeNodes: 2,
    watched: true,
    guests: [{ kind: "vm", replicas: 2 }],
    events: [{ kind: "crash", node: 7, other: 1 }],
  },
  "a container that was failed over gets no settings of another one that has its VMID on the other side": {
    nodes: 2,
    primary: "pve1",
    backups: true,
    guests: [{ kind: "ct", replicas: 1 }],
    events: [
      ...(["partition", "failover"] as const),
      { kind: "reuse a VMID", other: 1 },
      ...(["database gets ahead", "heal", "wait", "crash", "boot"] as const),
    ],
  },
  // These depend on the exact timing of their seeds.
  "a second failover from a node keeps the record of the disks that the first one left there":
    await historyOf(9618),
  "a failover that recover --keep reverses leaves no job disabled": await historyOf(1999),
  "a node does not leave with a guest whose other instance waits for the owner's decision":
    await historyOf(2404),
  "doctor names a lock that keeps a guest from being backed up": await historyOf(2000015),
  "a scheduled test is repeated if a replication run replaces its snapshot": await historyOf(41058),
  "an unfinished upgrade does not hide a guest that is off on another node": {
    ...(await historyOf(43268)),
    storage: "thin",
  },
  "a failover that is put back does not start a guest that the owner has shut down since":
    await historyOf(41320),
  "a failover goes back to its point although a node with a faster clock has restored that point before":
    await historyOf(2004035),
  "a failed-over router starts on a node that has lost its configuration just before a reboot":
    await historyOf(41307),
  "a failed-over router starts although another node of its site knows of the failover": {
    ...(await historyOf(43008)),
    storage: "thin",
  },
  "the saved data that an interrupted undo needs cannot be deleted": {
    ...(await historyOf(43434)),
    storage: "thin",
  },
  "a guest gets an offsite replica again after two moves have left its job within one site": {
    ...(await historyOf(43452)),
    storage: "thin",
  },
  "the unfinished volume of an initial sync does not outlive the removal of its source": {
    ...(await historyOf(43086)),
    storage: "thin",
  },
  "an undo gives a guest the saved replica of a node on which HA could not start it": {
    ...(await historyOf(43163)),
    storage: "thin",
  },
  "an HA guest starts after a crash during its backup": await historyOf(41090),
  "a guest keeps running on its present disk when a restored config.db names its former one": {
    ...(await historyOf(62696)),
    storage: "thin",
  },
  "a deleted guest that boots after its VMID was reused runs until the owner stops it": {
    nodes: 2,
    primary: "pve1",
    points: true,
    backups: true,
    guests: [{ kind: "two disks", replicas: 1 }],
    events: [
      "site loses internet",
      "site loses power",
      "failover --from",
      "reuse a VMID",
      "boot",
      "a night passes",
    ],
  },
  "a restored disk is saved after its configuration was moved by hand to the instance that it had replaced": {
    nodes: 4,
    homeNodes: 1,
    guests: BACKED_UP,
    dismisses: true,
    events: [
      "site loses internet",
      "failover",
      { kind: "failback --undo", other: 3, run: 8 },
      "heal",
      "site loses internet",
      "force quorum",
      "move all by hand",
      "database gets ahead",
    ],
  },
  "a copy that an interrupted undo has shut down may be moved by hand to where it cannot start": {
    ...(await historyOf(62352)),
    storage: "thin",
  },
  "a half-received disk is deleted if its source is removed before the target's timer has run": {
    nodes: 2,
    homeNodes: 2,
    storage: "thin",
    guests: [{ kind: "two disks", replicas: 0 }],
    settings: { everyS: 300, auto: true, tests: false, isFresh: false, bySite: false },
    events: ["crash", "remove"],
  },
  "doctor --space lists a disk that a removed node has sent without the guest's other one": {
    ...(await historyOf(62217)),
    storage: "thin",
  },
  "a node that has failed during a sync keeps only that sync if no job returns to it": {
    ...(await historyOf(62491)),
    storage: "thin",
  },
};

test.each(Object.entries(FOUND))("%s", async (_, history) => {
  expect((await play(history)).failure).toBeUndefined();
});
