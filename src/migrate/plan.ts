import { type Activity, activitiesOf } from "../activity/activity.ts";
import { findHindrance, readActivityFacts } from "../activity/read.ts";
import { hindranceTo, refuseFor } from "../activity/rules.ts";
import { type Cluster, withSharedAnswers } from "../cluster/cluster.ts";
import { readClusterFacts } from "../cluster/guests/cluster-facts.ts";
import type { Places } from "../cluster/guests/former-storages.ts";
import { leftOutOn } from "../cluster/guests/left-out.ts";
import type { CardReach } from "../cluster/guests/reach.ts";
import { about, type Remark } from "../cluster/guests/remarks.ts";
import { findMove } from "../cluster/sites/moved.ts";
import { obstacleOf, summaryOf, throwAll, UserError } from "../errors.ts";
import { longTime, size } from "../format.ts";
import type { Host } from "../host/host.ts";
import { mapPerNode } from "../host/limit.ts";
import { concurrently } from "../host/run.ts";
import type { Step, StepResult } from "../host/step.ts";
import type { Left } from "../placement/assess.ts";
import { isSet } from "../pve/guests/config.ts";
import { byBootOrder, type GuestSetup, readSetups } from "../pve/guests/guest.ts";
import { readGuestProcesses } from "../pve/guests/processes.ts";
import { isAvailableOn } from "../pve/guests/storage.ts";
import { addressOf, type ClusterConfig, type PveNode } from "../pve/nodes.ts";
import { readAdjustments } from "../state/records/adjustments.ts";
import { readUplinks } from "../state/records/bandwidth.ts";
import { sendingMs } from "../state/records/initial-syncs.ts";
import { type MigrationRecord, readMigrationRecords } from "../state/records/migration.ts";
import { expectedRate } from "../state/uplinks.ts";
import { bytesOf } from "../storage/replicas.ts";
import { type Choices, type Destination, readDestination } from "./assess.ts";
import { type DirectoryReturn, directoryFinder, findSplitGroups, withGroupsTogether } from "./directories.ts";
import { type Failback, formatFailback, needsRestart, withMoves } from "./failback.ts";
import { formatFullCopy, fullCopyNotes, type Route } from "./full-copy.ts";
import { readMachine, whyNotLive } from "./live.ts";
import { findWiring, hasPendingLan, needsRepair, type Wiring } from "./plan-cards.ts";
import {
  assertHasOrigins,
  assertMayMigrate,
  assertNotAwaitingStart,
  disabledJob,
  refuseAll,
} from "./refusals.ts";
import { assertKeepsRouting } from "./router.ts";
import type { SpaceClaim } from "./space.ts";
import { findTransport, handoverNotes, onTargetStorages, type Transport } from "./transport.ts";
import { wayHomeNotes } from "./way-home.ts";

export interface MigrationRequest extends Choices {
  readonly guests: readonly string[] | "all";
  /** With "all", only the guests of this node are migrated. */
  readonly from: string | undefined;
  readonly target: string;
  readonly limitMbit: number | undefined;
  readonly restart: boolean;
  readonly overcommit: boolean;
  /** Restore what failovers have changed, if the target is a node from which the guest failed over. */
  readonly restore?: boolean;
  /** `tailmox failback` is asking. A guest that cannot migrate is then returned as `left`, and does not stop the others. */
  readonly isFailback?: boolean;
}

