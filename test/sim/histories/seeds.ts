import * as fc from "fast-check";
import {
  ANY,
  BASIC_COMMANDS,
  BASIC_FAILURES,
  BEFORE_BOOT,
  BOOT_COMMANDS,
  BY_HAND,
  EVERYDAY,
  type Event,
  eventsOf,
  GUESTS,
  type History,
  REPAIRS,
  SETTINGS_COMMANDS,
} from "./history.ts";

/* Draws the history of each seed. */

/** The services of the guest network look at the cluster several times a second, which makes their histories slow. */
const NETWORK_EVERY = 25;
const SETTINGS_EVERY = 3;
const BOOTS_EVERY = 7;
/** These begin after the seeds of which `npm run check` plays every one. */
export const POINTS = { every: 11, first: 407 };
export const TASKS = { every: 13, first: 403 };
/** These begin after the last of the above that `npm run check` plays. */
export const REPAIRED = { every: 4, first: 1044 };
/** From this seed on, every cluster has two nodes and a primary site. */
export const FIRST_WITH_PRIMARY = 100_000;
/** From this seed on, the node that has taken over reboots while its failover is open. */
export const FIRST_WITH_REBOOTS = 500_000;
/** From this seed on, the guests have real sizes and overwrite their data. */
export const FIRST_WITH_CHURN = 1_000_000;
/** From this seed on, two nodes with a primary site have restore points, nightly backups, reused VMIDs and wrong clocks. */
export const FIRST_WITH_BACKUPS = 2_000_000;

/** A seed names the same history for as long as this file and the lists in history.ts stay the same. */
export async function historyOf(seed: number): Promise<History> {
  if (seed >= FIRST_WITH_BACKUPS) return sample(historyWithBackups, seed);
  if (seed >= FIRST_WITH_CHURN) return sample(historyWithChurn, seed);
  if (seed >= FIRST_WITH_REBOOTS)
    return sample(withReboots(seed % 2 === 0 ? withBoots(history) : history), seed);
  if (seed < FIRST_WITH_PRIMARY) return draw(seed);
  // The guests begin on pve1.
  return { ...(await draw(seed)), nodes: 2, qdevice: undefined, primary: seed % 5 === 1 ? "pve2" : "pve1" };
}

async function draw(seed: number): Promise<History> {
  const usual = seed % SETTINGS_EVERY === 0 ? historyWithSettings : history;
  const plain = seed >= REPAIRED.first && seed % REPAIRED.every === 0 ? withRepairs(usual) : usual;
  const other = seed >= POINTS.first && seed % POINTS.every === 0 ? historyWithPoints : plain;
  const hasTasks = seed >= TASKS.first && seed % TASKS.every === 0 && seed % POINTS.every !== 0;
  const drawn = await sample(
    hasTasks ? withTasks(usual) : seed % BOOTS_EVERY === 0 ? withBoots(usual) : other,
    seed,
  );
  if (seed % NETWORK_EVERY !== 0) return drawn;
  // The simulated join knows no network devices.
  const events = eventsOf(drawn).filter(({ kind }) => kind !== "up" && kind !== "reinstall");
  const guests = drawn.guests.map(({ isRouter: _, ...guest }) => guest);
  return { ...drawn, guests, events, network: seed % 2 === 0 ? "equal subnets" : "different subnets" };
}

async function sample(histories: fc.Arbitrary<History>, seed: number): Promise<History> {
  const [drawn] = await fc.sample<History>(histories, {
    seed: Bun.hash.crc32(String(seed)),
    numRuns: 1,
    plugins: [fc.unbiased()],
  });
  if (!drawn) throw new Error("fast-check has drawn no history");
  return drawn;
}

function eventOf(...kinds: readonly Event["kind"][]): fc.Arbitrary<Event> {
  return fc.record({
    kind: fc.constantFrom(...kinds),
    node: fc.nat(ANY),
    other: fc.nat(ANY),
    guest: fc.nat(1),
    seconds: fc.constantFrom(12, 12, 12, 12, 1, 4, 40, 150),
    run: fc.oneof(
      { arbitrary: fc.constant("wait" as const), weight: 4 },
      fc.constant("background" as const),
      fc.integer({ min: 1, max: 25 }),
    ),
  });
}

