import type { Reader } from "../../host/host.ts";
import { isClusterWide } from "../../host/state-file.ts";
import type { InspectedCluster } from "../../model/inspection/inspected.ts";
import { type UnreadableFile, unreadable } from "../../model/inspection/probed-state.ts";
import { CREATED_STATE } from "../../model/records/created.ts";
import { importStates } from "../../model/records/imports.ts";
import { ARMED_STATE } from "../../model/records/join-guard.ts";
import { LEAVE_STATE } from "../../model/records/leave.ts";
import { LEFT_CLUSTER_STATE } from "../../model/records/left-cluster.ts";
import type { Finding } from "../finding.ts";

/** A file in /etc/pve is the same on all nodes, and is reported once. */
export function unreadableFiles({ members }: InspectedCluster): Finding[] {
  const findings = members.flatMap(({ name, unreadableFiles = [] }) =>
    unreadableFiles.map((file) => findingOf(file, isClusterWide(file) ? [] : [name])),
  );
  return [...new Map(findings.map((finding) => [finding.what, finding])).values()];
}

/**
 * Checks the files that only commands on this node use. They are not among the probes because some contain secrets, and
 * the monitor passes the answers to probes on to other nodes.
 */
export async function readLocalStateFindings(here: Reader): Promise<Finding[]> {
  const files = [ARMED_STATE, CREATED_STATE, LEAVE_STATE, LEFT_CLUSTER_STATE, ...(await importStates(here))];
  const found = await Promise.all(files.map(async (file) => unreadable(file, await here.text(file.path))));
  return found.flat().map((file) => findingOf(file, []));
}

export function findingOf({ message, likely, fix }: UnreadableFile, members: readonly string[]): Finding {
  const why = `${likely.charAt(0).toUpperCase()}${likely.slice(1)}. Commands that need it will fail.`;
  return { id: "state-file", level: "danger", members, what: message, why, fix };
}
