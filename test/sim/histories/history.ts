import type { StartMode } from "../../../src/state/settings/keys.ts";

/*
 * Random histories of a cluster: failures (failures.ts), what the owner does with Proxmox's own tools (by-hand.ts), and
 * tailmox's commands (operator.ts), in any order. seeds.ts draws one, play.ts plays it and checks it against
 * invariants.ts, and search.ts plays many. See docs/dev/testing.md#random-histories.
 */

export const BASIC_FAILURES = [
  "crash",
  "boot",
  "partition",
  "one-way partition",
  "block corosync",
  "heal",
  "toggle the QDevice",
  "stop corosync",
  "site loses power",
  "site loses internet",
  "site gets power",
  "database gets ahead",
  "fill a pool",
  "free the pools",
] as const;
export const FAILURES = [...BASIC_FAILURES, "isolated boot"] as const;
export const BY_HAND = [
  "wait",
  "run jobs",
  "migrate by hand",
  "move by hand",
  "add a disk",
  "take a snapshot",
  "roll back",
  "delete a guest",
] as const;
export const BASIC_COMMANDS = [
  "failover",
  "failover --test",
  "failover --unreplicated",
  "failover --delete",
  "failback",
  "failback --undo",
  "migrate",
  "replicate",
  "replicate --remove",
  "recover",
  "recover --keep",
  "remove",
  "leave",
  "up",
  "upgrade",
  "doctor --fix",
  "follow doctor",
] as const;
/** These and `UPKEEP` occur only in histories with `settings`. */
export const SETTINGS_COMMANDS = ["config set", "replicate --auto", "away", "back"] as const;
/** These and `BEFORE_BOOT` occur only in histories with `startMode`. */
export const BOOT_COMMANDS = [
  "guest start",
  "guest shutdown",
  "guest reboot",
  "failover VMID",
  "set the start mode",
] as const;
/** These and "an hour passes" occur only in histories with `points`. */
const POINT_COMMANDS = ["restore", "restore --delete", "failover --from"] as const;
/** The owner runs these only on the advice of `doctor`. */
const ANSWERS = ["recover --put-back", "recover --dismiss"] as const;
export const COMMANDS = [
  ...BASIC_COMMANDS,
  ...SETTINGS_COMMANDS,
  ...BOOT_COMMANDS,
  ...POINT_COMMANDS,
  ...ANSWERS,
] as const;
export const BEFORE_BOOT = [
  "tag a guest",
  "update Proxmox",
  "crash in a backup",
  "crash in a migration",
] as const;
export const UPKEEP = [
  "kill the step",
  "wait for a test",
  "kill the tests",
  "create a guest",
  "delete a job",
  "update the package",
  "reinstall",
] as const;
export const EVERYDAY = [
  "remove a disk",
  "replace a disk",
  "move a disk",
  "make a template of a clone",
  "back up",
  "restore a backup",
] as const;
export const REPAIRS = [
  "force quorum",
  "move all by hand",
  "shut down the copy",
  "add a user",
  "delete a user",
  "back up the roots",
  "roll back a root",
  "restore config.db",
] as const;
/** These occur only in histories with `churn`. */
export const CHURN = ["days pass", "guests rewrite"] as const;
/** These and "reuse a VMID" occur only in histories with `backups`. */
export const TIMES = [
  "a night passes",
  "a backup begins",
  "a copy begins",
  "a clock jumps",
  "the clocks are set",
] as const;
export const GUESTS = ["vm", "ct", "two disks", "ha", "shared", "unreplicated disk", "backup only"] as const;

export type Failure = (typeof FAILURES)[number];
export type ByHand = (typeof BY_HAND)[number];
export type Upkeep = (typeof UPKEEP)[number];
export type BeforeBoot = (typeof BEFORE_BOOT)[number];
export type Everyday = (typeof EVERYDAY)[number];
export type Repair = (typeof REPAIRS)[number];
export type Churn = (typeof CHURN)[number];
export type Time = (typeof TIMES)[number];
export type Command = (typeof COMMANDS)[number];

