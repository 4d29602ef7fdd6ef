import type { Finding } from "../../../src/health/finding.ts";
import { disksOn } from "../programs/guests.ts";
import { hasHaError } from "../programs/ha.ts";
import { HOLD_ERRORS } from "../programs/protect.ts";
import { ignoreExit } from "../programs/replication.ts";
import type { Simulator } from "../simulator.ts";
import type { SimNode } from "../world.ts";
import { WorkingAlone } from "./alone.ts";
import { Choices } from "./choices.ts";
import { Edits } from "./edits.ts";
import type { Command } from "./history.ts";
import { Instances } from "./instances.ts";
import { hasConsent, type Loss, Splits } from "./splits.ts";
import { Stops } from "./stops.ts";
import { Writes } from "./writes.ts";

/** The findings about a command of the owner that has not got a guest running. */
export const UNFINISHED = [
  "undo-unfinished",
  "restore-unfinished",
  "upgrade-unfinished",
  "move-unfinished",
  "guest-left-off",
];

/**
 * What must hold in every history. consent.ts has what the owner gives up by accepting a plan.
 *
 * 1. Each acknowledged write is on the guest's current disk, in saved unreplicated data, on a disk that tailmox lists
 *    as left behind, or on a node that was removed (writes.ts).
 * 2. No guest runs twice, except during an outage for which the owner has accepted that risk (instances.ts).
 * 3. No command costs the quorum.
 * 4. tailmox leaves nothing worse than plain Proxmox would. No service stops the only instance of a guest (stops.ts) or
 *    reverses an edit (edits.ts). Once the failures have ended, a guest is off only because of the owner, of Proxmox, or
 *    of a command that was cut short, and `doctor` says so.
 * 5. After the owner has followed `doctor` (advice.ts), each guest runs exactly once, with the history that the owner
 *    chose last (choices.ts).
 * 6. In the end, no job is disabled and HA ignores no guest, unless a record still owes that back (pauses.ts).
 * 7. No service forces quorum, unless the owner has decided that for the present outage (alone.ts).
 */
export class Invariants {
  readonly writes: Writes;
  readonly instances: Instances;
  readonly choices: Choices;
  readonly splits: Splits;
  readonly edits: Edits;
  readonly stops: Stops;
  readonly alone: WorkingAlone;
  /** The guests that the owner has deleted, or removed with their node. */
  readonly givenUp = new Set<string>();
  /** The guests of which the owner has shut down an instance, with `tailmox guest` or for a `recover --keep` that did not complete. */
  readonly shutDown = new Set<string>();
  /** The guests that HA or the owner has moved without tailmox. Plain Proxmox may leave them off. */
  readonly movedByProxmox = new Set<string>();
  /** The same holds for these, because a node that boots may get their configuration back only after it has started its guests. */
  readonly createdInOutage = new Set<string>();
  /** And for those that `pve-guests` has skipped, because of a lock or because it has lost quorum. */
  readonly skippedAtBoot = new Set<string>();
  /** The commands that have begun their work, and have not completed it. */
  readonly unfinished = new Set<object>();
  /** The nodes on which the owner has run `pvecm expected` since the last decision with tailmox. */
  readonly forcedByHand = new Set<SimNode>();
  /** The guests whose copy the owner has agreed to shut down, in a `failback --undo` that has not completed. */
  readonly retired = new Set<string>();
  private violation: string | undefined;
  private linesRead = 0;

  constructor(
    private readonly sim: Simulator,
    private readonly ids: readonly string[],
    private readonly afterWrites: () => void,
  ) {
    this.writes = new Writes(sim);
    this.instances = new Instances(sim);
    this.alone = new WorkingAlone(sim);
    this.splits = new Splits(sim);
    this.choices = new Choices(sim, ids, this.splits);
    this.edits = new Edits(sim, this.splits);
    this.stops = new Stops(
      sim,
      ids,
      (id) => this.choices.isAwaited(id) || this.givenUp.has(id) || this.awaitsSharedDisk(id),
    );
    this.splits.onLoss.push((loss) => this.followLoss(loss));
    sim.clock.every(2_000, () => {
      this.stops.follow();
      this.choices.spreadNews();
      this.violation ??= this.alone.violation();
      this.followHa();
      this.excuseFullPools();
      if (sim.clock.monotonic() % 30_000 < 2_000 || this.choices.hasNewInstance()) this.write();
      for (const id of ids) this.violation ??= this.instances.violation(id);
    });
  }

