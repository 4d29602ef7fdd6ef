import { z } from "zod";
import type { StateFile } from "../../host/state-file.ts";
import { unix } from "../../host/unix-text.ts";
import type { ClusterNode } from "../../pve/types.ts";

/** It is in /etc/pve, so that any node can put the QDevice back. */
export const QDEVICE_RECORD = "/etc/pve/tailmox-qdevice.json";

const recordJson = z.object({
  address: z.string().regex(/^[!-~]{1,255}$/),
  /** The `device` section of corosync.conf, byte for byte. */
  section: z.string().regex(unix(/^\s*device\s*\{.*\}[^\n]*\n$/s)),
  /** Set if it was taken out only for a moment: the number of nodes for which it was configured. */
  nodes: z.number().int().positive().exactOptional(),
  /** Whether it is gone from corosync.conf and its daemons have stopped. */
  isOut: z.boolean(),
});

/** A QDevice that tailmox has set aside, or is changing. Its certificates stay on the nodes. */
export type QdeviceRecord = z.output<typeof recordJson>;

export const QDEVICE_STATE: StateFile<QdeviceRecord> = {
  path: QDEVICE_RECORD,
  schema: recordJson,
  indent: 2,
  records: "the QDevice that tailmox has set aside",
  fix: `delete the record with rm ${QDEVICE_RECORD}. If the cluster has an even number of nodes, then run tailmox qdevice add HOST`,
};

/**
 * Whether a cluster of these nodes should have the QDevice. It helps only an even number of nodes with one vote each,
 * and must never have so many votes that the nodes lack quorum without it.
 */
export function needsQdevice(
  { section, nodes: before }: Pick<QdeviceRecord, "section" | "nodes">,
  nodes: readonly Pick<ClusterNode, "votes">[],
): boolean {
  if (nodes.length === before) return true;
  const ownVotes = Number(unix(/^\s*votes:\s*(\d+)/m).exec(section)?.[1] ?? nodes.length - 1);
  return nodes.length % 2 === 0 && nodes.every(({ votes }) => votes === 1) && ownVotes < nodes.length;
}
