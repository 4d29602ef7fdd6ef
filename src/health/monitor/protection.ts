/** The monitor's verdict on each guest. Its facts are read seldom, so it is computed only when they have been read again. */

import { failoversOf, type InspectedCluster } from "../../model/inspection/inspected.ts";
import { verdictOf } from "../../model/placement/assessment.ts";
import { parseNodeFacts } from "../../model/placement/node-facts.ts";
import { fateOf } from "../../model/placement/storage-fate.ts";
import { isOpen } from "../../model/records/failovers.ts";
import { backingOf } from "../../model/storages/locate.ts";
import { type Section, setting } from "../../pve/files/section-file.ts";
import { type Backup, holdsBackups, type NodeBackups } from "../../pve/guests/backups.ts";
import type { GuestSetup } from "../../pve/guests/guest.ts";
import { isAvailableOn, isShared } from "../../pve/guests/storage.ts";
import { activityFindings, withoutExplained } from "../activities.ts";
import { guestFindings } from "../checks/guests.ts";
import type { Finding } from "../finding.ts";
import { assessProtection, fixesOf, formatVerdict, type GuestProtection } from "../guest-protection.ts";
import { lostDiskFindings } from "../lost-disks.ts";
import type { KnownGuests } from "../situation/guests.ts";
import { missingNodes } from "../situation/missing.ts";
import { replicasOf } from "./guests.ts";
import { configsOf, reachView } from "./network.ts";
import type { Report } from "./peers.ts";
import type { ClusterView } from "./view.ts";

type Reports = ReadonlyMap<string, Pick<Report, "answers" | "seldomMs" | "nowMs">>;

