import type { Cluster } from "../cluster/cluster.ts";
import { readClusterFacts } from "../cluster/guests/cluster-facts.ts";
import { isCurrent, leftOutOn, withChangedSettings } from "../cluster/guests/left-out.ts";
import { type CardReach, formatCards } from "../cluster/guests/reach.ts";
import { about, type Remark } from "../cluster/guests/remarks.ts";
import { bridgeOf, wiringOn } from "../cluster/guests/wiring.ts";
import { planSnippets } from "../cluster/replicas/snippets.ts";
import { assessGuest, withGuest } from "../placement/assess.ts";
import type { AssessOptions, Obstacle } from "../placement/assessment.ts";
import { type NodeFacts, readNodeFacts } from "../placement/node-facts.ts";
import { withSettings } from "../pve/guests/edit-config.ts";
import { type GuestSetup, setupOf } from "../pve/guests/guest.ts";
import type { ClusterConfig, PveNode } from "../pve/nodes.ts";
import { type AdjustmentRecord, isRecordOf } from "../state/records/adjustments.ts";
import type { NetworkTable } from "../state/records/network.ts";
import { describeLost, findLostDisks, lostAdvice } from "../storage/lost.ts";
import { type Failback, findFailback } from "./failback.ts";
import { checkVersions } from "./older-node.ts";
import { findWiring, returningCards, type Wiring } from "./plan-cards.ts";
import { refusal } from "./refusals.ts";
import { spaceCheck } from "./space.ts";
import type { Transport } from "./transport.ts";

/** The node to which guests migrate, as the assessment of src/placement/assess.ts sees it. */
export interface Destination {
  readonly node: PveNode;
  /** It is undefined unless `tailmox network` is enabled. */
  readonly network: NetworkTable | undefined;
  /** Returns undefined if the guest has not failed over from this node. */
  failbackOf(guest: GuestSetup): Promise<Failback | undefined>;
  /** Throws E_MOVE if the guest's own node has lost its disks. */
  assertHasDisks(guest: GuestSetup): Promise<void>;
  /** Returns what the plan has to say about the guest. Throws E_MOVE if it cannot migrate there, or would not start. */
  check(
    guest: GuestSetup,
    failback: Failback | undefined,
    options: Pick<AssessOptions, "copiedKeys"> & { readonly staysOff: boolean; readonly overcommit: boolean },
  ): Promise<{
    readonly remarks: Remark[];
    readonly cards: CardReach[];
    readonly wiring: Wiring | undefined;
  }>;
  /** The same for the versions of Proxmox on both nodes. */
  checkVersions(guest: GuestSetup, transport: Transport): Promise<string[]>;
  readonly claimSpace: ReturnType<typeof spaceCheck>;
  /** Counts the guest's memory as used. */
  reserve(guest: GuestSetup): void;
}

export interface Choices {
  /** The bridge of the target into which to plug a card that would otherwise be isolated, by the card's own. */
  readonly bridgeMap?: ReadonlyMap<string, string>;
  /** The guests of `failback --undo`, each with the exchange of its disks unless that has been done. */
  readonly switchData?: ReadonlyMap<string, Failback["switchData"]> | undefined;
}

