/** Decides whether a node may apply the settings now. Each reason completes the sentence "It waits, because ...". */

import type { Cluster } from "../cluster/cluster.ts";
import { hasHoldService } from "../holds/install.ts";
import type { Reader } from "../host/host.ts";
import { commandAmong } from "../parts/runner.ts";
import { LOCAL_CONF } from "../pve/corosync/files.ts";
import { readMembers } from "../pve/membership.ts";
import { onlineNodes } from "../quorum/splits/online.ts";
import { isJoining } from "../state/records/join-guard.ts";
import { LEAVE_STATE } from "../state/records/leave.ts";

/** The package may also be installed on a standalone host, or only to run `doctor`. Nothing is set up there. */
export async function followsSettings(here: Reader): Promise<boolean> {
  return (await here.text(LOCAL_CONF)) !== undefined && hasHoldService(here);
}

export async function whyNoQuorum(here: Reader, node: string): Promise<string | undefined> {
  const members = await readMembers(here).catch(() => undefined);
  if (!members) return `/etc/pve is not available on ${node}`;
  return members.cluster?.quorate ? undefined : `${node} has no quorum`;
}

/** A command on any node may be changing this one. The command on `caller` is the one that has asked for this run. */
export async function whyBusy(cluster: Cluster, caller: string | undefined): Promise<string | undefined> {
  const { here } = cluster;
  if (await isJoining(here)) return `the join of ${here.name} is unfinished`;
  if ((await here.text(LEAVE_STATE.path)) !== undefined) return `${here.name} is leaving the cluster`;
  // Without /etc/pve, root's authorized keys are missing, so no other node can log in here.
  const others = (await onlineNodes(cluster).catch(() => [])).filter((node) => node !== here);
  return commandAmong([here, ...others], caller);
}
