import type { Host } from "../../host/host.ts";
import type { GuestSetup } from "../../pve/guests/guest.ts";
import type { NetworkTable } from "../../pve/state/network.ts";

export interface Learned {
  readonly node: string;
}

export async function learnCards(
  node: Host,
  _table: NetworkTable,
  _options: { readonly probe: boolean; readonly listen?: boolean },
): Promise<Learned> {
  return { node: node.name };
}

export function withLearned(table: NetworkTable, _learned: Learned): NetworkTable {
  return table;
}

export function withUserAddress(
  table: NetworkTable,
  _guest: string,
  _key: string | undefined,
  _address: string | undefined,
): NetworkTable {
  return table;
}

export function withNewHome(table: NetworkTable, _guest: GuestSetup): NetworkTable {
  return table;
}

export async function stopListening(_node: Host): Promise<void> {}
