/**
 * `qm destroy --purge` leaves a guest's replicas behind, and the first run of a new job with that VMID destroys them
 * (docs/dev/facts/zfs.md#deleting-a-guest). src/holds/protect.sh therefore protects the replica of any guest that may have been
 * deleted or replaced, and keeps its last configuration as a "former" file. This waits for Proxmox's tasks to end, decides
 * whether the guest's disks are really gone, and then puts the replica out of reach. The file is removed last, so the work
 * can be interrupted anywhere. The node that had the guest keeps no former file, so its volumes are left alone.
 */

import type { Cluster } from "../../../cluster/cluster.ts";
import { hasConflict } from "../../../config-merge/conflicts.ts";
import { clock } from "../../../host/clock.ts";
import { because } from "../../../host/unattended.ts";
import { readOwner } from "../../../pve/files/pve-files.ts";
import { readAttachedDatasets } from "../../../pve/guests/attached.ts";
import {
  allVolumesOf,
  type GuestConfig,
  isReplicated,
  parseGuestConfig,
} from "../../../pve/guests/config.ts";
import { findSetup, type GuestSetup } from "../../../pve/guests/guest.ts";
import { isSameGuest } from "../../../pve/guests/identity.ts";
import { readInstance } from "../../../pve/guests/instance.ts";
import {
  datasetsIn,
  isAvailableOn,
  isThinGuest,
  storageOf,
  thinPoolsOf,
  zfsPoolOf,
} from "../../../pve/guests/storage.ts";
import { isUnderWay, type ListedTask, REPLACING, readListedTasks } from "../../../pve/guests/task-lists.ts";
import type { ClusterConfig, PveNode } from "../../../pve/nodes.ts";
import { findJob } from "../../../pve/replication/jobs.ts";
import { isSetAside } from "../../../quorum/splits/set-aside.ts";
import { readFailovers } from "../../../state/records/failover-file.ts";
import { type FailoverRecord, isOfOutage, isOpen, isWholeDisk } from "../../../state/records/failovers.ts";
import { saveConfig } from "../../../state/records/saved-configs.ts";
import { driver } from "../../../storage/disks.ts";
import { savedName } from "../../../storage/names.ts";
import { syncSoon } from "../../../storage/replicas.ts";
import { moveAdvice, stuckReplicas, whyStranded, withoutLeftDisks } from "../../../storage/unreplicated.ts";
import type { ComparableVolume, Volume } from "../../../storage/volume.ts";
import { isCloudInitName, isThin, withoutThin } from "../../../storage-tools/volume-names.ts";
import { AWAITS_OWNER, type Pending, waiting } from "../reconcile.ts";
import { dropCopy, listCopies } from "./copies.ts";
import { hasOwnChanges, wasRestored } from "./restored.ts";
import { findBegun, type Obsolete, setAside } from "./set-aside.ts";

/**
 * After "done", `reconcile` may release the VMID's remaining holds. "compare" means that saving these volumes is its task,
 * and that another pass has to follow. Otherwise the holds must stay.
 */
type Outcome = "done" | "compare" | Pending;

/** Deals with the former guests of one VMID on this node. /etc/pve must be current: see `hasCurrentFiles`. */
export async function handleDeleted(
  cluster: Cluster,
  node: PveNode,
  guest: string,
  pools: readonly string[],
): Promise<Outcome> {
  const { latest, former = [] } = (await listCopies(node)).get(guest) ?? {};
  // The oldest former guest comes first, because the holds on its replica have blocked the replication of later guests.
  for (const path of former) {
    const text = await node.text(path);
    if (text === undefined) continue;
    const outcome = await handleFormer(cluster, node, { guest, text, old: parseGuestConfig(text) }, pools);
    // The import of the pool starts the comparison again, and a node that never has the pool must not wait for it.
    if (outcome === "no pool") return "done";
    if (outcome !== "done") return outcome;
    await dropCopy(node, path);
  }
  return latest === undefined ? "done" : checkLatest(await cluster.config(), node, guest, latest);
}

