import type { Simulator } from "../simulator.ts";
import { journalOf } from "../unattended.ts";
import type { SimNode } from "../world.ts";

export const WORKS_ALONE = "quorum is forced after a reboot";

/** The service needs this long to notice another node. */
const NOTICED_MS = 8_000;

/** A service forces quorum only on a node whose plan said so, and that has met no other one since. */
export class WorkingAlone {
  /** How often a service has forced quorum. */
  count = 0;
  /** The nodes that may work alone, and when each was last alone. */
  private readonly aloneMs = new Map<SimNode, number>();
  private linesRead = 0;

  constructor(private readonly sim: Simulator) {}

  allow(node: SimNode): void {
    this.aloneMs.set(node, this.sim.clock.monotonic());
  }

  isAllowed(node: SimNode): boolean {
    return this.aloneMs.has(node);
  }

  /** Call this every few seconds. */
  violation(): string | undefined {
    const nowMs = this.sim.clock.monotonic();
    for (const [node, aloneMs] of this.aloneMs)
      if (!node.ring.some((other) => other !== node && node.hasLinkTo(other))) this.allow(node);
      else if (nowMs - aloneMs > NOTICED_MS) this.aloneMs.delete(node);
    const lines = journalOf(this.sim).slice(this.linesRead);
    this.linesRead += lines.length;
    const forced = lines.flatMap((line) => /^(\w+): pvecm expected/.exec(line)?.[1] ?? []);
    this.count += forced.length;
    const name = forced.find((one) => !this.isAllowed(this.sim.node(one)));
    return name && `a service has forced quorum without the owner's decision: on ${name}`;
  }
}
