import type { Cluster } from "../../pve/cluster.ts";
import type { Lan, NetworkTable } from "../../pve/state/network.ts";

export interface GivenLan {
  readonly node: string;
  readonly bridge: string;
  readonly vlan: number | undefined;
  readonly subnet: string;
  readonly gateway: string;
}

export interface Skipped {
  readonly node: string;
  /** Such as "vmbr0" or "vmbr0.20". */
  readonly name: string;
  readonly guests: readonly string[];
  readonly why: string;
  readonly fix: string;
}

export interface Discovery {
  readonly lans: Lan[];
  readonly skipped: readonly Skipped[];
  readonly unreached: readonly string[];
}

export function parseGivenLan(text: string): GivenLan {
  return { node: text, bridge: "", vlan: undefined, subnet: "", gateway: "" };
}

export async function discoverLans(
  _cluster: Cluster,
  known: NetworkTable | undefined,
  _given: readonly GivenLan[],
): Promise<Discovery> {
  return { lans: known?.lans ?? [], skipped: [], unreached: [] };
}

export function withLans(table: NetworkTable, lans: Lan[]): NetworkTable {
  return { ...table, lans };
}
