/** Decides where and with which configuration guests start. A failover and its test both use the result. */

import type { Cluster } from "../../cluster/cluster.ts";
import { type ClusterFacts, readClusterFacts } from "../../cluster/guests/cluster-facts.ts";
import { isCurrent, withChangedSettings } from "../../cluster/guests/left-out.ts";
import { readEntries } from "../../cluster/sites/moved.ts";
import { UserError } from "../../errors.ts";
import { formatGuests } from "../../format.ts";
import { leavesItsBridge, type Move, mappedBridges } from "../../guest-network/rewire.ts";
import type { Reader } from "../../host/host.ts";
import {
  assessGuest,
  assessOnNodes,
  type Left,
  type Placed,
  placeGuests,
  withGuest,
} from "../../placement/assess.ts";
import {
  type Assessment,
  type AssessOptions,
  formatAdjustments,
  needsConsent,
  type Obstacle,
} from "../../placement/assessment.ts";
import { type NodeFacts, readNodeFacts } from "../../placement/node-facts.ts";
import { withPlaceholders } from "../../placement/placeholders.ts";
import type { Outage } from "../../placement/storage-fate.ts";
import { nextSettings, snapshotNames, volumesOf } from "../../pve/guests/config.ts";
import { byBootOrder, type GuestSetup } from "../../pve/guests/guest.ts";
import type { ClusterTask } from "../../pve/guests/guests.ts";
import { isAvailableOn, isShared, storageOf } from "../../pve/guests/storage.ts";
import type { SettingChange } from "../../state/records/adjustments.ts";
import { thinFactsOf } from "../../storage/probed.ts";
import { propertiesOn } from "../../storage/properties.ts";
import type { Volume } from "../../storage/volume.ts";
import type { BackupOptions } from "../../versions/backups.ts";
import {
  adjustSections,
  type Corrections,
  findAbsentVolumes,
  findCorrections,
  formatCorrections,
  formatRollback,
  type Replicas,
  readReplicas,
} from "../../versions/outdated.ts";
import type { DiskVersion } from "../../versions/version.ts";
import { planRestores, type Restore, readRestorable, restoreRemarks } from "../from-backup/restore-plan.ts";
import { readOriginals, withClones } from "./directories.ts";
import { withPoints } from "./from-point.ts";
import { haObstacle } from "./frozen.ts";
import { holdForServers, withBackupGaps } from "./storages.ts";

/** What the user allows in order to start a guest. */
export interface Allowances {
  readonly acceptRisks: readonly string[];
  /** With --yes nobody reads the plan, so it cannot offer a risk that has not been accepted. */
  readonly yes: boolean;
  readonly changeHardware?: boolean;
  /** The bridge to use instead of one that a node lacks or that leads to another LAN there, by the name of that one. */
  readonly bridgeMap?: ReadonlyMap<string, string>;
  /** The storage onto which backups are restored. */
  readonly restoreTo?: string | undefined;
  readonly avoided?: AssessOptions["avoided"];
  /** The name or the time of the restore point from which the guests start. */
  readonly from?: string | undefined;
}

/** A guest with its new node, and with everything that changes in its configuration. */
export interface Planned extends Placed {
  /** The time of the backup or of the replica that is furthest behind, or undefined if the guest needs neither. */
  readonly copiedMs: number | undefined;
  /** What a failback restores: the adjustments, and the references to volumes that stay behind. */
  readonly changes: readonly (SettingChange & { readonly why: string })[];
  readonly corrections: Corrections;
  /** It is undefined if its network cards need nothing from the network table. */
  readonly move?: Move | undefined;
  /** The restore that has to precede its start. */
  readonly restore?: Restore | undefined;
  /** The snapshot on its replica to which it goes back before it starts. `copiedMs` is then the time of that. */
  readonly point?: DiskVersion;
}

/** What is known about the remaining nodes. */
export interface Survey {
  readonly facts: ClusterFacts;
  readonly nodes: readonly NodeFacts[];
  /** By node name. */
  readonly replicas: ReadonlyMap<string, Replicas | undefined>;
  readonly tasks: readonly ClusterTask[];
  /** The outage that a test supposes. */
  readonly supposed?: Outage;
  readonly moved: AssessOptions["moved"];
}

