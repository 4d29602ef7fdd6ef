import { dirname } from "node:path/posix";
import type { Cluster } from "../cluster/cluster.ts";
import { CONFIG_PROBES, type GuestConfigs, parseGuestConfigs } from "../cluster/guests/guest-configs.ts";
import { UserError } from "../errors.ts";
import { gather } from "../host/gather.ts";
import { jobsOfGuest } from "../placement/checks/unreplicated.ts";
import { type NodeFacts, ROOM_PROBES, readNodeFacts } from "../placement/node-facts.ts";
import type { Section } from "../pve/files/section-file.ts";
import type { GuestSetup } from "../pve/guests/guest.ts";
import type { ReplicationJob } from "../pve/replication/jobs.ts";
import { onlineNodes } from "../quorum/splits/online.ts";
import { thinFactsOf } from "../storage/probed.ts";
import { moveAdvice } from "../storage/unreplicated.ts";
import { isCloudInitName, isThin } from "../storage-tools/volume-names.ts";
import type { Finding } from "./finding.ts";

interface Explanation extends Pick<Finding, "what" | "why" | "fix"> {
  /** The node that has the guest's data, if it has answered. */
  readonly holder: string | undefined;
}

/** Finds the guests whose configuration is on a node on which Proxmox sees none of their disks. */
export function disklessFindings(configs: GuestConfigs, nodes: readonly NodeFacts[]): Finding[] {
  return disklessGuests(configs, nodes).map(({ guest, what, why, fix }) => ({
    id: "guest-diskless",
    level: "danger",
    guest: guest.id,
    members: [guest.home],
    what,
    why,
    fix,
  }));
}

function disklessGuests({ cluster, guests }: GuestConfigs, nodes: readonly NodeFacts[]) {
  return guests.flatMap((guest) => {
    // A rollback removes a disk for a moment.
    if (guest.settings.has("lock")) return [];
    const jobs = jobsOfGuest(cluster, guest);
    const found =
      atThinReplica(guest, jobs, nodes, cluster.storages) ??
      withoutThinVolumes(guest, nodes, cluster.storages) ??
      withoutDatasets(guest, jobs, nodes);
    return found ? [{ guest, ...found }] : [];
  });
}

/** The guests whose fix needs this node, because it has either the guest's configuration or its disks. Throws E_PVE_DOWN. */
export async function readDisklessWith(cluster: Cluster, node: string): Promise<Explanation[]> {
  const configs = parseGuestConfigs((await gather(cluster.here, CONFIG_PROBES, 20_000))?.answers);
  if (!configs)
    throw new UserError("E_PVE_DOWN", "the guests' configurations could not be read", {
      likely: "/etc/pve is slow, or does not answer",
      fix: "run tailmox doctor, then run the same command again",
    });
  const nodes = await Promise.all(
    (await onlineNodes(cluster)).map((host) => readNodeFacts(host, [], ROOM_PROBES)),
  );
  return disklessGuests(configs, nodes).filter(({ guest, holder }) => guest.home === node || holder === node);
}

function atThinReplica(
  guest: GuestSetup,
  jobs: readonly ReplicationJob[],
  nodes: readonly NodeFacts[],
  storages: readonly Section[],
): Explanation | undefined {
  const { id, home, title, disks } = guest;
  const disksOn = (name: string) => {
    const node = nodes.find((one) => one.name === name);
    const thin = node && thinFactsOf(storages, node, [guest]);
    return thin && disks.flatMap(({ dataset = "" }) => thin.volumes.get(dataset) ?? []);
  };
  const replica = disksOn(home)?.find(({ needsPromotion }) => needsPromotion);
  const origin = (jobs.find((job) => job.id === replica?.lastJob) ?? jobs[0])?.target;
  if (!replica || origin === undefined) return undefined;
  const old = disksOn(origin);
  const isOnlyReplica = jobs.every(({ target }) => !disksOn(target)?.length);
  return {
    holder: old && origin,
    what: `${title} cannot start, because ${home} has only a replica of its disks`,
    why: "Proxmox cannot use a replica on LVM-thin. The configuration was probably moved by HA or by hand.",
    fix: !old
      ? `if ${origin} has failed: tailmox failover ${origin} ${id}`
      : old.some(({ needsPromotion }) => !needsPromotion)
        ? moveAdvice(guest, origin)
        : `to continue from its last sync: tailmox restore ${id} ${isOnlyReplica ? "replica" : `replica-${home}`}`,
  };
}

function withoutThinVolumes(
  guest: GuestSetup,
  nodes: readonly NodeFacts[],
  storages: readonly Section[],
): Explanation | undefined {
  const names = guest.disks
    .flatMap(({ dataset }) => dataset ?? [])
    .filter((name) => isThin(name) && !isCloudInitName(name));
  if (names.length === 0) return undefined;
  const listed = nodes.map((node) => ({ name: node.name, thin: thinFactsOf(storages, node, [guest]) }));
  const own = listed.find(({ name }) => name === guest.home)?.thin;
  if (!names.every((name) => own?.pools.has(dirname(name)) && !own.volumes.has(name))) return undefined;
  const [holder, another] = listed.filter(({ thin }) =>
    names.every((name) => thin?.volumes.get(name)?.needsPromotion === false),
  );
  // Nothing says which of two sets of disks is the newer one.
  if (!holder || another || listed.some(({ thin }) => !thin)) return undefined;
  return withoutDisks(guest, holder.name);
}

function withoutDatasets(
  guest: GuestSetup,
  jobs: readonly ReplicationJob[],
  nodes: readonly NodeFacts[],
): Explanation | undefined {
  const { home, disks } = guest;
  // Even a start that fails for lack of the other disks creates a cloud-init drive.
  const names = disks
    .flatMap(({ dataset }) => dataset ?? [])
    .filter((name) => !isThin(name) && !isCloudInitName(name));
  const own = nodes.find(({ name }) => name === home)?.datasets;
  // The disks may be in a pool that is not imported, and the newest ones on a node that has not answered.
  if (names.length === 0 || !names.every((name) => own?.has(dirname(name)) && !own.has(name)))
    return undefined;
  if (nodes.some(({ datasets }) => !datasets)) return undefined;
  const [newest] = nodes
    .filter(({ datasets }) => names.every((name) => datasets?.has(name)))
    .map(({ name, datasets }) => ({
      name,
      syncedMs: Math.max(...names.map((one) => datasets?.get(one)?.syncedMs ?? 0)),
      isTarget: jobs.some(({ target }) => target === name),
    }))
    // The node that has sent the last sync also has what was written afterwards.
    .sort((a, b) => b.syncedMs - a.syncedMs || Number(a.isTarget) - Number(b.isTarget));
  return newest && withoutDisks(guest, newest.name);
}

function withoutDisks(guest: GuestSetup, holder: string): Explanation {
  return {
    holder,
    what: `${guest.title} cannot start, because ${guest.home} has none of its disks`,
    why: "The configuration was probably moved by HA or by hand, or /etc/pve was restored to an earlier state.",
    fix: moveAdvice(guest, holder),
  };
}
