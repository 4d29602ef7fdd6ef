import type { SimNode, World } from "./world.ts";

/*
 * The uplink that a node's transfers share. Until a test calls `limitUplinks`, a transfer takes seconds, whatever its size.
 * Afterwards a stream also carries as many bytes of filler as its data has, so that tailmox's rate limits act on it.
 * Nothing is compressed, and streams that have something to send get equal shares, as TCP connections do.
 */

interface Flow {
  leftBytes: number;
  done(): void;
}

class Uplink {
  /** What it has carried in each second of the virtual clock. */
  readonly carried = new Map<number, number>();
  /** One second of the link. Its memory tells a receiver whose filler it gets. */
  readonly filler: Uint8Array;
  private readonly flows = new Set<Flow>();
  private sinceMs = 0;
  private cancel: (() => void) | undefined;

  constructor(
    private readonly clock: World["clock"],
    private readonly bytesPerMs: number,
  ) {
    this.filler = new Uint8Array(1_000 * bytesPerMs);
    byFiller.set(this.filler.buffer, this);
  }

  carry(bytes: number): Promise<void> {
    this.advance();
    return new Promise((done) => {
      this.flows.add({ leftBytes: bytes, done });
      this.schedule();
    });
  }

  private advance(): void {
    const nowMs = this.clock.monotonic();
    const [share, second] = [
      ((nowMs - this.sinceMs) * this.bytesPerMs) / this.flows.size,
      Math.floor(nowMs / 1_000),
    ];
    this.sinceMs = nowMs;
    for (const flow of this.flows) {
      this.carried.set(second, (this.carried.get(second) ?? 0) + Math.min(share, flow.leftBytes));
      flow.leftBytes -= share;
      if (flow.leftBytes < 1 && this.flows.delete(flow)) flow.done();
    }
  }

  private schedule(): void {
    this.cancel?.();
    if (this.flows.size === 0) return;
    const bytes = Math.min(...[...this.flows].map(({ leftBytes }) => leftBytes));
    this.cancel = this.clock.after((bytes * this.flows.size) / this.bytesPerMs, () => {
      this.advance();
      this.schedule();
    });
  }
}

const uplinks = new WeakMap<SimNode, Uplink>();
const byFiller = new WeakMap<ArrayBufferLike, Uplink>();

/** From now on, each node sends at most this much. */
export function limitUplinks({ nodes, clock }: World, mbit: number): void {
  for (const node of nodes) uplinks.set(node, new Uplink(clock, 125 * mbit));
}

export const hasUplink = (node: SimNode) => uplinks.has(node);

/** The chunks that stand for this much data. There are none without a limited uplink. */
export function* fillerOf(node: SimNode, bytes: number): Generator<Uint8Array> {
  const { filler } = uplinks.get(node) ?? {};
  for (let left = Math.round(bytes); filler && left > 0; left -= filler.length)
    yield filler.subarray(0, left);
}

/** Waits until a chunk of filler has crossed its sender's uplink. Returns undefined for any other chunk. */
export function crossUplink(chunk: Uint8Array): Promise<void> | undefined {
  return byFiller.get(chunk.buffer)?.carry(chunk.length);
}

/** What a node has sent in each period from `fromMs` on the monotonic clock until now, in Mbit/s. */
export function ratesOf(node: SimNode, fromMs: number, periodS: number): number[] {
  const first = Math.ceil(fromMs / 1_000);
  const length = Math.floor((node.world.clock.monotonic() / 1_000 - first) / periodS);
  const bytesIn = (second: number) => uplinks.get(node)?.carried.get(second) ?? 0;
  return Array.from({ length }, (_, index) => {
    const seconds = Array.from({ length: periodS }, (_, at) => bytesIn(first + index * periodS + at));
    return seconds.reduce((sum, bytes) => sum + bytes, 0) / periodS / 125_000;
  });
}
