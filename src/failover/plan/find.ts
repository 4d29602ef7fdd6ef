import { readPauses, wantedHaState } from "../../activity/pauses.ts";
import { formatOld, isRecent } from "../../ages.ts";
import type { Cluster } from "../../cluster/cluster.ts";
import type { ClusterFacts } from "../../cluster/guests/cluster-facts.ts";
import { changedSettings, isCurrent } from "../../cluster/guests/left-out.ts";
import { formatCards } from "../../cluster/guests/reach.ts";
import { about, type Remark, sayOnce } from "../../cluster/guests/remarks.ts";
import { mirrorsOf } from "../../directories/clones.ts";
import { UserError } from "../../errors.ts";
import { formatGuests } from "../../format.ts";
import { clock } from "../../host/clock.ts";
import type { Reader } from "../../host/host.ts";
import { assessOnNodes, type Left, placeGuests } from "../../placement/assess.ts";
import { formatAdjustments } from "../../placement/assessment.ts";
import { placeholdersIn } from "../../placement/placeholders.ts";
import { failsOverOnlyByName, isRouter } from "../../placement/routers.ts";
import { failsOverUnasked, mayHaveRun } from "../../placement/selection.ts";
import { isSet } from "../../pve/guests/config.ts";
import { type GuestSetup, isMeantToRun, readSetups } from "../../pve/guests/guest.ts";
import { type ClusterConfig, ownerOf } from "../../pve/nodes.ts";
import { readFailovers } from "../../state/records/failover-file.ts";
import {
  dueStart,
  type FailoverRecord,
  isOfOutage,
  isOpen,
  type OutageRecord,
} from "../../state/records/failovers.ts";
import { isThin } from "../../storage-tools/volume-names.ts";
import { describePoint } from "../../versions/choose.ts";
import { isClone } from "../../versions/clone-config.ts";
import {
  absentCloudInitDrives,
  type Corrections,
  findCorrections,
  formatCorrections,
  hasCorrections,
} from "../../versions/outdated.ts";
import { formatBackup } from "../from-backup/restore-plan.ts";
import { formatTakeover, haObstacle, isGivenUp } from "./frozen.ts";
import { findMovedGuests, findStuckGuests, possibleOrigins } from "./moved.ts";
import type { Outage } from "./outage.ts";
import { type Allowances, complete, type Planned, planStarts, readSurvey, type Survey } from "./place.ts";
import { formatSkippedRouter } from "./second-start.ts";

/** The guests that the user wants to fail over from `node`, which may be a site. */
export interface Selection extends Allowances {
  readonly node: string;
  /** An empty list selects the guests that were running or start at boot. */
  readonly guests: readonly string[];
  readonly all: boolean;
  /** The node that an earlier plan has chosen for each guest. */
  readonly targets?: ReadonlyMap<string, string>;
}

interface Skipped extends GuestSetup {
  /** Its node has not recorded whether it was running. */
  readonly mayHaveRun: boolean;
}

export interface Candidates {
  readonly placed: readonly Planned[];
  /** The selected guests that cannot start on any node. */
  readonly left: readonly Left[];
  readonly unchosen: readonly Skipped[];
  /** The routers that stay because the user has not named them. */
  readonly routers?: readonly GuestSetup[];
  /** The guests that HA has moved or is going to move. tailmox only has to protect their unreplicated data. */
  readonly byHa: readonly (Pick<Planned, "guest" | "copiedMs"> & {
    readonly from: string;
    readonly corrections?: Corrections;
  })[];
  /** The node that has the configuration of each guest. For one that HA has moved in vain, it is not the failed node. */
  readonly owners: ReadonlyMap<string, string>;
  /** The unfinished records of earlier runs. */
  readonly earlier: readonly OutageRecord[];
}

