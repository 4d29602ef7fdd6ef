import { type Pause, pauseJobs, readPauses, takeFromHa, wantedJobs } from "../activity/pauses.ts";
import type { Cluster } from "../cluster/cluster.ts";
import { disksOf, presentValue, withChangedSettings } from "../cluster/guests/left-out.ts";
import { cloneSteps } from "../directories/clones.ts";
import { obstacleOf, reasonOf, UserError } from "../errors.ts";
import { formatGuests } from "../format.ts";
import { changesOf } from "../guest-network/rewire.ts";
import { clock } from "../host/clock.ts";
import type { Host } from "../host/host.ts";
import { programSteps } from "../host/program.ts";
import { startService } from "../host/service.ts";
import { joinResults, type Step, type StepResult } from "../host/step.ts";
import { holdServicePart } from "../parts/holds.ts";
import { partSteps } from "../parts/steps.ts";
import { createEmptyDirectory, hasPlaceholder } from "../placement/placeholders.ts";
import { readGuestNumbers } from "../pve/files/pve-files.ts";
import { allVolumesOf, isImage, snapshotNames } from "../pve/guests/config.ts";
import { type GuestSetup, poolsOfGuest } from "../pve/guests/guest.ts";
import { isShared, storageOf } from "../pve/guests/storage.ts";
import type { ClusterConfig } from "../pve/nodes.ts";
import { syncNode } from "../pve/publish-address.ts";
import { recordDecisions } from "../quorum/splits/decisions.ts";
import { formatNames } from "../quorum/splits/force-quorum.ts";
import { keepCopy } from "../quorum/splits/periods.ts";
import { tryNoteRecovery } from "../quorum/splits/receipts.ts";
import { recordAdjustments, withChanges } from "../state/records/adjustments.ts";
import { editFailovers, readOpenFailovers } from "../state/records/failover-file.ts";
import {
  dueStart,
  type Failover,
  type FailoverRecord,
  isOpen,
  poolsToSearch,
  withDisksOf,
} from "../state/records/failovers.ts";
import { readNetwork } from "../state/records/network.ts";
import { driver } from "../storage/disks.ts";
import { hasCorrections } from "../versions/outdated.ts";
import { keepWorkingAlone } from "./alone.ts";
import { prepareNetwork } from "./cards.ts";
import { lockForCommand, releaseRecords } from "./lock.ts";
import { stopOnOldNode } from "./lost-disks.ts";
import { type Confirmations, confirmationsOf } from "./plan/confirmed.ts";
import type { Candidates } from "./plan/find.ts";
import { type Outage, withVerb } from "./plan/outage.ts";
import type { Allowances, Planned } from "./plan/place.ts";
import { promoteReplicas, startsFromVersions } from "./promote.ts";
import { recordRouters } from "./routers.ts";
import { SERVICE } from "./service-unit.ts";
import { type Failures, startSteps } from "./start.ts";

/**
 * In this order, nothing is lost wherever the run is interrupted: no guest is reassigned before its jobs are disabled
 * and the service is waiting for the failed node, and a configuration changes only as it leaves that node. A
 * guest that has yet to be restored only gets its record here (restore-steps.ts). Without `allowances`, these steps
 * continue a failover that is on record already.
 */