/** After a boot, this service may see a deletion in /etc/pve before protect.sh has made a former file for it. */
async function checkLatest(
  config: ClusterConfig,
  node: PveNode,
  guest: string,
  path: string,
): Promise<Outcome> {
  const [text, present] = await Promise.all([node.text(path), findSetup(config, guest)]);
  if (present?.settings.size === 0) return waiting(UNREADABLE);
  if (text !== undefined && present && isSameGuest(parseGuestConfig(text), present)) return "done";
  return waiting("the guest may have been deleted, and tailmox-protect.service has yet to notice that");
}

const UNREADABLE = "its configuration is empty or cannot be read";

interface Former {
  readonly guest: string;
  readonly text: string;
  readonly old: GuestConfig;
}

async function handleFormer(
  cluster: Cluster,
  node: PveNode,
  former: Former,
  pools: readonly string[],
): Promise<Outcome | "no pool"> {
  const { guest, old } = former;
  const before = await cluster.config();
  const named = datasetsIn(before, old);
  const all = await driver.volumesOf(node, {
    guest,
    otherPools: isThinGuest(old, before.storages) ? [...pools, ...thinPoolsOf(before)] : pools,
  });
  const found = [...all.values()].filter(
    ({ name, syncs }) =>
      !isCloudInitName(name) && ((named.includes(name) && !isThin(name)) || syncs.length > 0),
  );
  const listed = await driver.names(node, pools);
  const absent = replicaPools(before, old, node.name).find((pool) => !listed.includes(pool));
  if (absent !== undefined)
    return found.length === 0 ? "no pool" : waiting(`the pool of ${absent} is not imported`);
  // Such a volume may be the new disk of a guest that is being created here, which .vmlist shows up to a second later.
  if (found.some(({ snapshots }) => snapshots.length === 0)) await clock.sleep(1_500);

  const records = await readFailovers(cluster.here, guest);
  // A job may still bring the old disks here while a restore reads its archive.
  const mayHaveReplica = found.length > 0 || findJob(before, { guest, target: node.name }) !== undefined;
  const obsolete = mayHaveReplica ? await selectBetweenTasks(cluster, node, former, found, records) : NOTHING;
  if (typeof obsolete === "string" || "state" in obsolete) return obsolete;
  const begun = findBegun(records, guest, node.name);
  if (obsolete.volumes.length > 0 || begun) {
    const isRestored = (begun ?? obsolete).cause === "replaced";
    const why = `guest ${guest} was ${isRestored ? "restored from a backup" : "deleted"}, and replication would destroy its old replica`;
    await because(why, () => setAside(cluster, node, former, obsolete));
    // The guest has no replica on this node until its job runs, which may otherwise be a day later.
    const job = isRestored && findJob(await cluster.config(), { guest, target: node.name });
    if (job) await syncSoon(cluster, job);
  } else if (found.length === 0) {
    const pending = await addToFailover(cluster, node, former.text, named, records);
    if (pending) return pending;
  }
  return "done";
}

const NOTHING: Obsolete = { volumes: [], cause: "deleted" };

/** A configuration that is read during a task may be a stub, even without a lock (docs/dev/facts/proxmox.md#restoring-a-backup). */
async function selectBetweenTasks(
  cluster: Cluster,
  node: PveNode,
  former: Former,
  found: readonly ComparableVolume[],
  records: readonly FailoverRecord[],
): Promise<Obsolete | Outcome> {
  const config = await cluster.config();
  const home = config.homes.get(former.guest);
  if (home !== undefined && !(await cluster.isOnline(home))) return waiting(`its node ${home} is offline`);
  const readTasks = async () =>
    home === undefined ? [] : readListedTasks(await cluster.node(home), former.guest, REPLACING);
  const inTask = waiting(`Proxmox is restoring, creating or deleting the guest on ${home}`);
  const tasks = await readTasks();
  if (tasks.some(isUnderWay)) return inTask;
  const selected = await selectVolumes(cluster, node, former, { config, found, records, tasks });
  return Bun.deepEquals(await readTasks(), tasks) ? selected : inTask;
}

interface Facts {
  readonly config: ClusterConfig;
  /** The volumes on this node that may be of the former guest. */
  readonly found: readonly ComparableVolume[];
  readonly records: readonly FailoverRecord[];
  /** The tasks with this VMID on the node that has it now. */
  readonly tasks: readonly ListedTask[];
}