/** The numbers select among the nodes and guests that make sense for the event at that moment. */
export interface Event {
  readonly kind:
    | Failure
    | ByHand
    | Upkeep
    | BeforeBoot
    | Everyday
    | Repair
    | Churn
    | Command
    | Time
    | "an hour passes"
    | "reuse a VMID";
  readonly node: number;
  readonly other: number;
  readonly guest: number;
  /** How long it takes until the next event. */
  readonly seconds: number;
  /** A command is waited for, or runs beside the next events, or is killed after this many changes. */
  readonly run: "wait" | "background" | number;
}

/** As `node` or `other`, this selects among all nodes, whether that makes sense or not. */
export const ANY = 7;
export const USUAL = { node: 0, other: 0, guest: 0, seconds: 12, run: "wait" } as const;

export interface History {
  readonly nodes: number;
  /** The hosts have LVM-thin in place of ZFS, and thin-invariants.ts checks it. */
  readonly storage?: "thin" | undefined;
  /** The monitors run, and silence.ts checks their messages in the days after the events. */
  readonly watched?: boolean | undefined;
  /** The first nodes share the home site, and each other one has its own. The default is 1. */
  readonly homeNodes?: number;
  /** Only an even number of nodes gets one. */
  readonly qdevice?: "at home" | "elsewhere" | undefined;
  /** The node of the primary site, in a cluster of two without a QDevice. */
  readonly primary?: string | undefined;
  /** How far the clock of each node is ahead. */
  readonly clockErrorsS?: readonly number[] | undefined;
  /** Enables the guest network. */
  readonly network?: "equal subnets" | "different subnets" | undefined;
  /** The timer runs the step that applies the settings, and step-invariants.ts checks it. */
  readonly settings?:
    | {
        readonly everyS: number;
        readonly auto?: boolean;
        readonly tests?: boolean;
        /** The step has never run, as just after an update from a release without it. */
        readonly isFresh?: boolean;
        /** The owner names a node's site to `failover`, `failback` and `away`. */
        readonly bySite?: boolean;
      }
    | undefined;
  /** The setting start-without-quorum, which boot-invariants.ts checks. */
  readonly startMode?: StartMode | undefined;
  /** Restore points are scheduled (points.ts). */
  readonly points?: boolean | undefined;
  /** The guests without a replica get nightly backups (nights.ts), and all have marks of their own (identities.ts). */
  readonly backups?: boolean | undefined;
  /** The guests have real sizes, and overwrite their data (space.ts). */
  readonly churn?:
    | {
        /** The share of a pool that all guests take together. */
        readonly fill: number;
        /** The share of its data that each guest overwrites in a day. */
        readonly daily: number;
        /** The owner deletes saved data when an alert asks for that. */
        readonly heeds?: boolean;
      }
    | undefined;
  /** Where `doctor` offers a choice, the owner takes what /etc/pve says, and not discarded changes or a stray instance. */
  readonly dismisses?: boolean | undefined;
  readonly slowStartS?: number | undefined;
  readonly guests: readonly {
    readonly kind: (typeof GUESTS)[number];
    readonly replicas: number;
    readonly tag?: "start" | "wait" | undefined;
    /** Its start delay. */
    readonly upS?: number | undefined;
    /** The home site has internet only while it runs there. */
    readonly isRouter?: boolean | undefined;
  }[];
  /** What an event leaves out is `USUAL`. */
  readonly events: readonly (Event["kind"] | (Pick<Event, "kind"> & Partial<Event>))[];
}

export function eventsOf({ events }: History): Event[] {
  return events.map((one) => ({ ...USUAL, ...(typeof one === "string" ? { kind: one } : one) }));
}

export function pick<T>(among: readonly T[], index: number): T | undefined {
  return among[index % among.length];
}
