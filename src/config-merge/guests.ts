/** Finds the guests whose configuration cannot be merged like any other file, because a VMID may exist only once. */

import { parseGuestConfig } from "../pve/guests/config.ts";
import { isSameGuest } from "../pve/guests/identity.ts";
import { isSameApartFromMeta } from "../pve/guests/uid.ts";
import { type DiscardedChanges, guestOf, guestPaths, type Present } from "./paths.ts";
import { mapVersions, type Versions } from "./three-way.ts";

export interface GuestObstacle {
  readonly id: string;
  /** Where each version of /etc/pve has a guest with this VMID. */
  readonly paths: Versions<string | undefined>;
  /**
   * "duplicate": another guest has the VMID. "absent": the guest is not brought back. "undeleted": it stays, although the
   * discarded side has deleted it. "moved": it is on another node than that side thinks.
   */
  readonly kind: "duplicate" | "absent" | "undeleted" | "moved";
  readonly why: string;
}

export function guestObstacles(changes: DiscardedChanges, present: Present): GuestObstacle[] {
  const all = {
    base: guestPaths(changes.base.keys()),
    lost: guestPaths(changes.lost.keys()),
    current: present.guests,
  };
  return [...new Set([...all.base.keys(), ...all.lost.keys()])].flatMap((id) => {
    const paths = mapVersions(all, (guests) => guests.get(id));
    const obstacle = obstacleTo(id, paths, changes, present);
    return obstacle ? { id, paths, ...obstacle } : [];
  });
}

function obstacleTo(
  id: string,
  paths: GuestObstacle["paths"],
  changes: DiscardedChanges,
  present: Present,
): Pick<GuestObstacle, "kind" | "why"> | undefined {
  const { base, lost, current } = paths;
  if (lost === current) return undefined;
  const nodes = mapVersions(paths, (path) => guestOf(path ?? "")?.node ?? "");
  // Only a guest's own node can stop it, and delete or migrate its disks.
  const wasOnSide = changes.nodes.includes(nodes.base);
  const isMember = present.nodes.includes(nodes.lost);
  const noMember = { kind: "absent", why: `${nodes.lost} is not a node of the cluster` } as const;
  if (current === undefined) {
    if (!isMember) return noMember;
    // A run that was killed while it moved the file has already deleted the old one.
    if (base === undefined || (wasOnSide && lost !== base)) return undefined;
    return { kind: "absent", why: "one side deleted it, and the other changed it" };
  }
  const text = present.files.get(current) ?? "";
  const isUntouched = wasOnSide && isSameApartFromMeta(text, changes.base.get(current));
  if (lost === undefined)
    return isUntouched
      ? undefined
      : {
          kind: "undeleted",
          why: `one side deleted guest ${id}, but the other still uses it on ${nodes.current}`,
        };
  if (
    present.duplicates.includes(lost) ||
    (base === undefined && !haveOneOrigin(changes.lost.get(lost) ?? "", text))
  )
    return isMember
      ? { kind: "duplicate", why: `VMID ${id} was also given to a guest on ${nodes.current}` }
      : noMember;
  if (isUntouched && isMember && changes.nodes.includes(nodes.lost)) return undefined;
  return { kind: "moved", why: `guest ${id} stays on ${nodes.current}` };
}

/** Only a UUID or a MAC address counts, because two new guests may well have the same name. */
function haveOneOrigin(one: string, other: string): boolean {
  const named = (text: string, name: string) => ({
    settings: new Map(parseGuestConfig(text).settings).set("name", name),
  });
  return isSameGuest(named(one, "one"), named(other, "other"));
}

/** Whether the discarded side's entries about this guest in another file must not be applied. */
export function isWithheld({ kind }: GuestObstacle, path: string): boolean {
  if (kind === "moved") return /^(?:replication\.cfg$|ha\/|tailmox-)/.test(path);
  // Permissions that were removed together with a guest count as revoked.
  return kind !== "undeleted" || path !== "user.cfg";
}
