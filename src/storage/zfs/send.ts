/** The one way in which a snapshot travels between two nodes, apart from Proxmox's own jobs. */

import type { Cluster } from "../../cluster/cluster.ts";
import { findShortage, freeUpAdvice } from "../../cluster/storages/space.ts";
import { UserError } from "../../errors.ts";
import { longTime, size } from "../../format.ts";
import { clock } from "../../host/clock.ts";
import type { Host } from "../../host/host.ts";
import type { PveNode } from "../../pve/nodes.ts";
import type { TransferKind } from "../../state/records/tickets.ts";
import { watchTransfer } from "../../storage-tools/pipe.ts";
import { unlessOutOfSpace } from "../../storage-tools/pool.ts";
import { poolOf, vmidIn, withoutThin } from "../../storage-tools/volume-names.ts";
import type { Stream } from "../../storage-tools/zfs/compare.ts";
import type { Dataset } from "../../storage-tools/zfs/datasets.ts";
import type { Zfs } from "../../storage-tools/zfs/zfs.ts";
import { openZfs } from "../../storage-tools/zfs/zfs.ts";
import { withAdmission } from "../admission/admission.ts";

interface Transfer {
  readonly from: PveNode;
  readonly to: PveNode;
  /** The dataset that receives the stream. */
  readonly name: string;
  readonly stream: Stream;
  readonly limitMbit: number | undefined;
  /** The default is "current". */
  readonly kind?: TransferKind;
}

interface Options {
  /** The receiving dataset, as it was read after its last receiver had ended. */
  readonly partial: Dataset | undefined;
  readonly undo: string;
  readonly properties: Readonly<Record<string, string>>;
  mayBegin(bytes: number): boolean;
  onProgress?(sentBytes: number, leftBytes: number, elapsedMs: number): void;
  /** This is asked every 30 s. A stream that is stopped resumes with the next call. */
  mustStop(elapsedMs: number): Promise<boolean>;
}

/** This is long because `zfs send` prints nothing while it walks over blocks that have not changed. */
const STALL_MS = 30 * 60_000;

/** Sends one stream, or the rest of it. Throws E_MEMBER_UNREACHED, E_COPY_FAILED, and what the callbacks throw. */
export async function sendStream(
  { from, to, name, stream, limitMbit, kind = "current" }: Transfer,
  { partial, undo, properties, mayBegin, onProgress, mustStop }: Options,
): Promise<void> {
  const rest = await from.zfs.remainder(stream, partial?.token);
  if (!rest) return to.zfs.discardPartial(partial);
  if (!mayBegin(rest.bytes)) return;
  const startedMs = clock.monotonic();
  const what = `${partial?.token === undefined ? "receive" : "resume"} ${name === stream.dataset ? stream.snapshot : name}`;
  const watch = {
    checkMs: 30_000,
    mustStop: () => mustStop(clock.monotonic() - startedMs),
    stallMs: STALL_MS,
    stalled: () => stalled(name),
  };
  const request = {
    from,
    to,
    guest: vmidIn(name) ?? "",
    volume: name,
    kind,
    leftBytes: rest.bytes,
    ownMbit: limitMbit,
  };
  // Its callers send one large stream at a time, so it needs no slot.
  await withAdmission(request, ({ pace }) =>
    watchTransfer(watch, (signal, onLife) => {
      let sentBytes = 0;
      const onBytes = (count: number) => {
        sentBytes += count;
        onLife();
        onProgress?.(sentBytes, Math.max(0, rest.bytes - sentBytes), clock.monotonic() - startedMs);
      };
      const input = pace(from.zfs.send(rest, signal), onBytes);
      return to.zfs.receive(name, input, { what, undo, properties, signal });
    }),
  );
}

function stalled(dataset: string): UserError {
  return new UserError("E_COPY_FAILED", `no data of ${dataset} has been sent for ${longTime(STALL_MS)}`, {
    likely: "a ZFS pool is not responding",
    fix: "on both nodes: zpool status",
  });
}

interface SavedTransfer extends Transfer {
  /** For the first stream, the snapshot of which the receiving dataset becomes a clone. */
  readonly origin: string | undefined;
}

/** A stream of saved data pauses after this time, so that its caller can look at the rest of its work. */
const STREAM_MS = 30 * 60_000;

/** Sends saved data. Throws E_COPY_ROOM if it does not fit. */
export async function sendSaved(transfer: SavedTransfer): Promise<void> {
  const { to, name } = transfer;
  const likely = await sendIfItFits(transfer);
  if (likely === undefined) return;
  const fix = freeUpAdvice(to.name, poolOf(name));
  throw new UserError("E_COPY_ROOM", `${name} does not fit on ${to.name}`, { likely, fix });
}

/** Like `sendSaved`, but returns what was lacking. */
export async function sendIfItFits(transfer: SavedTransfer): Promise<string | undefined> {
  const { to, name, origin } = transfer;
  await to.zfs.endReceiver(name);
  const datasets = await to.zfs.selected([name]);
  const partial = datasets.get(name);
  let amount = size(transfer.stream.bytes);
  let lack: string | undefined;
  await sendStream(transfer, {
    partial,
    undo: "tailmox failover --unreplicated",
    properties: { ...(partial?.token === undefined && origin !== undefined && { origin }), readonly: "on" },
    mayBegin(bytes) {
      const shortage = findShortage(datasets, [{ dataset: name, bytes }]);
      amount = size(bytes);
      if (shortage)
        lack = `${shortage.parent} on ${to.name} lacked ${size(shortage.missing)} for ${amount} of changes and a safety margin`;
      return !shortage;
    },
    mustStop: async (elapsedMs) => elapsedMs >= STREAM_MS,
  }).catch((error: unknown) => {
    unlessOutOfSpace(error);
    lack = `${to.name} ran out of space while it received ${amount}`;
  });
  return lack;
}

/** Ends the receiver of a dataset, and discards the stream that it has partly received. */
export async function abortReceive(zfs: Zfs, name: string): Promise<void> {
  await zfs.endReceiver(name);
  await zfs.discardPartial((await zfs.selected([name])).get(name));
}

/** Ends the syncs of these guests that are arriving on a node, and discards the unfinished ones of `volumes`. */
export async function endTransfers(
  { replication }: Cluster,
  node: Host,
  guests: readonly string[],
  volumes: readonly string[] = [],
): Promise<void> {
  await replication.endImports(node, guests);
  for (const name of withoutThin(volumes)) await abortReceive(openZfs(node), name);
}
