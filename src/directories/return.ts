/**
 * Brings the files of a live clone back to the directory of which it is a copy.
 *
 * Directories are the unit, because the files in one belong together: a database is ruined by a write-ahead log from
 * another history. Each directory that is sent becomes what the clone has, apart from the entries that `findKept` finds
 * harmless, and whatever that replaces or deletes moves into SET_ASIDE.
 *
 * In the end, only those files stay there that the clone has never had.
 */

import type { Cluster } from "../cluster/cluster.ts";
import { readClusterFacts } from "../cluster/guests/cluster-facts.ts";
import { UserError } from "../errors.ts";
import { counted, size, timeStamp } from "../format.ts";
import { clock } from "../host/clock.ts";
import type { Reader } from "../host/host.ts";
import { interrupted, stopAsked } from "../host/interrupt.ts";
import { sourcesOf } from "../placement/directories.ts";
import type { GuestSetup } from "../pve/guests/guest.ts";
import type { PveNode } from "../pve/nodes.ts";
import { needOf } from "../pve/traits/config-keys.ts";
import type { SettingChange } from "../state/records/adjustments.ts";
import { withAdmission } from "../storage/admission/admission.ts";
import { readFileSystem } from "../storage/file-system.ts";
import { mountVolume } from "../storage/mirrors/volumes.ts";
import { cloneAt, type MirrorName, mirrorName } from "../storage-tools/mirror-names.ts";
import {
  assertArrived,
  copyTree,
  deleteSetAside,
  listTree,
  SET_ASIDE,
} from "../storage-tools/rsync/directories.ts";
import {
  bytesOf,
  changedSince,
  directoriesWith,
  type Entries,
  type Entry,
  filesIn,
  isCopy,
  missingIn,
  parentOf,
} from "../storage-tools/rsync/listing.ts";
import { filesOf, forgetBase, isUnmounted, readBase, readStore, recordedMount, writeBase } from "./store.ts";

/** A clone, and the directory on another node to which its files return. */
export interface Return {
  readonly clone: MirrorName;
  readonly path: string;
}

/** What has to return so that a guest finds its files once `changes` have restored its settings on `target`. */
export async function findReturns(
  cluster: Cluster,
  guest: GuestSetup,
  target: string,
  changes: readonly SettingChange[],
): Promise<Return[]> {
  const facts = await readClusterFacts(cluster.here);
  const restored = new Map(
    changes.flatMap(({ key, section, value }) => (value && !section ? [[key, value]] : [])),
  );
  const originals = sourcesOf(facts, target, restored);
  const returns = sourcesOf(facts, guest.home, guest.settings).flatMap(({ key, path, line }): Return | [] => {
    const inside = cloneAt(path);
    // The lines of one key are told apart by their mount point in the guest.
    const original = originals.find(
      (one) =>
        one.key === key && (!key.startsWith("lxc.") || one.line.split(/ +/)[1] === line.split(/ +/)[1]),
    );
    if (!inside || !original || original.path === path) return [];
    if (original.path.endsWith(inside.rest))
      return { clone: inside.clone, path: original.path.slice(0, original.path.length - inside.rest.length) };
    throw refusal(
      `${path} is not a copy of ${original.path}`,
      "copy its files there by hand, and correct the guest's setting",
    );
  });
  return [...new Map(returns.map((one) => [mirrorName(one.clone), one])).values()];
}

/** A VM on a clone has the same setting as at home, where its mapping leads to the original. */
export function withVirtiofs(guest: GuestSetup, changes: readonly SettingChange[]): SettingChange[] {
  const unchanged = [...guest.settings].filter(
    ([key]) => needOf(key) === "virtiofs" && !changes.some((one) => one.key === key && !one.section),
  );
  return [...changes, ...unchanged.map(([key, value]) => ({ key, value }))];
}

function refusal(likely: string, fix: string): UserError {
  return new UserError("E_MOVE", "a directory cannot be brought back", { likely, fix });
}

/** Whether a file is named after one in `entries`, as "main.db-wal" and "main.db.wal" are after "main.db". */
function isCompanion(path: string, entries: Entries): boolean {
  return path
    .matchAll(/[-.](?=[^/]*$)/g)
    .some(({ index }) => entries.get(path.slice(0, index))?.type === "f");
}

/** The directories in SET_ASIDE that failbacks have made in the minute of `sinceMs` or later. */
export async function listSetAside(node: Reader, path: string, sinceMs: number): Promise<string[]> {
  const names = await node.list(`${path}/${SET_ASIDE}`);
  return names.filter((name) => /^\d{8}-\d{4}-\d+$/.test(name) && name > timeStamp(sinceMs));
}