export async function failoverSteps(
  cluster: Cluster,
  remaining: readonly Host[],
  { nodes, down, diskless = [], aloneWithout }: Outage,
  candidates: Candidates,
  allowances?: Allowances,
): Promise<Step[]> {
  const { left, byHa, earlier } = candidates;
  const placed = candidates.placed.filter(({ restore }) => !restore);
  const { homes } = await cluster.config();
  const decided = [...candidates.placed, ...left].map(({ guest }) => guest.id);
  const unstarted = unstartedGuests(earlier, homes, down).filter((id) => !decided.includes(id));
  const toStart = [...unstarted, ...placed.map(({ guest }) => guest.id)];
  const promoted = placed.filter(startsFromVersions);
  const failures: Failures = new Map();
  const toAdjust = [
    ...unstarted,
    // The plan may have seen the snapshots of an old disk that the promotion sets aside.
    ...promoted.flatMap(({ guest }) => (snapshotNames(guest).length > 0 ? guest.id : [])),
    ...placed
      .filter(
        ({ guest, node: target, changes, source, move }) =>
          changes.length > 0 ||
          source.kind === "backup" ||
          (move && candidates.owners.get(guest.id) === target),
      )
      .map(({ guest }) => guest.id),
    ...[...placed, ...byHa].flatMap(({ guest, corrections }) =>
      corrections && hasCorrections(corrections) ? guest.id : [],
    ),
  ];
  const points = new Map([
    ...earlier
      .filter(({ guest }) => toStart.includes(guest) && !(allowances && decided.includes(guest)))
      .map((one) => ({ guest: one.guest, fromPoint: dueStart(one)?.fromPoint }))
      .flatMap(({ guest, fromPoint }) => (fromPoint === undefined ? [] : [[guest, fromPoint] as const])),
    ...placed.flatMap(({ guest, point }) => (point ? [[guest.id, point.name] as const] : [])),
  ]);
  return [
    ...(await programSteps(cluster.here)),
    ...(allowances || candidates.placed.length > 0
      ? [pauseReplication(cluster, remaining, nodes, candidates, allowances)]
      : []),
    ...(aloneWithout ? [keepWorkingAlone(cluster.here.name, aloneWithout)] : []),
    ...(promoted.length > 0 ? [promoteReplicas(cluster, promoted, failures)] : []),
    ...cloneSteps(cluster, placed, failures),
    ...prepareNetwork(cluster, placed),
    ...(placed.length > 0 ? [reassignGuests(cluster, { ...candidates, placed }, diskless, failures)] : []),
    ...(toStart.length + byHa.length > 0
      ? [endImports(cluster, remaining, nodes, [...toStart, ...byHa.map(({ guest }) => guest.id)])]
      : []),
    ...startSteps(cluster, [...new Set(toAdjust)], toStart, points, failures, allowances?.acceptRisks),
    // This comes last, because copying tailmox over a slow link must not delay the guests.
    ...(await partSteps(
      holdServicePart,
      remaining.filter(({ name }) => name !== cluster.here.name),
    )),
  ];
}

/** The guests that an earlier run has reassigned but not started, unless their new node is `down` as well. */
export function unstartedGuests(
  earlier: readonly FailoverRecord[],
  homes: ClusterConfig["homes"],
  down: readonly string[],
): string[] {
  const waiting = earlier
    .filter(dueStart)
    .filter(({ guest, fromNode }) => ![fromNode, ...down].includes(homes.get(guest) ?? fromNode));
  return [...new Set(waiting.map(({ guest }) => guest))];
}

function pauseReplication(
  cluster: Cluster,
  remaining: readonly Host[],
  nodes: readonly string[],
  candidates: Candidates,
  allowances: Allowances | undefined,
): Step {
  return {
    name: "replication",
    title: `pause the guests' replication until their unreplicated changes on ${formatNames({ names: nodes })} are saved`,
    ...((candidates.placed.length === 0 || !candidates.placed.every(startsFromVersions)) && {
      why: `otherwise Proxmox would overwrite those changes when ${withVerb(nodes, "returns", "return")}`,
    }),
    usually: "usually 5 s",
    do: async (here, onProgress) => {
      if (allowances) await recordFailover(cluster, remaining, nodes, candidates, allowances, onProgress);
      const open = (await readOpenFailovers(here)).filter((one) => nodes.includes(one.fromNode));
      assertRecorded(here, open, candidates);
      const ids = open.flatMap(({ jobs }) => jobs);
      await pauseJobs(cluster, open);
      // A merge after a split needs proof of the owner's command. `recordDecisions` leaves none for a guest that HA moves.
      const notes = allowances && candidates.byHa.length > 0 ? await tryNoteRecovery(here) : [];
      const warnings = [...notes, ...(await syncAll(remaining))];
      if (allowances) await releaseRecords(here, nodes);
      const result =
        ids.length === 0
          ? "no jobs to pause"
          : `disabled ${ids.length === 1 ? "job" : "jobs"} ${ids.join(", ")}`;
      return joinResults(result, ...warnings);
    },
  };
}

/** The service comes first, so that there is never a record that nothing would finish. */
async function recordFailover(
  cluster: Cluster,
  remaining: readonly Host[],
  nodes: readonly string[],
  candidates: Candidates,
  allowances: Allowances,
  onWait: (message: string) => void,
): Promise<void> {
  const confirmations = await confirmationsOf(remaining, candidates.placed, allowances);
  await lockForCommand(cluster.here, nodes, remaining, onWait);
  await startService(cluster.here, SERVICE);
  const config = await cluster.config();
  const { all: pauses } = await readPauses(config);
  await editFailovers(cluster.here, `record the failover from ${formatNames({ names: nodes })}`, (records) =>
    nodes.reduce(
      (known, node) => withNewRecords(known, config, node, candidates, confirmations, pauses),
      records,
    ),
  );
}

