import { parseState, stateError } from "../../host/state-file.ts";
import { moveState, splitMoveRecords } from "../../pve/state/migration.ts";
import { type UnreadableFile, unreadable } from "./state-files.ts";

/** A migration after which the guest has not been seen running. */
export interface UnfinishedMove {
  readonly guest: string;
  /** The node that has the guest now. */
  readonly node: string;
  readonly target: string;
  readonly ageMs: number;
}

/** Reads what PRINT_MOVE_RECORDS printed. Records of guests that no longer exist are ignored. */
export function movesIn(
  output: string,
  homes: ReadonlyMap<string, string>,
  nowMs: number,
): { readonly unfinished: UnfinishedMove[]; readonly unreadable: UnreadableFile[] } {
  const texts = [...splitMoveRecords(output)];
  return {
    unfinished: texts.flatMap(([guest, text]) => {
      const [file, node] = [moveState(guest), homes.get(guest)];
      const record = stateError(file, text) ? undefined : parseState(file, text);
      return record && node ? [{ guest, node, target: record.to, ageMs: nowMs - record.startedMs }] : [];
    }),
    unreadable: texts.flatMap(([guest, text]) => unreadable(moveState(guest), text)),
  };
}