export async function readSurvey(
  cluster: Cluster,
  remaining: readonly Reader[],
  guests: readonly GuestSetup[],
): Promise<Survey> {
  const facts = await readClusterFacts(cluster.here);
  const replicasOn = async (host: Reader) =>
    [host.name, await readReplicas(host, facts.storages, guests, "ZFS only").catch(() => undefined)] as const;
  const [nodes, replicas, tasks] = await Promise.all([
    Promise.all(remaining.map((host) => readNodeFacts(host, guests))),
    Promise.all(remaining.map(replicasOn)),
    // The tasks only serve a remark about snapshots, and `formatRollback` allows for a list that is incomplete.
    guests.some(({ settings }) => settings.has("parent")) ? cluster.guests.recentTasks().catch(() => []) : [],
  ]);
  // A damaged record must not prevent a failover, and an owner who runs it on a node has found that node.
  const locations = await readEntries(cluster.here).catch(() => []);
  const moved = locations.flatMap(({ node, seen }) => (seen && node !== cluster.here.name ? node : []));
  const known = new Map(replicas);
  const withThin = (node: NodeFacts): Replicas | undefined => {
    const [zfs, thin] = [known.get(node.name), thinFactsOf(facts.storages, node, guests)?.replicas];
    return thin?.size
      ? { storages: facts.storages, datasets: new Map<string, Volume>([...(zfs?.datasets ?? []), ...thin]) }
      : zfs;
  };
  return {
    moved,
    facts,
    // No guest is placed on a node whose replicas cannot be compared with the configuration.
    nodes: nodes.map((node) => (known.get(node.name) ? node : { ...node, datasets: undefined })),
    replicas: new Map(nodes.map((node) => [node.name, withThin(node)])),
    tasks,
  };
}

/**
 * Places guests that tailmox itself is going to start. `fixed` names the node of each guest that HA has already moved
 * to its replica, and that may have written there. Only a guest without any replica falls back to a backup.
 */
export async function planStarts(
  cluster: Cluster,
  remaining: readonly Reader[],
  survey: Survey,
  wanted: readonly GuestSetup[],
  allowances: Allowances,
  fixed: ReadonlyMap<string, string> = new Map(),
): Promise<{ readonly placed: Planned[]; readonly left: Left[] }> {
  const blocked = wanted.flatMap((guest) => {
    const why = haObstacle(guest, survey.facts.ha.memory);
    return why === undefined ? [] : [{ guest, why }];
  });
  const guests = wanted.filter((guest) => !blocked.some((one) => one.guest === guest));
  const { restoreTo, acceptRisks } = allowances;
  const target: BackupOptions = {
    restoreTo,
    onEveryStorage: survey.supposed !== undefined,
    mayNotFit: acceptRisks.includes("disk-space"),
  };
  const unreplicated = guests.filter((guest) =>
    assessOnNodes(survey.facts, guest, survey.nodes, survey.supposed).every(
      ({ source }) => source.kind === "none",
    ),
  );
  const backups = await readRestorable(cluster, remaining, unreplicated, target);
  // A test must not write to a guest's original directory.
  const originals = survey.supposed ? [] : await readOriginals(cluster, survey.facts, remaining, guests);
  const allowed = placeAllowed(survey, guests, allowances, fixed, { backups, originals });
  const { placed, left } = survey.supposed ? allowed : holdForServers(survey, backups, allowed);
  const restores = await planRestores(cluster, placed, survey.supposed !== undefined);
  const planned = (await withBackupGaps(cluster, remaining, survey.facts, placed)).map((one) => {
    const restore = restores.find(({ guest }) => guest === one.guest);
    return restore ? { ...one, restore, remarks: [...restoreRemarks(restore), ...one.remarks] } : one;
  });
  const { from } = allowances;
  const chosen =
    from === undefined ? { placed: planned, left: [] } : await withPoints(cluster, planned, from);
  // A test has clones of its own.
  const final = survey.supposed ? { ...chosen, left: [] } : await withClones(cluster, chosen.placed);
  return { placed: final.placed, left: [...left, ...chosen.left, ...final.left, ...blocked] };
}

