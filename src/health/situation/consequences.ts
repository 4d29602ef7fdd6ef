/**
 * Marks the findings that only repeat an outage, or whose fix cannot work while it lasts. Reports for people leave them
 * out. They remain findings, so --json, the metrics, the exit code and the alerts' bookkeeping still count them. The
 * findings that diagnose.ts drops are different: they would be wrong.
 */

import type { InspectedCluster } from "../../cluster/inspection/inspected.ts";
import { votesOf } from "../../cluster/inspection/votes.ts";
import { involves } from "../../state/problem.ts";
import type { Finding } from "../finding.ts";
import { missingNodes, namesOf } from "./missing.ts";

/** These follow from an outage if they are about a missing node. */
const ABOUT_A_NODE = [
  ...[
    "replication",
    "replication-late",
    "replication-disabled",
    "first-copy",
    "hold-waiting",
    "backup-copy-late",
  ],
  ...["guest-cannot-start", "guest-incomplete", "guest-unconfirmed", "guests-unchecked"],
  ...["link-down", "lossy", "relayed", "big-packets", "restless", "tunnel-blocked"],
  ...["route-unconfirmed", "route-stale", "settings-failing"],
];

/** Nothing replicates or applies a setting without quorum. */
const NEED_QUORUM = ["replication", "replication-late", "first-copy", "settings-pending", "backup-copy-late"];

/** The commands that these advise refuse while a node is missing, or would measure the outage. */
const NEED_ALL_NODES = [
  ...["old-corosync", "versions-apart", "tailscale-apart", "vote-odd", "line", "unknown-house"],
  ...["migration-one-way", "restless", "repeated", "test-failover-overdue"],
];

/** `told` are the findings that the report states in other words. */
export function withConsequencesHidden(
  facts: InspectedCluster,
  findings: readonly Finding[],
  told: readonly Finding[] = [],
): Finding[] {
  const { unreachable, disconnected } = missingNodes(facts);
  const missing = namesOf([...unreachable, ...disconnected]);
  const lacksQuorum = votesOf(facts)?.quorate === false;
  const follows = (finding: Finding) =>
    NEED_ALL_NODES.includes(finding.id) ||
    (lacksQuorum && NEED_QUORUM.includes(finding.id)) ||
    (ABOUT_A_NODE.includes(finding.id) && involves(finding, missing));
  // The plan of `doctor --fix` must not contain a repair whose reason was not shown.
  const isHidden = (one: Finding) =>
    told.includes(one) || (missing.length > 0 && !one.repair && follows(one));
  return findings.map((one) => (isHidden(one) ? { ...one, hidden: true } : one));
}
