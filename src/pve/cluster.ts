import type { Host } from "../host/host.ts";
import type { StateFile } from "../host/state-file.ts";
import type { Guests } from "./guests/guests.ts";
import { openGuests } from "./guests/guests.ts";
import type { Ha } from "./ha/ha.ts";
import { openHa } from "./ha/ha.ts";
import type { Nodes } from "./nodes.ts";
import { openNodes } from "./nodes.ts";
import type { Replication } from "./replication/replication.ts";
import { openReplication } from "./replication/replication.ts";
import type { State } from "./state/access.ts";
import { openState } from "./state/access.ts";

/** A Proxmox VE cluster, as seen from one of its nodes. A command opens one and hands it to its feature. */
export interface Cluster extends Nodes {
  readonly guests: Guests;
  readonly replication: Replication;
  readonly ha: Ha;
  state<T>(file: StateFile<T>): State<T>;
}

/** `here` must have its node's name. Opening reads nothing, and the object caches nothing. */
export function openCluster(here: Host): Cluster {
  const nodes = openNodes(here);
  return {
    ...nodes,
    guests: openGuests(nodes),
    replication: openReplication(nodes),
    ha: openHa(nodes),
    state: (file) => openState(here, file),
  };
}
