import type { Cluster } from "../cluster/cluster.ts";
import type { Gate } from "../host/gate.ts";
import type { Ui } from "../host/ui.ts";

export type UpgradeUi = Ui & { readonly gate: Gate };

export type RiskName = "no-quorum" | "router-guest" | "no-control-server";

/** What all parts of one run of `tailmox upgrade` share. */
export interface Run {
  /** It goes into the record, so that a run notices when another one has taken over. */
  readonly id: string;
  readonly cluster: Cluster;
  /** How long to wait for a node to come back, for Ceph, and for a replication job that is already running. */
  readonly waitMs: number;
}

/** The same while one node is being upgraded. */
export interface Work extends Run {
  /** The risks that the user has accepted for this node in this run. */
  readonly accepted: readonly RiskName[];
  readonly onProgress: (message: string) => void;
}
