import type { Cluster } from "../../pve/cluster.ts";
import { assessGuest, withGuest } from "../../pve/guests/assess.ts";
import { readClusterFacts } from "../../pve/guests/cluster-facts.ts";
import type { GuestSetup } from "../../pve/guests/guest.ts";
import { isCurrent, leftOutOn, withChangedSettings } from "../../pve/guests/left-out.ts";
import { readNodeFacts } from "../../pve/guests/node-facts.ts";
import type { ClusterConfig, PveNode } from "../../pve/nodes.ts";
import { planSnippets } from "../../pve/replication/snippets.ts";
import type { AdjustmentRecord } from "../../pve/state/adjustments.ts";
import { type Failback, findFailback } from "./failback.ts";
import { refusal } from "./refusals.ts";

/** The node to which guests migrate, as the assessment of src/pve/guests/assess.ts sees it. */
export interface Destination {
  readonly node: PveNode;
  /** Returns undefined if the guest has not failed over from this node. */
  failbackOf(guest: GuestSetup): Promise<Failback | undefined>;
  /** Returns what the plan has to say about the guest. Throws E_MOVE if it cannot migrate there, or would not start. */
  check(
    guest: GuestSetup,
    failback: Failback | undefined,
    options: { readonly staysOff: boolean; readonly overcommit: boolean },
  ): Promise<string[]>;
  /** Counts the guest's memory as used. */
  reserve(guest: GuestSetup): void;
}

export async function readDestination(
  cluster: Cluster,
  config: ClusterConfig,
  node: PveNode,
  guests: readonly GuestSetup[],
  records: readonly AdjustmentRecord[],
): Promise<Destination> {
  const restored = guests.map((one) =>
    withChangedSettings(one, leftOutOn(records, one, node.name)?.changes ?? []),
  );
  let [clusterFacts, facts] = await Promise.all([
    readClusterFacts(cluster.here),
    readNodeFacts(node, [...guests, ...restored]),
  ]);
  return {
    node,
    failbackOf: (guest) =>
      findFailback(config, records, guest, node, (changes) => {
        const options = { purpose: "migration", origin: node.name, overcommit: true } as const;
        const { obstacles } = assessGuest(clusterFacts, withChangedSettings(guest, changes), facts, options);
        return new Map(obstacles.map(({ key, why }) => [key, why]));
      }),
    async check(guest, failback, { staysOff, overcommit }) {
      const { copied } = await planSnippets(cluster, config, [{ guest, target: node.name }], {
        keepCurrent: false,
      });
      const files = new Map(facts.files);
      for (const one of copied)
        files.set(one.slice(node.name.length + 1), { kind: "executable", digest: undefined });
      const options = { purpose: "migration", staysOff, overcommit: overcommit || staysOff } as const;
      const { obstacles, unknowns, remarks } = assessGuest(clusterFacts, guest, { ...facts, files }, options);
      // A setting that the failback replaces, such as a card on the other site's bridge, is never used on this node.
      const left = obstacles.filter(
        ({ key }) => !failback?.changes.some((one) => one.key === key && isCurrent(one)),
      );
      if (left.length > 0)
        throw refusal(
          guest,
          left.map(({ why }) => why).join("; "),
          [...new Set(left.map(({ fix }) => fix))].join(". "),
        );
      return [...unknowns, ...remarks].map((remark) => `!! ${guest.title}: ${remark}.`);
    },
    reserve(guest) {
      facts = withGuest(facts, guest);
    },
  };
}