/** Returns those of the volumes whose originals are gone, or why that cannot be decided yet. */
async function selectVolumes(
  cluster: Cluster,
  node: PveNode,
  { guest, old }: Former,
  { config, found, records, tasks }: Facts,
): Promise<Obsolete | Outcome> {
  const present = await findSetup(config, guest);
  if (await hasConflict(cluster.here, guest)) return waiting("two guests have this VMID");
  if (await isSetAside(node, guest)) return AWAITS_OWNER;
  if (present?.settings.size === 0) return waiting(UNREADABLE);
  if (found.some(({ name }) => isThin(name)))
    return selectVersions(cluster, node, { guest, old }, { config, found, records, tasks }, present);
  const isHere = present?.home === node.name;
  const live = present && !isHere ? await readLive(cluster, config, present) : undefined;
  if (typeof live === "string") return waiting(live);

  const inUse = await readAttachedDatasets(config, guest, node.name);
  const own = await withoutLeftDisks(config, guest, node.name, new Map(found.map((one) => [one.name, one])));
  const named = datasetsIn(config, old);
  const volumes: ComparableVolume[] = [];
  const former = named.flatMap((name) => own.get(name) ?? []);
  let isSame = isHere && stillUses(former, inUse);
  for (const volume of own.values()) {
    const original = live?.volumes.get(volume.name);
    if (live && original && (await volume.isReplicaOf(original, live.home)))
      isSame ||= named.includes(volume.name);
    // On the node that has the VMID, anything but a replica may be a disk that the configuration does not name yet.
    else if (!inUse.has(volume.name) && (!isHere || volume.isReceived)) volumes.push(volume);
  }
  const lock = present?.settings.get("lock") ?? "";
  const isUnsettled = UNSETTLED.includes(lock);
  const replicas = volumes.filter(({ isReceived }) => isReceived);
  const hasJob = findJob(config, { guest, target: node.name }) !== undefined;
  const hasMarks = present !== undefined && isSameGuest(old, present);
  // A deletion takes the job along. The restore of a VM may replace only some disks, or change its UUID.
  const isRestored =
    !isHere &&
    (hasJob || hasMarks) &&
    (wasRestored(tasks, replicas) || (await driver.hasReplacedDisk(cluster, node, guest, found)));
  if ((isSame || volumes.length === 0) && !isUnsettled && !isRestored) return NOTHING;

  const saving = openOn(node, records);
  if (saving) return saving;
  // Only the failover service knows when an instance may be stopped, and it then sets the volumes aside itself.
  if (!isHere && (await readInstance(node, guest)) !== "off") return "compare";
  if (isUnsettled) return waiting(`the guest with this VMID is locked (${lock})`);
  const stranded = present && live && whyStranded(present, own, live.volumes);
  if (stranded) return { ...waiting(stranded), wayBack: moveAdvice(present, node.name) };
  if (isRestored) {
    // The guest still has the original of a disk that was only excluded from replication.
    const stuck = present ? stuckReplicas(config, present, [...own.values()]) : [];
    const obsolete = [...new Set([...replicas, ...stuck.filter(({ name }) => !inUse.has(name))])];
    return (await hasOwnChanges(obsolete)) ? "compare" : { volumes: obsolete, cause: "replaced" };
  }
  // Nothing explains why this guest has other disks, so the owner has to learn that the replica may be newer.
  const isUnexplained = hasMarks && hasJob && volumes.some(({ syncs }) => syncs.length > 0);
  return isUnexplained && !findBegun(records, guest, node.name) ? "compare" : { volumes, cause: "deleted" };
}

/** Proxmox sets these locks before it lists the task, and the task of a clone has the VMID of its source. */
const UNSETTLED = ["create", "destroyed", "clone", "migrate"];

/** The disks of a version on LVM-thin belong together, so all of them are obsolete or none. */
async function selectVersions(
  cluster: Cluster,
  node: PveNode,
  { guest, old }: Omit<Former, "text">,
  { config, found, records, tasks }: Facts,
  present: GuestSetup | undefined,
): Promise<Obsolete | Outcome> {
  const volumes = found.filter(({ name }) => isThin(name));
  const lock = present?.settings.get("lock") ?? "";
  if (UNSETTLED.includes(lock)) return waiting(`the guest with this VMID is locked (${lock})`);
  if (present && !(await driver.hasReplacedDisk(cluster, node, guest, volumes))) return NOTHING;
  const saving = openOn(node, records);
  if (saving) return saving;
  if ((await driver.findLeftOver(config, node)).has(guest)) return "compare";
  const isRestored = present && (isSameGuest(old, present) || wasRestored(tasks, volumes));
  return { volumes, cause: isRestored ? "replaced" : "deleted" };
}

