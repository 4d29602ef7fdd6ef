import type { Reader } from "../../host/host.ts";
import { LIST_GUEST_PROCESSES } from "../../host/programs.ts";
import { commandFailed, runOrThrow } from "../../host/run.ts";
import { unix } from "../../host/unix-text.ts";
import type { GuestId } from "./guest.ts";

/** A VM or a container that runs on a node. */
export interface GuestProcess extends GuestId {
  /** The node that has its configuration, as this node sees it. It is null if none has, and undefined if that is unknown. */
  readonly owner: string | null | undefined;
  /** Its configuration has the lock of a migration. */
  readonly isMigrating: boolean;
  /** It has that lock, although no task on this node is migrating it. */
  readonly isLockIdle: boolean;
}

export async function readGuestProcesses(node: Reader): Promise<GuestProcess[]> {
  const { stdout } = await runOrThrow(node, LIST_GUEST_PROCESSES, commandFailed(node), { timeoutMs: 30_000 });
  return parseGuestProcesses(stdout);
}

/** Parses the output of LIST_GUEST_PROCESSES. */
export function parseGuestProcesses(text: string): GuestProcess[] {
  const lines = new Set(text.split("\n"));
  return [...text.matchAll(unix(/^(qm|pct) (\d+) ([\w.?-]+) (\S+)$/gm))].map(
    ([, tool, id = "", owner, lock]) => ({
      id,
      tool: tool === "qm" ? "qm" : "pct",
      owner: owner === "-" ? null : owner === "?" ? undefined : owner,
      isMigrating: lock === "migrate",
      isLockIdle: lines.has(`idle ${id}`),
    }),
  );
}