const anyEvent = eventOf(...BY_HAND, ...BASIC_FAILURES, ...BASIC_COMMANDS);
const failover = eventOf("failover");
const reaction = eventOf("failover", "failover", "failover", "move by hand");
const aftermath = [
  eventOf("wait", "wait", "wait", "run jobs"),
  eventOf(
    "failback",
    "failback --undo",
    "failback --undo",
    "migrate",
    "follow doctor",
    "failover --unreplicated",
    "failover --delete",
    "crash",
  ),
];
const meanwhile = eventOf("wait", "fill a pool", "roll back", "delete a guest", "add a disk", "migrate");
const ahead = eventOf("database gets ahead", "database gets ahead", "wait", "migrate by hand");

/** Independent events would seldom get as far as a failover and its aftermath, so some come in that order. */
const EPISODES: readonly (readonly [weight: number, ...events: fc.Arbitrary<Event>[]])[] = [
  [10, anyEvent],
  [2, eventOf("up", "leave", "replicate", "replicate --remove", "failover --test")],
  [3, eventOf("add a disk", "take a snapshot", "migrate", "fill a pool")],
  [1, eventOf("take a snapshot"), eventOf("run jobs", "wait"), eventOf("roll back")],
  [1, eventOf("stop corosync"), eventOf("doctor --fix", "follow doctor")],
  [2, eventOf("crash", "site loses power", "partition", "one-way partition"), reaction],
  [1, eventOf("crash"), reaction, eventOf("remove")],
  [1, eventOf("site loses power"), eventOf("recover"), reaction],
  [3, eventOf("crash"), reaction, eventOf("boot"), ...aftermath],
  [1, eventOf("crash"), failover, meanwhile, eventOf("boot"), ...aftermath],
  [
    2,
    eventOf("site loses power"),
    failover,
    eventOf("site gets power"),
    ahead,
    eventOf("heal"),
    ...aftermath,
  ],
  [2, eventOf("site loses internet", "partition"), failover, ahead, eventOf("heal"), ...aftermath],
  [
    1,
    eventOf("site loses internet"),
    failover,
    eventOf("block corosync"),
    eventOf("recover --keep"),
    eventOf("heal"),
  ],
];

const change = eventOf("config set", "config set", "create a guest", "delete a job", "replicate --auto");
const outage = eventOf("crash", "site loses power", "site loses internet", "partition");
const update = eventOf("update the package");
const atOnce = (...kinds: readonly Event["kind"][]) =>
  eventOf(...kinds).map((one) => ({ ...one, seconds: 0 }));
const SETTINGS_EPISODES: typeof EPISODES = [
  [6, eventOf(...SETTINGS_COMMANDS, "create a guest", "delete a job", "update the package")],
  [2, eventOf("away"), eventOf("site loses power", "wait"), eventOf("back", "back", "create a guest")],
  [3, atOnce("create a guest", "update the package", "boot"), eventOf("kill the step"), anyEvent],
  [2, eventOf("create a guest"), outage, failover],
  [2, eventOf("replicate --auto"), eventOf("delete a job", "replicate --remove")],
  [2, atOnce("wait for a test"), fc.oneof(anyEvent, eventOf("kill the tests", "migrate", "upgrade"))],
  [2, atOnce("wait for a test"), outage, failover],
  [3, eventOf("site loses internet"), failover, change, change, ahead, eventOf("heal")],
  [2, eventOf("crash"), failover, update, eventOf("boot"), update, ...aftermath],
  [3, eventOf("crash"), failover, eventOf("remove"), eventOf("reinstall", "wait"), eventOf("up")],
];

/** Most last until the node has stopped waiting for internet and for quorum. */
const lasting = (...kinds: readonly Event["kind"][]) =>
  fc
    .tuple(eventOf(...kinds), fc.constantFrom(530, 530, 320, 90, 4, 296, 46))
    .map(([one, seconds]) => ({ ...one, seconds }));
/** These concern the first guest and its node, so that a failover finds something to do. */
const aimed = (...kinds: readonly Event["kind"][]) =>
  eventOf(...kinds).map((one) => ({ ...one, node: one.node % ANY, other: one.other % ANY, guest: 0 }));