function placeAllowed(
  survey: Survey,
  guests: readonly GuestSetup[],
  allowances: Allowances,
  fixed: ReadonlyMap<string, string>,
  found: Pick<AssessOptions, "backups" | "originals">,
): { readonly placed: Planned[]; readonly left: Left[] } {
  const { acceptRisks, yes, changeHardware = false, bridgeMap = new Map(), avoided } = allowances;
  const options = {
    overcommit: acceptRisks.includes("memory"),
    mayNotFit: acceptRisks.includes("disk-space"),
    changeHardware,
    bridgeMap,
    avoided,
    ...found,
  };
  const { placed, left } = place(
    { ...survey, facts: asFrozen(survey.facts, guests) },
    guests,
    { ...options, ...survey.supposed, moved: survey.moved },
    fixed,
  );
  const refused = yes && !acceptRisks.includes(MISSING_DATA) ? placed.filter(lacksData) : [];
  if (refused.length === 0)
    return { placed: placed.map((one) => complete(survey, one)), left: left.map(withAdvice) };
  // The memory of these guests is free for the others.
  const others = guests.filter((guest) => !refused.some((one) => one.guest === guest));
  const rest = placeAllowed(survey, others, allowances, fixed, found);
  return { placed: rest.placed, left: [...rest.left, ...refused.map(leaveForData)] };
}

function place(
  { facts: cluster, nodes }: Survey,
  guests: readonly GuestSetup[],
  options: AssessOptions,
  fixed: ReadonlyMap<string, string>,
) {
  const placed: Placed[] = [];
  const left: Left[] = [];
  const afterFixed = nodes.map((facts) => {
    let node = facts;
    for (const guest of guests.filter(({ id }) => fixed.get(id) === facts.name)) {
      const assessment = assessGuest(cluster, guest, node, options);
      if (assessment.obstacles.length > 0) left.push({ guest, why: "", assessment });
      else {
        placed.push({ ...assessment, guest });
        node = withGuest(node, guest, assessment.source);
      }
    }
    return node;
  });
  const free = placeGuests(
    cluster,
    guests.filter(({ id }) => !fixed.has(id)),
    afterFixed,
    options,
  );
  return {
    placed: [...placed, ...free.placed].sort((a, b) => byBootOrder(a.guest, b.guest)),
    left: [...left, ...free.left],
  };
}

/** tailmox takes these guests from HA, so neither HA's choice of a node nor its error state is an obstacle. */
function asFrozen(facts: ClusterFacts, guests: readonly GuestSetup[]): ClusterFacts {
  const { memory } = facts.ha;
  if (!memory) return facts;
  const states = new Map([...memory.states, ...guests.map(({ id }) => [id, "freeze"] as const)]);
  return { ...facts, ha: { ...facts.ha, memory: { ...memory, states } } };
}