function assertRecorded(here: Host, open: readonly FailoverRecord[], { placed }: Candidates): void {
  const ids = placed
    .map(({ guest }) => guest.id)
    .filter((id) => !open.some(({ guest, serviceNode }) => guest === id && serviceNode === here.name));
  if (ids.length === 0) return;
  throw new UserError(
    "E_TAKEOVER",
    `${here.name} is no longer in charge of the failover of ${formatGuests(ids)}`,
    {
      likely: "tailmox failover was run on another node in the meantime",
      fix: "tailmox failover without arguments shows its state",
    },
  );
}

/**
 * Adds a record for each guest of `fromNode`. This node also takes over the open records that another node has for that node.
 */
export function withNewRecords(
  known: readonly FailoverRecord[],
  config: Pick<ClusterConfig, "jobs" | "homes" | "storages"> & { readonly here: { readonly name: string } },
  fromNode: string,
  { placed, byHa }: Pick<Candidates, "placed" | "byHa">,
  confirmations: Confirmations = new Map(),
  pauses: readonly Pause[] = [],
): FailoverRecord[] {
  const serviceNode = config.here.name;
  const takenMs = clock.now();
  const isOurs = (one: FailoverRecord) => one.fromNode === fromNode && isOpen(one);
  const fresh = [
    ...placed.filter(({ guest }) => guest.home === fromNode),
    ...byHa.filter(({ from }) => from === fromNode),
  ]
    .filter(
      ({ guest }) => guest.home === fromNode || !known.some((one) => isOurs(one) && one.guest === guest.id),
    )
    .map(
      ({ guest, copiedMs = takenMs }): Failover => ({
        guest: guest.id,
        fromNode,
        serviceNode,
        takenMs,
        copiedMs,
        ...poolsToSearch(config, guest.id, poolsOfGuest(guest, config.storages, leftVolumes(placed, guest))),
        ...(guest.ha !== undefined && placed.some((one) => one.guest === guest) && { haState: guest.ha }),
        jobs: wantedJobs(config, guest.id, [...known.filter(isOpen), ...pauses]),
        ...(placed.some((one) => one.guest === guest) && {
          start: { state: "pending", ...confirmations.get(guest.id) },
        }),
        cause: "failover",
        stage: "away",
        savedDisks: [],
        ...backupFields(
          config,
          placed.find((one) => one.guest === guest),
        ),
      }),
    );
  const others = known.filter((one) => !(isOurs(one) && fresh.some(({ guest }) => guest === one.guest)));
  // This run starts the guests that have been reassigned, also those on which the service has given up.
  const takeOver = (one: Failover): Failover => {
    const due = config.homes.get(one.guest) !== fromNode && dueStart(one);
    return { ...one, serviceNode, ...(due && { start: { ...due, state: "pending", attempts: undefined } }) };
  };
  const replacedBy = ({ guest }: FailoverRecord) => known.filter((one) => isOurs(one) && one.guest === guest);
  return [
    ...others.map((one) => (isOpen(one) && isOurs(one) ? takeOver(one) : one)),
    ...fresh.map((one) => withDisksOf(one, replacedBy(one))),
  ];
}

/** The new node may lack the pool of a volume without which the guest starts there. */
function leftVolumes(placed: readonly Planned[], guest: GuestSetup): string[] {
  const { changes = [] } = placed.find((one) => one.guest === guest) ?? {};
  return disksOf([{ adjustments: changes.map((one) => ({ ...one, was: presentValue(guest, one) })) }]);
}

/** A restored guest shares nothing with its old volumes, so all of them count as whole disks. */
function backupFields(
  config: Pick<ClusterConfig, "jobs" | "homes" | "storages">,
  planned: Planned | undefined,
): Partial<Failover> {
  if (planned?.source.kind !== "backup") return {};
  const disks = allVolumesOf(planned.guest).flatMap((volume) => {
    const storage = storageOf(config.storages, volume.volid);
    const isReplaced = storage && (!isShared(storage) || planned.restore?.disks.has(volume.slot));
    return isReplaced && !isImage(volume) ? volume.volid : [];
  });
  const { volid: backup } = planned.source.backup;
  return { backup, oldDisks: [...new Set(disks)], ...poolsToSearch(config, planned.guest.id, []) };
}

