import { type ClusterFacts, readClusterFacts } from "../cluster/guests/cluster-facts.ts";
import { UserError } from "../errors.ts";
import type { Reader } from "../host/host.ts";
import { parseSections } from "../pve/files/section-file.ts";
import { disksOf, isSet, parseGuestConfig } from "../pve/guests/config.ts";
import { type GuestSetup, readConfigFiles, setupOf } from "../pve/guests/guest.ts";
import { isAvailableOn, listVolumes, storageOf } from "../pve/guests/storage.ts";
import { assessOnNodes } from "./assess.ts";
import type { Assessment } from "./assessment.ts";
import { dataTimeOf } from "./assessment.ts";
import { replicaNodes } from "./checks/unreplicated.ts";
import { absentVolumes } from "./checks/volumes.ts";
import { type NodeFacts, parseNodeFacts, readNodeFacts } from "./node-facts.ts";

/** A guest of a node that is being removed. `tailmox remove --json` prints these fields. */
export interface StrandedGuest {
  readonly id: string;
  readonly kind: "qemu-server" | "lxc";
  /** It is "" for a guest without a name. */
  readonly name: string;
  /** A remaining node that has its system disk, if there is one. */
  readonly home: string | undefined;
  /** Some of the disks on that node are replicas. */
  readonly copied: boolean;
  /** The last sync of those replicas, in seconds since 1970. */
  readonly copiedAt: number | undefined;
  /** The nodes that may have a newer replica, but did not answer. */
  readonly uncompared: readonly string[];
  /** The disks that this node does not have, or that no remaining node has. */
  readonly missing: readonly string[];
  /** Why it would not start on that node with its configuration as it is. */
  readonly obstacles: readonly string[];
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
  const [facts, files] = await Promise.all([readClusterFacts(here), readConfigFiles(here, node)]);
  if (files.length === 0) return [];
  // The removal takes these guests out of HA.
  const cluster = { ...facts, ha: { ...facts.ha, resources: [] } };
  const guests = files.map(({ id, tool, text }) =>
    setupOf({ id, tool, home: node, ha: undefined }, text, cluster.storages),
  );
  const nodes = await Promise.all(
    [...remaining].map(([name, host]) => {
      if (typeof host !== "string") return readNodeFacts(host, guests);
      return {
        ...parseNodeFacts(name, new Map()),
        volumes: new Map(cluster.storages.map(({ id }) => [id, host])),
      };
    }),
  );
  return guests.map((guest) => decide(cluster, guest, nodes));
}

/** The removal is permanent and starts nothing, so the guest goes where most of its data is, even if it cannot start there. */
function decide(cluster: ClusterFacts, guest: GuestSetup, nodes: readonly NodeFacts[]): StrandedGuest {
  const { id, tool, name = "" } = guest;
  const known = { id, kind: tool === "qm" ? "qemu-server" : "lxc", name } as const;
  const absent = new Map(nodes.map((node) => [node.name, absentVolumes(cluster, guest, node)]));
  const count = ({ node }: Assessment) => absent.get(node)?.length ?? 0;
  const syncedMs = ({ source }: Assessment) => dataTimeOf(source) ?? 0;
  const assessments = assessOnNodes(cluster, guest, nodes, { overcommit: true });
  const [best] = assessments
    .filter(({ source }) => source.kind !== "none")
    .sort((a, b) => count(a) - count(b) || syncedMs(b) - syncedMs(a));
  const unsure = assessments.filter(({ source, unknowns }) => source.kind === "none" && unknowns.length > 0);
  if (!best) {
    if (unsure.length > 0)
      throw unknownDisks(
        id,
        unsure.flatMap(({ unknowns }) => unknowns),
      );
    const [missing = disksOf(guest).map(({ volid }) => volid)] = [...absent.values()].sort(
      (a, b) => a.length - b.length,
    );
    return {
      ...known,
      home: undefined,
      copied: false,
      copiedAt: undefined,
      uncompared: [],
      missing,
      obstacles: [],
    };
  }
  const copied = best.source.kind === "replica";
  return {
    ...known,
    home: best.node,
    copied,
    copiedAt: copied ? syncedMs(best) / 1000 : undefined,
    uncompared: unsure.flatMap(({ node }) =>
      copied && replicaNodes(cluster, guest).includes(node) ? node : [],
    ),
    missing: absent.get(best.node) ?? [],
    // A template is never started.
    obstacles: isSet(guest, "template")
      ? []
      : [...new Set([...best.obstacles, ...best.adjustments].map(({ why }) => why))],
  };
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
  const listing = [...new Set(available)].map(async (id) => [id, await listVolumes(host, node, id)] as const);
  const listed = new Map(await Promise.all(listing));
  return disks.flatMap(({ volid, storageId }) => {
    const volumes = listed.get(storageId);
    return typeof volumes === "string" || volumes?.has(volid) ? [] : volid;
  });
}
