import type { Finding } from "../../../src/health/finding.ts";
import { HOLD_ERRORS } from "../programs/protect.ts";
import type { Simulator } from "../simulator.ts";
import { Choices } from "./choices.ts";
import type { Command } from "./history.ts";
import { Instances } from "./instances.ts";
import { Writes } from "./writes.ts";

/** The findings that say that a guest does not run as it should. Others, such as "kept", merely mention its VMID. */
const NOT_RUNNING = [
  "guest-left-off",
  "guest-stray",
  "undo-unfinished",
  "restore-unfinished",
  "move-unfinished",
  "upgrade-unfinished",
];

/**
 * What must hold in every history. consent.ts has what the owner gives up by accepting a plan.
 *
 * 1. Each acknowledged write is on the guest's current disk, in saved unreplicated data, on a disk that tailmox lists
 *    as left behind, or on a node that was removed (writes.ts).
 * 2. No guest runs twice, except during an outage for which the owner has accepted that risk (instances.ts).
 * 3. No command costs the quorum.
 * 4. Once the failures have ended, each guest runs exactly once, or `doctor` says that it does not.
 * 5. It then runs the history that the owner chose last (choices.ts).
 */
export class Invariants {
  readonly writes: Writes;
  readonly instances: Instances;
  readonly choices: Choices;
  /** The guests that the owner has deleted, or removed with their node. */
  readonly givenUp = new Set<string>();
  /** The guests of which the owner has shut down an instance, with `tailmox guest` or for a `recover --keep` that did not complete. */
  readonly shutDown = new Set<string>();
  /** The guests that HA or the owner has moved without tailmox. For them it is enough that `doctor` sees that they are off. */
  readonly movedByProxmox = new Set<string>();
  /** The same holds for these, because a node that boots may get their configuration back only after it has started its guests. */
  readonly createdInOutage = new Set<string>();
  /** And for those that `pve-guests` has skipped, because of a lock or because it has lost quorum. */
  readonly skippedAtBoot = new Set<string>();
  private violation: string | undefined;
  private linesRead = 0;

  constructor(
    private readonly sim: Simulator,
    private readonly ids: readonly string[],
  ) {
    this.writes = new Writes(sim);
    this.instances = new Instances(sim);
    this.choices = new Choices(sim, ids);
    sim.clock.every(2_000, () => {
      this.choices.spreadNews();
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
  }

  /** docs/failback.md names this limit: without a failover, only a snapshot keeps the next run from rolling a volume back. */
  private excuseFullPools(): void {
    for (const node of this.sim.nodes.filter(({ files }) => files.has(HOLD_ERRORS)))
      for (const id of this.movedByProxmox)
        if (node.db.guests.get(id)?.node !== node.name) this.writes.giveUpUnreplicated(node, `-${id}-disk`);
  }

  private followHa(): void {
    const { sim } = this;
    for (; this.linesRead < sim.log.length; this.linesRead++) {
      const [, id, name] = /^\w+: \(HA recovers \w+:(\d+) to (\w+)/.exec(sim.log[this.linesRead] ?? "") ?? [];
      if (!id || !name) continue;
      this.movedByProxmox.add(id);
      this.choices.announceByHa(id, sim.node(name));
      // The QDevice can give quorum to a node that has missed the recovery. tailmox has no part in that.
      if (sim.node(name).votes.device) this.instances.allowTwice(id);
    }
  }

  /** Call this when `failback --undo` has reported success. */
  assertUndone(id: string): void {
    this.write();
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
    const stop = sim.clock.every(2_000, () => mayInterrupt || check());
    if ((await running.finally(stop)) === "completed") check();
  }

  /** Throws if something has been violated that must hold at all times. */
  check(): void {
    const lost = this.writes.destroyed();
    if (this.violation ?? lost) throw new Error(this.violation ?? `${lost} has been destroyed`);
  }

  /** Describes the first thing that is not as it must be in the end, given what `doctor` finds. */
  unsettled(findings: readonly Finding[] = []): string | undefined {
    const write = this.writes.unsaved();
    const unsaved =
      write && `${write} is neither in the guest nor saved: it is in ${this.sim.whereIs(write).join(", ")}`;
    return this.ids.map((id) => this.unsettledGuest(id, findings)).find(Boolean) ?? unsaved;
  }

  private unsettledGuest(id: string, findings: readonly Finding[]): string | undefined {
    const [host, second] = this.sim.nodes.filter(({ running }) => running.has(id));
    const isGivenUp = this.givenUp.has(id);
    // A router that its site needs continues there, whatever the owner has chosen.
    const isNeeded = host && this.sim.routers.get(host.site.id)?.guest === id;
    if (host && !second && host.db.guests.get(id)?.node === host.name)
      return isGivenUp || isNeeded ? undefined : this.choices.violation(id, host);
    const expected =
      this.movedByProxmox.has(id) || this.createdInOutage.has(id) || this.skippedAtBoot.has(id)
        ? [...NOT_RUNNING, "guest-off"]
        : NOT_RUNNING;
    const isNamed = findings.some((one) => one.what.includes(id) && expected.includes(one.id));
    if (isNamed || (!host && (isGivenUp || this.shutDown.has(id)))) return undefined;
    const state = second ? "runs twice" : host ? "runs on a node that does not own it" : "is off";
    return `guest ${id} ${state}, and doctor does not say so: it finds ${findings.map((one) => one.id).join(", ")}`;
  }
}
