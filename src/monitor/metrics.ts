import { ageOf } from "../ages.ts";
import type { InspectedCluster } from "../cluster/inspection/inspected.ts";
import { spareVotes, votesOf } from "../cluster/inspection/votes.ts";
import type { Figures, GuestFigures, PoolFigures } from "../health/figures/schema.ts";
import { GUEST_STATES, isProtected } from "../health/figures/states.ts";
import { testFailoverStatus } from "../health/test-failovers.ts";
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
    ...(view.figures ? [...guestMetrics(view.figures, view.time), ...poolMetrics(view.figures)] : []),
    metric("tailmox_monitor_info", "The node and cluster that serve these metrics.", [
      [{ node, cluster: facts.name }, 1],
    ]),
  ].join("");
}

function guestMetrics({ guests }: Figures, now: number): string[] {
  const ofEach = (name: string, help: string, read: (guest: GuestFigures) => Sample[1]) =>
    metric(
      name,
      help,
      (guests ?? []).map((one) => [{ guest: one.guest, node: one.node }, read(one)]),
    );
  const ageS = (time: number | null | undefined) => {
    const ms = time ? ageOf(1000 * time, 1000 * now) : undefined;
    return ms === undefined ? null : ms / 1000;
  };
  return [
    metric(
      "tailmox_guest_protected",
      "Whether the plain failover would start the guest, with recent data, and without only what its owner has chosen to leave out.",
      (guests ?? []).map(({ guest, node, source, state }) => [
        { guest, node, source },
        state === "unknown" ? null : Number(isProtected({ state })),
      ]),
    ),
    metric(
      "tailmox_guests",
      "Number of guests in each state of protection against the loss of their site.",
      GUEST_STATES.map((state) => [{ state }, guests?.filter((one) => one.state === state).length]),
    ),
    metric(
      "tailmox_guest_state",
      "The guest's state of protection against the loss of its site. The value is always 1.",
      (guests ?? []).map(({ guest, name, node, state }) => [{ guest, name: name ?? "", node, state }, 1]),
    ),
    ofEach(
      "tailmox_guest_data_age_seconds",
      "Age of the replica or backup from which the guest would start.",
      (one) => ageS(one.dataTime),
    ),
    ofEach(
      "tailmox_guest_left_out",
      "Number of disks, directories and scripts without which the guest would start.",
      ({ leftOut }) => leftOut?.filter(({ isData }) => isData).length,
    ),
    ofEach(
      "tailmox_guest_transfer_size_bytes",
      "Size of the transfer that tailmox is sending or has queued for the guest.",
      ({ transfer }) => transfer?.totalBytes,
    ),
    ofEach(
      "tailmox_guest_transfer_remaining_bytes",
      "What is left of that transfer.",
      ({ transfer }) => transfer?.leftBytes,
    ),
    ofEach("tailmox_guest_restore_points", "Number of the guest's restore points.", (one) =>
      one.pointsUnknownOn.length > 0 ? null : one.points.length,
    ),
    ofEach("tailmox_guest_history_seconds", "Age of the guest's oldest known restore point.", ({ points }) =>
      ageS(points[0]?.time),
    ),
  ];
}

function poolMetrics({ pools }: Figures): string[] {
  const ofEach = (name: string, help: string, read: (pool: PoolFigures) => Sample[1]) =>
    metric(
      name,
      help,
      pools.map((one) => [{ node: one.node, pool: one.pool }, read(one)]),
    );
  return [
    ofEach(
      "tailmox_pool_size_bytes",
      "Size of a pool that takes part in replication.",
      (one) => one.totalBytes,
    ),
    ofEach("tailmox_pool_free_bytes", "Free space in the pool.", (one) => one.freeBytes),
    metric(
      "tailmox_pool_used_bytes",
      "What takes the space in the pool, as of its last sample. The parts add up to the used space.",
      pools.flatMap(({ node, pool, parts, measured }) =>
        Object.entries(parts).map(
          ([part, bytes]): Sample => [
            { node, pool, part },
            measured !== null || part === "unmeasured" ? bytes : null,
          ],
        ),
      ),
    ),
    ofEach(
      "tailmox_pool_daily_growth_bytes",
      "Growth of the pool on a usual day of the last week, without its restore points.",
      (one) => one.bytesPerDay,
    ),
    ofEach(
      "tailmox_pool_full_in_seconds",
      "Time until the pool is full at that rate, if that is less than a year.",
      ({ fullInDays }) => fullInDays && Math.round(86_400 * fullInDays),
    ),
  ];
}

function metric(name: string, help: string, samples: readonly Sample[]): string {
  const lines = samples.flatMap(([labels, value]) => {
    if (value === null || value === undefined) return [];
    const pairs = Object.entries(labels).map(([key, text]) => `${key}="${escaped(text)}"`);
    return [`${name}${pairs.length === 0 ? "" : `{${pairs.join(",")}}`} ${value}\n`];
  });
  return lines.length === 0 ? "" : `# HELP ${name} ${help}\n# TYPE ${name} gauge\n${lines.join("")}`;
}

function escaped(label: string): string {
  return label.replace(/["\\]/g, "\\$&").replaceAll("\n", "\\n");
}
