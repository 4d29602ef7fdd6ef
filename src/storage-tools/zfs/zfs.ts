import type { Argv, Host } from "../../host/host.ts";
import { unix } from "../../host/unix-text.ts";
import { changeStorage, storageFailure, ZFS_MS } from "../command.ts";
import { feed, outputOf } from "../pipe.ts";
import { poolOf } from "../volume-names.ts";
import type { Stream } from "./compare.ts";
import {
  type Dataset,
  type Datasets,
  readDatasets,
  readNames,
  readSelected,
  type Snapshot,
} from "./datasets.ts";
import { HOLD_TAG } from "./names.ts";

/**
 * The ZFS operations of one node. Each command that changes something is one change, and a failure throws E_COPY_FAILED
 * or E_MEMBER_UNREACHED. A snapshot that is passed as a string has the form "DATASET@NAME".
 */
export interface Zfs {
  /** See `readDatasets`. */
  datasets(names: readonly string[]): Promise<Datasets>;
  /** See `readSelected`. */
  selected(names: readonly string[]): Promise<Datasets>;
  /** See `readNames`. */
  names(pools: readonly string[]): Promise<string[]>;
  /** Whether any file differs between two snapshots of a file system. A failed comparison counts as a difference. */
  hasChangedFiles(from: string, to: string): Promise<boolean>;

  /** Creates an empty volume without a reservation. */
  createVolume(dataset: string, bytes: number): Promise<void>;
  /** Unmounts a file system if it is mounted. */
  unmount(dataset: string): Promise<void>;
  snapshot(snapshot: string): Promise<void>;
  /** Takes the snapshots, atomically within each pool, and puts tailmox's hold on them. */
  snapshotAndHold(snapshots: readonly string[]): Promise<void>;
  /** Puts tailmox's hold on the snapshots with one command. An empty list changes nothing. */
  hold(snapshots: readonly string[]): Promise<void>;
  /** Releases tailmox's hold on the snapshots with one command. An empty list changes nothing. */
  release(snapshots: readonly string[]): Promise<void>;
  /** Releases those of a dataset's snapshots that tailmox holds, one after the other. */
  releaseHeld(dataset: string, snapshots: readonly Snapshot[]): Promise<void>;
  /** Destroys snapshots with one command. One that has a hold or a clone disappears when that does. */
  destroySnapshots(dataset: string, names: readonly string[]): Promise<void>;
  /** Destroys a dataset and its snapshots. It fails if one of them has a hold or a clone. */
  destroy(dataset: string): Promise<void>;
  /** Renames a dataset or a snapshot. */
  rename(from: string, to: string): Promise<void>;
  /** Discards what was written since a snapshot. It fails if there are newer snapshots, unless `destroyNewer` is set. */
  rollback(snapshot: string, options?: { readonly destroyNewer: boolean }): Promise<void>;
  clone(snapshot: string, dataset: string, properties?: Properties): Promise<void>;
  /** Gives a clone the snapshots up to its origin. The dataset that had them becomes a clone of it. */
  promote(clone: string): Promise<void>;
  set(dataset: string, properties: Properties): Promise<void>;
  /** The properties that were set on a dataset or received with it, as opposed to those that it inherits. */
  ownProperties(dataset: string): Promise<Properties>;
  inherit(dataset: string, property: string): Promise<void>;
  /** Resets a property that was overridden in `receive` to the value that the sender has. */
  revertToReceived(dataset: string, property: string): Promise<void>;

  /**
   * Measures what is left to send of a stream, given the receiving dataset's resume token. It returns undefined if a
   * snapshot that the transfer needs is gone, in which case the receiver has to call `discardPartial`.
   */
  remainder(
    stream: Pick<Stream, "args">,
    token: string | undefined,
  ): Promise<Pick<Stream, "args" | "bytes"> | undefined>;
  /** Produces a stream, no faster than it is consumed. `paced` in pipe.ts limits its rate. */
  send(stream: Pick<Stream, "args">, signal?: AbortSignal): AsyncIterable<Uint8Array>;
  /** Receives a stream resumably, without mounting the dataset and without overwriting anything in it. */
  receive(dataset: string, input: AsyncIterable<Uint8Array>, options: ReceiveOptions): Promise<void>;
  /** Ends a `zfs recv` that still waits on a dead connection, which would block the next (docs/dev/facts/zfs.md#resuming). */
  endReceiver(dataset: string): Promise<void>;
  /** Discards the partly received stream of a dataset, if it has one. If that was its first stream, the dataset goes. */
  discardPartial(dataset: Dataset | undefined): Promise<void>;
}

type Properties = Readonly<Record<string, string>>;

interface ReceiveOptions {
  /** `what` and `undo` describe the change in the journal. */
  readonly what: string;
  readonly undo: string;
  readonly properties?: Properties;
  readonly signal?: AbortSignal;
}

