/**
 * `qm destroy --purge` leaves a guest's replicas behind, and the first run of a new job with that VMID destroys them
 * (docs/facts/zfs.md#deleting-a-guest). src/pve/zfs/protect.sh therefore pins the volumes of any guest that may have been
 * deleted, and keeps its last configuration as a "former" file. This decides whether the guest is really gone, and then
 * puts its volumes out of reach. The file is removed last, so the work can be interrupted anywhere.
 */

import { clock } from "../../../host/clock.ts";
import type { Cluster } from "../../../pve/cluster.ts";
import { readOwner } from "../../../pve/files/pve-files.ts";
import { type GuestConfig, parseGuestConfig } from "../../../pve/guests/config.ts";
import { type GuestSetup, readSetup } from "../../../pve/guests/guest.ts";
import { isSameGuest } from "../../../pve/guests/identity.ts";
import { hasConflict } from "../../../pve/merge/conflicts.ts";
import type { ClusterConfig, PveNode } from "../../../pve/nodes.ts";
import { findJob } from "../../../pve/replication/jobs.ts";
import { type Failover, isOpen, isWholeDisk } from "../../../pve/state/failovers.ts";
import { saveConfig } from "../../../pve/state/saved-configs.ts";
import type { Dataset } from "../../../pve/zfs/datasets.ts";
import { savedName } from "../../failover/in-place.ts";
import { withoutLeftDisks } from "../../failover/left-disks.ts";
import { readStray, readVolumes } from "../../failover/pins.ts";
import type { Pending } from "../../failover/reconcile.ts";
import { readFailovers } from "../../failover/records.ts";
import { whyStranded } from "../../failover/save.ts";
import { isCloudInitName, isOfJob } from "../../failover/unreplicated.ts";
import { dropCopy, listCopies } from "./copies.ts";
import { findBegun, setAside } from "./set-aside.ts";
import {
  datasetsIn,
  isFirstStream,
  isReplicaOf,
  type Live,
  readInUse,
  replicaPools,
  stillUses,
} from "./volumes.ts";

/**
 * After "done", `reconcile` may release the VMID's remaining pins. "compare" means that saving these volumes is its task,
 * and that another pass has to follow. Otherwise the pins must stay.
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
  // The oldest comes first, because its pins have kept the replicas of later guests away.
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

/** After a boot, this service may see the cluster's /etc/pve before the script does. */
async function checkLatest(
  config: ClusterConfig,
  node: PveNode,
  guest: string,
  path: string,
): Promise<Outcome> {
  const [text, present] = await Promise.all([node.text(path), readPresent(config, guest)]);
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
  const all = await readVolumes(node, { guest, pools: [], otherPools: [...pools] });
  const found = [...all.values()].filter(
    ({ name, snapshots }) => !isCloudInitName(name) && (named.includes(name) || snapshots.some(isOfJob)),
  );
  const listed = await node.zfs.names(pools);
  const absent = replicaPools(before, old, node.name).find((pool) => !listed.includes(pool));
  if (absent !== undefined)
    return found.length === 0 ? "no pool" : waiting(`the pool of ${absent} is not imported`);
  // Such a volume may be the new disk of a guest that is being created here, which .vmlist shows up to a second later.
  if (found.some(({ snapshots }) => snapshots.length === 0)) await clock.sleep(1_500);

  const records = (await readFailovers(cluster.here)).filter((one) => one.guest === guest);
  const volumes = found.length === 0 ? [] : await selectVolumes(cluster, node, former, found, records);
  if (!Array.isArray(volumes)) return volumes;
  if (volumes.length > 0 || findBegun(records, guest, node.name))
    await setAside(cluster, node, former, volumes);
  else if (found.length === 0) return addToFailover(cluster, node, former, named, records);
  return "done";
}

