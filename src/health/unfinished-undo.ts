import { stateError } from "../host/state-file.ts";
import type { Cluster } from "../model/cluster.ts";
import { type DataSwitch, readOpenSwitches, SWITCH_FILES, undoCommand } from "../model/records/switches.ts";
import type { Finding } from "./finding.ts";

const CONSEQUENCES: Readonly<Record<DataSwitch["stage"], string>> = {
  planned: "The guest still has the data from after the failover, and may be off.",
  switching:
    "The guest may be off, and its replication paused. Do not unlock it: its disks may be from different times.",
  switched: "The guest has its original data, but may be off, and its replicas may not have that data yet.",
};

const RESTORE_CONSEQUENCES: typeof CONSEQUENCES = {
  planned: "The guest still has its present data.",
  switching: CONSEQUENCES.switching,
  switched:
    "The guest has the data of that point, but may be off, and its replicas may not have that data yet.",
};

/** Call this only if /etc/pve responds. */
export async function readUndoFindings(cluster: Cluster): Promise<Finding[]> {
  const texts = await Promise.all(SWITCH_FILES.map(({ path }) => cluster.here.text(path)));
  const isDamaged = SWITCH_FILES.some((file, index) => stateError(file, texts[index]));
  if (texts.every((text) => text === undefined) || isDamaged) return [];
  return (await readOpenSwitches(await cluster.config())).map((one) => ({
    id: one.restore ? "restore-unfinished" : "undo-unfinished",
    level: "danger",
    guest: one.guest,
    members: [...new Set([one.node, one.writtenOn])],
    what: one.restore
      ? `the restore of guest ${one.guest} to ${one.restore.point} has not finished`
      : `the failover of guest ${one.guest} has not been undone completely`,
    why: (one.restore ? RESTORE_CONSEQUENCES : CONSEQUENCES)[one.stage],
    fix: `unless that command is still running: ${undoCommand(one)}`,
  }));
}