export function openZfs(host: Host): Zfs {
  const zfs = (...args: string[]) => changeStorage(host, ["zfs", ...args]);
  const setHolds = (action: "hold" | "release") => async (snapshots: readonly string[]) => {
    if (snapshots.length > 0) await zfs(action, HOLD_TAG, ...snapshots);
  };
  const [hold, release] = [setHolds("hold"), setHolds("release")];
  return {
    datasets: (names) => readDatasets(host, names),
    selected: (names) => readSelected(host, names),
    names: (pools) => readNames(host, pools),
    async hasChangedFiles(from, to) {
      const { exitCode, stdout } = await host.run(["zfs", "diff", "-H", from, to], { timeoutMs: 60_000 });
      return exitCode !== 0 || stdout !== "";
    },

    createVolume: (dataset, bytes) => zfs("create", "-s", "-V", String(bytes), dataset),
    async unmount(dataset) {
      const argv = ["zfs", "list", "-H", "-o", "mounted", dataset] as const;
      const result = await host.run(argv, { timeoutMs: ZFS_MS });
      if (result.exitCode !== 0) throw storageFailure(host.name, argv, result);
      if (result.stdout.trim() === "yes") await zfs("unmount", dataset);
    },
    snapshot: (snapshot) => zfs("snapshot", snapshot),
    async snapshotAndHold(snapshots) {
      // One `zfs snapshot` cannot span pools.
      for (const inPool of Map.groupBy(snapshots, poolOf).values()) {
        await zfs("snapshot", ...inPool);
        await hold(inPool);
      }
    },
    hold,
    release,
    async releaseHeld(dataset, snapshots) {
      for (const { name, isHeld } of snapshots) if (isHeld) await release([`${dataset}@${name}`]);
    },
    async destroySnapshots(dataset, names) {
      if (names.length > 0) await zfs("destroy", "-d", `${dataset}@${names.join(",")}`);
    },
    destroy: (dataset) => zfs("destroy", "-r", dataset),
    rename: (from, to) => zfs("rename", from, to),
    rollback: (snapshot, options) => zfs("rollback", ...(options?.destroyNewer ? ["-r"] : []), snapshot),
    clone: (snapshot, dataset, properties) => zfs("clone", ...propertyArgs(properties), snapshot, dataset),
    promote: (clone) => zfs("promote", clone),
    set: (dataset, properties) =>
      zfs("set", ...Object.entries(properties).map((pair) => pair.join("=")), dataset),
    async ownProperties(dataset) {
      const argv = ["zfs", "get", "-Hp", "-o", "property,value", "-s", "local,received", "all"] as const;
      const result = await host.run([...argv, dataset], { timeoutMs: ZFS_MS });
      if (result.exitCode !== 0) throw storageFailure(host.name, argv, result);
      const rows = [...result.stdout.matchAll(unix(/^(\S+)\t(.*)$/gm))];
      return Object.fromEntries(rows.map(([, name = "", value = ""]) => [name, value]));
    },
    inherit: (dataset, property) => zfs("inherit", property, dataset),
    revertToReceived: (dataset, property) => zfs("inherit", "-S", property, dataset),

    async remainder(stream, token) {
      const args = token === undefined ? stream.args : ["-t", token];
      const result = await host.run(["zfs", "send", "-nP", ...args], { timeoutMs: ZFS_MS });
      if (result.exitCode === 0)
        return {
          args,
          bytes: Number(unix(/^(?:full|incremental)\t.*\t(\d+)$/m).exec(result.stdout)?.[1] ?? 0),
        };
      if (/no longer (?:exists|the same)/.test(result.stderr)) return undefined;
      throw storageFailure(host.name, ["zfs", "send"], result);
    },
    send: ({ args }, signal) =>
      outputOf({ host, access: "read-only", argv: ["zfs", "send", ...args], signal }),
    receive: (dataset, input, { what, undo, properties, signal }) =>
      host.change({ what, undo }, (writer) =>
        feed({ host, access: writer, argv: receiveArgv(dataset, properties), signal }, input),
      ),
    endReceiver(dataset) {
      const script = 'pkill -xf "$1"; pidwait -xf "$1"; [ $? -le 1 ]';
      return changeStorage(host, [
        "sh",
        "-c",
        script,
        "tailmox",
        receiveArgv(`(-o .* )?${dataset}`).join(" "),
      ]);
    },
    async discardPartial(dataset) {
      if (dataset?.token !== undefined) await zfs("recv", "-A", dataset.name);
    },
  };
}

/**
 * Without -s, a second interruption would lose everything that has arrived. -F must never be added, because it rolls
 * back whatever was written to the dataset on this node.
 */
function receiveArgv(dataset: string, properties?: Properties): Argv {
  return ["zfs", "recv", "-s", "-u", ...propertyArgs(properties), dataset];
}

function propertyArgs(properties: Properties = {}): string[] {
  return Object.entries(properties).flatMap(([name, value]) => ["-o", `${name}=${value}`]);
}