const powerFailure = aimed("crash", "site loses power").map((one) => ({ ...one, seconds: 12 }));
const isolatedBoot = lasting("isolated boot", "site gets power");
const anyFailover = aimed("failover", "failover", "failover VMID", "failover VMID", "move by hand");
const power = eventOf("guest start", "guest shutdown", "guest reboot");
const heal = eventOf("heal");
const BOOT_EPISODES: typeof EPISODES = [
  [2, anyEvent],
  [2, eventOf("crash in a migration"), isolatedBoot, power],
  [2, powerFailure, anyFailover, isolatedBoot, heal, fc.oneof(anyEvent, eventOf("crash", "isolated boot"))],
  [2, eventOf(...BOOT_COMMANDS, "upgrade", "migrate")],
  [4, eventOf(...BEFORE_BOOT, "set the start mode"), lasting("isolated boot"), heal],
  [2, eventOf("migrate", "migrate by hand", "set the start mode"), eventOf("site loses power"), isolatedBoot],
  [2, powerFailure, isolatedBoot, power, fc.oneof(power, anyEvent)],
  [
    1,
    eventOf("partition", "site loses internet"),
    eventOf("guest shutdown"),
    anyFailover,
    eventOf("guest start"),
  ],
  [4, powerFailure, anyFailover, isolatedBoot, fc.oneof(power, ahead, isolatedBoot), heal, ...aftermath],
  [3, powerFailure, isolatedBoot, anyFailover, fc.oneof(power, ahead, isolatedBoot), heal, ...aftermath],
  [3, powerFailure, anyFailover, atOnce("isolated boot"), lasting("block corosync"), power],
  [1, powerFailure, anyFailover, eventOf("boot"), lasting("isolated boot", "partition")],
  [1, powerFailure, eventOf("boot"), lasting("partition")],
];

const hour = eventOf("an hour passes");
const goBack = eventOf("restore");
const POINT_EPISODES: typeof EPISODES = [
  [3, anyEvent],
  [3, hour, hour, eventOf("run jobs", "take a snapshot", "add a disk")],
  [2, atOnce("an hour passes"), outage, failover],
  [4, goBack, fc.oneof(hour, anyEvent), eventOf("restore", "restore", "restore --delete", "follow doctor")],
  [2, goBack, eventOf("migrate", "migrate by hand"), goBack, eventOf("restore --delete")],
  [2, atOnce("restore"), outage, reaction, eventOf("boot", "heal"), ...aftermath],
  [3, eventOf("run jobs"), powerFailure, aimed("failover --from"), eventOf("boot", "restore"), ...aftermath],
  [1, eventOf("crash"), failover, eventOf("boot"), eventOf("wait"), goBack],
  [1, eventOf("delete a guest"), goBack],
];

const task = eventOf(...EVERYDAY, "restore a backup", "replace a disk");
const TASK_EPISODES: typeof EPISODES = [
  [4, task, fc.oneof(task, anyEvent)],
  [1, eventOf("replace a disk"), eventOf("run jobs"), eventOf("remove a disk", "replace a disk"), anyEvent],
  [2, outage, task, eventOf("boot", "heal")],
  [2, task, outage, reaction, eventOf("boot", "heal"), ...aftermath],
  [3, outage, reaction, task, eventOf("boot", "heal"), ...aftermath],
  [1, eventOf("crash"), failover, eventOf("boot"), task, ...aftermath],
];

function withTasks(usual: fc.Arbitrary<History>): fc.Arbitrary<History> {
  const guest = fc.record({
    kind: fc.constantFrom("vm", "ct", "two disks", "unreplicated disk"),
    replicas: fc.constantFrom(1, 2),
  });
  return fc
    .tuple(usual, fc.tuple(guest), eventsFrom(TASK_EPISODES, 2), fc.boolean())
    .map(([drawn, guests, events, points]) => ({
      ...drawn,
      guests,
      events,
      points: points && !drawn.settings,
    }));
}

const force = eventOf("force quorum");
const edit = eventOf("add a user", "add a user", "delete a user", "migrate by hand");
const backUp = eventOf("back up the roots");
const revert = eventOf("roll back a root", "restore config.db");
const settled = (...kinds: readonly Event["kind"][]) =>
  aimed(...kinds).map((one) => ({ ...one, seconds: 12 }));
