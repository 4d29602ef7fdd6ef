/** Decides what happens to each file that a discarded side has changed. These are the rules that involve several files. */

import { stateError } from "../host/state-file.ts";
import { isJobFile } from "../pve/files/job-files.ts";
import { type PveFiles, storageOfSecret } from "../pve/files/pve-files.ts";
import { parseSections } from "../pve/files/section-file.ts";
import { parseGuestConfig } from "../pve/guests/config.ts";
import { isSameGuest } from "../pve/guests/identity.ts";
import { isSameApartFromMeta } from "../pve/guests/uid.ts";
import { failoversIn } from "../state/records/failover-file.ts";
import { FAILOVERS_FILE, FAILOVERS_STATE } from "../state/records/failover-format.ts";
import { isOpen } from "../state/records/failovers.ts";
import { type GuestObstacle, guestObstacles, isWithheld } from "./guests.ts";
import { mergeFile, mergeMovedGuest } from "./merge-file.ts";
import { type DiscardedChanges, guestOf, isWrittenByServices, type Present } from "./paths.ts";
import { withoutGuests, withoutRecords } from "./references.ts";
import { withoutSecretsOf } from "./second-factors.ts";
import { removedIn } from "./users.ts";

export interface FileMerge {
  readonly path: string;
  /** The discarded version, which is saved if there is a conflict. */
  readonly lost: string | undefined;
  /** For a guest whose VMID belongs to another guest: the discarded side's files that refer to it. */
  readonly references?: PveFiles;
  /** Computes the new text from the present one. `why` is set if there is a conflict. */
  apply(current: string | undefined): { readonly text: string | undefined; readonly why?: string };
}

/**
 * The merges are in the order in which they have to be applied. `skipped` are the paths that the plan deals with in another
 * way. `unmoved` are the guests whose move is not repeated, so that their replication jobs keep their direction.
 */
export function planFiles(
  changes: DiscardedChanges,
  present: Present,
  skipped: ReadonlySet<string>,
  unmoved: readonly string[],
): FileMerge[] {
  const { base, lost } = changes;
  const changed = changedPaths(changes).filter((path) => !skipped.has(path));
  const isSkipped = ({ paths }: GuestObstacle) =>
    Object.values(paths).some((path) => path && skipped.has(path));
  // Whoever deals with a duplicate, its entries must never reach the other guest.
  const guests = guestObstacles(changes, present).filter(
    (one) => one.kind === "duplicate" || !isSkipped(one),
  );
  const isRemoved = removedIn({
    base: base.get("user.cfg") ?? "",
    lost: lost.get("user.cfg") ?? "",
    current: present.files.get("user.cfg") ?? "",
  });
  const secrets = changed.includes("user.cfg") ? SECRETS.filter((path) => !skipped.has(path)) : [];

  const apply = (path: string, current: string | undefined) => {
    const why = obstacleTo(path, changes, present);
    if (why) return current === lost.get(path) ? { text: current } : { text: current, why };
    // What that side says about these guests is taken out of both of its versions, so that it is no change.
    const withheld = new Set(guests.filter((one) => isWithheld(one, path)).map(({ id }) => id));
    if (isJobFile(path)) for (const id of unmoved) withheld.add(id);
    const [before, after] = [base, lost]
      .map((files) => withoutGuests(path, files.get(path), withheld))
      .map((text) => (path === FAILOVERS_PATH ? withoutPausing(text, base.get(path), unmoved) : text));
    const { text, hasConflict, entries } = mergeFile(path, before, after, current);
    return {
      text:
        text && SECRETS.includes(path)
          ? withoutSecretsOf(path, text, (name) => isRemoved("token", name))
          : text,
      ...(hasConflict && { why: describe(entries, after, current) }),
    };
  };
  const rank = (path: string) => {
    // A user must not be able to log in before the second factor is there, and a guest needs its storage and its rules.
    if (/^(?:priv\/|firewall\/|storage\.cfg$)/.test(path)) return 0;
    // A VMID has to be free before it is used again, and a guest has to exist before its jobs do.
    return guestOf(path) ? (lost.has(path) ? 2 : 1) : 3;
  };
  const files = [...new Set([...changed, ...secrets])]
    .filter((path) => !guests.some(({ id }) => id === guestOf(path)?.id))
    .sort((one, other) => rank(one) - rank(other))
    .map((path): FileMerge => ({ path, lost: lost.get(path), apply: (current) => apply(path, current) }));
  return [...guests.flatMap((one) => (isSkipped(one) ? [] : planGuest(one, changes, present))), ...files];
}

const FAILOVERS_PATH = FAILOVERS_FILE.slice("/etc/pve/".length);

/**
 * Puts back the failover records of the guests whose move is being repeated, although their file is among the `done` ones.
 * The node that has put it back had missed those moves, and has therefore withheld the records. Without them, nothing would
 * enable the jobs that they have paused.
 */
