/** A listing of all datasets silently leaves out a suspended pool (docs/facts/zfs.md#suspended-pools), but this shows it. */

import type { Probe } from "../../host/gather.ts";
import { unix } from "../../host/unix-text.ts";

export const HEALTH_PROBE = {
  argv: ["zpool", "list", "-H", "-o", "name,health"],
  seconds: 6,
} as const satisfies Probe;

/** Returns the state of each pool that is not online, such as "degraded" or "suspended". */
export function parseUnhealthyPools(text: string): Map<string, string> {
  const rows = text.matchAll(unix(/^([\w.: -]+)\t(?!ONLINE$)([A-Z]+)$/gm));
  return new Map([...rows].map(([, name = "", state = ""]) => [name, state.toLowerCase()]));
}
