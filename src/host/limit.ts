import { clock } from "./clock.ts";
import { concurrently, type RunResult } from "./run.ts";

/**
 * How much one process of tailmox asks of one node at a time. sshd allows ten sessions on a connection, and begins to
 * refuse connections while ten are logging in (docs/dev/facts/hosts.md#limits-of-sshd), so this leaves room for a second
 * process. It also bounds the memory that Proxmox's large Perl programs take.
 */
export const NODE_LIMIT = 5;

/**
 * Works on the items in their order, on at most `NODE_LIMIT` at a time for each node. Without `nodeOf`, all items are on
 * one node. After an error it begins no further item, and throws once those that have begun have ended. Each call counts
 * for itself, so `work` may call it again without a deadlock.
 */
export async function mapPerNode<T, R>(
  items: readonly T[],
  work: (item: T) => Promise<R>,
  nodeOf: (item: T) => string = () => "",
): Promise<R[]> {
  const results: R[] = [];
  let hasFailed = false;
  const queues = [...Map.groupBy(items.entries(), ([, item]) => nodeOf(item)).values()];
  const workers = queues.flatMap((queue) => queue.slice(0, NODE_LIMIT).map(() => queue));
  await concurrently(workers, async (queue) => {
    try {
      for (let next = queue.shift(); next && !hasFailed; next = queue.shift())
        results[next[0]] = await work(next[1]);
    } catch (error) {
      hasFailed = true;
      throw error;
    }
  });
  return results;
}

/**
 * After this time, which is longer than ssh's ConnectTimeout, a command no longer counts. Commands that run for hours,
 * hang, or wait for a later command therefore cannot block the node.
 */
const TURN_MS = 6_000;

/** The SSH commands for one address. The timeout and the duration of each begin with its turn. */
export class NodeQueue {
  private lastUnreached: RunResult | undefined;
  private free = NODE_LIMIT;
  private readonly waiting: (() => void)[] = [];

  constructor(private readonly address: string) {}

  /** If ssh cannot connect, the commands that are waiting fail too, instead of each costing another timeout. */
  run(argv: readonly string[], start: () => Promise<RunResult>): Promise<RunResult> {
    const before = this.lastUnreached;
    return this.inTurn(async () => {
      if (this.lastUnreached && this.lastUnreached !== before) return { ...this.lastUnreached, argv };
      const result = await start();
      if (result.exitCode === 255 && result.stderr.startsWith(`ssh: connect to host ${this.address} `))
        this.lastUnreached = result;
      return result;
    });
  }

  async inTurn<T>(work: () => Promise<T>): Promise<T> {
    if (this.free > 0) this.free -= 1;
    else await new Promise<void>((resolve) => this.waiting.push(resolve));
    let isOver = false;
    const endTurn = () => {
      if (isOver) return;
      isOver = true;
      const next = this.waiting.shift();
      if (next) next();
      else this.free += 1;
    };
    const cancel = clock.after(TURN_MS, endTurn);
    try {
      return await work();
    } finally {
      cancel();
      endTurn();
    }
  }
}
