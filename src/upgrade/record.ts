import { UserError } from "../errors.ts";
import type { Host, Reader } from "../host/host.ts";
import { readState } from "../host/state-file.ts";
import { LOCKS, must, replacePveFile, takePveLock } from "../pve/files/config-files.ts";
import { syncDisk } from "../pve/publish-address.ts";
import { UPGRADE_RECORD, UPGRADE_STATE, type UpgradeCheckpoint } from "../pve/state/upgrade.ts";

/** Throws E_STATE_FILE if the record is damaged or from a newer version. */
export function readTurn(reader: Pick<Reader, "text">): Promise<UpgradeCheckpoint | undefined> {
  return readState(reader, UPGRADE_STATE);
}

/**
 * Replaces the record, but only if it is still `expected`; undefined stands for no record. Two runs must never have two
 * nodes down at once, or overwrite each other's list of guests. The lock is one of pmxcfs, which works whichever node
 * is down. Throws E_UPGRADE or E_PVE_WRITE.
 */
export function replaceTurn(
  here: Host,
  expected: UpgradeCheckpoint | undefined,
  next: UpgradeCheckpoint | undefined,
): Promise<void> {
  return here.change({ what: `write ${UPGRADE_RECORD}`, undo: `rm ${UPGRADE_RECORD}` }, async (writer) => {
    const unlock = await takePveLock(writer, LOCK, LOCK_MS);
    if (!unlock) {
      throw new UserError("E_PVE_WRITE", `${UPGRADE_RECORD} could not be locked`, {
        likely: `another tailmox upgrade holds ${LOCKS}/${LOCK}`,
        fix: "wait for that run to finish; then run tailmox upgrade again",
      });
    }
    try {
      await assertTurn(writer, expected);
      if (next) await replacePveFile(writer, UPGRADE_RECORD, `${JSON.stringify(next, null, 2)}\n`);
      else await must(writer, ["rm", "-f", "--", UPGRADE_RECORD]);
    } finally {
      await unlock();
    }
    await syncDisk(writer);
  });
}

const LOCK = "tailmox-upgrade";
/** pmxcfs frees the lock of a holder that has died after 120 s. */
const LOCK_MS = 140_000;

/** Throws E_UPGRADE if another run has changed the record. */
export async function assertTurn(
  reader: Pick<Reader, "text">,
  expected: UpgradeCheckpoint | undefined,
): Promise<void> {
  const stored = await readTurn(reader);
  if (!Bun.deepEquals(stored, expected)) throw anotherRun(stored);
}

export function anotherRun(turn: UpgradeCheckpoint | undefined): UserError {
  return new UserError("E_UPGRADE", `another run ${turn ? `is upgrading ${turn.node}` : "has taken over"}`, {
    likely: "tailmox upgrade was started twice",
    fix: "let the other run finish; tailmox status shows whether the upgrade is complete",
  });
}
