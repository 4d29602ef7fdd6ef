import type { InspectedCluster } from "../../model/inspection/inspected.ts";
import { spareVotes, votesOf } from "../../model/inspection/votes.ts";
import { survives } from "../guest-protection.ts";
import { testFailoverStatus } from "../test-failovers.ts";
import type { ClusterView } from "./view.ts";

type Sample = readonly [labels: Readonly<Record<string, string>>, value: number | null | undefined];

/**
 * The text of /metrics (prometheus.io/docs/instrumenting/exposition_formats). Metrics that start with ha_cluster have
 * the names and labels of ClusterLabs' ha_cluster_exporter, so that its dashboards work. Unknown values are left out.
 */
export function metricsOf(facts: InspectedCluster, view: ClusterView): string {
  const own = facts.members.find(({ here }) => here);
  const votes = own?.quorum;
  const wholeVotes = votesOf(facts);
  const down = [...(own?.links?.values() ?? [])].filter(({ connected }) => !connected).length;
  const node = own?.name ?? "";
  const labelsOf = (name: string) => ({ node: name });
  const tested = testFailoverStatus(facts)?.guests ?? [];
  return [
    metric("ha_cluster_corosync_quorate", "Whether this node has quorum.", [
      [{}, votes && Number(votes.quorate)],
    ]),
    metric("ha_cluster_corosync_quorum_votes", "Quorum votes as reported by corosync on this node.", [
      [{ type: "expected_votes" }, votes?.expectedVotes],
      [{ type: "highest_expected" }, votes?.expectedVotes],
      [{ type: "total_votes" }, votes?.totalVotes],
      [{ type: "quorum" }, votes?.neededVotes],
    ]),
    metric("ha_cluster_corosync_ring_errors", "Number of this node's corosync links that are down.", [
      [{}, own?.links && down],
    ]),
    metric(
      "tailmox_votes_spare",
      "Number of votes that the cluster can lose and still have quorum. A negative value is the number of votes missing for quorum.",
      [[{}, wholeVotes && spareVotes(wholeVotes)]],
    ),
    metric(
      "tailmox_member_online",
      "Whether the node is in the current corosync membership.",
      view.members.map(({ name, online }) => [labelsOf(name), online === null ? null : Number(online)]),
    ),
    metric(
      "tailmox_member_monitor_up",
      "Whether the monitor on the node responds to this monitor.",
      view.members.map(({ name, monitor }) => [labelsOf(name), Number(monitor)]),
    ),
    metric(
      "tailmox_facts_age_seconds",
      "Age of the oldest frequently changing value that was collected from the node.",
      facts.members.map(({ name, silent, ageMs }) => [
        labelsOf(name),
        silent === undefined ? Math.round(ageMs / 1000) : null,
      ]),
    ),
    metric(
      "tailmox_link_rtt_seconds",
      "Median round-trip time of five pings over the tailnet, measured by the node `from`.",
      view.links.map(({ from, to, rttSeconds }) => [{ from, to }, rttSeconds]),
    ),
    metric(
      "tailmox_link_loss_ratio",
      "Fraction of corosync's pings that went unanswered in the last five minutes.",
      view.links.map(({ from, to, lossRatio }) => [{ from, to }, lossRatio]),
    ),
    metric(
      "tailmox_link_up",
      "Whether the corosync link from the node `from` to the node `to` is up.",
      view.links.map(({ from, to, up }) => [{ from, to }, up === null ? null : Number(up)]),
    ),
    metric(
      "tailmox_write_seconds",
      "Estimated duration of a small write to /etc/pve: two rotations of the corosync token, calculated from the round-trip times. No test write is made.",
      [[{}, view.ring.writeSeconds]],
    ),
    metric(
      "tailmox_findings",
      "Number of `tailmox doctor` findings that the monitor can detect, by level.",
      (["broken", "danger", "advice"] as const).map((level) => [
        { level },
        view.findings.filter((finding) => finding.level === level).length,
      ]),
    ),
    metric(
      "tailmox_copy_timestamp_seconds",
      "Unix time of the guest's last successful replication or backup.",
      view.copies.map(({ guest, node, kind, place, time }) => [{ guest, node, kind, target: place }, time]),
    ),
    metric(
      "tailmox_guest_protected",
      "Whether a failover could start the guest on another node, from the source of its data.",
      (view.protection?.guests ?? []).map(({ guest, node, source, verdict }) => [
        { guest, node, source },
        verdict === "unknown" ? null : Number(survives(verdict)),
      ]),
    ),
    metric(
      "tailmox_guest_reachable_after_failover",
      "Whether the guest could be reached under its addresses after a failover. It needs `tailmox network enable`.",
      (view.protection?.guests ?? []).map(({ guest, node, reach }) => [
        { guest, node },
        reach && Number(reach.isReachable),
      ]),
    ),
    metric(
      "tailmox_test_failover_passed",
      "Whether the guest started in its last test failover. A guest that was skipped has 0.",
      tested.map(({ guest, outcome }) => [{ guest, outcome }, Number(outcome === "passed")]),
    ),
    metric(
      "tailmox_test_failover_timestamp_seconds",
      "Unix time of the guest's last test failover. A guest that was skipped has none.",
      tested.map(({ guest, outcome, time }) => [{ guest }, outcome === "skipped" ? null : time]),
    ),
    metric(
      "tailmox_thin_pool_used_ratio",
      "Used fraction of the data or the metadata of a thin pool that has snapshots of tailmox, in steps of 0.01.",
      facts.members.flatMap(({ name, poolWatch }) =>
        (poolWatch?.error ? [] : (poolWatch?.thinPools ?? [])).flatMap(
          ({ id: pool, dataPercent, metadataPercent }): Sample[] => [
            [{ node: name, pool, part: "data" }, dataPercent && dataPercent / 100],
            [{ node: name, pool, part: "metadata" }, metadataPercent && metadataPercent / 100],
          ],
        ),
      ),
    ),
    metric("tailmox_monitor_info", "The node and cluster that serve these metrics.", [
      [{ node, cluster: facts.name }, 1],
    ]),
  ].join("");
}

function metric(name: string, help: string, samples: readonly Sample[]): string {
  const lines = samples.flatMap(([labels, value]) => {
    if (value === null || value === undefined) return [];
    const pairs = Object.entries(labels).map(([key, text]) => `${key}="${text.replace(/["\\\n]/g, "\\$&")}"`);
    return [`${name}${pairs.length === 0 ? "" : `{${pairs.join(",")}}`} ${value}\n`];
  });
  return lines.length === 0 ? "" : `# HELP ${name} ${help}\n# TYPE ${name} gauge\n${lines.join("")}`;
}
