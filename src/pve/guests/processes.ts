import type { GuestId } from "./guest.ts";

/** A VM or a container that runs on a node. */
export interface GuestProcess extends GuestId {
  /** The node that has its configuration, as this node sees it. It is null if none has, and undefined if that is unknown. */
  readonly owner: string | null | undefined;
  readonly isMigrating: boolean;
}

/** Parses the output of LIST_GUEST_PROCESSES. */
export function parseGuestProcesses(text: string): GuestProcess[] {
  return [...text.matchAll(/^(qm|pct) (\d+) ([\w.?-]+) (\S+)$/gm)].map(([, tool, id = "", owner, lock]) => ({
    id,
    tool: tool === "qm" ? "qm" : "pct",
    owner: owner === "-" ? null : owner === "?" ? undefined : owner,
    isMigrating: lock === "migrate",
  }));
}
