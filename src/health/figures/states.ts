/** The states of a guest. The dashboard imports this too. */

/**
 * What becomes of a guest if its site fails, or its node in a cluster with one site. The worst comes first.
 *
 * - "unprotected": no other node has its data
 * - "blocked": another node has its data, but cannot start it
 * - "down": its node is unreachable now, and it can start on another one
 * - "test-failed": it should start, but has failed its last test
 * - "behind": it starts, but its replication or the copy of its backups has failed, is late or is disabled
 * - "partial": it lacks a disk, a directory or a script there, and the owner has not chosen that
 * - "target-offline": the node with its replica is offline
 * - "same-site": it survives the loss of its node, but not that of its site
 * - "unknown": a node did not answer, or the guest is too new to have been checked
 * - "first-sync": its initial sync or its first backup is under way or planned
 * - "excluded": it is unprotected, or protected only within its site, and the owner has asked for that with a tag
 * - "by-name": it can start, but only if the owner names it, because it is off or is a router
 * - "protected": the plain `tailmox failover` starts it, with recent data, and without only what its owner has chosen
 */
export const GUEST_STATES = [
  ...["unprotected", "blocked", "down", "test-failed", "behind", "partial", "target-offline", "same-site"],
  ...["unknown", "first-sync", "excluded", "by-name", "protected"],
] as const;
export type GuestState = (typeof GUEST_STATES)[number];

export function isProtected({ state }: { readonly state: GuestState }): boolean {
  return state === "protected";
}

/** A long list is cut, so the worst have to come first. The protected ones keep their order. */
export function worstFirst<Guest extends { readonly state: GuestState }>(guests: readonly Guest[]): Guest[] {
  const rank = (one: Guest) => GUEST_STATES.indexOf(one.state);
  return guests.toSorted((a, b) => rank(a) - rank(b));
}

interface Lacking {
  readonly guest: string;
  readonly leftOut: readonly { name: string; isData: boolean; needsChoice: boolean }[] | null;
}

/** The names and sizes of the data without which the guest would start. */
export function missingData({ leftOut }: Lacking): string[] {
  return (leftOut ?? []).flatMap(({ name, isData }) => (isData ? name : []));
}

/** The one command with which the owner can choose to do without what these guests lack, if there is such a choice. */
export function leaveOutCommand(guests: readonly Lacking[]): string | undefined {
  const ids = guests.flatMap(({ guest, leftOut }) => (leftOut?.some((one) => one.needsChoice) ? guest : []));
  return ids.length > 0 ? `tailmox replicate --leave-out ${ids.join(" ")}` : undefined;
}