const cutOff = settled("site loses internet", "partition");
const anywhere = (...kinds: readonly Event["kind"][]) =>
  settled(...kinds).map((one) => ({ ...one, node: ANY }));
const regret = aimed("shut down the copy", "failback --undo");
const later = fc.oneof(eventOf("wait", "follow doctor", "delete a user"), anyEvent);
/** HA recovers a guest within this time. */
const forceForLong = force.map((one) => ({ ...one, seconds: 150 }));
const REPAIR_EPISODES: typeof EPISODES = [
  [2, eventOf(...REPAIRS), anyEvent],
  [3, anywhere("partition"), forceForLong, edit, ahead, heal, later],
  [3, cutOff, force, force, eventOf("move all by hand"), edit, ahead, heal, later],
  [1, powerFailure, force, eventOf("move all by hand"), eventOf("boot", "site gets power"), ahead, later],
  [3, anywhere("crash"), force, edit, backUp, eventOf("boot"), eventOf("delete a user"), edit, revert],
  [2, edit, backUp, anywhere("crash"), force, edit, revert, eventOf("boot"), later],
  [2, cutOff, failover, edit, backUp, force, ahead, heal, eventOf("delete a user", "failback"), revert],
  [1, edit, cutOff, eventOf("recover"), force, edit, edit, ahead, heal, later],
  [4, cutOff, aimed("failover"), regret, fc.oneof(regret, force), ahead, heal, later],
  [1, powerFailure, aimed("failover"), regret, eventOf("boot", "site gets power"), ahead, later],
];

function withRepairs(usual: fc.Arbitrary<History>): fc.Arbitrary<History> {
  return fc
    .tuple(usual, eventsFrom(REPAIR_EPISODES, 2), fc.boolean())
    .map(([drawn, events, dismisses]) => ({ ...drawn, events, dismisses }));
}

function eventsFrom(episodes: typeof EPISODES, maxLength = 4): fc.Arbitrary<Event[]> {
  const episode = fc.oneof(
    ...episodes.map(([weight, ...events]) => ({ weight, arbitrary: fc.tuple(...events) })),
  );
  return fc.array(episode, { minLength: 1, maxLength, size: "max" }).map((drawn) => drawn.flat());
}

const wrongClocks = fc.array(fc.constantFrom(0, 0, 90, -90, 7_200, -7_200), { minLength: 5, maxLength: 5 });

const layout = {
  nodes: fc.constantFrom(2, 2, 2, 3, 3, 3, 3, 4, 5),
  homeNodes: fc.constantFrom(1, 2, 3),
  qdevice: fc.constantFrom(undefined, "at home", "elsewhere"),
  clockErrorsS: fc.oneof({ arbitrary: fc.constant(undefined), weight: 4 }, wrongClocks),
  guests: fc.array(
    fc.record({ kind: fc.constantFrom("vm", ...GUESTS), replicas: fc.constantFrom(1, 1, 1, 2, 2, 0) }),
    { minLength: 1, maxLength: 2 },
  ),
};

const history: fc.Arbitrary<History> = fc.record({ ...layout, events: eventsFrom(EPISODES) });

const historyWithSettings: fc.Arbitrary<History> = fc.record({
  ...layout,
  settings: fc.record({
    // The real timer is slower, but would seldom meet anything in a history of a few minutes.
    everyS: fc.constantFrom(20, 50, 50, 300),
    auto: fc.constantFrom(true, true, false),
    tests: fc.constantFrom(true, false, false),
    isFresh: fc.constantFrom(true, false, false, false),
    bySite: fc.boolean(),
  }),
  events: eventsFrom([...EPISODES, ...SETTINGS_EPISODES]),
});

const historyWithPoints: fc.Arbitrary<History> = fc.record({
  ...layout,
  points: fc.constant(true),
  events: eventsFrom(POINT_EPISODES),
});

const days = eventOf("days pass");
const rewrite = eventOf("guests rewrite");
const use = fc.oneof(days, rewrite);
/** It never runs in the background, because a day takes only a minute here. */
const whole = (...kinds: readonly Event["kind"][]) =>
  aimed(...kinds).map((one) => ({ ...one, run: one.run === "background" ? ("wait" as const) : one.run }));