function reassignGuests(
  cluster: Cluster,
  { placed: all, owners }: Candidates,
  diskless: readonly string[],
  failures: Failures,
): Step {
  const byTarget = [...Map.groupBy(all, (one) => one.node)];
  return {
    name: "reassign",
    title: `reassign ${byTarget.map(([name, own]) => `${formatGuests(own.map(({ guest }) => guest.id))} to ${name}`).join("; ")}`,
    usually: "usually 2 s",
    do: async (here) => {
      const remaining = () => all.flatMap(({ guest }) => (failures.has(guest.id) ? [] : guest));
      const ofHa = () => remaining().flatMap(({ id, ha }) => (ha === undefined ? [] : id));
      // An HA manager that does not react must not keep the guests down that it does not manage.
      const stuck = await obstacleOf(() => takeFromHa(cluster, remaining()));
      if (stuck && stuck.code !== "E_HA_UNKNOWN") throw stuck;
      if (stuck) for (const id of ofHa()) failures.set(id, `${reasonOf(stuck)} (${stuck.fix})`);
      await assertUnmoved(here, ofHa(), owners);
      await stopOnOldNode(
        cluster,
        remaining().filter(({ id }) => diskless.includes(id)),
        failures,
      );
      const placed = all.filter(({ guest }) => !failures.has(guest.id));
      const open = await readOpenFailovers(here);
      await recordAdjustments(
        here,
        placed.map(({ guest, changes, source }) => ({
          guest,
          owner: owners.get(guest.id),
          atMs: open.findLast((one) => one.guest === guest.id && one.fromNode === guest.home)?.takenMs,
          adjustments: changes,
          isRestored: source.kind === "backup",
        })),
      );
      await recordRouters(
        cluster,
        placed.map(({ guest }) => guest),
      );
      await recordDecisions(
        cluster,
        placed.map((one) => ({ guest: one.guest.id, node: one.node })),
      );
      const targets = await cluster.nodes(byTarget.map(([name]) => name));
      const table = placed.some(({ move }) => move) ? await readNetwork(here) : undefined;
      for (const { guest, node: name, changes, move } of placed) {
        const [owner = guest.home, target] = [owners.get(guest.id), targets.get(name)];
        if (target && hasPlaceholder(withChangedSettings(guest, changes))) await createEmptyDirectory(target);
        if (!target || owner === name) continue;
        if (!diskless.includes(guest.id) && (await cluster.isOnline(guest.home))) {
          throw new UserError(
            "E_NODE_ALIVE",
            `${guest.home} is back online, and keeps the guests that have not been reassigned yet`,
            {
              likely: "its power or its internet connection has just returned",
              fix: "wait a minute, then check with tailmox status. The guests that were reassigned start automatically, and replication of the others resumes",
            },
          );
        }
        // If the new node rebooted before a later step, it would start the guest with the failed node's PCI addresses
        // and bridges.
        await cluster.guests.reassign(target, { ...guest, home: owner }, (text) => {
          const adjusted = withChanges(text, changes);
          return move ? withChanges(adjusted, changesOf(table, move, adjusted)) : adjusted;
        });
      }
      await Promise.all(placed.map((one) => cluster.guests.hasArrived(one.guest.id, one.node)));
      return `${placed.length} reassigned`;
    },
  };
}

/** Until HA has let go of a guest, it may move it to another node and start it there. */
async function assertUnmoved(here: Host, ids: readonly string[], owners: Candidates["owners"]) {
  if (ids.length === 0) return;
  // The list of guests lags up to a second behind HA's own file.
  await clock.sleep(1_500);
  const homes = await readGuestNumbers(here);
  const moved = ids.filter((id) => homes.get(id) !== owners.get(id));
  if (moved.length === 0) return;
  throw new UserError(
    "E_PLAN_OUTDATED",
    `HA has just moved ${formatGuests(moved)}, so the plan is outdated`,
    {
      likely: "HA recovered the guests while the plan was waiting for confirmation",
      fix: "the failover continues in the background. To follow it, run the same command again",
    },
  );
}

/** The guests' jobs are disabled by now, so any import that is still running comes from the failed node. */
function endImports(
  cluster: Cluster,
  remaining: readonly Host[],
  nodes: readonly string[],
  guests: readonly string[],
): Step {
  return {
    name: "replicas",
    title: `stop any unfinished replication runs from ${formatNames({ names: nodes })}`,
    usually: "usually 2 s",
    do: async () => {
      await Promise.all(remaining.map((one) => driver.zfsGuard.endTransfers(cluster, one, guests)));
      return joinResults("no unfinished runs remain", ...(await syncAll(remaining)));
    },
  };
}

/**
 * Without this, a power failure could give a guest back to the failed node, whose job would then roll this side back.
 * Returns a warning for each node that could not keep a copy of /etc/pve, which must not keep the guests off.
 */
export async function syncAll(nodes: readonly Host[]): Promise<StepResult[]> {
  await Promise.all(nodes.map(syncNode));
  const copies = await Promise.allSettled(nodes.map((node) => keepCopy(node)));
  return copies.flatMap((copy) => (copy.status === "rejected" ? { warning: reasonOf(copy.reason) } : []));
}