/** Returns the reason if the guest's node cannot be asked. */
async function readLive(
  cluster: Cluster,
  config: ClusterConfig,
  present: GuestSetup,
): Promise<Live | string> {
  const { id, pools } = present;
  const home = await cluster.node(present.home);
  if ((await readOwner(home, id)) !== home.name) return "the guest is changing nodes";
  const all = await driver.volumesOf(home, { guest: id, pools: withoutThin(pools) });
  // `qm destroy` may have left disks of the old guest there, which share their snapshots with the replica.
  const named = datasetsIn(config, present);
  return { home, volumes: new Map([...all].filter(([name]) => named.includes(name))) };
}

/**
 * Deletes the guest's earlier configurations, once it has no holds left. If a failover has saved the volumes that an earlier
 * configuration names, that failover's record gets the configuration first.
 */
export async function dropEarlier(
  cluster: Cluster,
  node: PveNode,
  guest: string,
  pools: readonly string[],
): Promise<Pending | undefined> {
  const records = await readFailovers(cluster.here, guest);
  const saving = openOn(node, records);
  if (saving) return saving;
  const volumes = await driver.volumesOf(node, { guest, otherPools: pools });
  for (const path of (await listCopies(node)).get(guest)?.earlier ?? []) {
    const text = (await node.text(path)) ?? "";
    const named = datasetsIn(await cluster.config(), parseGuestConfig(text)).filter(
      (name) => !isCloudInitName(name),
    );
    if (!named.some((name) => volumes.has(name))) await addToFailover(cluster, node, text, named, records);
    await dropCopy(node, path);
  }
  return undefined;
}

/** A failover may have set the volumes aside already. Its record then lacks only the configuration. */
async function addToFailover(
  { here }: Cluster,
  node: PveNode,
  text: string,
  named: readonly string[],
  records: readonly FailoverRecord[],
): Promise<Pending | undefined> {
  const record = records.findLast(
    (one) =>
      isOfOutage(one) &&
      one.savedDisks.some(
        (disk) =>
          disk.node === node.name &&
          isWholeDisk(disk) &&
          named.some((name) => savedName(one, name) === disk.dataset),
      ),
  );
  const saving = openOn(node, records);
  if (record && !saving) await saveConfig(here, record, text);
  return saving;
}

function openOn({ name }: PveNode, records: readonly FailoverRecord[]): Pending | undefined {
  if (!records.some((one) => one.fromNode === name && isOpen(one))) return undefined;
  return { state: "saving", reason: `the changes on ${name} have not been saved yet` };
}

/** The pools in which a node may have a replica of this guest. */
function replicaPools({ storages }: ClusterConfig, guest: GuestConfig, node: string): string[] {
  return allVolumesOf(guest)
    .filter((volume) => isReplicated(volume) && !volume.isCdrom)
    .flatMap(({ volid }) => {
      const storage = storageOf(storages, volid);
      return (storage && isAvailableOn(storage, node) && zfsPoolOf(storage)) || [];
    });
}

/**
 * Whether the guest on this node runs on a former configuration's volumes. A new guest gets the names that `qm destroy`
 * has freed, so a disk that is not in use has to come from the same replication run as one that is.
 */
function stillUses(former: readonly Volume[], inUse: ReadonlySet<string>): boolean {
  const used = former.filter(({ name }) => inUse.has(name));
  const runs = (volumes: readonly Volume[]) => new Set(volumes.flatMap(({ syncs }) => syncs));
  const others = former.filter((one) => !used.includes(one));
  return used.length > 0 && (others.length === 0 || !runs(used).isDisjointFrom(runs(others)));
}

/** The volumes of the guest that has the VMID now, on another node. */
interface Live {
  readonly home: PveNode;
  readonly volumes: ReadonlyMap<string, Volume>;
}
