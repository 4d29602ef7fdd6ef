/**
 * Each of tailmox's transfers goes through `withAdmission`, which shares the sender's uplink and the target's
 * space.
 *
 * A transfer announces itself with a ticket (board.ts), and decide.ts derives its slot and its rate from all tickets.
 * It posts its own ticket before it reads the rest, so of two transfers that begin at once, at least one sees both
 * tickets. While it runs, it renews the ticket and adjusts its rate.
 */

import { assertNotMoved } from "../../cluster/sites/moved.ts";
import { clock } from "../../host/clock.ts";
import type { Host } from "../../host/host.ts";
import type { SpaceClaim, Ticket } from "../../state/records/tickets.ts";
import { paced } from "../../storage-tools/pipe.ts";
import { Board } from "./board.ts";
import { hasSlot, type Link, rateOf, spaceRivals } from "./decide.ts";
import { type LinkSettings, readLink, readLinkSettings } from "./link.ts";

export interface Request extends Pick<Ticket, "guest" | "kind" | "leftBytes" | "ownMbit"> {
  /** It is undefined if the data comes from a seed disk. */
  readonly from: Host | undefined;
  readonly to: Host;
  /** It tells the transfers of one guest apart, if there can be several of a kind. */
  readonly volume?: string;
  readonly claims?: readonly SpaceClaim[];
}

export interface Grant {
  /** A transfer that can be left for later must end at once without a slot. */
  readonly hasSlot: boolean;
  /** The space that other transfers are going to take on the target. It is read only for a request with claims. */
  readonly claimed: readonly SpaceClaim[];
  /** Passes a stream on at the transfer's present share. */
  pace(stream: AsyncIterable<Uint8Array>, onBytes: (bytes: number) => void): AsyncIterable<Uint8Array>;
}

/** Each transfer notices another one within this time. */
const LOOK_MS = 2_000;
const RENEW_MS = 10_000;

/** Throws E_NODE_MOVED if the target must get no data. */
export async function withAdmission<T>(request: Request, work: (grant: Grant) => Promise<T>): Promise<T> {
  const { from, to, guest, kind, leftBytes, ownMbit, volume, claims = [] } = request;
  if (from) await assertNotMoved(from, to);
  const id = [guest, volume ?? kind, from?.name ?? "disk", to.name].join(".").replace(/[^\w.-]/g, "_");
  const sizes = { leftBytes, totalBytes: leftBytes };
  const ticket = { id, guest, from: from?.name, to: to.name, kind, ...sizes, ownMbit, claims: [...claims] };
  const endings: (() => Promise<unknown>)[] = [];
  const keepPosted = async (board: Board, next: () => Ticket) => {
    await board.post(ticket);
    const stop = repeat(RENEW_MS, () => board.post(next()));
    // A ticket that cannot be withdrawn expires.
    endings.push(() => stop().then(() => board.withdraw(ticket).catch(() => undefined)));
  };
  try {
    const share =
      from && new Share(from, await Board.open(from), ticket, await readLinkSettings(from, to.name));
    if (share) await keepPosted(share.board, () => share.renew());
    const isFree = (await share?.look()) ?? true;
    // The transfer's end does not wait for these two loops, because `reread` reads /etc/pve, which may hang.
    for (const stop of share
      ? [repeat(LOOK_MS, () => share.look()), repeat(RENEW_MS, () => share.reread())]
      : [])
      endings.push(async () => void stop());
    const target = claims.length > 0 ? await Board.open(to) : undefined;
    if (target) await keepPosted(target, () => ticket);
    const claimed = spaceRivals(ticket, (await target?.others(ticket)) ?? []).flatMap((one) => one.claims);
    const pace: Grant["pace"] = (stream, onBytes) =>
      share?.pace(stream, onBytes) ?? paced(stream, undefined, onBytes);
    return await work({ hasSlot: isFree, claimed, pace });
  } finally {
    await Promise.all(endings.map((end) => end()));
  }
}