/** One return, from its plan to its end. */
export class Returning {
  /** The directories that this run has made in SET_ASIDE. */
  private readonly setAside: string[] = [];
  /** The states of the clone of which the directory may have got files. */
  private readonly known: Entries[] = [];
  /** Both sides before this run's first transfer. */
  private first: { readonly clone: Entries; readonly home: Entries } | undefined;
  /** How many files the owner knows to be set aside. */
  private reported = 0;

  constructor(
    private readonly cluster: Cluster,
    readonly what: Return,
    private readonly from: PveNode,
    private readonly to: PveNode,
    /** Guests that have stayed on `to` use the directory too. */
    private readonly isInUse: boolean,
  ) {}

  /** Says what would be sent now. It only reads. Throws E_MOVE or E_DIRECTORY. */
  async compare() {
    const { from, to, what } = this;
    const [base, now, home] = await Promise.all([
      readBase(from, what.clone),
      listTree(filesOf(from, what.clone)),
      listTree({ host: to, path: what.path }),
    ]);
    const { origin } = base;
    const isOrigin = origin?.node === to.name && origin.path === what.path;
    // The origin of a clone is another clone after two failovers in a row, and is forgotten while all files are sent.
    const mount = isOrigin
      ? origin.mount
      : recordedMount((await readClusterFacts(this.cluster.here)).mirrors, to.name, what.path);
    if (mount !== undefined && isUnmounted(mount, home.mount))
      throw refusal(
        `nothing is mounted on ${mount} on ${to.name}`,
        "mount the disk there, and run the same command again",
      );
    const files = filesIn(base.entries);
    const isReplaced =
      !origin?.isReturned && files.filter(([path]) => !home.entries.has(path)).length > files.length / 2;
    const isNew = !isOrigin || isReplaced;
    const missing = missingIn(home.entries, now.entries);
    // The guests must find the files as they have left them, unless that would undo the work of others.
    const keepsOthers = !isNew && (this.isInUse || origin.isReturned === true);
    const differing = [
      ...changedSince(isNew ? new Map() : base.entries, now.entries),
      ...(keepsOthers ? [] : missing),
    ];
    const directories = new Set(
      directoriesWith(differing).filter((path) => path.split("/")[0] !== SET_ASIDE),
    );
    const bytes = bytesOf(missing.filter((entry) => directories.has(directoriesWith([entry])[0] ?? "")));
    const { freeBytes } = (await readFileSystem(to, [], what.path)).space;
    if (bytes > freeBytes)
      throw refusal(
        `${what.path} on ${to.name} lacks ${size(bytes - freeBytes)} for its new files`,
        "make room there, and run the same command again",
      );
    return { base, now, home, isNew, directories: [...directories], bytes };
  }

  /** Sends the changes so far. The guests may be running. */
  async send(limitMbit: number | undefined, onProgress: (message: string) => void) {
    const { cluster, from, to, what } = this;
    await mountVolume(from, (await readStore(cluster, from)).get(what.clone), "keep");
    const state = await this.compare();
    const { base, now, home, isNew, directories, bytes } = state;
    // Otherwise a run that continues this one would find most files at home, and not send the rest.
    if (isNew && base.origin) await forgetBase(from, what.clone);
    this.known.push(base.entries, now.entries);
    if (directories.length === 0) return state;
    this.first ??= { clone: now.entries, home: home.entries };
    // rsync would overwrite what a killed run has set aside in the same minute.
    const stamp = timeStamp(clock.now());
    let number = this.setAside.length + 1;
    while (home.entries.has(`${SET_ASIDE}/${stamp}-${number}`)) number += 1;
    const setAside = `${stamp}-${number}`;
    this.setAside.push(setAside);
    // Without a listing of what home has sent, its own entries look like those that the guests have deleted.
    const kept = isNew && !this.isInUse ? [] : await this.findKept(now.entries, home.entries, directories);
    let sentBytes = 0;
    const request = {
      from,
      to,
      guest: "directory",
      volume: what.clone.id,
      leftBytes: bytes,
      ownMbit: limitMbit,
    };
    const isComplete = await withAdmission({ ...request, kind: "command" }, (grant) =>
      copyTree({
        ...{ from: filesOf(from, what.clone), to: { host: to, path: what.path }, directories, setAside },
        kept,
        pace: (stream, onBytes) =>
          grant.pace(stream, (count) => {
            sentBytes += count;
            onProgress(`${what.path}: sent ${size(sentBytes)} of about ${size(bytes)}`);
            onBytes(count);
          }),
        mustStop: async () => stopAsked(),
      }),
    );
    if (!isComplete) throw interrupted("between");
    return state;
  }