/** Adds what follows from the age of the replica. */
export function complete({ replicas: all, facts, tasks }: Survey, placed: Placed): Planned {
  const { guest, node, source, adjustments } = placed;
  const replicas = all.get(node) ?? { storages: facts.storages, datasets: new Map() };
  const leftOut = volumesOf({ settings: nextSettings(guest) })
    .filter(({ slot }) =>
      adjustments.some(({ key, value, mirrors }) => key === slot && (value === undefined || mirrors)),
    )
    .map(({ volid }) => volid);
  // Proxmox migrates no guest that names a storage which its node lacks, even for an unused disk.
  for (const { role, volid } of volumesOf(guest)) {
    const storage = storageOf(facts.storages, volid);
    if (role === "unused" && storage && isShared(storage) && !isAvailableOn(storage, node))
      leftOut.push(volid);
  }
  // A restore replaces the disks, and removes all snapshots itself.
  const backup = source.kind === "backup" ? source.backup : undefined;
  const corrections = backup ? { snapshots: [], sizes: [] } : findCorrections(guest, replicas, leftOut);
  const lostSnapshots = backup ? snapshotNames(guest) : corrections.snapshots;
  const absent = findAbsentVolumes(guest, replicas, leftOut, lostSnapshots);
  const inSections = adjustSections(guest, adjustments, lostSnapshots).filter(
    ({ key, section }) => !absent.some((one) => one.key === key && one.section === section),
  );
  const copiedMs = source.kind === "replica" ? source.syncedMs : undefined;
  const leavesSnapshots =
    corrections.snapshots.length > 0 && !propertiesOn(guest.pools).replicatesOwnSnapshots;
  const remarks = [
    ...placed.remarks,
    ...(source.kind === "replica" && source.isUneven
      ? ["if possible, its disks go back to one time, and what arrived later is saved"]
      : []),
    ...formatCorrections(leavesSnapshots ? { ...corrections, snapshots: [] } : corrections),
    ...(leavesSnapshots
      ? [`its snapshots stay on ${guest.home} until the failback: ${corrections.snapshots.join(", ")}`]
      : []),
    ...(copiedMs === undefined ? [] : formatRollback(guest, copiedMs, tasks)),
    ...absent
      .filter(({ key }) => !adjustments.some((one) => one.key === key))
      .map(
        ({ key, section, why }) =>
          `${key}${section ? ` of ${section}` : ""} is left out until the failback: ${why}`,
      ),
  ];
  const isAdjusted = (one: SettingChange) => isCurrent(one) && adjustments.some(({ key }) => key === one.key);
  const changes = [
    ...withPlaceholders(guest, adjustments),
    ...inSections,
    ...absent.filter((one) => !isAdjusted(one)),
  ];
  const remaining = withChangedSettings(
    guest,
    adjustments.filter(({ value }) => value === undefined),
  );
  const move =
    facts.network && leavesItsBridge(facts.network, guest, node)
      ? { guest: remaining, node, mapped: mappedBridges(placed.cards) }
      : undefined;
  return { ...placed, remarks, copiedMs: backup?.timeMs ?? copiedMs, changes, corrections, move };
}

export const MISSING_DATA = "missing-data";

function lacksData({ adjustments }: Assessment): boolean {
  return adjustments.some(needsConsent);
}

function leaveForData({ guest, ...assessment }: Placed): Left {
  const risky = assessment.adjustments.filter(needsConsent);
  const reasons = [...new Set(risky.map(({ why }) => why))].join("; ");
  const why = `${reasons} (to start it ${formatAdjustments(risky)}, add --accept-risk ${MISSING_DATA})`;
  return { guest, why, assessment };
}

/** The risk that the user has yet to accept for these guests, if there is one. */
export function dataRisks(placed: readonly Placed[], { acceptRisks }: Allowances): UserError[] {
  const ids = placed.filter(lacksData).map(({ guest }) => guest.id);
  if (ids.length === 0 || acceptRisks.includes(MISSING_DATA)) return [];
  return [
    new UserError("E_RISK", `A disk, a directory or a script is missing for ${formatGuests(ids)}`, {
      likely:
        "services may take an empty mount point for their data and write to it, or run without what a script prepares",
      fix: `add --accept-risk ${MISSING_DATA}, or add --yes to start only the other guests`,
    }),
  ];
}

const OVERRIDES: Readonly<Record<NonNullable<Obstacle["override"]>, string>> = {
  overcommit: "to start it anyway, add --accept-risk memory",
  mayNotFit: "to restore it anyway, add --accept-risk disk-space",
  changeHardware: "to start it with what the node has, add --change-hardware",
  bridgeMap: "to use another bridge, add --map-bridge OLD=NEW; to leave the card out, add --change-hardware",
};

/** An obstacle's own fix is of use only if it works without the guest's node and without a new sync. */
function withAdvice(left: Left): Left {
  const { assessment } = left;
  const reasons = assessment?.obstacles.map(({ why, fix, override, mapping, needsHome }) => {
    if (mapping !== undefined) {
      const own = needsHome ? "" : `${fix}; or, `;
      return `${why} (${own}to plug the card into that site's LAN, add --map-bridge ${mapping}; to leave it out, add --change-hardware)`;
    }
    if (override) return `${why} (${OVERRIDES[override]})`;
    return needsHome || assessment.source.kind === "none" ? why : `${why} (${fix})`;
  });
  return { ...left, why: reasons ? [...new Set(reasons)].join("; ") : left.why };
}
