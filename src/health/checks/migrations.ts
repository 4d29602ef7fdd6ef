import { parseState, stateError } from "../../host/state-file.ts";
import { migrationState, splitMigrationRecords } from "../../pve/state/migration.ts";
import { type UnreadableFile, unreadable } from "./state-files.ts";

/** A migration after which the guest has not been seen running. */
export interface UnfinishedMigration {
  readonly guest: string;
  /** The node that has the guest now. */
  readonly node: string;
  readonly target: string;
  readonly ageMs: number;
}

/** Reads what PRINT_MOVE_RECORDS printed. Records of guests that no longer exist are ignored. */
export function migrationsIn(
  output: string,
  homes: ReadonlyMap<string, string>,
  nowMs: number,
): { readonly unfinished: UnfinishedMigration[]; readonly unreadable: UnreadableFile[] } {
  const texts = [...splitMigrationRecords(output)];
  return {
    unfinished: texts.flatMap(([guest, text]) => {
      const [file, node] = [migrationState(guest), homes.get(guest)];
      const record = stateError(file, text) ? undefined : parseState(file, text);
      return record && node ? [{ guest, node, target: record.to, ageMs: nowMs - record.startedMs }] : [];
    }),
    unreadable: texts.flatMap(([guest, text]) => unreadable(migrationState(guest), text)),
  };
}