interface Assessed extends KnownGuests {
  /** When the oldest of the facts was read. */
  readonly readMs: number;
  /** From replicas and shared storage alone, as `doctor` sees them. */
  readonly replicated: readonly GuestProtection[];
  readonly withBackups: readonly GuestProtection[];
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
  /** A failed node cannot report its guests' backups when they matter most, so its last report is kept. */
  const logs = new Map<string, Pick<Report, "answers">>();
  return (facts, reports, nowMs) => {
    for (const [name, { answers }] of reports)
      logs.set(name, { answers: new Map([...answers].filter(([probe]) => probe === "guests")) });
    for (const name of logs.keys()) if (!facts.members.some((one) => one.name === name)) logs.delete(name);
    const times = new Map([...reports].map(([name, { seldomMs }]) => [name, seldomMs]));
    const key = JSON.stringify([...times]);
    // While /etc/pve cannot be read, the last verdicts stand.
    if (last?.key !== key) last = { key, assessed: assess(facts, reports, logs, nowMs) ?? last?.assessed };
    const { assessed } = last;
    if (!assessed) return { findings: [], protection: null };

    // The other stages can take hours while all is well.
    const switches = assessed.switches?.filter(({ stage }) => stage === "switching") ?? [];
    // The nodes are read up to 20 minutes apart, so a guest's new disk can seem to be missing from its replica. A
    // finding counts once its nodes have all been read again. At the start, those of the last run must not seem resolved.
    const found = [
      ...activityFindings(facts, { ...assessed, switches }),
      ...lostDiskFindings(facts, assessed),
      ...withoutExplained(
        guestFindings(facts, assessed.cluster, assessed.nodes, assessed.replicated),
        assessed,
      ),
    ];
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
    const failovers = failoversOf(facts.members);
    // The fixes need the guest's node and its target, and would be chosen without the node that is missing.
    const { unreachable, disconnected } = missingNodes(facts);
    const canFix = unreachable.length + disconnected.length === 0;
    const rows = () =>
      assessed.withBackups.map(({ guest, assessment }) => ({
        guest: guest.id,
        name: guest.name ?? null,
        node: guest.home,
        verdict: verdictOf(assessment),
        source: assessment.source.kind,
        text: formatVerdict(assessment, nowMs),
        // A job that a failover has paused must not be enabled, because it would overwrite unreplicated changes.
        fixes:
          !canFix || failovers.some((one) => one.guest === guest.id && isOpen(one))
            ? []
            : fixesOf(assessment),
        reach: withFixesIf(canFix, reachView(assessment)),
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

function withFixesIf(canFix: boolean, reach: ReturnType<typeof reachView>): ReturnType<typeof reachView> {
  return reach && !canFix ? { ...reach, fixes: [] } : reach;
}

function assess(
  { members }: InspectedCluster,
  reports: Reports,
  lastLogs: ReadonlyMap<string, Pick<Report, "answers">>,
  nowMs: number,
): Assessed | undefined {
  const own = reports.get(members.find(({ here }) => here)?.name ?? "");
  const configs = configsOf(own?.answers.get("guestConfigs"));
  if (!configs) return undefined;
  const { cluster, guests } = configs;
  const nodes = members.map(({ name }) => parseNodeFacts(name, reports.get(name)?.answers ?? new Map()));
  const storages = cluster.storages.filter((storage) => holdsBackups(storage) && isShared(storage));
  const logs = replicasOf(lastLogs).copies.filter(({ kind }) => kind === "backup");
  const logOf = ({ id }: GuestSetup) => logs.find(({ guest }) => guest === id);
  const backupsOn = (node: string): NodeBackups => {
    const reachable = storages.filter((storage) => isAvailableOn(storage, node));
    const newest = guests.flatMap((guest) => {
      const backup = loggedBackup(guest, logOf(guest), reachable);
      return backup ? [[guest.id, backup] as const] : [];
    });
    return { newest: new Map(newest), skipped: new Map(), unreadable: new Map() };
  };
  const backups = new Map(nodes.map(({ name }) => [name, backupsOn(name)]));
  const mayHaveBackup = new Set<string>();
  const replicated = assessProtection(cluster, guests, nodes);
  const hasBackups = [...backups.values()].some(({ newest }) => newest.size > 0);
  const all = hasBackups ? assessProtection(cluster, guests, nodes, { backups }) : replicated;
  const withBackups = all.map((one) => {
    const { guest, assessment } = one;
    // vzdump keeps only the log of the last attempt, and only on the guest's node.
    const isLogMissing = !lastLogs.has(guest.home) || logOf(guest)?.time === null;
    const outage = { lost: new Set([guest.home]), guests };
    const lost = storages.filter(
      (storage) => fateOf(cluster, backingOf(cluster, storage), outage).kind === "lost",
    );
    // The log does not say which Proxmox Backup Server it was, or whether another storage has an older backup.
    const isUnclear = lost.length < storages.length && loggedBackup(guest, logOf(guest), lost) !== undefined;
    const isUnknown =
      verdictOf(assessment) === "unprotected"
        ? isUnclear || (storages.length > 0 && isLogMissing)
        : isUnclear && assessment.source.kind === "backup";
    if (!isUnknown) return one;
    mayHaveBackup.add(guest.id);
    const unknowns = ["it has no replica, and tailmox replicate tells whether it has a backup"];
    return { guest, assessment: { ...assessment, unknowns } };
  });
  const ages = [...reports.values()].map((one) => one.nowMs - (one.seldomMs ?? one.nowMs));
  return {
    ...configs,
    nodes,
    backups,
    mayHaveBackup,
    readMs: nowMs - Math.max(0, ...ages),
    replicated,
    withBackups,
  };
}

/**
 * Listing a backup storage takes seconds and may wake its disks, so the monitor believes vzdump's log. It assumes that
 * the backup still exists, has the guest's present disks, and fits.
 */
function loggedBackup(
  guest: GuestSetup,
  log: ClusterView["copies"][number] | undefined,
  storages: readonly Section[],
): Backup | undefined {
  const isPbs = log?.place === "Proxmox Backup Server";
  const storage = storages.find((one) =>
    isPbs ? one.type === "pbs" : one.id === log?.place || setting(one, "path") === log?.place,
  );
  if (!log?.time || !storage) return undefined;
  const target = { storageId: "", needBytes: 0, freeBytes: 0 };
  return { volid: storage.id, storage, timeMs: log.time * 1000, bytes: 0, isPbs, config: guest, target };
}
