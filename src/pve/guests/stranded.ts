import { dirname } from "node:path/posix";
import { reasonOf, UserError } from "../../errors.ts";
import type { Reader } from "../../host/host.ts";
import { parseSections } from "../files/section-file.ts";
import type { ClusterConfig } from "../nodes.ts";
import { readDatasets } from "../zfs/datasets.ts";
import { disksOf, parseGuestConfig } from "./config.ts";
import { type GuestSetup, readConfigFiles, setupOf } from "./guest.ts";
import { type Inventory, rankNodes, replicaNodes } from "./placement.ts";
import { isAvailableOn, listVolumes, storageOf } from "./storage.ts";

/** A guest of a node that is being removed. `tailmox remove --json` prints these fields. */
export interface StrandedGuest {
  readonly id: string;
  readonly kind: "qemu-server" | "lxc";
  /** It is "" for a guest without a name. */
  readonly name: string;
  /** A remaining node that has all of its disks, if there is one. */
  readonly home: string | undefined;
  /** Some of the disks on that node are replicas. */
  readonly copied: boolean;
  /** The last sync of those replicas, in seconds since 1970. */
  readonly copiedAt: number | undefined;
  /** The nodes that may have a newer replica, but did not answer. */
  readonly uncompared: readonly string[];
  /** The disks that no remaining node has. */
  readonly missing: readonly string[];
}

/** The remaining nodes by name, each with a connection or the reason why there is none. */
type Remaining = ReadonlyMap<string, Reader | string>;

/**
 * Finds a new node for each guest of a failed node; of equally good nodes it takes the first. Throws E_COMMAND_FAILED
 * rather than report a guest as lost while a node that may have its disks does not answer.
 */
export async function strandedGuests(
  here: Reader,
  node: string,
  remaining: Remaining,
): Promise<StrandedGuest[]> {
  const [storages = "", jobs = "", files] = await Promise.all([
    here.text("/etc/pve/storage.cfg"),
    here.text("/etc/pve/replication.cfg"),
    readConfigFiles(here, node),
  ]);
  const cluster = { jobs: parseSections(jobs) };
  const guests = files.map(({ id, tool, text }) =>
    setupOf({ id, tool, home: node, ha: undefined }, text, parseSections(storages)),
  );
  const answers: Answer[] = [];
  for (const [name, host] of remaining) {
    // Listing a storage is slow, so the search for a guest ends with the first node that has the disks themselves.
    const open = guests.filter((guest) => {
      const [best] = rankNodes(cluster, guest, answers);
      return best?.missing.length !== 0 || best.syncedMs !== undefined;
    });
    answers.push(await askNode(cluster, name, host, open));
  }
  return guests.map((guest) => decide(cluster, guest, answers));
}

interface Answer extends Inventory {
  /** Why it is unknown whether the node has a disk, by the disk's id. */
  readonly unknown: ReadonlyMap<string, string>;
}

async function askNode(
  cluster: Pick<ClusterConfig, "jobs">,
  name: string,
  host: Reader | string,
  guests: readonly GuestSetup[],
): Promise<Answer> {
  const disks = guests.flatMap((guest) =>
    guest.disks.flatMap(({ storage, ...disk }) => {
      const mayBeThere = disk.isShared || (disk.dataset && replicaNodes(cluster, guest).includes(name));
      return mayBeThere && storage && isAvailableOn(storage, name) ? { ...disk, storageId: storage.id } : [];
    }),
  );
  const names = disks.flatMap(({ dataset }) => dataset ?? []);
  const shared = disks.flatMap(({ isShared, storageId }) => (isShared ? storageId : []));
  const [datasets, listed] = await Promise.all([
    typeof host === "string" ? host : readDatasets(host, names).catch(reasonOf),
    listStorages(host, name, shared),
  ]);
  // The replicas in a pool that is not imported are invisible, but not gone.
  const poolOf = (pool: string) =>
    typeof datasets === "string" || datasets.has(pool) ? datasets : `its dataset ${pool} is not imported`;
  const unknown = disks.flatMap(({ volid, dataset, storageId }) => {
    const answer = dataset ? poolOf(dirname(dataset)) : listed.get(storageId);
    return typeof answer === "string" ? [[volid, `${name}, storage ${storageId}: ${answer}`] as const] : [];
  });
  return {
    name,
    datasets: typeof datasets === "string" ? new Map() : datasets,
    volumes: new Set([...listed.values()].flatMap((some) => (typeof some === "string" ? [] : [...some]))),
    unknown: new Map(unknown),
  };
}

async function listStorages(host: Reader | string, node: string, storageIds: readonly string[]) {
  const listed = [...new Set(storageIds)].map(
    async (id) => [id, typeof host === "string" ? host : await listVolumes(host, node, id)] as const,
  );
  return new Map(await Promise.all(listed));
}

function decide(cluster: Pick<ClusterConfig, "jobs">, guest: GuestSetup, answers: Answer[]): StrandedGuest {
  const { id, tool, name = "", disks } = guest;
  const known = { id, kind: tool === "qm" ? "qemu-server" : "lxc", name } as const;
  const reasonsOf = ({ unknown }: Answer) => disks.flatMap(({ volid }) => unknown.get(volid) ?? []);
  const [best] = rankNodes(cluster, guest, answers);
  if (best?.missing.length === 0) {
    const copiedAt = best.syncedMs && best.syncedMs / 1000;
    const copied = copiedAt !== undefined;
    const uncompared = answers
      .filter((one) => copied && replicaNodes(cluster, guest).includes(one.name) && reasonsOf(one).length > 0)
      .map((one) => one.name);
    return { ...known, home: best.node.name, copied, copiedAt, uncompared, missing: [] };
  }
  const reasons = new Set(answers.flatMap(reasonsOf));
  if (reasons.size > 0) throw unknownDisks(id, [...reasons]);
  const missing = best?.missing ?? disks.map(({ volid }) => volid);
  return { ...known, home: undefined, copied: false, copiedAt: undefined, uncompared: [], missing };
}

function unknownDisks(id: string, reasons: readonly string[]): UserError {
  return new UserError(
    "E_COMMAND_FAILED",
    `cannot determine whether a remaining node has the disks of guest ${id}`,
    {
      likely: reasons.join("\n"),
      fix: "try again when the node or storage responds. If the storage is permanently gone, disable it on this node: pvesm set STORAGE --disable 1",
    },
  );
}

/** The disks in a configuration that its own node does not have. A storage that cannot be listed is left out. */
export async function absentDisks(host: Reader, node: string, config: string): Promise<string[]> {
  const storages = parseSections((await host.text("/etc/pve/storage.cfg")) ?? "");
  const disks = disksOf(parseGuestConfig(config)).flatMap(({ volid, storageId }) => {
    const storage = storageOf(storages, volid);
    return storageId ? { volid, storageId, isAvailable: !storage || isAvailableOn(storage, node) } : [];
  });
  const available = disks.flatMap(({ isAvailable, storageId }) => (isAvailable ? storageId : []));
  const listed = await listStorages(host, node, available);
  return disks.flatMap(({ volid, storageId }) => {
    const volumes = listed.get(storageId);
    return typeof volumes === "string" || volumes?.has(volid) ? [] : volid;
  });
}
