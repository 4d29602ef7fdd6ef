import { basename, dirname } from "node:path";
import { ageOf } from "../../ages.ts";
import type { UserError } from "../../errors.ts";
import type { Reader } from "../../host/host.ts";
import { rememberLast } from "../../host/remember-last.ts";
import { isClusterWide, type StateFile, stateError, usableState } from "../../host/state-file.ts";
import {
  type MigrationRecord,
  migrationState,
  splitMigrationRecords,
} from "../../state/records/migration.ts";
import { STATE_FILES } from "../../state/registry/registry.ts";
import { probesFor } from "./node-probes.ts";

/** One file that tailmox cannot use. */
export interface UnreadableFile extends Pick<UserError, "message" | "likely" | "fix"> {
  readonly path: string;
}

/** The state files that a probe prints anyway, by the name of that probe. */
const PROBED = Object.entries(probesFor("", [], false)).flatMap(([probe, { argv }]) =>
  STATE_FILES.filter(({ path }) => argv[0] === "cat" && path === argv.at(-1)).map((file) => {
    const isDamaged = rememberLast((text: string) => stateError(file, text) !== undefined);
    return { probe, file, isDamaged };
  }),
);

export function unreadableIn(node: string, textOf: (probe: string) => string | undefined): UnreadableFile[] {
  return PROBED.flatMap(({ probe, file, isDamaged }) => {
    const text = textOf(probe);
    return text !== undefined && isDamaged(text) ? unreadable(file, text, node) : [];
  });
}

/**
 * Checks every state file of a node, and with `withCluster` those in /etc/pve too. It uses no probes, because some files
 * contain secrets, and the output of probes reaches the log and other monitors.
 */
export async function readUnreadable(reader: Reader, withCluster: boolean, node?: string) {
  const kinds = STATE_FILES.filter((file) => withCluster || !isClusterWide(file));
  const found = [...Map.groupBy(kinds, ({ path }) => dirname(path))].map(async ([directory, own]) => {
    const files = (await reader.list(directory)).flatMap((name) =>
      own.flatMap((file) => (basename(file.path) === name ? file : (file.sibling?.(name) ?? []))),
    );
    return Promise.all(files.map(async (file) => unreadable(file, await reader.text(file.path), node)));
  });
  return (await Promise.all(found)).flat(2);
}

function unreadable(file: StateFile<unknown>, text: string | undefined, node?: string): UnreadableFile[] {
  const error = stateError(file, text, node);
  return error ? [{ path: file.path, message: error.message, likely: error.likely, fix: error.fix }] : [];
}

/** A migration after which the guest has not been seen running. */
export interface UnfinishedMigration extends Pick<MigrationRecord, "to" | "way" | "notStarted" | "haState"> {
  readonly guest: string;
  /** The node that has the guest now. */
  readonly node: string;
  readonly ageMs: number;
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
      const [record, node] = [usableState(migrationState(guest), text), homes.get(guest)];
      return record && node
        ? { ...record, guest, node, ageMs: ageOf(record.startedMs, nowMs) ?? Infinity }
        : [];
    }),
    unreadable: texts.flatMap(([guest, text]) => unreadable(migrationState(guest), text)),
  };
}