  write(): void {
    this.followHa();
    for (const id of this.ids) this.writes.write(id);
    this.choices.follow();
    this.afterWrites();
  }

  /** A failover stands even if its node has rebooted since, and cannot start its guest while another instance has the disk. */
  private awaitsSharedDisk(id: string): boolean {
    const { shared, nodes } = this.sim;
    return (
      shared.has(`shared:vm-${id}-disk-0`) &&
      !this.shutDown.has(id) &&
      nodes.some((node) => node.canWrite && !node.running.has(id) && this.choices.isFailedOverTo(id, node))
    );
  }

  /** docs/howto/zfs.md names this limit: without a failover, only a snapshot keeps the next run from rolling a volume back. */
  private excuseFullPools(): void {
    for (const node of this.sim.nodes.filter(({ files }) => files.has(HOLD_ERRORS)))
      for (const id of this.movedByProxmox)
        if (node.db.guests.get(id)?.node !== node.name) this.writes.giveUpUnreplicated(node, `-${id}-disk`);
  }

  /** A move that is discarded with its database no longer counts, unless the owner has decided on that guest. */
  private followLoss(loss: Loss): void {
    const { kept, lost, inSplit } = loss;
    for (const guest of this.ids) {
      // With a QDevice, each side may have had a real majority in its turn.
      const hasMoved = inSplit.some((one) => one.kind === "move" && one.guest === guest);
      if (hasMoved && !hasConsent(loss) && this.sim.nodes.some(({ votes }) => votes.device))
        this.instances.undecided.add(guest);
      if (!lost.some((one) => one.kind === "move" && one.guest === guest)) continue;
      if (inSplit.some((one) => one.kind === "decision" && one.guest === guest)) continue;
      this.write();
      this.choices.chooseAsIn(kept, guest, hasConsent(loss));
      this.splits.note([kept], { kind: "move", guest });
      this.instances.undecided.add(guest);
      if (hasConsent(loss)) continue;
      this.movedByProxmox.add(guest);
      this.instances.allowTwice(guest);
    }
  }

  /** HA or `mv` has given a guest to this node. If its quorum is forced, that says nothing against the other instance. */
  noteTakeover(id: string, node: SimNode): void {
    if (node.expectedVotes === undefined) return;
    this.instances.undecided.add(id);
    if (this.forcedByHand.has(node)) this.stops.protectMajority(id);
  }

  /** The owner has accepted a plan that decides between the sides. */
  noteConsent(here: SimNode): void {
    this.splits.noteForGood(here, { kind: "consent" });
    this.forcedByHand.clear();
    this.stops.ofMajority.clear();
  }

