/** Decides what happens to each file that a discarded side has changed. These are the rules that involve several files. */

import { storageOfSecret } from "../files/pve-files.ts";
import { parseSections } from "../files/section-file.ts";
import { mergeFile } from "./merge-file.ts";
import { guestOf, guestPaths, isWrittenByServices, type PveFiles } from "./paths.ts";
import { withoutGuests } from "./references.ts";
import { withoutSecretsOf } from "./second-factors.ts";
import { removedIn } from "./users.ts";

/** A period in which some nodes changed an /etc/pve that has been discarded since. */
export interface LostPeriod {
  /** A name that is safe in a file name. */
  readonly id: string;
  /** The nodes of that side. */
  readonly nodes: readonly string[];
  /** /etc/pve at the start and at the end of the period. */
  readonly base: PveFiles;
  readonly lost: PveFiles;
  /** The paths that the caller deals with. */
  readonly skip?: (path: string) => boolean;
}

/** What the rules need to know about the present /etc/pve. */
export interface Present {
  readonly nodes: readonly string[];
  /** The path of each guest's configuration, by VMID. */
  readonly guests: ReadonlyMap<string, string>;
  /** The texts of user.cfg and storage.cfg. */
  readonly users: string;
  readonly storages: string;
  /** The paths of the guests that wait for a free VMID. */
  readonly duplicates: readonly string[];
}

export interface FileMerge {
  readonly path: string;
  /** For a guest whose VMID belongs to another guest: the discarded side's files that refer to it. */
  readonly references?: PveFiles;
  /** Computes the new text from the present one. `why` is set if there is a conflict. */
  apply(current: string | undefined): { readonly text: string | undefined; readonly why?: string };
}

/** The merges are in the order in which they have to be applied. */
export function planMerges(period: LostPeriod, present: Present): FileMerge[] {
  const { base, lost, skip } = period;
  const changed = changedPaths(period);
  const obstacles = new Map(changed.map((path) => [path, obstacleTo(path, period, present)]));
  const duplicates = changed.filter((path) => isDuplicate(path, period, present));
  const deletedHere = [...guestPaths(lost.keys())].flatMap(([id, path]) =>
    base.has(path) && !present.guests.has(id) && !skip?.(path) ? path : [],
  );
  // What that side says about these guests is taken out of both of its versions, so that it is no change.
  const withheld = new Set(
    guestPaths([
      ...changed.filter((path) => obstacles.get(path)),
      ...deletedHere,
      ...present.duplicates.filter((path) => lost.has(path)),
    ]).keys(),
  );
  const isRemoved = removedIn({
    base: base.get("user.cfg") ?? "",
    lost: lost.get("user.cfg") ?? "",
    current: present.users,
  });
  const secrets = changed.includes("user.cfg") ? SECRETS.filter((path) => !skip?.(path)) : [];

  const apply = (path: string, current: string | undefined) => {
    const why = obstacles.get(path);
    if (why) return current === lost.get(path) ? { text: current } : { text: current, why };
    // A permission that was removed is a revocation, whichever guest it is on.
    const before = path === "user.cfg" ? base.get(path) : withoutGuests(path, base.get(path), withheld);
    const after = obstacles.has(path) ? withoutGuests(path, lost.get(path), withheld) : before;
    const { text, hasConflict, entries } = mergeFile(path, before, after, current);
    return {
      text:
        text && SECRETS.includes(path) ? withoutSecretsOf(text, (name) => isRemoved("token", name)) : text,
      ...(hasConflict && { why: describe(entries, after, current) }),
    };
  };
  const rank = (path: string) => {
    if (duplicates.includes(path)) return 0;
    // A user must not be able to log in before the second factor is there, and a guest needs its storage and its rules.
    if (/^(?:priv\/|firewall\/|storage\.cfg$)/.test(path)) return 1;
    // A VMID has to be free before it is used again, and a guest has to exist before its jobs do.
    return guestOf(path) ? (lost.has(path) ? 3 : 2) : 4;
  };
  return [...new Set([...changed, ...secrets])]
    .sort((one, other) => rank(one) - rank(other))
    .map((path) => ({
      path,
      apply: (current) => apply(path, current),
      ...(duplicates.includes(path) && { references: referencesTo(path, lost) }),
    }));
}