/** Whether a transfer of current data would get a slot now. Asking first spares its guest a snapshot. */
export async function wouldGetSlot(
  from: Host,
  wanted: Pick<Ticket, "guest" | "to" | "leftBytes" | "ownMbit">,
): Promise<boolean> {
  const own = { ...wanted, id: "", kind: "current" } as const;
  const others = (await (await Board.open(from)).others(own)).filter((one) => one.from === from.name);
  return (
    others.length === 0 || hasSlot(own, others, await readLink(from, await readLinkSettings(from, own.to)))
  );
}

/**
 * A transfer that uses less than BUSY_SHARE of its rate leaves the rest to other transfers. So that it can speed up
 * again, it keeps HEADROOM times what it has used, and at least LEAST_SHARE of the link.
 */
const [BUSY_SHARE, HEADROOM, LEAST_SHARE] = [0.7, 1.5, 0.05];

/** One transfer's part of its sender's uplink. */
class Share {
  private mbit: number | undefined;
  private link: Link | undefined;
  private sentBytes = 0;
  /** A new transfer does not send before this time, because the running ones slow down only at their next `look`. */
  private notBeforeMs: number | undefined;
  private period = { atMs: clock.monotonic(), sentBytes: 0, lowestMbit: Infinity };

  constructor(
    private readonly from: Host,
    readonly board: Board,
    private ticket: Ticket,
    private settings: LinkSettings,
  ) {}

  /** Updates the rate, and returns whether the transfer could begin now. */
  async look(): Promise<boolean> {
    const [all, link] = await Promise.all([
      this.board.others(this.ticket),
      readLink(this.from, this.settings),
    ]);
    const others = all.filter(({ from }) => from === this.ticket.from);
    [this.link, this.mbit] = [link, rateOf(this.ticket, others, link)];
    this.period.lowestMbit = Math.min(this.period.lowestMbit, this.mbit ?? link.linkMbit ?? Infinity);
    const mustWait = others.length > 0 && this.mbit !== undefined && this.ticket.kind !== "command";
    this.notBeforeMs ??= clock.monotonic() + (mustWait ? LOOK_MS : 0);
    return hasSlot(this.ticket, others, link);
  }

  async reread(): Promise<void> {
    this.settings = await readLinkSettings(this.from, this.ticket.to);
  }

  /** Updates the ticket with the bytes that are left, and with the rate that was needed since the last call. */
  renew(): Ticket {
    const { period, sentBytes, ticket, link } = this;
    const bytes = sentBytes - period.sentBytes;
    const usedMbit = bytes / 125 / Math.max(1, clock.monotonic() - period.atMs);
    const wholeMbit = link?.limitMbit ?? ticket.ownMbit ?? link?.linkMbit;
    const isIdle = wholeMbit !== undefined && usedMbit < BUSY_SHARE * period.lowestMbit;
    const needsMbit = isIdle ? Math.max(HEADROOM * usedMbit, LEAST_SHARE * wholeMbit) : undefined;
    this.period = { atMs: clock.monotonic(), sentBytes, lowestMbit: Infinity };
    this.ticket = { ...ticket, leftBytes: Math.max(0, ticket.leftBytes - bytes), needsMbit };
    return this.ticket;
  }

  async *pace(
    stream: AsyncIterable<Uint8Array>,
    onBytes: (bytes: number) => void,
  ): AsyncGenerator<Uint8Array> {
    const waitMs = (this.notBeforeMs ?? 0) - clock.monotonic();
    if (waitMs > 0) await clock.sleep(waitMs);
    const count = (bytes: number) => {
      this.sentBytes += bytes;
      onBytes(bytes);
    };
    yield* paced(stream, () => this.mbit, count);
  }
}

/**
 * Runs `work` every `ms`, but never twice at once. A failure is ignored, so the previous result stays in force. Returns
 * a function that ends the repetition.
 */
function repeat(ms: number, work: () => Promise<unknown>): () => Promise<unknown> {
  let running: Promise<unknown> | undefined;
  const stop = clock.every(ms, () => {
    running ??= work()
      .catch(() => undefined)
      .finally(() => {
        running = undefined;
      });
  });
  return async () => {
    stop();
    return running;
  };
}