/** Returns a node's guests, except its templates, which never run, and the clones of test failovers. */
export async function guestsOn(config: ClusterConfig, node: string): Promise<GuestSetup[]> {
  const ids = [...config.homes].filter(([, home]) => home === node).map(([id]) => id);
  const guests = await readSetups(config, ids);
  return guests.filter((guest) => !isSet(guest, "template") && !isClone(guest));
}

export function isChosen({ guests, all }: Selection, facts: ClusterFacts, guest: GuestSetup): boolean {
  if (guests.length > 0) return guests.includes(guest.id);
  return all || failsOverUnasked(facts, guest);
}

/** Returns the guests to mention as skipped. A user who names guests knows that the others stay. */
export function skippedGuests(
  selection: Selection,
  facts: ClusterFacts,
  guests: readonly GuestSetup[],
): Skipped[] {
  return guests
    .filter((guest) => selection.guests.length === 0 && !isChosen(selection, facts, guest))
    .map((guest) => ({ ...guest, mayHaveRun: mayHaveRun(facts, guest) }));
}

export function skippedRouters(
  selection: Selection,
  facts: ClusterFacts,
  guests: readonly GuestSetup[],
): GuestSetup[] {
  return selection.guests.length > 0 ? [] : guests.filter((guest) => failsOverOnlyByName(facts, guest));
}

/** Throws E_COPY_GUEST if the user has named a guest that is not in `known`. */
export function assertSelectable(
  config: ClusterConfig,
  { node, guests }: Selection,
  known: readonly string[],
  nodes: readonly string[] = [node],
): void {
  const unknown = guests.find((id) => !known.includes(id));
  if (unknown === undefined) return;
  const home = ownerOf(config, unknown);
  throw new UserError(
    "E_COPY_GUEST",
    `guest ${unknown} is ${nodes.includes(home) ? "a template" : `on ${home}, not on ${nodes.join(" or ")}`}`,
    {
      likely: "a typo",
      fix: "tailmox replicate lists all guests",
    },
  );
}

/**
 * Decides what happens to each guest of the failed nodes. One that is back keeps the guests that it still has.
 */
