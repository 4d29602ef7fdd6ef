/** Finds the guests that a move of a disk would protect, or protect better. `setup` and `doctor --fix` offer these moves. */

import type { Cluster } from "../cluster/cluster.ts";
import type { GuestConfigs } from "../cluster/guests/guest-configs.ts";
import { hasNoReplicaTag } from "../cluster/replicas/remembered.ts";
import { siteWith } from "../cluster/sites/sites.ts";
import { backingOf } from "../cluster/storages/locate.ts";
import { parseNodeFacts, ROOM_PROBES, readNodeFacts } from "../placement/node-facts.ts";
import { type Move, moveNotice, moveOf, moveStep, moveTitle } from "../placement/remedies/move.ts";
import { fateOf } from "../placement/storage-fate.ts";
import { isAvailableOn, isShared, storageOf } from "../pve/guests/storage.ts";
import { jobsOf } from "../pve/replication/jobs.ts";
import { onlineNode } from "../quorum/splits/online.ts";
import { planReplica } from "../replica-plan/plan.ts";
import { whyOf } from "../replica-plan/wording.ts";
import { AUTO_REPLICATE } from "../state/settings/keys.ts";
import type { Finding } from "./finding.ts";
import { assessProtection } from "./guest-protection.ts";
import { ifSitesAreLost } from "./site-loss.ts";

/** It asks the nodes for their room only if the configuration shows that a move could help. */
export async function readMoves(
  cluster: Cluster,
  { cluster: facts, guests }: Pick<GuestConfigs, "cluster" | "guests">,
): Promise<Move[]> {
  const names = [...(await cluster.config()).members.keys()];
  const candidates = guests.filter(
    (guest) =>
      !hasNoReplicaTag(guest) &&
      names.some((name) => name !== guest.home && moveOf(planReplica(guest, facts, name), "unmeasured")),
  );
  if (candidates.length === 0) return [];
  const nodes = await Promise.all(
    names.map(async (name) => {
      const host = await onlineNode(cluster, name);
      return host ? readNodeFacts(host, [], ROOM_PROBES) : parseNodeFacts(name, new Map());
    }),
  );
  const sites = await cluster.sites();
  const assessed =
    sites.all.length > 1
      ? ifSitesAreLost(sites, { cluster: facts, guests, nodes })
      : assessProtection(facts, guests, nodes);
  return assessed.flatMap(({ guest, assessment: { plan } }) => {
    const move = candidates.includes(guest) && plan && moveOf(plan);
    const site = sites.all.length > 1 ? siteWith(sites, guest.home) : undefined;
    const outage = { lost: new Set(site?.nodes ?? [guest.home]), lostSite: site?.name, guests };
    // A disk on a shared storage that outlasts the outage is well where it is.
    const outlasts = ({ volume }: Move["disks"][number]) => {
      const storage = storageOf(facts.storages, volume.volid);
      if (!plan || !storage || !isShared(storage) || !isAvailableOn(storage, plan.target)) return false;
      return fateOf(facts, backingOf(facts, storage, plan.target), outage).kind !== "lost";
    };
    return move && !move.disks.some(outlasts) ? move : [];
  });
}

/** Only a guest that somebody means to replicate causes a finding. For one with a nightly backup, only `setup` offers the move. */
export async function readMoveFindings(cluster: Cluster, configs: GuestConfigs): Promise<Finding[]> {
  const isAutomatic = configs.cluster.settings.peek(AUTO_REPLICATE) === true;
  const isBackedUp = (id: string) => configs.cluster.backupCopies.some(({ guest }) => guest === id);
  const isMeant = (id: string) => (isAutomatic && !isBackedUp(id)) || jobsOf(configs.cluster, id).length > 0;
  if (!configs.guests.some(({ id }) => isMeant(id))) return [];
  const moves = (await readMoves(cluster, configs)).filter(({ plan }) => isMeant(plan.guest.id));
  return moves.map((move) => {
    const { plan, disks, isMinor } = move;
    const { guest, target } = plan;
    const step = moveStep(cluster, move);
    const isBlocked = disks.some(({ use, fate }) => use === "system" || fate === "blocks");
    return {
      id: "disk-movable",
      level: "advice",
      members: [guest.home],
      guest: guest.id,
      what: `${guest.title} ${isBlocked ? "cannot have a replica" : "may not boot from its replica"} on ${target}: ${disks.map((disk) => whyOf(plan, disk)).join("; ")}`,
      why: `Both sites have room to ${moveTitle(move)}. ${moveNotice(move)}`,
      fix: `tailmox doctor --fix${isMinor ? "" : ", which asks about this move"}`,
      repair: {
        title: step.title,
        usually: step.usually,
        keepsHaArmed: true,
        ...(!isMinor && { question: `Also ${step.title}? ${moveNotice(move)}` }),
        do: () => step.do(cluster.here, () => undefined),
      },
    };
  });
}