export interface Migration extends Transport {
  readonly guest: GuestSetup;
  /** If the guest is on the target already, this is the node to which it may return, or else the target itself. */
  readonly source: PveNode;
  readonly target: PveNode;
  /** "off" is for a guest that is stopped and stays so. `tailmox migrate --json` prints this value. */
  readonly way: "off" | "live" | "restart";
  /** The description in the plan, with the expected downtime. */
  readonly summary: string;
  /** `summary` in two parts, for a plan of several guests, which states their reason and downtime only once. */
  readonly brief?: { readonly summary: string; readonly downtime: Remark };
  /** The record of an earlier run that did not see the guest running again. It must run in the end, even if it is off now. */
  readonly unfinished?: MigrationRecord | undefined;
  readonly failback?: Failback | undefined;
  /** The clones of mirrors whose files return with it. Guests that share one have the same object. */
  readonly directories?: readonly DirectoryReturn[];
  /** What else the plan has to say about the guest. */
  readonly remarks?: readonly Remark[];
  /** What becomes of its network cards. It is undefined if the guest is on the target already. */
  readonly cards?: readonly CardReach[];
  readonly wiring?: Wiring | undefined;
  /** It is undefined if the guest is on the target already. */
  readonly space?: SpaceClaim;
  /** The command that tries again, unless that is `tailmox migrate`. */
  readonly retry?: string;
}

/** It ends when the guest may be shut down, and throws if the guest has to stay as it is. */
export type Turn = () => Promise<void>;

export interface MigrationStep extends Step {
  /** A step that runs beside others gets a `turn`, and only sends changes until then (overlap.ts). */
  do(host: Host, onProgress: (message: string) => void, turn?: Turn): Promise<StepResult>;
}

type Refused = Left & { readonly error: UserError };

/**
 * Decides how each guest migrates, and changes nothing. A guest that is on the target already is included if its
 * migration is unfinished, or if it has settings to restore there. Throws E_MOVE or one of the E_COPY_ errors; with "all", such guests are returned as `left`.
 */
export async function findMigrations(
  given: Cluster,
  request: MigrationRequest,
): Promise<{ migrations: Migration[]; left: Refused[] }> {
  // Most questions to the two nodes are the same for each guest.
  using cluster = withSharedAnswers(given);
  const { guests, from } = request;
  const config = await cluster.config();
  for (const name of [request.target, from ?? request.target]) addressOf(config, name);
  const named = await readSetups(config, new Set(guests === "all" ? config.homes.keys() : guests));
  const records = await readMigrationRecords(
    cluster.here,
    named.map(({ id }) => id),
  );
  const adjustments = request.restore ? await readAdjustments(cluster.here) : [];
  const { network, needed } = await readClusterFacts(cluster.here);
  const isUnfinished = (guest: GuestSetup) =>
    request.switchData?.get(guest.id) ||
    leftOutOn(adjustments, guest, guest.home) ||
    (request.restore && needsRepair(network, guest));
  const wanted = named
    .filter((guest) => {
      const origin = guest.home === request.target ? records.get(guest.id)?.from : guest.home;
      return origin === undefined ? isUnfinished(guest) : origin === (from ?? origin);
    })
    .filter((guest) => guests !== "all" || !isSet(guest, "template"))
    .sort(byBootOrder);
  const target = await cluster.node(request.target);
  const destination = await readDestination(cluster, config, target, wanted, adjustments, request);
  const facts = await readActivityFacts(
    config,
    "migrate",
    wanted.map(({ id }) => id),
  );
  const findDirectories = directoryFinder(cluster, target, adjustments);
  const running = await readRunning(
    cluster,
    wanted.filter(({ home }) => home !== target.name),
  );
  const migrations: Migration[] = [];
  const left: Refused[] = [];
  for (const guest of wanted) {
    const record = records.get(guest.id);
    const unfinished = record?.way === "off" ? undefined : record;
    try {
      const activities = activitiesOf(facts, guest).filter((one) =>
        concerns(one, guest, request, unfinished),
      );
      refuseFor(
        hindranceTo("migrate", guest, activities, target.name),
        "E_MOVE",
        `${guest.title} cannot be migrated`,
      );
      // An undo leaves the directories at home as they are, and their clones become saved data.
      const directories = request.switchData?.has(guest.id) ? [] : await findDirectories(guest);
      const migration =
        guest.home !== target.name
          ? await findMigration(
              cluster,
              config,
              guest,
              destination,
              request,
              unfinished,
              running.get(guest.id),
            )
          : unfinished
            ? await findRestart(cluster, config, guest, destination, unfinished)
            : await findRestoration(cluster, guest, destination, guests === "all", record !== undefined);
      if (!migration) continue;
      assertKeepsRouting(needed, config, migration);
      if (migration.way !== "off" && (unfinished || guest.home !== target.name)) destination.reserve(guest);
      migrations.push({ ...migration, directories });
    } catch (cause) {
      const error =
        unfinished && guest.home !== target.name && cause instanceof UserError
          ? mayBeOff(guest, cause)
          : cause;
      if (!(error instanceof UserError) || error.code === "E_INTERRUPTED") throw error;
      if (!request.isFailback && guests === "all" && error.code === "E_BANDWIDTH_UNKNOWN") throw error;
      left.push({ guest, error, why: error.code === "E_MOVE" ? error.likely : summaryOf(error).message });
    }
  }
  const split = await findSplitGroups(cluster, migrations);
  for (const [{ guest }, error] of split) left.push({ guest, error, why: error.likely });
  if (!request.isFailback && guests !== "all") throwAll(left.map(({ error }) => error));
  return { migrations: withGroupsTogether(migrations.filter((one) => !split.has(one))), left };
}