export async function findGuests(
  cluster: Cluster,
  remaining: readonly Reader[],
  selection: Selection,
  { nodes, down, diskless = [] }: Outage,
): Promise<Candidates> {
  const config = await cluster.config();
  const [own, moved, failovers, ha, pauses] = await Promise.all([
    Promise.all(nodes.map((node) => guestsOn(config, node))).then((found) => found.flat()),
    Promise.all(remaining.map((host) => findMovedGuests(config, host, nodes))).then((found) => found.flat()),
    readFailovers(cluster.here),
    cluster.ha.memory(),
    readPauses(config),
  ]);
  const earlier = unfinishedOf(failovers, nodes);
  const known = {
    moved: moved.filter(({ from }) => down.includes(from)),
    earlier: unfinishedOf(failovers, down),
    ha,
  };
  const stuck = (
    down.length === 0 ? [] : await findStuckGuests(config, remaining, selection.guests, known)
  ).map((one) => ({ ...one, origins: possibleOrigins(config, down, one.guest.id, known) }));
  const selectable = [
    ...own.map(({ id }) => id),
    ...[...moved, ...stuck].map(({ guest }) => guest.id),
    ...earlier.map(({ guest }) => guest),
  ];
  assertSelectable(config, selection, selectable, nodes);
  // An interrupted failover, restore or migration may have left a guest in HA's state "ignored".
  const taken = [...earlier, ...pauses.all];
  const stranded = [
    ...own.filter(({ id, home }) => down.includes(home) || diskless.includes(id)),
    ...stuck.flatMap(({ guest, origins: [home, other] }) => (home && !other ? { ...guest, home } : [])),
  ].map((guest) => ({ ...guest, ha: wantedHaState(guest, taken) }));
  const survey = await readSurvey(cluster, remaining, [...stranded, ...moved.map(({ guest }) => guest)]);
  const fixed = new Map(stuck.flatMap(({ guest, hasDisks }) => (hasDisks ? [[guest.id, guest.home]] : [])));
  for (const [id, target] of selection.targets ?? []) if (!fixed.has(id)) fixed.set(id, target);
  const ofHa = stranded.filter(
    (guest) =>
      guest.ha !== undefined &&
      // HA recovers guests only from a node that it has fenced.
      !diskless.includes(guest.id) &&
      !isGivenUp(guest, ha) &&
      haObstacle(guest, ha) === undefined &&
      !taken.some((one) => one.guest === guest.id && one.haState),
  );
  // HA would start the guest from its last sync.
  const isLeftToHa = (guest: GuestSetup) =>
    selection.from === undefined &&
    ofHa.includes(guest) &&
    !stuck.some((one) => one.guest.id === guest.id && !one.hasDisks) &&
    startsAsItIs(survey, guest, fixed.get(guest.id));
  const routers = skippedRouters(selection, survey.facts, stranded);
  const wanted = stranded.filter(
    (guest) => isChosen(selection, survey.facts, guest) && !isLeftToHa(guest) && !routers.includes(guest),
  );
  const avoided = nodes.filter((name) => !down.includes(name));
  const planned = await planStarts(cluster, remaining, survey, wanted, { ...selection, avoided }, fixed);
  const needingOff = planned.placed.flatMap((one) =>
    diskless.includes(one.guest.id) ? (whyNodeMustBeOff(survey, one) ?? []) : [],
  );
  const placed = planned.placed.filter(({ guest }) => !needingOff.some((one) => one.guest === guest));
  const online = own.filter(
    ({ id, home }) =>
      down.length + diskless.length > 0 &&
      avoided.includes(home) &&
      selection.guests.includes(id) &&
      !diskless.includes(id),
  );
  const isPlaced = ({ id }: GuestSetup) => placed.some(({ guest }) => guest.id === id);
  const movedByHa = moved.map((one) => {
    const replicas = survey.replicas.get(one.guest.home);
    return { ...one, ...(replicas && { corrections: findCorrections(one.guest, replicas) }) };
  });
  // HA moves its guests even if they cannot start, so their unreplicated data needs protection in any case.
  const recoveredByHa = ofHa
    .filter(({ id, home }) => config.homes.get(id) === home)
    .map((guest) => ({ guest, from: guest.home, copiedMs: newestReplicaMs(survey, guest) }));
  return {
    placed: placed.map((one) => ({
      ...one,
      changes: [...one.changes, ...startAtBoot(survey.facts, one.guest)],
      remarks: [...formatTakeover(one.guest, ha), ...one.remarks],
    })),
    left: [
      ...planned.left,
      ...needingOff,
      ...online.map((guest) => ({ guest, why: `its node ${guest.home} is online, and keeps it` })),
      ...stuck
        .filter(({ guest, origins }) => origins.length > 1 && isChosen(selection, survey.facts, guest))
        .map(withoutOrigin),
    ],
    unchosen: skippedGuests(
      selection,
      survey.facts,
      stranded.filter((guest) => !ofHa.includes(guest)),
    ),
    routers,
    byHa: [...movedByHa, ...recoveredByHa].filter(({ guest }) => !isPlaced(guest)),
    owners: config.homes,
    earlier,
  };
}

/** Nobody may be there to start a guest again after a reboot of its new node. The failback restores the setting. */
function startAtBoot(facts: ClusterFacts, guest: GuestSetup): Planned["changes"] {
  return failsOverUnasked(facts, guest) && !isMeantToRun(guest)
    ? [{ key: "onboot", value: "1", why: "it has to outlast a reboot of the node that has taken it over" }]
    : [];
}