  /**
   * The entries of these directories that only home has ever had, and that can stay. A subdirectory always can. A file
   * may be the log of any other file in its directory, so it stays only if none of those is replaced or deleted.
   */
  private async findKept(clone: Entries, home: Entries, directories: readonly string[]): Promise<string[]> {
    const sent = new Set(directories);
    const present = [...home].filter(([path]) => sent.has(parentOf(path)) && path !== SET_ASIDE);
    // The first transfer may have brought a file that a guest has made after the listing, and deleted since.
    const isOwn = (path: string) =>
      !this.known.some((one) => one.has(path)) && (this.isInUse || this.first?.home.has(path) === true);
    const isDisplaced = ([path, entry]: [string, Entry]) =>
      entry.type !== "d" && !isOwn(path) && !isCopy(entry, clone.get(path));
    // A transfer deletes last, so an interrupted one may have replaced a database and left its log.
    const earlier = (await this.listSetAside()).map((name) => `${SET_ASIDE}/${name}/`);
    const displaced = filesIn(home).flatMap(([path]) =>
      earlier.flatMap((prefix) => (path.startsWith(prefix) ? path.slice(prefix.length) : [])),
    );
    const disturbed = new Set(
      [...displaced, ...present.filter(isDisplaced).map(([path]) => path)].map(parentOf),
    );
    return present
      .filter(([path]) => isOwn(path))
      .filter(
        ([path, { type }]) => type === "d" || !(disturbed.has(parentOf(path)) || isCompanion(path, clone)),
      )
      .map(([path]) => path);
  }

  /** Sends the rest once no guest uses the clone. Returns a sentence about the files that stay set aside, if there are any. */
  async finish(
    limitMbit: number | undefined,
    onProgress: (message: string) => void,
  ): Promise<string | undefined> {
    const { from, to, what } = this;
    const { now, home, directories } = await this.send(limitMbit, onProgress);
    if ((await listTree(filesOf(from, what.clone))).digest !== now.digest)
      throw refusal(
        `a program on ${from.name} is writing to ${filesOf(from, what.clone).path}`,
        "end it, and run the same command again",
      );
    const sent = new Set(directories);
    const wanted = filesIn(now.entries).filter((entry) => sent.has(directoriesWith([entry])[0] ?? ""));
    // A guest that has stayed at home may have changed them again.
    if (wanted.length > 0 && !this.isInUse) await assertArrived({ host: to, path: what.path }, wanted);
    await writeBase(from, what.clone, {
      node: to.name,
      path: what.path,
      mount: home.mount,
      isReturned: true,
    });
    const count = await this.tidySetAside(now.entries);
    // Each guest of the directory finishes it, and one warning is enough.
    const isNews = count > this.reported;
    this.reported = count;
    if (!isNews) return undefined;
    return `${counted(count, "file")} that only ${to.name} had ${count === 1 ? "is" : "are"} set aside in ${what.path}/${SET_ASIDE}`;
  }

  /** The directories in SET_ASIDE that this failback has made, also in earlier runs. */
  private async listSetAside(): Promise<string[]> {
    const { to, what } = this;
    const since = timeStamp(what.clone.version?.timeMs ?? 0);
    return (await listSetAside(to, what.path, 0)).filter(
      (name) => name > since || this.setAside.includes(name),
    );
  }

  /** Deletes the files that came from the clone, and counts the others. */
  private async tidySetAside(last: Entries): Promise<number> {
    const { to, what, first } = this;
    // A file that a guest was writing during the first transfer has arrived in a state that no listing has.
    const isInterim = (name: string, path: string, entry: Entry) =>
      first !== undefined &&
      !this.isInUse &&
      this.setAside.indexOf(name) > 0 &&
      last.get(path)?.changed !== first.clone.get(path)?.changed &&
      !isCopy(entry, first.home.get(path));
    let count = 0;
    for (const name of await this.listSetAside()) {
      const { entries } = await listTree({ host: to, path: `${what.path}/${SET_ASIDE}/${name}` });
      const files = filesIn(entries);
      const isKnown = ([path, entry]: [string, Entry]) =>
        this.known.some((one) => isCopy(entry, one.get(path))) || isInterim(name, path, entry);
      const unsent = files.filter((one) => !isKnown(one));
      // A write-ahead log is of no use without its database, so a replaced file stays beside an unsent one.
      const folders = new Set(directoriesWith(unsent));
      const paths = files.flatMap((one) => {
        const isNeeded = last.has(one[0]) && folders.has(directoriesWith([one])[0] ?? "");
        return isKnown(one) && !isNeeded ? [one[0]] : [];
      });
      if (paths.length > 0 || files.length === 0)
        await deleteSetAside({ host: to, path: what.path }, name, paths);
      count += unsent.length;
    }
    return count;
  }
}