/** Returns those of the volumes that belong to a deleted guest, or why that cannot be decided yet. */
async function selectVolumes(
  cluster: Cluster,
  node: PveNode,
  { guest, old }: Former,
  found: readonly Dataset[],
  records: readonly Failover[],
): Promise<Dataset[] | Outcome> {
  const config = await cluster.config();
  const present = await readPresent(config, guest);
  if (await hasConflict(cluster.here, guest)) return waiting("two guests have this VMID");
  if (present?.settings.size === 0) return waiting(UNREADABLE);
  const isHere = present?.home === node.name;
  const live = present && !isHere ? await readLive(cluster, config, present) : undefined;
  if (typeof live === "string") return waiting(live);

  const inUse = await readInUse(config, guest, node.name);
  const own = await withoutLeftDisks(config, guest, node.name, new Map(found.map((one) => [one.name, one])));
  const named = datasetsIn(config, old);
  const volumes: Dataset[] = [];
  const former = named.flatMap((name) => own.get(name) ?? []);
  let isSame = isHere && stillUses(former, inUse);
  for (const volume of own.values()) {
    if (await isReplicaOf(volume, live)) isSame ||= named.includes(volume.name);
    // Proxmox allocates a disk before it adds it to the configuration.
    else if (
      !inUse.includes(volume.name) &&
      !(isHere && volume.snapshots.length === 0 && !isFirstStream(volume))
    )
      volumes.push(volume);
  }
  // A restore over the guest has yet to replace its disks, so they prove nothing until it has ended.
  const lock = present?.settings.get("lock") ?? "";
  const isUnsettled = ["create", "destroyed", "clone", "migrate"].includes(lock);
  if ((isSame || volumes.length === 0) && !isUnsettled) return [];

  const saving = openOn(node, records);
  if (saving) return saving;
  // Only the failover service knows when an instance may be stopped, and it then sets the volumes aside itself.
  if (!isHere && (await readStray(node, guest)) !== "off") return "compare";
  if (isUnsettled) return waiting(`the guest with this VMID is locked (${lock})`);
  const stranded = present && live && whyStranded(present, own, live.volumes);
  if (stranded) return waiting(stranded);
  // A guest that has kept its job was restored from a backup. The owner has to learn that the replica may be newer.
  const wasRestored = present && isSameGuest(old, present) && findJob(config, { guest, target: node.name });
  const isReplica = volumes.some(({ snapshots }) => snapshots.some(isOfJob));
  return wasRestored && isReplica && !findBegun(records, guest, node.name) ? "compare" : volumes;
}

async function readPresent(config: ClusterConfig, guest: string): Promise<GuestSetup | undefined> {
  return config.homes.has(guest) ? readSetup(config, guest) : undefined;
}

/** Returns the reason if the guest's node cannot be asked. */
async function readLive(
  cluster: Cluster,
  config: ClusterConfig,
  present: GuestSetup,
): Promise<Live | string> {
  const { id, pools } = present;
  if (!(await cluster.isOnline(present.home))) return `its node ${present.home} is offline`;
  const home = await cluster.node(present.home);
  if ((await readOwner(home, id)) !== home.name) return "the guest is changing nodes";
  const all = await readVolumes(home, { guest: id, pools: [...pools] });
  // `qm destroy` may have left disks of the old guest there, which share their snapshots with the replica.
  const named = datasetsIn(config, present);
  return { home, volumes: new Map([...all].filter(([name]) => named.includes(name))) };
}

/** A failover may have set the volumes aside already. Its record then lacks only the configuration. */
async function addToFailover(
  { here }: Cluster,
  node: PveNode,
  { text }: Former,
  named: readonly string[],
  records: readonly Failover[],
): Promise<Outcome> {
  const record = records.findLast(
    (one) =>
      !one.isUndone &&
      one.kept.some(
        (kept) =>
          kept.node === node.name &&
          isWholeDisk(kept) &&
          named.some((name) => savedName(one, name) === kept.dataset),
      ),
  );
  const saving = openOn(node, records);
  if (record && !saving) await saveConfig(here, record, text);
  return saving ?? "done";
}

function openOn({ name }: PveNode, records: readonly Failover[]): Pending | undefined {
  if (!records.some((one) => one.lost === name && isOpen(one))) return undefined;
  return { state: "saving", reason: `the changes on ${name} have not been saved yet` };
}

function waiting(reason: string): Pending {
  return { state: "waiting", reason };
}
