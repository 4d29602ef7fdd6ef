/** The monitor's verdict on each guest. Its facts are read seldom, so it is computed only when they have been read again. */

import type { InspectedCluster } from "../cluster/inspection/inspected.ts";
import { inspectedSites } from "../cluster/inspection/sites.ts";
import { activityFindings, withoutExplained } from "../health/activities.ts";
import { backupFindings } from "../health/checks/backups.ts";
import { guestFindings } from "../health/checks/guests.ts";
import { adviceIn } from "../health/figures/advice.ts";
import { heartbeatFindings } from "../health/figures/finding.ts";
import type { Finding } from "../health/finding.ts";
import {
  assessProtection,
  fixesOf,
  formatVerdict,
  type GuestProtection,
} from "../health/guest-protection.ts";
import { lostDiskFindings } from "../health/lost-disks.ts";
import { ifSitesAreLost } from "../health/site-loss.ts";
import type { KnownGuests } from "../health/situation/guests.ts";
import { verdictOf } from "../placement/assessment.ts";
import { parseNodeFacts } from "../placement/node-facts.ts";
import { knownBackups } from "../versions/known-backups.ts";
import { configsOf } from "./network.ts";
import type { Report } from "./peers.ts";
import type { ClusterView } from "./view.ts";

type Reports = ReadonlyMap<string, Pick<Report, "answers" | "seldomMs" | "nowMs">>;

interface Assessed extends KnownGuests {
  /** When the oldest of the facts was read. */
  readonly readMs: number;
  /** From replicas and shared storage alone, as `doctor` sees them. */
  readonly replicated: readonly GuestProtection[];
  readonly withBackups: readonly GuestProtection[];
  /** If each guest's whole site fails. It is empty where no backup matters. */
  readonly withoutSite: readonly GuestProtection[];
}

interface Verdicts {
  readonly findings: readonly Finding[];
  readonly protection: ClusterView["protection"];
  /** It is undefined until the guests have been read. */
  readonly assessed?: Assessed;
}

/** Returns the function to call in each round. `reports` are by node name. */
export function watchProtection(): (facts: InspectedCluster, reports: Reports, nowMs: number) => Verdicts {
  let last: { readonly key: string; readonly assessed: Assessed | undefined } | undefined;
  /** For each finding, the times of the facts in which it first appeared. */
  let firstSeen: ReadonlyMap<string, ReadonlyMap<string, number | undefined>> | undefined;
  return (facts, reports, nowMs) => {
    const times = new Map([...reports].map(([name, { seldomMs }]) => [name, seldomMs]));
    const key = JSON.stringify([...times]);
    // While /etc/pve cannot be read, the last verdicts stand.
    if (last?.key !== key) last = { key, assessed: assess(facts, reports, nowMs) ?? last?.assessed };
    const { assessed } = last;
    if (!assessed) return { findings: [], protection: null };

    // The other stages can take hours while all is well.
    const switches = assessed.switches?.filter(({ stage }) => stage === "switching") ?? [];
    // The nodes are read up to 20 minutes apart, so a guest's new disk can seem to be missing from its replica. A
    // finding counts once its nodes have all been read again. At the start, those of the last run must not seem resolved.
    const specific = [
      ...activityFindings(facts, { ...assessed, switches }),
      ...lostDiskFindings(facts, assessed),
      ...backupFindings(facts, assessed, assessed.withoutSite),
      ...withoutExplained(
        guestFindings(facts, assessed.cluster, assessed.nodes, assessed.replicated),
        assessed,
      ),
    ];
    const found = [...specific, ...heartbeatFindings(facts, assessed, specific, nowMs)];
    const before = firstSeen;
    const keyOf = ({ id, guest }: Finding) => `${id} ${guest}`;
    const seen = new Map(
      found.map((one) => [keyOf(one), before?.get(keyOf(one)) ?? (before ? times : new Map())]),
    );
    // A finding that is hidden because a node does not answer need not be confirmed again.
    firstSeen = assessed.nodes.every(({ hardware }) => hardware)
      ? seen
      : new Map([...(before ?? []), ...seen]);
    const findings = found.filter((one) =>
      facts.members
        .filter(({ name, here }) => times.has(name) && (here || one.members.includes(name)))
        .every(({ name }) => seen.get(keyOf(one))?.get(name) !== times.get(name)),
    );
    const advice = adviceIn(facts);
    const rows = () =>
      assessed.withBackups.map(({ guest, assessment }) => ({
        guest: guest.id,
        name: guest.name ?? null,
        node: guest.home,
        verdict: verdictOf(assessment),
        source: assessment.source.kind,
        text: formatVerdict(assessment, nowMs) + siteNoteOf({ guest, assessment }, assessed, nowMs),
        fixes: advice.fixes(guest.id, fixesOf(assessment)),
        reach: advice.reach(assessment),
      }));
    return {
      findings,
      assessed,
      // Only the dashboard and the metrics need this.
      get protection() {
        return { asOf: Math.floor(assessed.readMs / 1000), guests: rows() };
      },
    };
  };
}

function assess(facts: InspectedCluster, reports: Reports, nowMs: number): Assessed | undefined {
  const { members } = facts;
  const own = reports.get(members.find(({ here }) => here)?.name ?? "");
  const configs = configsOf(own?.answers.get("guestConfigs"));
  if (!configs) return undefined;
  const { cluster, guests } = configs;
  const nodes = members.map(({ name }) => parseNodeFacts(name, reports.get(name)?.answers ?? new Map()));
  const backups = knownBackups(cluster, guests, nodes);
  const replicated = assessProtection(cluster, guests, nodes);
  const mayRestore = [...backups.values()].some(
    ({ newest, unreadable }) => newest.size + unreadable.size > 0,
  );
  const known = { ...configs, nodes, backups };
  const ages = [...reports.values()].map((one) => one.nowMs - (one.seldomMs ?? one.nowMs));
  return {
    ...known,
    readMs: nowMs - Math.max(0, ...ages),
    replicated,
    withBackups: mayRestore ? assessProtection(cluster, guests, nodes, { backups }) : replicated,
    withoutSite:
      mayRestore || cluster.backupCopies.length > 0 ? ifSitesAreLost(inspectedSites(facts), known) : [],
  };
}

/** A backup on the NAS beside the guest's node must not look like protection against the loss of both. */
function siteNoteOf(
  { guest, assessment }: GuestProtection,
  { withoutSite }: Assessed,
  nowMs: number,
): string {
  const other =
    assessment.source.kind === "backup" && withoutSite.find((one) => one.guest === guest)?.assessment;
  const text = other && formatVerdict(other, nowMs);
  return text && text !== formatVerdict(assessment, nowMs) ? `; if its site fails: ${text}` : "";
}
