import type { UserError } from "../../errors.ts";
import { type StateFile, stateError, usableState } from "../../host/state-file.ts";
import { BANDWIDTH_STATE } from "../records/bandwidth.ts";
import { CONFLICTS_STATE } from "../records/conflicts.ts";
import { FAILOVERS_STATE } from "../records/failover-format.ts";
import { HOLDS_STATE } from "../records/holds.ts";
import { QUEUE_STATE } from "../records/initial-syncs.ts";
import { LAN_STATE } from "../records/lan-move.ts";
import { migrationState, splitMigrationRecords } from "../records/migration.ts";
import { NETWORK_STATE } from "../records/network.ts";
import { QDEVICE_STATE } from "../records/qdevice.ts";
import { TESTS_STATE } from "../records/scheduled-tests.ts";
import { SET_ASIDE_STATE } from "../records/set-aside.ts";
import { SETTINGS_STATE } from "../records/settings.ts";
import { TUNE_STATE } from "../records/tune.ts";
import { UPGRADE_STATE } from "../records/upgrade.ts";

/** The state files that every node is asked for, by the name of their probe in node-probes.ts. */
const PROBED = {
  lanRecord: LAN_STATE,
  lines: BANDWIDTH_STATE,
  qdeviceRecord: QDEVICE_STATE,
  tuneRecord: TUNE_STATE,
  firstCopies: QUEUE_STATE,
  upgrade: UPGRADE_STATE,
  scheduledTests: TESTS_STATE,
  takeovers: FAILOVERS_STATE,
  conflicts: CONFLICTS_STATE,
  holds: HOLDS_STATE,
  setAside: SET_ASIDE_STATE,
  networkTable: NETWORK_STATE,
  settings: SETTINGS_STATE,
};

/** One file that tailmox cannot use. */
export interface UnreadableFile extends Pick<UserError, "message" | "likely" | "fix"> {
  readonly path: string;
}

/** `textOf` returns a probe's answer, or undefined if the file is missing. */
export function unreadableIn(
  node: string,
  textOf: (probe: keyof typeof PROBED) => string | undefined,
): UnreadableFile[] {
  const probes = Object.keys(PROBED) as (keyof typeof PROBED)[];
  // See `failoversIn` for the empty file.
  return probes
    .filter((probe) => probe !== "takeovers" || textOf(probe) !== "")
    .flatMap((probe) => unreadable(PROBED[probe], textOf(probe), node));
}

export function unreadable(
  file: StateFile<unknown>,
  text: string | undefined,
  node?: string,
): UnreadableFile[] {
  const error = stateError(file, text, node);
  return error ? [{ path: file.path, message: error.message, likely: error.likely, fix: error.fix }] : [];
}

/** A migration after which the guest has not been seen running. */
export interface UnfinishedMigration {
  readonly guest: string;
  /** The node that has the guest now. */
  readonly node: string;
  readonly target: string;
  readonly ageMs: number;
  /** It was a failover or an upgrade that left the guest off, for this reason. */
  readonly notStarted?: string | undefined;
}

/** Parses the output of PRINT_MIGRATION_RECORDS. Records of guests that no longer exist are ignored. */
export function migrationsIn(
  output: string,
  homes: ReadonlyMap<string, string>,
  nowMs: number,
): { readonly unfinished: UnfinishedMigration[]; readonly unreadable: UnreadableFile[] } {
  const texts = [...splitMigrationRecords(output)];
  return {
    unfinished: texts.flatMap(([guest, text]) => {
      const [file, node] = [migrationState(guest), homes.get(guest)];
      const record = usableState(file, text);
      return record && node
        ? [{ guest, node, target: record.to, ageMs: nowMs - record.startedMs, notStarted: record.notStarted }]
        : [];
    }),
    unreadable: texts.flatMap(([guest, text]) => unreadable(migrationState(guest), text)),
  };
}
