import { MODULE_DIR } from "../../../src/quorum/no-quorum/module.ts";
import { START_TAG, START_UNIT, WAIT_TAG } from "../../../src/state/records/no-quorum.ts";
import { isManaged } from "../programs/guests.ts";
import { fitsModule } from "../programs/no-quorum.ts";
import { bootState } from "../programs/pve-guests.ts";
import type { Simulator } from "../simulator.ts";
import type { SimNode } from "../world.ts";
import { hasDisks, type Invariants } from "./invariants.ts";
import { settingOn } from "./step-invariants.ts";

const START_WITHIN_MS = 60_000;
/** A node first waits for internet, and then for the other nodes. */
const CONTACT_WAIT_MS = 400_000;
/** How old a node's knowledge of what the others know may be. */
const NEWS_MS = 16_000;

/** Histories in which one of these never happens prove nothing about it. */
export const BOOT_CASES = [
  "unchanged database",
  "start without quorum",
  "start by hand",
  "start of a router",
  "start after failover",
  "failover after start",
  "waits: HA",
  "waits: shared storage",
  "waits: locked",
  "waits: not chosen",
  "waits: known to have moved",
] as const;
type BootCase = (typeof BOOT_CASES)[number] | "waits: unfit module";

/** What is known about a node since it last booted. */
const bootRecord = () => ({
  /** Its database, for as long as nothing has had the right to change it. */
  image: undefined as string | undefined,
  /** The guests that it had at boot and that have not run since, each with any reason that it has had to wait. */
  off: new Map<string, BootCase | undefined>(),
  quorateMs: 0,
  movedSinceMs: new Map<string, number>(),
  askedFor: new Set<string>(),
  started: new Set<string>(),
});

/**
 * What must hold for starts without quorum. It reads the configurations itself, so that it shares no fault with tailmox.
 *
 * 1. An isolated boot does not change the node's database.
 * 2. A router runs within a minute, and any other covered guest after the wait for contact, plus the start delays and the
 *    time that slow starts take.
 * 3. No guest starts that HA manages, that has shared storage or a lock, that was not chosen, or that a reachable node
 *    knows to have moved. A router that has moved may start if its site has none, and cannot reach the guest's node.
 * 4. Only a failover excuses a second instance, and only until the sites meet (instances.ts).
 * 5. In the end, every site has its router.
 */
export class BootInvariants {
  readonly seen = new Set<BootCase>();
  /** A node that has missed the change of the setting installs the unit only at the timer's next run. */
  hasChangedMode = false;
  private readonly failedOver = new Set<string>();
  private violation: string | undefined;

  constructor(
    private readonly sim: Simulator,
    private readonly ids: readonly string[],
    private readonly invariants: Invariants,
  ) {
    sim.onBoot = (node) => this.noteBoot(node);
    sim.onStartWithoutQuorum = (node, id) => this.noteStart(node, id);
    sim.clock.every(2_000, () => {
      for (const node of sim.nodes) if (node.isOn) this.watch(node);
    });
  }

  noteFailover(id: string): void {
    this.failedOver.add(id);
    if (this.sim.nodes.some((node) => node.running.has(id) && node.remember(bootRecord).started.has(id)))
      this.seen.add("failover after start");
  }

  /** The owner has accepted the plan of `tailmox guest start` or `reboot`. */
  allowStart(node: SimNode, id: string): void {
    node.remember(bootRecord).askedFor.add(id);
  }

  /** The owner has accepted the plan of a command that may force quorum or replace a database. */
  allowChanges(here: SimNode): void {
    for (const node of this.sim.nodes) if (here.reaches(node)) node.remember(bootRecord).image = undefined;
  }

  check(): void {
    if (this.violation) throw new Error(this.violation);
  }

  lockedOut(): string | undefined {
    const node = this.sim.nodes.find(({ isOn, site }) => isOn && !this.sim.hasRouter(site.id));
    return node && `the owner is locked out of ${node.name}, whose router is off`;
  }

  private noteBoot(node: SimNode): void {
    const record = node.remember(bootRecord);
    record.image = node.db.nodeNames.length > 1 ? contentOf(node) : undefined;
    record.quorateMs = this.sim.clock.monotonic();
    if (this.hasChangedMode && !node.units.has(START_UNIT)) return;
    for (const id of this.ids) {
      // The node may hear of a move and lose contact again before `watch` first runs.
      record.off.set(id, isKnownElsewhere(node, id) ? "waits: known to have moved" : undefined);
      if (isKnownElsewhere(node, id)) record.movedSinceMs.set(id, -Infinity);
    }
  }