  private followHa(): void {
    const { sim } = this;
    for (; this.linesRead < sim.log.length; this.linesRead++) {
      const [, id, name] = /^\w+: \(HA recovers \w+:(\d+) to (\w+)/.exec(sim.log[this.linesRead] ?? "") ?? [];
      if (!id || !name) continue;
      this.movedByProxmox.add(id);
      this.noteTakeover(id, sim.node(name));
      this.choices.announceByHa(id, sim.node(name));
      // HA completes a fencing that it finds in the surviving database, although that node has had quorum and runs the guest.
      if (
        sim.node(name).ring.some((one) => one.name !== name && one.running.has(id)) &&
        sim.logged(/^-- (?:force quorum|restore config\.db)/).length > 0
      )
        this.instances.undecided.add(id);
      // The QDevice can give quorum to a node that has missed the recovery. tailmox has no part in that.
      if (sim.node(name).votes.device) this.instances.allowTwice(id);
    }
  }

  /** Call this when `failback --undo` has reported success. */
  assertUndone(id: string): void {
    this.write();
    this.retired.delete(id);
    this.choices.confirmUndo(id);
    if (this.choices.isUndoPending(id) && this.sim.runningOn(id).length > 0)
      this.violation ??= `guest ${id} runs without its original node's data after --undo`;
  }

  /** Waits for a command during which nothing else fails. */
  async keepingQuorum(command: Command, running: Promise<string>): Promise<void> {
    const { sim } = this;
    const on = sim.nodes.filter(({ isOn, isStandalone }) => isOn && !isStandalone);
    const isStable = on.every(({ isSettled }) => isSettled) && on.some(({ canWrite }) => canWrite);
    const check = () => {
      if (isStable && !on.some(({ isQuorate }) => isQuorate))
        this.violation ??= "a command has cost the quorum";
    };
    // These restart corosync, or change between one vote and two, so they only have to end with quorum.
    const mayInterrupt =
      command === "recover --keep" ||
      (command === "leave" && on.length <= 2) ||
      (command === "up" && on.length === 1);
    // The plan of an upgrade says that the other node is read-only while the primary one restarts.
    const plans = () => sim.logged(/ is at the primary site, so the other node is read-only/).length;
    const earlier = plans();
    const stop = sim.clock.every(2_000, () => mayInterrupt || plans() > earlier || check());
    if ((await running.finally(stop)) === "completed") check();
  }

  /** Throws if something has been violated that must hold at all times. */
  check(): void {
    this.violation ??= this.stops.violation ?? this.edits.violation;
    const lost = this.writes.destroyed();
    if (this.violation ?? lost) throw new Error(this.violation ?? `${lost} has been destroyed`);
  }

  /** Describes the first thing that is not as it must be in the end. */
  unsettled(): string | undefined {
    const write = this.writes.unsaved();
    const unsaved =
      write && `${write} is neither in the guest nor saved: it is in ${this.sim.whereIs(write).join(", ")}`;
    return this.ids.map((id) => this.unsettledGuest(id)).find(Boolean) ?? unsaved;
  }

  /** Throws if a guest needs the owner's help without a reason, or without `doctor` saying so. */
  assertExplained(findings: readonly Finding[]): void {
    for (const id of this.ids) {
      const state = this.wrongState(id);
      const reasons = [
        ...(state === OFF ? [] : ["guest-stray"]),
        ...(this.unfinished.size > 0 ? UNFINISHED : []),
        // An upgrade ends when it reboots its own node, and its plan says so.
        ...(this.sim.logged(/Run the command again afterwards to start/).length > 0
          ? ["upgrade-unfinished"]
          : []),
        ...(this.retired.has(id) ? ["guest-off"] : []),
        ...(this.isLeftByProxmox(id)
          ? ["guest-off", "guest-diskless", "guest-stranded", "changes-set-aside"]
          : []),
      ];
      if (state && !findings.some((one) => reasons.includes(one.id) && `${one.what} ${one.why}`.includes(id)))
        throw new Error(
          `guest ${id} ${state} without a reason: doctor finds ${findings.map((one) => one.id).join(", ")}`,
        );
    }
  }

  /** Whether a guest runs in the wrong place, or is off although the owner has not stopped it. */
  get hasWrongState(): boolean {
    return this.ids.some((id) => this.wrongState(id));
  }

  shouldStart(id: string): boolean {
    return this.wrongState(id) === OFF && this.hasDisks(id);
  }

  /** Whether the node that owns a guest has all its disks. */
  hasDisks(id: string): boolean {
    return this.sim.nodes.some((node) => node.isOn && hasDisks(node, id));
  }

  private isLeftByProxmox(id: string): boolean {
    const sets = [this.movedByProxmox, this.createdInOutage, this.skippedAtBoot];
    // The owner has agreed to the shutdown of a retired copy, and may then move it to where it cannot start.
    const isStopped = this.stops.isStoppedByTailmox(id) && !(this.retired.has(id) && !this.hasDisks(id));
    return sets.some((set) => set.has(id)) && !isStopped;
  }

  private wrongState(id: string): string | undefined {
    const [host, second] = this.sim.nodes.filter(({ running }) => running.has(id));
    if (!host) return this.givenUp.has(id) || this.shutDown.has(id) ? undefined : OFF;
    if (second) return "runs twice";
    return host.db.guests.get(id)?.node === host.name ? undefined : "runs on a node that does not own it";
  }

  private unsettledGuest(id: string): string | undefined {
    const state = this.wrongState(id);
    // HA and `mv` also take a guest to a node where it cannot start, and HA does not try twice.
    const isStuck = () => !this.hasDisks(id) || this.sim.nodes.some((node) => hasHaError(node, id));
    if (state === OFF && this.isLeftByProxmox(id) && isStuck()) return undefined;
    if (state) return `guest ${id} ${state} after the owner has followed doctor`;
    const host = this.sim.nodes.find(({ running }) => running.has(id));
    // A router that its site needs continues there, whatever the owner has chosen.
    if (!host || this.givenUp.has(id) || this.sim.routers.get(host.site.id)?.guest === id) return undefined;
    return this.choices.violation(id, host);
  }
}

const OFF = "is off";

/** It is false also if the guest belongs to another node. */
export function hasDisks(node: SimNode, id: string): boolean {
  try {
    return disksOn(node, id).length > 0;
  } catch (error) {
    ignoreExit(error);
    return false;
  }
}
