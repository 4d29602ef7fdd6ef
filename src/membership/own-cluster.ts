import { readMembership } from "../cluster/membership.ts";
import type { Reader } from "../host/host.ts";
import { waitFor } from "../host/run.ts";
import { readMembers } from "../pve/membership.ts";
import type { ClusterStatus } from "../pve/types.ts";

/* These read a host whose pmxcfs may be restarting. They never throw, and undefined does not prove anything. */

export async function tryReadCluster(reader: Reader): Promise<ClusterStatus | undefined> {
  const membership = await readMembership(reader).catch(() => undefined);
  return membership?.kind === "member" ? membership.cluster : undefined;
}

export function tryReadMembers(reader: Reader) {
  return readMembers(reader).catch(() => undefined);
}

/** Returns false if the host has no quorum after 30 s. */
export function untilQuorate(reader: Reader): Promise<boolean> {
  return waitFor(30_000, 500, async () => (await tryReadCluster(reader))?.quorate === true);
}