export function planWithheldRecords(
  { base, lost }: DiscardedChanges,
  done: ReadonlySet<string>,
  moving: readonly string[],
): FileMerge[] {
  if (!done.has(FAILOVERS_PATH) || moving.length === 0) return [];
  const [before, after] = [base, lost]
    .map((files) => files.get(FAILOVERS_PATH))
    .map((text) => text && withoutRecords(text, (record) => !moving.includes(`${record.get("guest")}`)));
  const apply = (current: string | undefined) => {
    const { text, hasConflict, entries } = mergeFile(FAILOVERS_PATH, before, after, current);
    return { text, ...(hasConflict && { why: describe(entries, after, current) }) };
  };
  return [{ path: FAILOVERS_PATH, lost: lost.get(FAILOVERS_PATH), apply }];
}

/**
 * Leaves out the records that had paused these guests' jobs before the split. If the discarded side's end of such a record
 * were applied without its change to the jobs, nothing would ever enable them again.
 */
function withoutPausing(text: string | undefined, base: string | undefined, guests: readonly string[]) {
  if (text === undefined || guests.length === 0 || (base && stateError(FAILOVERS_STATE, base))) return text;
  const pausing = failoversIn(base).records.filter(
    (one) => guests.includes(one.guest) && isOpen(one) && one.jobs.length > 0,
  );
  return withoutRecords(text, (record) =>
    pausing.some(({ guest, takenMs }) => record.get("guest") === guest && record.get("takenMs") === takenMs),
  );
}

function planGuest(
  { id, paths, kind, why }: GuestObstacle,
  changes: DiscardedChanges,
  present: Present,
): FileMerge[] {
  const path = paths.lost ?? paths.base ?? "";
  const [base, lost] = [changes.base.get(path), changes.lost.get(path)];
  const conflict: FileMerge = { path, lost, apply: (text) => ({ text, why }) };
  if (kind === "duplicate") return [{ ...conflict, references: referencesTo(id, changes.lost) }];
  if (isSameApartFromMeta(base, lost)) return [];
  const now = paths.current;
  if (
    !base ||
    !lost ||
    !now ||
    !isSameGuest(parseGuestConfig(base), parseGuestConfig(present.files.get(now) ?? ""))
  )
    return [conflict];
  // That side has edited the guest where it was, so the settings can follow it.
  const apply = (current: string | undefined) => {
    if (current === undefined) return { text: current, why };
    const { text, hasConflict } = mergeMovedGuest(now, base, lost, current);
    return { text, ...(hasConflict && { why }) };
  };
  return [{ path: now, lost, apply }];
}

const SECRETS = ["priv/token.cfg", "priv/shadow.cfg", "priv/tfa.cfg"];

export function changedPaths({ base, lost }: DiscardedChanges): string[] {
  return [...new Set([...base.keys(), ...lost.keys()])]
    .filter((path) => base.get(path) !== lost.get(path) && !isWrittenByServices(path))
    .sort();
}

/** Why a file must stay as it is, even if only the discarded side has changed it. */
function obstacleTo(path: string, changes: DiscardedChanges, present: Present): string | undefined {
  const { base, lost, nodes } = changes;
  if (/(?:^|\/)\.\.\/|\p{C}/u.test(path)) return "its name contains unusual characters";
  if (path === "corosync.conf") return "changes to the nodes, votes and links are never merged";
  if (
    /^tailmox-(?:lan|qdevice|tune)\.json$/.test(path) &&
    base.get("corosync.conf") !== lost.get("corosync.conf")
  )
    return "it belongs to a change of corosync.conf";
  const node = /^nodes\/([^/]+)\//.exec(path)?.[1];
  if (node === undefined) return obstacleToSecret(path, changes, present);
  if (!present.nodes.includes(node))
    return lost.has(path) ? `${node} is not a node of the cluster` : undefined;
  return lost.has(path) || nodes.includes(node)
    ? undefined
    : `it was deleted without contact to ${node}, which still uses it`;
}

/** If both sides have added a storage with one ID, the password or the encryption key of one does not fit the other. */
function obstacleToSecret(
  path: string,
  { base, lost }: DiscardedChanges,
  { files }: Present,
): string | undefined {
  const storages = files.get("storage.cfg") ?? "";
  const id = storageOfSecret(
    path,
    parseSections(storages).map((one) => one.id),
  );
  if (id === undefined) return undefined;
  const { entries } = mergeFile("storage.cfg", base.get("storage.cfg"), lost.get("storage.cfg"), storages);
  return entries.includes(id) ? `the sides disagree about the storage ${id}` : undefined;
}

function referencesTo(id: string, files: PveFiles): PveFiles {
  const ids = new Set([id]);
  return new Map([...files].filter(([path, text]) => withoutGuests(path, text, ids) !== text));
}

function describe(entries: readonly string[], lost: string | undefined, current: string | undefined): string {
  const more = entries.length > 5 ? ` and ${entries.length - 5} more` : "";
  if (entries.length > 0) return `the sides disagree about ${entries.slice(0, 5).join(", ")}${more}`;
  return lost === undefined || current === undefined
    ? "one side deleted it, and the other changed it"
    : "both sides changed it";
}
