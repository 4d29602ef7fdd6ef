/** Decides what becomes of a storage if a node or a site fails: it is lost with whatever serves it. It is pure. */

import type { ClusterFacts } from "../cluster/guests/cluster-facts.ts";
import { reachOf } from "../cluster/guests/reach.ts";
import { isSameSite } from "../cluster/sites/sites.ts";
import { type Backing, backingOf, isAtSiteOf, type Machine } from "../cluster/storages/locate.ts";
import { keyIs } from "../pve/traits/config-keys.ts";
import { type Assessment, type AssessOptions, formatAdjustments, isRisky } from "./assessment.ts";

export type Outage = Pick<AssessOptions, "lost" | "lostSite" | "guests" | "restarted">;

interface Fate {
  /**
   * - "returns": its server is a guest that the failover starts
   * - "unlocated": it is not known where its server is
   * - "doubtful": its server is affected, and it is not known whether the storage works afterwards
   */
  readonly kind: "remains" | "returns" | "unlocated" | "doubtful" | "lost";
  /** It follows the storage's name, such as "is served by pve1". */
  readonly why: string;
}

const REMAINS: Fate = { kind: "remains", why: "" };

/** Without `lost`, nothing is supposed, and every storage remains. */
export function fateOf(cluster: ClusterFacts, backing: Backing, outage: Outage): Fate {
  if (!outage.lost) return REMAINS;
  const fates = backing.machines.map((machine) => fateOfMachine(cluster, machine, backing, outage));
  const lost = fates.filter(({ kind }) => kind === "lost");
  const other = fates.find(({ kind }) => kind !== "remains" && kind !== "lost") ?? REMAINS;
  const share = `${lost.length} of its ${fates.length}`;
  if (lost[0] && fates.length === 1) return lost[0];
  if (backing.needsMajority) {
    if (lost.length * 2 >= fates.length) return { kind: "lost", why: `loses ${share} Ceph monitors` };
    // Ceph's default rule keeps the copies on different hosts, but knows nothing of sites.
    if (outage.lost.size === 1 && (outage.lostSite === undefined || other === REMAINS)) return REMAINS;
    const mayLoseDisks = lost.length > 0 || backing.machines.some(({ kind }) => kind === "node");
    return mayLoseDisks ? { kind: "doubtful", why: "may lose too many of Ceph's copies of its data" } : other;
  }
  if (lost.length === 0) return other;
  return { kind: lost.length === fates.length ? "lost" : "doubtful", why: `loses ${share} servers` };
}

function fateOfMachine(cluster: ClusterFacts, machine: Machine, backing: Backing, outage: Outage): Fate {
  const lost = [...(outage.lost ?? [])];
  if (machine.kind === "node")
    return lost.includes(machine.node) ? { kind: "lost", why: `is served by ${machine.node}` } : REMAINS;
  if (machine.kind === "guest") return fateOfGuest(cluster, machine, backing, outage);
  const answers = lost.map((node) => isAtSiteOf(cluster, machine, node));
  if (outage.lostSite !== undefined && answers.includes(true))
    return { kind: "lost", why: `is at site ${outage.lostSite}` };
  const isSeen = machine.site !== undefined || machine.near.length > 0;
  return answers.includes(false) || (outage.lostSite === undefined && isSeen)
    ? REMAINS
    : { kind: "unlocated", why: "has a server whose location is not known" };
}

function fateOfGuest(
  cluster: ClusterFacts,
  { guest: id, node }: Extract<Machine, { kind: "guest" }>,
  { isOnTailnet }: Backing,
  outage: Outage,
): Fate {
  const guest = outage.guests?.find((one) => one.id === id);
  const served = `is served by ${guest?.title ?? `guest ${id}`} on ${node}`;
  if (!outage.lost?.has(node)) {
    // Leaving the guest out ends the search if two servers have disks on each other's storages.
    const rest = { ...outage, guests: outage.guests?.filter((one) => one !== guest) ?? [] };
    const broken = guest?.disks.find(
      ({ storage }) => storage && fateOf(cluster, backingOf(cluster, storage, node), rest).kind === "lost",
    );
    return broken ? { kind: "lost", why: `${served}, which loses its disk ${broken.volid}` } : REMAINS;
  }
  const start = outage.restarted?.get(id);
  // A server's own backup is older than what it stores, and often leaves that data out.
  if (!start || start.source.kind === "backup") return { kind: "lost", why: served };
  const missing = start.adjustments.find((one) => isRisky(one) || keyIs(one.key, "passthrough"));
  if (missing) return { kind: "lost", why: `${served}, which starts ${formatAdjustments([missing])}` };
  const isReached = isReachedByNodes(cluster, node, start, isOnTailnet === true);
  if (isReached === false)
    return {
      kind: "lost",
      why: `${served}, whose address the nodes cannot reach once it is on ${start.node}`,
    };
  return isReached && start.unknowns.length === 0
    ? {
        kind: "returns",
        why: `${served}, which has to start first${start.source.kind === "replica" ? ", with the data of its last sync" : ""}`,
      }
    : { kind: "doubtful", why: `${served}, which may not answer once it is on ${start.node}` };
}

/** The guest network isolates an offsite guest from the nodes of that site, but lets it connect to the tailnet. */
function isReachedByNodes(
  { settings }: ClusterFacts,
  home: string,
  { node, cards }: Assessment,
  isOnTailnet: boolean,
): boolean | undefined {
  const kind = reachOf(cards);
  if (kind === "home" || kind === "unreachable") return kind === "home";
  if (kind === "offsite") return isOnTailnet;
  const isNearby = isSameSite(settings, home, node);
  if (kind === "disabled" && isNearby) return true;
  return kind === "disabled" && isNearby === false && !isOnTailnet ? false : undefined;
}