  private noteStart(node: SimNode, id: string): void {
    const { askedFor, movedSinceMs, started, off } = node.remember(bootRecord);
    const isKnown = this.sim.clock.monotonic() - (movedSinceMs.get(id) ?? Infinity) > NEWS_MS;
    const isRouter = this.sim.routers.get(node.site.id)?.guest === id;
    const isStranded =
      isRouter &&
      !this.sim.hasRouter(node.site.id) &&
      !this.sim.nodes.some(
        (other) =>
          other !== node &&
          other.isMounted &&
          node.reaches(other) &&
          other.db.guests.get(id)?.node === other.name,
      );
    const why =
      whyWaits(node, id, askedFor.has(id)) ??
      (isKnown && !isStranded ? "waits: known to have moved" : undefined);
    if (why) this.violation ??= `guest ${id} has started on ${node.name}, although it ${why}`;
    started.add(id);
    off.delete(id);
    this.seen.add(
      askedFor.has(id) ? "start by hand" : isRouter ? "start of a router" : "start without quorum",
    );
    if (!this.failedOver.has(id)) return;
    this.invariants.instances.allowTwice(id);
    if (this.sim.runningOn(id).length > 0) this.seen.add("start after failover");
  }

  private watch(node: SimNode): void {
    const record = node.remember(bootRecord);
    const { off, movedSinceMs } = record;
    const nowMs = this.sim.clock.monotonic();
    if (node.votes.present > 1 || (node.isQuorate && this.invariants.alone.isAllowed(node)))
      record.image = undefined;
    if (record.image !== undefined && record.image !== contentOf(node))
      this.violation ??= `an isolated boot has changed the database of ${node.name}`;
    if (record.image !== undefined && record.started.size > 0) this.seen.add("unchanged database");
    if (node.isQuorate || !node.isMounted) record.quorateMs = nowMs;
    if (node.isQuorate && !node.remember(bootState).mustStartGuests) off.clear();
    for (const id of this.ids) {
      if (!isKnownElsewhere(node, id)) movedSinceMs.delete(id);
      else if (!movedSinceMs.has(id)) movedSinceMs.set(id, nowMs);
      const { hasGivenUp, migrating } = node.remember(bootState);
      if ((hasGivenUp && off.has(id)) || migrating.has(id)) this.invariants.skippedAtBoot.add(id);
      if (!off.has(id)) continue;
      if (node.running.has(id) || !hasDisks(node, id)) off.delete(id);
      else this.watchStopped(node, id);
    }
  }

  private watchStopped(node: SimNode, id: string): void {
    const { off, quorateMs } = node.remember(bootRecord);
    // A node without quorum may be right too, so its word permits waiting, but does not demand it.
    const isDisputed = isKnownElsewhere(node, id, () => true);
    const why = off.get(id) ?? whyWaits(node, id) ?? (isDisputed ? "waits: known to have moved" : undefined);
    off.set(id, why);
    const delaysS = this.ids.reduce(
      (sum, one) => sum + Number(/up=(\d+)/.exec(configOf(node, one))?.[1] ?? 0),
      0,
    );
    const othersMs = 1_000 * delaysS + (this.ids.length - 1) * this.sim.slowStartMs;
    const isRouter = this.sim.routers.get(node.site.id)?.guest === id;
    const contactMs = isRouter ? 0 : CONTACT_WAIT_MS;
    if (this.sim.clock.monotonic() - quorateMs <= START_WITHIN_MS + othersMs + contactMs) return;
    if (why) this.seen.add(why);
    else this.violation ??= `the covered guest ${id} has not started on ${node.name}`;
  }
}

/** Unlike the database's image, it lacks the labels with which the histories follow it. */
function contentOf({ db }: SimNode): string {
  return JSON.stringify([db.version, [...db.files]]);
}

/** Without its snapshots. */
function configOf(node: SimNode, id: string): string {
  const { db } = node;
  const text = node.read(`${MODULE_DIR}/${id}.conf`) ?? db.files.get(db.guests.get(id)?.path ?? "");
  return text?.split("\n[")[0] ?? "";
}

function whyWaits(node: SimNode, id: string, isAskedFor = false): BootCase | undefined {
  const config = configOf(node, id);
  const mode = settingOn(node, "start-without-quorum");
  const isChosen = mode === "all" || (mode === "tagged" && config.includes(START_TAG));
  if (!isAskedFor && (!isChosen || config.includes(WAIT_TAG) || !/^onboot: 1/m.test(config)))
    return "waits: not chosen";
  if (isManaged(node, id)) return "waits: HA";
  if (config.includes(": shared:")) return "waits: shared storage";
  if (/^lock: (?!backup)/m.test(config)) return "waits: locked";
  return fitsModule(node) ? undefined : "waits: unfit module";
}

function isKnownElsewhere(node: SimNode, id: string, counts = (other: SimNode) => other.isQuorate): boolean {
  return node.world.nodes.some(
    (other) =>
      other !== node &&
      other.isMounted &&
      node.db.nodeNames.includes(other.name) &&
      node.reaches(other) &&
      (other.running.has(id) || (counts(other) && other.db.guests.get(id)?.node !== node.name)),
  );
}
