import { commandList } from "../processes.ts";
import type { Simulator } from "../simulator.ts";
import type { SimNode } from "../world.ts";

const STOP = /^(\w+): (?:.*\b(?:qm|pct) (?:stop|shutdown)|stop-instance\.sh) (\d+)\b(?! spare)/;
/** The other instance may end between a service's look at it and the stop. */
const SEEN_MS = 10_000;

/** Watches which instances tailmox stops. A service may stop the only one just to finish a command of the owner. */
export class Stops {
  violation: string | undefined;
  /** The guests whose only instance tailmox has stopped, and that have not started since. */
  private readonly stopped = new Map<string, unknown>();
  /** The instances that must not give way to one under forced quorum. */
  readonly ofMajority = new Set<unknown>();
  private readonly lastSeenMs = new Map<string, number>();

  constructor(
    private readonly sim: Simulator,
    ids: readonly string[],
    isDecided: (id: string) => boolean,
  ) {
    sim.onChange.push((line, caller, process) => {
      const [, name = "", id = ""] = STOP.exec(line) ?? [];
      const instance = ids.includes(id) && sim.node(name).running.get(id);
      const isUnattended = () => !caller.remember(commandList).includes(process) && !isDecided(id);
      if (this.ofMajority.has(instance) && isUnattended())
        this.violation ??= `a service has stopped the majority's instance of guest ${id}: on ${name}`;
      if (!instance || this.runsElsewhere(id, name)) return;
      this.stopped.set(id, instance);
      if (isUnattended())
        this.violation ??= `a service has stopped the only instance of guest ${id}: on ${name}`;
    });
  }

  /** Call this every few seconds. */
  follow(): void {
    for (const node of this.sim.nodes)
      for (const [id, instance] of node.running) {
        if (this.ofMajority.has(instance) && !hasMajority(node)) this.ofMajority.delete(instance);
        this.lastSeenMs.set(`${id} ${node.name}`, this.sim.clock.monotonic());
        if (this.stopped.get(id) !== instance) this.stopped.delete(id);
      }
  }

  protectMajority(id: string): void {
    for (const { running, db, name } of this.sim.nodes.filter(hasMajority))
      if (running.has(id) && db.guests.get(id)?.node === name) this.ofMajority.add(running.get(id));
  }

  excuse(id: string): void {
    this.stopped.delete(id);
  }

  isStoppedByTailmox(id: string): boolean {
    return this.stopped.has(id);
  }

  private runsElsewhere(id: string, besides: string): boolean {
    const { nodes, clock } = this.sim;
    const wasSeen = (name: string) =>
      clock.monotonic() - (this.lastSeenMs.get(`${id} ${name}`) ?? -Infinity) < SEEN_MS;
    return nodes.some(({ name, running }) => name !== besides && (running.has(id) || wasSeen(name)));
  }
}

function hasMajority({ isQuorate, expectedVotes }: SimNode): boolean {
  return isQuorate && expectedVotes === undefined;
}
