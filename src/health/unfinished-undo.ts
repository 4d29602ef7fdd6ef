import type { Cluster } from "../pve/cluster.ts";
import { unreadable } from "../pve/probed-state.ts";
import { type DataSwitch, readOpenSwitches, SWITCHES_STATE, undoCommand } from "../pve/state/switches.ts";
import { findingOf } from "./checks/state.ts";
import type { Finding } from "./finding.ts";

const CONSEQUENCES: Readonly<Record<DataSwitch["stage"], string>> = {
  planned: "The guest still has the data from after the failover, and may be off.",
  switching:
    "The guest may be off, and its replication paused. Do not unlock it: its disks may be from different times.",
  switched: "The guest has its original data, but may be off, and its replicas may not have that data yet.",
};

/** Call this only if /etc/pve responds. */
export async function readUndoFindings(cluster: Cluster): Promise<Finding[]> {
  const text = await cluster.here.text(SWITCHES_STATE.path);
  const damaged = unreadable(SWITCHES_STATE, text);
  if (text === undefined || damaged.length > 0) return damaged.map((file) => findingOf(file, []));
  return (await readOpenSwitches(await cluster.config())).map((one) => ({
    id: "undo-unfinished",
    level: "danger",
    guest: one.guest,
    members: [...new Set([one.node, one.writtenOn])],
    what: `the failover of guest ${one.guest} has not been undone completely`,
    why: CONSEQUENCES[one.stage],
    fix: `unless that command is still running: ${undoCommand(one)}`,
  }));
}