/** The replicas are on the last node, which 5 selects among two and among three. */
const awayFails = eventOf("crash").map((one) => ({ ...one, node: ANY, other: 5 }));
const comeBack = [eventOf("boot"), eventOf("wait"), eventOf("run jobs")];
const CHURN_EPISODES: typeof EPISODES = [
  [2, days, use],
  [4, use, powerFailure, whole("failover"), use, ...comeBack, whole("failback"), use],
  [1, days, powerFailure, whole("failover --from"), ...comeBack, whole("failback", "failback --undo"), use],
  [3, days, rewrite, whole("restore"), use, whole("restore", "restore --delete", "follow doctor")],
  [2, awayFails, use, ...comeBack, days],
  [1, eventOf("partition"), use, heal, days],
  [2, use, whole("migrate", "failover --test", "replicate --remove"), use, whole("migrate", "replicate")],
];

const historyWithChurn: fc.Arbitrary<History> = fc
  .record({
    nodes: fc.constantFrom(2, 2, 2, 3),
    qdevice: fc.constantFrom(undefined, "elsewhere"),
    points: fc.constant(true),
    churn: fc.record({
      fill: fc.constantFrom(0.5, 0.65, 0.7, 0.7, 0.8),
      daily: fc.constantFrom(0.01, 0.02, 0.02, 0.04),
      heeds: fc.boolean(),
    }),
    guests: fc.array(
      fc.record({ kind: fc.constantFrom("vm", "ct", "two disks"), replicas: fc.constant(1) }),
      {
        minLength: 1,
        maxLength: 3,
      },
    ),
    events: eventsFrom(CHURN_EPISODES, 2),
  })
  .map((drawn) => ({ ...drawn, primary: drawn.nodes === 2 && !drawn.qdevice ? "pve1" : undefined }));

const taggedGuest = fc.record({
  kind: fc.constantFrom("vm", "ct", ...GUESTS),
  replicas: fc.constantFrom(1, 2),
  tag: fc.constantFrom(undefined, undefined, "start", "start", "start", "wait"),
  upS: fc.constantFrom(undefined, undefined, undefined, 20),
});
const router = fc
  .tuple(taggedGuest, fc.constantFrom("vm", "vm", "ct", "backup only"))
  .map(([guest, kind]) => ({ ...guest, kind, tag: "start" as const, isRouter: true }));

const startingGuests = fc.oneof(
  {
    weight: 2,
    arbitrary: fc.record({
      startMode: fc.constantFrom("all", "all", "all", "all", "tagged", "tagged", "off"),
      guests: fc.array(taggedGuest, { minLength: 1, maxLength: 2 }),
    }),
  },
  fc.record({
    startMode: fc.constantFrom("all", "tagged"),
    guests: fc.oneof(fc.tuple(router), fc.tuple(router, taggedGuest), fc.tuple(taggedGuest, router)),
  }),
);

/** Some of these histories continue with the usual events. */
function withBoots(usual: fc.Arbitrary<History>): fc.Arbitrary<History> {
  return fc
    .tuple(
      usual,
      startingGuests,
      eventsFrom(BOOT_EPISODES, 2),
      fc.constantFrom(0, 0, 7),
      fc.constantFrom(0, 0, 40),
    )
    .map(([drawn, guests, events, more, slowStartS]) => ({
      ...drawn,
      ...guests,
      slowStartS,
      events: [...events, ...drawn.events.slice(0, more)],
    }));
}

/** After the first guest's node has failed too, `node` selects the original one with 0, and the one that took over with 1. */
const bootOf = (node: number, ...kinds: readonly Event["kind"][]) =>
  fc
    .tuple(eventOf(...kinds), fc.constantFrom(150, 150, 150, 400, 4, 40, 70))
    .map(([one, seconds]) => ({ ...one, node, seconds }));