const SECRETS = ["priv/token.cfg", "priv/shadow.cfg", "priv/tfa.cfg"];

export function changedPaths({ base, lost, skip }: LostPeriod): string[] {
  return [...new Set([...base.keys(), ...lost.keys()])]
    .filter((path) => base.get(path) !== lost.get(path) && !isWrittenByServices(path) && !skip?.(path))
    .sort();
}

/** Why a file must stay as it is, even if only the discarded side has changed it. */
function obstacleTo(path: string, period: LostPeriod, present: Present): string | undefined {
  const { base, lost, nodes } = period;
  if (/(?:^|\/)\.\.\/|\p{C}/u.test(path)) return "its name contains unusual characters";
  if (path === "corosync.conf") return "changes to the nodes, votes and links are never merged";
  if (
    /^tailmox-(?:lan|qdevice|tune)\.json$/.test(path) &&
    base.get("corosync.conf") !== lost.get("corosync.conf")
  )
    return "it belongs to a change of corosync.conf";
  const node = /^nodes\/([^/]+)\//.exec(path)?.[1];
  if (node === undefined) return obstacleToSecret(path, period, present);
  if (!present.nodes.includes(node))
    return lost.has(path) ? `${node} is not a node of the cluster` : undefined;
  // Only a guest's own node can stop it and delete its disks.
  if (!lost.has(path))
    return nodes.includes(node)
      ? undefined
      : `it was deleted without contact to ${node}, which still uses it`;
  const id = guestOf(path)?.id ?? "";
  const other = present.guests.get(id);
  if (other === undefined || other === path) return undefined;
  if (isDuplicate(path, period, present))
    return `VMID ${id} was also given to a guest on ${guestOf(other)?.node}`;
  // A VM was replaced by a container, or the reverse. The old one is deleted first.
  return guestOf(other)?.node === node && base.has(other) && nodes.includes(node)
    ? undefined
    : `guest ${id} is now on ${guestOf(other)?.node}`;
}

/** If both sides have added a storage with one ID, the password or the encryption key of one does not fit the other. */
function obstacleToSecret(
  path: string,
  { base, lost }: LostPeriod,
  { storages }: Present,
): string | undefined {
  const id = storageOfSecret(
    path,
    parseSections(storages).map((one) => one.id),
  );
  if (id === undefined) return undefined;
  const { entries } = mergeFile("storage.cfg", base.get("storage.cfg"), lost.get("storage.cfg"), storages);
  return entries.includes(id) ? `the sides disagree about the storage ${id}` : undefined;
}

function isDuplicate(path: string, { base, lost }: LostPeriod, present: Present): boolean {
  const guest = guestOf(path);
  const owner = guestOf(present.guests.get(guest?.id ?? "") ?? "")?.node;
  if (!guest || !lost.has(path) || !present.nodes.includes(guest.node)) return false;
  return owner !== undefined && owner !== guest.node && !guestPaths(base.keys()).has(guest.id);
}

function referencesTo(guestPath: string, files: PveFiles): PveFiles {
  const ids = new Set(guestPaths([guestPath]).keys());
  return new Map([...files].filter(([path, text]) => withoutGuests(path, text, ids) !== text));
}

function describe(entries: readonly string[], lost: string | undefined, current: string | undefined): string {
  const more = entries.length > 5 ? ` and ${entries.length - 5} more` : "";
  if (entries.length > 0) return `the sides disagree about ${entries.slice(0, 5).join(", ")}${more}`;
  return lost === undefined || current === undefined
    ? "one side deleted it, and the other changed it"
    : "both sides changed it";
}
