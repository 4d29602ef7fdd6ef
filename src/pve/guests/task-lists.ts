/** A guest's tasks, from the lists that Proxmox keeps on each node (docs/dev/facts/proxmox.md#tasks). Reading them starts no Perl. */

import type { Reader } from "../../host/host.ts";
import { unix } from "../../host/unix-text.ts";
import { storageFailure } from "../../storage-tools/command.ts";

/** Times are in seconds since 1970, by the clock of the task's node. */
export interface ListedTask {
  readonly type: string;
  readonly start: number;
  /** It is undefined while the task runs. */
  readonly end: number | undefined;
  readonly hasSucceeded: boolean;
}

const LISTS = ["index.1", "index", "active"].map((name) => `/var/log/pve/tasks/${name}`);

/** The types of the tasks during which a guest's configuration does not say which disks it has. */
export const REPLACING = ["qmcreate", "vzcreate", "qmrestore", "vzrestore", "qmdestroy", "vzdestroy"];

/** Returns the oldest first. Throws if the node does not answer. */
export async function readListedTasks(
  node: Reader,
  guest: string,
  types: readonly string[],
): Promise<ListedTask[]> {
  const argv = ["grep", "-E", "-hs", `^UPID:([^:]+:){4}(${types.join("|")}):${guest}:`, ...LISTS] as const;
  const result = await node.run(argv, { timeoutMs: 60_000 });
  // The status is 1 without a match, and 2 if one of the files does not exist.
  if (result.exitCode === null || result.exitCode > 2) throw storageFailure(node.name, argv, result);
  return parseTaskLists(result.stdout);
}

function parseTaskLists(text: string): ListedTask[] {
  const pattern = unix(
    /^(UPID:[^:]+:\w+:\w+:([0-9A-F]{8}):(\w+):\S*)(?: [01](?= |$))?(?: ([0-9A-F]{8}) (.*))?$/s,
  );
  const tasks = new Map<string, ListedTask>();
  for (const line of text.split("\n")) {
    const [, upid, start = "", type = "", end, status = ""] = pattern.exec(line) ?? [];
    // A recent task is in two lists.
    if (upid === undefined || tasks.has(upid)) continue;
    tasks.set(upid, {
      type,
      start: Number.parseInt(start, 16),
      end: end === undefined ? undefined : Number.parseInt(end, 16),
      hasSucceeded: /^(?:OK|WARNINGS)/.test(status),
    });
  }
  return [...tasks.values()].sort((a, b) => a.start - b.start);
}

export function isUnderWay({ end }: ListedTask): boolean {
  return end === undefined;
}
