import { z } from "zod";
import { clock } from "../../host/clock.ts";
import type { Host, Reader } from "../../host/host.ts";
import { line } from "../../host/json.ts";
import { readState, type StateFile, usableState } from "../../host/state-file.ts";
import { unix } from "../../host/unix-text.ts";
import { nodeName } from "../../pve/membership.ts";
import { replaceState } from "./access.ts";

/**
 * One file for each guest that was running when `tailmox migrate` began to migrate it, until it is seen running again.
 * Without it, a guest that an interrupted migration left off would look like one that is meant to be off. It is in /etc/pve
 * so that the next run can be on any node. With the way "off", it only has a handover or a state of HA to finish.
 */
export const MIGRATIONS_DIR = "/etc/pve/tailmox-moves";

const recordJson = z.object({
  schemaVersion: z.literal(1),
  from: nodeName,
  to: nodeName,
  way: z.enum(["live", "restart", "off"]),
  startedMs: z.number(),
  /** It was a failover or an upgrade that left the guest off, for this reason. */
  notStarted: line.optional(),
  /** HA ignores the guest while a failback restores its settings. This is the state to restore. */
  haState: z.string().regex(/^\w+$/).optional(),
  /** `tailmox failback` began it, and so finishes it even after the records of the failover have ended. */
  isFailback: z.boolean().optional(),
  /** Both nodes may have the guest's disks (src/migrate/handover.ts). `savedMs` names what stays on `from`. */
  handover: z.object({ from: nodeName, to: nodeName, savedMs: z.number() }).optional(),
});

export type MigrationRecord = z.output<typeof recordJson>;
export type Handover = NonNullable<MigrationRecord["handover"]>;

export function migrationState(guest: string): StateFile<MigrationRecord> {
  const path = `${MIGRATIONS_DIR}/${guest}.json`;
  return {
    path,
    schema: recordJson,
    sibling: (name) => (/^\d+\.json$/.test(name) ? migrationState(name.replace(".json", "")) : undefined),
    records: `that guest ${guest} was running before an unfinished migration`,
    fix: `start guest ${guest} if it should run, then delete the record: rm ${path}`,
  };
}

/** The records of these guests, by VMID. Throws E_STATE_FILE. */
export async function readMigrationRecords(
  here: Reader,
  guests: readonly string[],
): Promise<ReadonlyMap<string, MigrationRecord>> {
  const names = await here.list(MIGRATIONS_DIR);
  const found = await Promise.all(
    guests.map(async (guest) => {
      const record = names.includes(`${guest}.json`)
        ? await readState(here, migrationState(guest))
        : undefined;
      return record ? [[guest, record] as const] : [];
    }),
  );
  return new Map(found.flat());
}

/** Whether the services must leave a guest's volumes to its migration. After an hour, that was probably interrupted. */
export async function isBeingHandedOver(here: Reader, guest: string): Promise<boolean> {
  const file = migrationState(guest);
  const handover = usableState(file, await here.text(file.path))?.handover;
  return handover !== undefined && Math.abs(clock.now() - handover.savedMs) < 3_600_000;
}

/** Throws E_PVE_WRITE. */
export async function writeMigrationRecord(
  here: Host,
  guest: string,
  record: MigrationRecord,
): Promise<void> {
  const file = migrationState(guest);
  await replaceState(here, file, record, `rm ${file.path}`);
}

/** Records a guest that tailmox could not start on `to`, so that `doctor` reports it and `migrate` starts it. */
export function recordLeftOff(
  here: Host,
  guest: string,
  record: Required<Pick<MigrationRecord, "from" | "to" | "notStarted">>,
): Promise<void> {
  // With "restart", the next migration would wait for a shutdown that is under way.
  return writeMigrationRecord(here, guest, {
    schemaVersion: 1,
    way: "live",
    startedMs: clock.now(),
    ...record,
  });
}

/** Throws E_PVE_WRITE. */
export async function removeMigrationRecord(here: Host, guest: string): Promise<void> {
  await replaceState(here, migrationState(guest), undefined);
}

/** Prints all records, each line after its file's path. */
export const PRINT_MIGRATION_RECORDS = ["grep", "-E", "-r", "--include=*.json", "^", MIGRATIONS_DIR] as const;

/** Splits what PRINT_MIGRATION_RECORDS printed into each guest's text. */
export function splitMigrationRecords(output: string): Map<string, string> {
  const texts = new Map<string, string>();
  for (const [, guest = "", text = ""] of output.matchAll(unix(/^[^:\n]*\/(\d+)\.json:(.*)$/gm)))
    texts.set(guest, (texts.get(guest) ?? "") + text);
  return texts;
}