/** A node would be cut off without its router, and a restore ends as soon as it sees the guest's node online. */
function whyNodeMustBeOff({ facts }: Survey, { guest, restore }: Planned): Left | undefined {
  const reason = restore ? "it has only a backup" : isRouter(facts, guest) && "it is that node's router";
  if (!reason) return undefined;
  return {
    guest,
    why: `${guest.home} is online, and ${reason} (power ${guest.home} off, then run: tailmox failover ${guest.home} ${guest.id})`,
  };
}

export function unfinishedOf(records: readonly FailoverRecord[], nodes: readonly string[]): OutageRecord[] {
  return records
    .filter(isOfOutage)
    .filter((one) => nodes.includes(one.fromNode) && (isOpen(one) || dueStart(one)));
}

/** After a guess, tailmox would look for the guest's disks on the wrong node, and fail it back there. */
function withoutOrigin({ guest, origins }: { guest: GuestSetup; origins: readonly string[] }): Left {
  const commands = origins.map((name) => `tailmox failover ${name} ${guest.id}`).join(", or ");
  return {
    guest,
    why: `HA has moved it to ${guest.home} without recording from where (name the node on which it ran: ${commands})`,
  };
}

/** Whether HA can start the guest without delay, and with a configuration that matches its data. */
function startsAsItIs(survey: Survey, guest: GuestSetup, owner: string | undefined): boolean {
  const nodes = survey.nodes.filter(({ name }) => name === (owner ?? name));
  // HA does not look at free memory.
  const [placed] = placeGuests(survey.facts, [guest], nodes, { overcommit: true }).placed;
  const replicas = placed && survey.replicas.get(placed.node);
  // Proxmox does not see a replica on LVM-thin.
  if (!replicas || guest.pools.some(isThin)) return false;
  // HA changes no bridge, and may choose any of the nodes.
  const choices = assessOnNodes(survey.facts, guest, nodes, { overcommit: true });
  if (
    choices.some(({ obstacles, cards }) => obstacles.length === 0 && cards.some(({ isRewired }) => isRewired))
  )
    return false;
  const { changes, corrections } = complete(survey, placed);
  return changes.length + absentCloudInitDrives(guest, replicas).length === 0 && !hasCorrections(corrections);
}

function newestReplicaMs({ facts, nodes }: Survey, guest: GuestSetup): number | undefined {
  const times = assessOnNodes(facts, guest, nodes).flatMap(({ source }) =>
    source.kind === "replica" ? source.syncedMs : [],
  );
  return times.length > 0 ? Math.max(...times) : undefined;
}

export function formatCandidates({
  placed,
  left,
  unchosen,
  routers = [],
  byHa,
  isTest = false,
}: Omit<Candidates, "earlier" | "owners"> & { readonly isTest?: boolean }): string[] {
  const atBoot = placed.flatMap(({ guest, changes }) =>
    changes.some(({ key }) => key === "onboot") ? guest.id : [],
  );
  const ofHa = byHa
    .filter(({ guest }) => !left.some((one) => one.guest.id === guest.id))
    .flatMap(({ guest, from: node, copiedMs: ms, corrections }) => [
      about(guest, (who) =>
        guest.home === node
          ? `${who}: HA recovers it automatically within 4 min${ms === undefined ? "" : `; there is ${formatReplica(ms)}`}`
          : `${who}: already moved to ${guest.home}${guest.ha ? " by HA" : ""}`,
      ),
      ...warnings(guest, corrections ? formatCorrections(corrections) : []),
    ]);
  const all = [...placed, ...byHa, ...left].map(({ guest }) => guest);
  return [
    ...formatStarts(placed),
    ...sayOnce([...placed.flatMap((one) => remarksOn(one, isTest)), ...ofHa], all),
    ...[...Map.groupBy(left, ({ why }) => why)].map(
      ([why, own]) => `!! ${formatTitles(own)} cannot start: ${why}`,
    ),
    ...routers.map(formatSkippedRouter),
    ...(atBoot.length > 0
      ? [`Until the failback, "Start at boot" is on for ${formatGuests(atBoot)}, to outlast a reboot.`]
      : []),
    ...[...Map.groupBy(unchosen, (guest) => guest.mayHaveRun)].map(([isUnknown, guests]) => {
      const named = formatGuests(guests.map(({ id }) => id));
      const skipped = isUnknown
        ? `!! Skipped because "Start at boot" is off, and it is not known what was running: ${named}`
        : `Skipped, since not running and not set to start at boot: ${named}`;
      return `${skipped}. Add --all, or name the guests that you need.`;
    }),
  ];
}