export async function readDestination(
  cluster: Cluster,
  config: ClusterConfig,
  node: PveNode,
  guests: readonly GuestSetup[],
  records: readonly AdjustmentRecord[],
  { bridgeMap = new Map(), switchData }: Choices = {},
): Promise<Destination> {
  // A disk that was left out may be on a shared storage that the guest does not use now, and that has to be listed.
  const restored = guests.map((one) => {
    const { settings } = withChangedSettings(one, leftOutOn(records, one, node.name)?.changes ?? []);
    return setupOf(one, withSettings("", settings), config.storages);
  });
  let [clusterFacts, facts] = await Promise.all([
    readClusterFacts(cluster.here),
    readNodeFacts(node, [...guests, ...restored]),
  ]);
  const { network } = clusterFacts;
  const homes = new Map<string, NodeFacts>();
  const homeOf = async (guest: GuestSetup) => {
    const home = homes.get(guest.home) ?? (await readNodeFacts(await cluster.node(guest.home), []));
    homes.set(guest.home, home);
    return home;
  };
  // An optional device stays in the configuration during a failover, and still means the device of this node.
  const isOwnRawSetting = (guest: GuestSetup, key: string) => {
    const { original } = records.findLast((one) => one.node === node.name && isRecordOf(one, guest)) ?? {};
    if (!key.startsWith("lxc.") || original?.[key] !== guest.settings.get(key)) return false;
    const { obstacles } = assessGuest(clusterFacts, guest, facts, {
      purpose: "migration",
      origin: node.name,
    });
    return !obstacles.some((one) => one.key === key);
  };
  return {
    node,
    network,
    claimSpace: spaceCheck(cluster, node, guests),
    async failbackOf(guest) {
      // The cards get their bridges from the table, which needs no restart.
      const returning = returningCards(network, records, guest, node.name);
      const wired = withChangedSettings(guest, wiringOn(network, guest, node.name, returning));
      const found = await findFailback(config, records, wired, node, (changes) => {
        const options = { purpose: "migration", origin: node.name, overcommit: true } as const;
        const { obstacles } = assessGuest(clusterFacts, withChangedSettings(wired, changes), facts, options);
        return new Map(obstacles.map(({ key, why }) => [key, why]));
      });
      const exchange = switchData?.get(guest.id);
      return exchange ? { changes: [], warnings: [], ...found, switchData: exchange } : found;
    },
    async assertHasDisks(guest) {
      const lost = findLostDisks(config, await homeOf(guest), [guest]);
      if (lost.length === 0) return;
      // Disks that are merely missing may be on a node from which the configuration was moved.
      const fix = lost[0]?.cause === "pool" ? lostAdvice(lost) : "tailmox doctor says where to continue from";
      throw refusal(guest, describeLost(lost), fix);
    },
    async check(guest, failback, { staysOff, overcommit, copiedKeys }) {
      const home = await homeOf(guest);
      const { copied } = await planSnippets(cluster, config, [{ guest, target: node.name }]);
      const files = new Map(facts.files);
      for (const one of copied)
        files.set(one.slice(node.name.length + 1), { kind: "executable", digest: undefined });
      const returning = returningCards(network, records, guest, node.name);
      const ownBridges = [...returning].map(
        ([key, bridge]) => [bridgeOf(guest.settings.get(key) ?? "") ?? "", bridge] as const,
      );
      const { obstacles, cards, unknowns, remarks } = assessGuest(
        clusterFacts,
        guest,
        { ...facts, files },
        {
          purpose: "migration",
          home,
          staysOff,
          copiedKeys,
          overcommit: overcommit || staysOff,
          bridgeMap: new Map([...ownBridges, ...bridgeMap]),
        },
      );
      // A setting that the failback replaces, such as a card on the other site's bridge, is never used on this node.
      const isReplaced = (key: string) => failback?.changes.some((one) => one.key === key && isCurrent(one));
      const left = obstacles.filter(
        ({ key }) => !isReplaced(key) && !(failback && isOwnRawSetting(guest, key)),
      );
      if (left.length > 0)
        throw refusal(
          guest,
          left.map(({ why }) => why).join("; "),
          [...new Set(left.map(adviceFor))].join(". "),
        );
      const shown = cards.map(
        (card): CardReach =>
          returning.has(card.key)
            ? {
                key: card.key,
                kind: "home",
                bridge: card.bridge,
                isRewired: card.isRewired,
                address: card.address,
              }
            : card,
      );
      return {
        remarks: [
          ...formatCards(guest, node.name, shown),
          ...[...unknowns, ...remarks].map((remark) => about(guest, (who) => `!! ${who}: ${remark}.`)),
        ],
        cards: shown,
        wiring: findWiring(network, guest, node.name, cards, [...returning.keys()]),
      };
    },
    checkVersions: async (guest, transport) => checkVersions(guest, transport, await homeOf(guest), facts),
    reserve(guest) {
      facts = withGuest(facts, guest);
    },
  };
}

function adviceFor({ fix, mapping }: Obstacle): string {
  const [own, chosen] = mapping?.split("=") ?? [];
  return mapping !== undefined && own === chosen
    ? `${fix}; or, to plug the card into the LAN of that site, add --map-bridge ${mapping}`
    : fix;
}