/**
 * Proxmox is asked only about the guests without a process, and about several at once, because each of its answers takes a
 * start of Perl. `findMigration` reports what fails here.
 */
async function readRunning(cluster: Cluster, guests: readonly GuestSetup[]): Promise<Map<string, boolean>> {
  const running = new Map<string, boolean>();
  const readOn = async (home: string, own: readonly GuestSetup[]) => {
    if (!(await cluster.isOnline(home))) return;
    const node = await cluster.node(home);
    const started = (await readGuestProcesses(node)).flatMap(({ id, owner }) => (owner === home ? id : []));
    await mapPerNode(own, async (guest) => {
      running.set(guest.id, started.includes(guest.id) || (await cluster.guests.isRunning(node, guest)));
    });
  };
  await concurrently([...Map.groupBy(guests, ({ home }) => home)], ([home, own]) =>
    obstacleOf(() => readOn(home, own)),
  );
  return running;
}

/** A guest that is on the target already sends nothing there, and is only started if its migration is unfinished. */
function concerns(
  activity: Activity,
  guest: GuestSetup,
  request: MigrationRequest,
  unfinished?: MigrationRecord,
) {
  const isMoving = guest.home !== request.target;
  // The assessment reports the lock of a guest that moves, together with all other obstacles.
  if ("lock" in activity) return !isMoving && !unfinished;
  // --undo has checked the switches, and the one that is left is its own.
  return "change" in activity ? !request.switchData : isMoving || !("failover" in activity);
}

function mayBeOff({ id, home }: GuestSetup, { code, message, likely, fix, others }: UserError): UserError {
  const off = `An unfinished migration may have left the guest stopped. To start it where it is: tailmox migrate ${id} ${home}`;
  return new UserError(code, message, { likely: `${likely}. ${off}`, fix, others });
}

/** For a guest that is back on its node without its original settings. Only a guest that was named is restarted for this. */
async function findRestoration(
  cluster: Cluster,
  guest: GuestSetup,
  destination: Destination,
  isUnnamed: boolean,
  hasRecord: boolean,
): Promise<Migration | undefined> {
  const { node } = destination;
  const [failback, runs] = await Promise.all([
    destination.failbackOf(guest),
    cluster.guests.isRunning(node, guest),
  ]);
  const mustRestart = runs && needsRestart(failback);
  const repair = needsRepair(destination.network, guest)
    ? "plug its cards into the right bridges"
    : hasRecord
      ? "clean up after its interrupted migration"
      : undefined;
  if (isUnnamed && (mustRestart || !(formatFailback(failback) ?? repair))) return undefined;
  const restore =
    [formatFailback(failback) ?? [], repair ?? []].flat().join(" and ") ||
    "end its failover; there is no setting to restore";
  const summary = mustRestart
    ? `shut it down, ${restore}, and start it again. Downtime: its shutdown and boot`
    : restore;
  const way = mustRestart ? "restart" : runs ? "live" : "off";
  const wiring = findWiring(destination.network, guest, node.name, []);
  return { guest, source: node, target: node, way, summary, initialSyncs: undefined, failback, wiring };
}

