/** What a node can still take, once everything that is on its way there has arrived. */

import { dirname } from "node:path/posix";
import type { Cluster } from "../../cluster/cluster.ts";
import { readClusterFacts } from "../../cluster/guests/cluster-facts.ts";
import { capacityAfter, type SpaceNeed, wouldGetFull } from "../../cluster/storages/space.ts";
import { UserError } from "../../errors.ts";
import { assessGuest } from "../../placement/assess.ts";
import { type NodeFacts, readNodeFacts } from "../../placement/node-facts.ts";
import { parseSections } from "../../pve/files/section-file.ts";
import { isSet } from "../../pve/guests/config.ts";
import type { GuestSetup } from "../../pve/guests/guest.ts";
import { snippetsOf } from "../../pve/guests/snippets.ts";
import { type HaConfig, nodeAffinityOf } from "../../pve/ha/rules.ts";
import { onlineNode } from "../../quorum/splits/online.ts";
import { type Purpose, shortageOf } from "../../space/decide.ts";
import type { InitialSync } from "../../state/records/initial-syncs.ts";
import { withReplicas } from "../../storage/probed.ts";
import type { ReplicaFacts } from "../../storage/replicas.ts";
import type { Usages } from "../../storage-tools/pool.ts";
import { poolOf } from "../../storage-tools/volume-names.ts";
import { withoutPoints } from "../../versions/intake.ts";
import { targetNeeds } from "../plan.ts";
import { readQueue } from "../queue.ts";
import type { ClusterView } from "./survey.ts";

export type ReplicaPurpose = Extract<Purpose, "replica" | "automatic replica">;

/** Each fact is read once, and only when a guest has passed the cheaper checks. The messages name no varying figures. */
export class Target {
  private readonly added: SpaceNeed[] = [];
  private readonly points = new Map<string, number>();
  private readonly homes = new Map<string, NodeFacts>();
  private queued: Promise<InitialSync[]> | undefined;
  private offer: ReturnType<Target["readOffer"]> | undefined;

  constructor(
    private readonly cluster: Cluster,
    private readonly view: ClusterView,
    readonly name: string,
  ) {}

  add(facts: ReplicaFacts): void {
    this.added.push(...targetNeeds(facts));
  }

  /** Returns the bytes that would stay free. Throws E_COPY_ROOM if a pool would get too full. */
  async assertRoom(all: readonly ReplicaFacts[], purpose: ReplicaPurpose): Promise<number> {
    const own = all.flatMap(targetNeeds);
    const datasets = all[0]?.onTarget ?? new Map();
    try {
      return await this.roomIn(datasets, own, purpose);
    } catch (error) {
      if (!(error instanceof UserError && error.code === "E_COPY_ROOM")) throw error;
      // Restore points keep a healthy pool above that level, and they give way to a replica.
      const after = await withoutPoints(this.cluster, this.name, datasets, own, this.points).catch(
        () => datasets,
      );
      return this.roomIn(after, own, purpose);
    }
  }

  private async roomIn(
    datasets: Usages,
    own: readonly SpaceNeed[],
    purpose: ReplicaPurpose,
  ): Promise<number> {
    const planned = [...own, ...this.added, ...this.claimed(datasets)];
    const leftAfter = (needs: readonly SpaceNeed[]) =>
      Math.min(...own.map(({ dataset }) => this.leftIn(dirname(dataset), datasets, needs, purpose)));
    leftAfter(planned);
    const unclaimed = (await this.readQueued()).filter(({ guest }) => !this.claimOf(guest));
    const requested = unclaimed.flatMap(({ datasets: names, leftBytes }) =>
      [...new Set(names.map(poolOf))].map((dataset) => ({ dataset, bytes: leftBytes })),
    );
    return leftAfter([...planned, ...requested]);
  }

  private leftIn(parent: string, datasets: Usages, needs: readonly SpaceNeed[], purpose: ReplicaPurpose) {
    const after = capacityAfter(parent, datasets, needs);
    if (!shortageOf(after, { purpose })) return after.freeBytes;
    const likely = `automatic replication leaves ${purpose === "replica" ? "10 % or 500 GB" : "20 % or 1 TB"} free`;
    throw wouldGetFull(this.name, parent, likely);
  }

  async hasSyncOf(id: string): Promise<boolean> {
    return (await this.readQueued()).some(({ guest }) => guest === id);
  }

  private claimOf(guest: string) {
    const claim = this.view.records.get(guest)?.claim;
    return claim?.target === this.name ? claim : undefined;
  }

  private claimed(datasets: Usages): SpaceNeed[] {
    return [...this.view.records.keys()]
      .flatMap((guest) => this.claimOf(guest)?.volumes ?? [])
      .map(({ dataset, bytes }) => ({
        dataset,
        bytes: Math.max(0, bytes - (datasets.get(dataset)?.used ?? 0)),
      }));
  }

  /** The syncs that the owner has requested have no claim. One that cannot be seen checks the space itself. */
  private readQueued(): Promise<InitialSync[]> {
    const { cluster, name } = this;
    const read = async (source: string) => {
      const node = source !== name && (await onlineNode(cluster, source));
      return node ? readQueue(node) : [];
    };
    this.queued ??= Promise.all([...this.view.config.members.keys()].map(read)).then((queues) =>
      queues.flat().filter(({ target }) => target === name),
    );
    return this.queued;
  }

  /** Whether the guest is known to start here as it is. Memory does not count, because the owner can free it in an outage. */
  async starts(guest: GuestSetup, { disks, source }: ReplicaFacts): Promise<boolean> {
    if (isSet(guest, "template")) return true;
    const { name } = this;
    this.offer ??= this.readOffer();
    const { facts, node } = await this.offer;
    if (!node.hardware) return false;
    // The snippets are copied once the guest has a job.
    const snippets = snippetsOf(guest, facts.storages).map(({ volid }) => [volid, COPIED] as const);
    const future = {
      ...withReplicas(node, disks),
      files: new Map([...node.files, ...snippets]),
    };
    const jobs = parseSections(`local: ${guest.id}-0\n\ttarget ${name}\n`);
    const home = this.homes.get(source.name) ?? (await readNodeFacts(source, []));
    this.homes.set(source.name, home);
    // What only HA's own recovery cannot cope with does not count, but its rules do.
    const { obstacles } = assessGuest({ ...facts, jobs }, { ...guest, ha: undefined }, future, {
      home,
      overcommit: true,
    });
    return obstacles.every(({ key }) => key === "lock") && !isForbiddenByHa(facts.ha, guest, name);
  }

  private async readOffer() {
    const [facts, node] = await Promise.all([
      readClusterFacts(this.view.config.here),
      this.cluster.node(this.name).then((host) => readNodeFacts(host, [])),
    ]);
    return { facts, node };
  }
}

const COPIED = { kind: "executable", digest: undefined };

function isForbiddenByHa(ha: HaConfig, { id, ha: state }: GuestSetup, node: string): boolean {
  const rule = state === undefined ? undefined : nodeAffinityOf(ha, id);
  return rule?.allows(node) === false;
}
