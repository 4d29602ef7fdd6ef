import { UserError } from "../errors.ts";
import { syncDisk } from "../pve/publish-address.ts";
import { updateState } from "../state/records/access.ts";
import { UPGRADE_RECORD, UPGRADE_STATE, type UpgradeCheckpoint } from "../state/records/upgrade.ts";
import type { Run, Work } from "./context.ts";
import { SETTLE_MS } from "./health.ts";

/** Undefined stands for no record. */
type Checkpoint = UpgradeCheckpoint | undefined;

/** Throws E_STATE_FILE if the record is damaged or from a newer version. */
export function readCheckpoint({ cluster }: Run): Promise<Checkpoint> {
  return cluster.state(UPGRADE_STATE).read();
}

/**
 * Writes a checkpoint that lets this run disrupt a node. It holds the cluster lock meanwhile, and so waits for a join or
 * a change of corosync's settings. It throws E_UPGRADE unless `isExpected` accepts the present record, because two runs
 * must never have two nodes down at once, or overwrite each other's list of guests.
 */
export function advance(
  work: Work,
  isExpected: (stored: Checkpoint) => boolean,
  next: UpgradeCheckpoint,
): Promise<void> {
  return work.cluster.withLock("is upgrading the nodes", () => swap(work, isExpected, next), {
    waitMs: SETTLE_MS,
    onProgress: work.onProgress,
  });
}

/**
 * Records that the guests are back, or deletes the record. This must work after Ctrl-C and while somebody else holds the
 * cluster lock, so the file's own lock in pmxcfs is the only one that it takes.
 */
export function release(run: Run, own: UpgradeCheckpoint, next: Checkpoint): Promise<void> {
  return swap(run, equals(own), next);
}

export function equals(expected: Checkpoint): (stored: Checkpoint) => boolean {
  return (stored) => Bun.deepEquals(stored, expected);
}

/** Throws E_UPGRADE if another run has changed the record. */
export async function assertCheckpoint(run: Run, own: UpgradeCheckpoint): Promise<void> {
  const stored = await readCheckpoint(run);
  if (!equals(own)(stored)) throw anotherRun(stored);
}

function swap(
  { cluster }: Run,
  isExpected: (stored: Checkpoint) => boolean,
  next: Checkpoint,
): Promise<void> {
  const change = { what: `write ${UPGRADE_RECORD}`, undo: `rm ${UPGRADE_RECORD}` };
  return cluster.here.change(change, async (writer) => {
    await updateState(writer, UPGRADE_STATE, (stored) => {
      if (!isExpected(stored)) throw anotherRun(stored);
      return next;
    });
    await syncDisk(writer);
  });
}

function anotherRun(stored: Checkpoint): UserError {
  return new UserError(
    "E_UPGRADE",
    `another run ${stored ? `is upgrading ${stored.node}` : "has taken over"}`,
    {
      likely: "tailmox upgrade was started twice",
      fix: "let the other run finish; tailmox status shows whether the upgrade is complete",
    },
  );
}