/** Time has passed since the guest left its old node, so the way back must pass the same checks as any migration. */
async function findRestart(
  cluster: Cluster,
  config: ClusterConfig,
  guest: GuestSetup,
  destination: Destination,
  unfinished: MigrationRecord,
): Promise<Migration> {
  const target = destination.node;
  const findWayBack = async () => {
    if (await findHindrance(config, "migrate", guest, { target: unfinished.from })) return undefined;
    const old = await cluster.node(unfinished.from);
    const options = { limitMbit: undefined, restart: true, overcommit: true };
    const there = await readDestination(cluster, config, old, [guest], []);
    const back = await findMigration(cluster, config, guest, there, options, unfinished);
    return back.initialSyncs?.length || back.fullCopy ? undefined : back;
  };
  const failback = await destination.failbackOf(guest);
  const wayBack =
    unfinished.from === target.name || failback?.switchData
      ? undefined
      : await findWayBack().catch(() => undefined);
  const source = wayBack?.target ?? target;
  const back = source === target ? "" : `; if it does not start, migrate it back to ${source.name}`;
  const restore = formatFailback(failback);
  const first =
    restore === undefined
      ? ""
      : `${needsRestart(failback) ? "shut it down if it runs, " : ""}${restore}, then `;
  const summary = `${first}start it if it is stopped, because it was running before an unfinished migration${back}`;
  // The way back concerns the table even if the cards are right where the guest is now.
  const wiring =
    findWiring(destination.network, guest, target.name, []) ??
    findWiring(destination.network, guest, source.name, []);
  const migration = { guest, source, target, summary, initialSyncs: undefined, unfinished, failback, wiring };
  return { ...migration, way: "restart", isHandover: wayBack?.isHandover };
}