const survivorBoots = bootOf(1, "boot", "boot", "boot", "isolated boot");
const originalBoots = bootOf(0, "boot", "isolated boot", "isolated boot");
const inTheMeantime = fc.oneof(ahead, whole("failover", "failback --undo"), anyEvent);
const REBOOT_EPISODES: typeof EPISODES = [
  [3, powerFailure, survivorBoots, inTheMeantime],
  [3, powerFailure, survivorBoots, originalBoots, inTheMeantime, heal, ...aftermath],
  [4, powerFailure, originalBoots, inTheMeantime, survivorBoots, inTheMeantime, heal, ...aftermath],
  [2, powerFailure, originalBoots, inTheMeantime, eventOf("crash"), survivorBoots, inTheMeantime],
  [1, whole("failback --undo"), eventOf("crash"), survivorBoots],
  [1, originalBoots, powerFailure, eventOf("crash"), survivorBoots],
];

function withReboots(usual: fc.Arbitrary<History>): fc.Arbitrary<History> {
  const votes = fc.constantFrom<Partial<History>[]>(
    { primary: "pve1" },
    { primary: "pve1" },
    {},
    { qdevice: "at home" },
    { nodes: 3, homeNodes: 2 },
  );
  const outage = fc.tuple(settled("site loses power"), settled("failover"));
  return fc
    .tuple(usual, votes, outage, eventsFrom(REBOOT_EPISODES, 2))
    .map(([drawn, layout, first, events]) => ({
      ...{ ...drawn, nodes: 2, homeNodes: 1, qdevice: undefined, ...layout },
      events: [...first, ...events],
    }));
}

const night = eventOf("a night passes");
const underWay = atOnce("a backup begins", "a copy begins").chain((one) =>
  fc.constantFrom(4, 20, 40).map((seconds) => ({ ...one, seconds })),
);
/** A failover from a backup takes minutes, and the next command would wait for it anyway. */
const takeOver = aimed("failover", "failover", "failover --from");
const fromPoint = aimed("failover --from");
const backInTime = aimed("restore");
const reuse = aimed("reuse a VMID");
const jump = eventOf("a clock jumps");
const protect = fc.oneof(night, whole("replicate"));
const homeIsBack = [
  eventOf("boot"),
  eventOf("wait"),
  aimed("failback", "failback", "failback --undo", "restore"),
];
const BACKUP_EPISODES: typeof EPISODES = [
  [2, anyEvent, fc.oneof(hour, night, jump)],
  [
    3,
    fc.oneof(hour, night),
    backInTime,
    fc.oneof(hour, night, anyEvent),
    aimed("restore", "restore --delete"),
  ],
  [3, hour, eventOf("run jobs"), powerFailure, fromPoint, ...homeIsBack],
  [2, fc.oneof(night, underWay), powerFailure, takeOver, fc.oneof(night, backInTime), ...homeIsBack],
  [2, underWay, fc.oneof(powerFailure, awayFails, cutOff), eventOf("boot", "heal"), night],
  [2, backInTime, powerFailure, takeOver, ...homeIsBack],
  // The primary site keeps its quorum, so both sides can change the guest.
  [3, cutOff, takeOver, fc.oneof(backInTime, night, reuse), ahead, heal, ...aftermath],
  [2, awayFails, fc.oneof(backInTime, reuse), eventOf("boot"), powerFailure, takeOver, ...homeIsBack],
  [3, reuse, fc.oneof(protect, protect, backInTime), powerFailure, takeOver, ...homeIsBack],
  [2, powerFailure, takeOver, reuse, eventOf("boot"), protect, backInTime],
  [1, aimed("delete a guest"), fc.oneof(night, backInTime), reuse, backInTime],
  [
    3,
    jump,
    fc.oneof(hour, night),
    eventOf("the clocks are set", "a clock jumps"),
    fc.oneof(hour, night),
    powerFailure,
    takeOver,
    ...homeIsBack,
  ],
];

const historyWithBackups: fc.Arbitrary<History> = fc.record({
  nodes: fc.constant(2),
  primary: fc.constantFrom("pve1", "pve1", "pve1", "pve2"),
  points: fc.constant(true),
  backups: fc.constant(true),
  clockErrorsS: fc.oneof({ arbitrary: fc.constant(undefined), weight: 2 }, wrongClocks),
  guests: fc.array(
    fc.record({ kind: fc.constantFrom("vm", "ct", "two disks"), replicas: fc.constantFrom(1, 0) }),
    { minLength: 1, maxLength: 2 },
  ),
  events: eventsFrom(BACKUP_EPISODES, 2),
});