/** An older replica is not summed up with the others, so that the reader sees which guest loses more. */
const USUAL_AGE_MS = 20 * 60_000;

/** One line for all the guests that start alike. */
function formatStarts(placed: readonly Planned[]): string[] {
  const isUsual = ({ restore, point, copiedMs }: Planned) =>
    !restore && !point && copiedMs !== undefined && isRecent(copiedMs, clock.now(), USUAL_AGE_MS);
  const without = (one: Planned) => (toName(one).length > 0 ? `, ${formatAdjustments(toName(one))}` : "");
  const groups = Map.groupBy(
    placed,
    (one) => `${one.node} ${isUsual(one) || formatSource(one)}${without(one)}`,
  );
  return [...groups.values()].flatMap(([first, ...more]) => {
    if (!first) return [];
    if (more.length === 0)
      return `${first.guest.title}: starts on ${first.node} ${formatSource(first)}${without(first)}`;
    const own = [first, ...more];
    const oldestMs = Math.min(...own.flatMap(({ copiedMs }) => copiedMs ?? []));
    const source = isUsual(first)
      ? `from a replica that is at most ${formatOld(oldestMs, clock.now())}`
      : formatSource(first);
    return `${formatTitles(own)}: each starts on ${first.node} ${source}${without(first)}`;
  });
}

/** Such as "guests 100 (web), 101". */
function formatTitles(all: readonly { readonly guest: GuestSetup }[]): string {
  return formatGuests(all.map(({ guest: { id, name } }) => (name === undefined ? id : `${id} (${name})`)));
}

function formatSource({ restore, point, copiedMs }: Planned): string {
  if (restore) return formatBackup(restore);
  if (point) return `from ${describePoint(point)}`;
  return copiedMs === undefined ? "and needs no replica" : `from ${formatReplica(copiedMs)}`;
}

function formatReplica(timeMs: number): string {
  return `a replica that is ${formatOld(timeMs, clock.now())}`;
}

/** Each mirror has a line of its own. */
function toName({ adjustments }: Planned): Planned["adjustments"] {
  return adjustments.filter(({ kind }) => kind !== "directory");
}

function remarksOn(planned: Planned, isTest: boolean): Remark[] {
  const { guest, node, changes, cards, remarks, unknowns } = planned;
  const leftOut = toName(planned)
    // Setup tests the failover while the first mirrors are still on their way.
    .filter(({ awaitsMirror }) => !(isTest && awaitsMirror))
    .map((one) => `${formatAdjustments([one])}, because ${one.why}`);
  return [
    ...warnings(guest, leftOut),
    ...placeholdersIn(changedSettings(new Map(), isTest ? [] : changes.filter(isCurrent))).map((path) =>
      about(guest, (who) => `${who}: ${path} is empty and read-only until the failback`),
    ),
    ...mirrorsOf(planned).map(({ source, timeMs }) =>
      about(
        guest,
        (who) => `${who}: gets ${source.path} from a mirror that is ${formatOld(timeMs, clock.now())}`,
      ),
    ),
    ...formatCards(guest, node, cards),
    ...warnings(guest, [...remarks, ...unknowns]),
  ];
}

function warnings(guest: GuestSetup, lines: readonly string[]): Remark[] {
  return lines.map((line) => about(guest, (who) => `!! ${who}: ${line}`));
}