async function findMigration(
  cluster: Cluster,
  config: ClusterConfig,
  guest: GuestSetup,
  destination: Destination,
  { limitMbit, restart, overcommit }: Pick<MigrationRequest, "limitMbit" | "restart" | "overcommit">,
  unfinished: MigrationRecord | undefined,
  isRunning?: boolean,
): Promise<Migration> {
  const target = destination.node;
  assertMayMigrate(config, guest, target.name);
  const source = await cluster.node(guest.home);
  const move = await findMove(source, target);
  if (move) throw move;
  await destination.assertHasDisks(guest);
  const [runs, uplinks, from, to] = await Promise.all([
    isRunning ?? cluster.guests.isRunning(source, guest),
    readUplinks(source),
    readMachine(source),
    readMachine(target),
  ]);
  const staysOff = !runs && !unfinished;
  if (staysOff) await assertNotAwaitingStart(guest, source);
  const found = await destination.failbackOf(guest);
  const pending = unfinished?.way === "restart" ? "it may still be shutting down" : undefined;
  // Which of its disks have to be moved after the migration is known only with the transport.
  const restoring = needsRestart(found && withMoves(found, guest, []))
    ? "that cannot be done while it runs"
    : undefined;
  const route: Route = {
    ...{ config, guest, source, target, limitMbit },
    whyNotLive: (rate) =>
      runs
        ? (restoring ?? (restart ? "you gave --restart" : (pending ?? whyNotLive(guest, rate, from, to))))
        : "it is stopped",
  };
  const check = (arriving: GuestSetup, copied?: Places) =>
    // The error state in which an unfinished migration may have left the guest is cleared by through-ha.ts.
    destination.check(unfinished ? { ...arriving, ha: undefined } : arriving, found, {
      copiedKeys: [...(copied?.keys() ?? [])],
      staysOff,
      overcommit,
    });
  const { replica: facts, ...transport } = await findTransport(cluster, route, found?.places).catch(
    async (error: unknown) => {
      // The assessment's obstacles come first, except that it knows nothing of a move to another storage.
      if (guest.disks.every(({ storage }) => !storage || isAvailableOn(storage, target.name)))
        await check(guest);
      throw error;
    },
  );
  const { initialSyncs, isHandover, fullCopy } = transport;
  const { wayHome } = fullCopy ?? {};
  const failback = found && wayHome ? withMoves(found, guest, wayHome.moves) : found;
  const checked = await check(onTargetStorages(route, transport), wayHome?.landings);
  checked.remarks.push(
    ...(await destination.checkVersions(guest, transport)),
    ...(fullCopy ? fullCopyNotes(route, fullCopy) : isHandover ? handoverNotes(route) : []),
    ...(wayHome ? wayHomeNotes(route, wayHome) : []),
  );
  const disabled = initialSyncs?.length === 0 ? disabledJob(guest, facts?.job) : undefined;
  refuseAll(guest, [disabled, await obstacleOf(() => assertHasOrigins(cluster, guest, target))]);
  const space = await destination.claimSpace(guest, facts, fullCopy);

  const rates = [limitMbit ?? [], expectedRate(source.name, target.name, uplinks) ?? []].flat();
  const mbit = rates.length > 0 ? Math.min(...rates) : undefined;
  const bytes = bytesOf(space.unsent);
  const first =
    bytes > 0 ? `send ${size(bytes)}${mbit ? ` (${longTime(sendingMs(bytes, mbit))})` : ""}, then ` : "";
  const migration = { guest, source, target, unfinished, failback, space, ...transport, ...checked };
  const restore = formatFailback(failback);
  const also = restore === undefined ? "" : ` and ${restore}`;
  const copying = fullCopy ? `. ${formatFullCopy(fullCopy)}` : "";
  if (staysOff)
    return { ...migration, way: "off", summary: `${first}migrate it${also}; it stays stopped${copying}` };
  if (!runs)
    return {
      ...migration,
      way: "restart",
      summary: `${first}${also ? `migrate it${also}, and` : "migrate and"} start it, because it was running before an unfinished migration${copying}`,
    };
  const recabling =
    checked.wiring && hasPendingLan(destination.network, guest)
      ? "a network card has a pending change"
      : undefined;
  const handing =
    isHandover && guest.tool === "qm" && !restart ? "a live migration cannot use its replica" : undefined;
  const notLive =
    restoring ?? recabling ?? handing ?? (fullCopy ? fullCopy.whyNotLive : route.whyNotLive(mbit));
  // The downtime of a full copy is the guest's own, and may be hours.
  const brief = (action: string, say: (subject: string) => string) =>
    !fullCopy && { brief: { summary: first + action, downtime: about(guest, say) } };
  if (notLive === undefined)
    return {
      ...migration,
      way: "live",
      summary: `${first}migrate it live${also}, with a few seconds of downtime${copying}`,
      ...brief(`migrate it live${also}`, (who) => `A live migration pauses ${who} for a few seconds.`),
    };
  return {
    ...migration,
    way: "restart",
    summary: `${first}migrate it${also}${also && ","} with a restart, because ${notLive}${copying}. Downtime: ${fullCopy ? "all of that time" : "about 1 min"}, plus its shutdown and boot`,
    ...brief(
      `migrate it${also}`,
      (who) =>
        `This restarts ${who}, because ${restoring ? "its original settings or data cannot be restored while it runs" : notLive}. Downtime: about 1 min, plus its shutdown and boot.`,
    ),
  };
}
