/**
 * What a failover changed in a guest's configuration so that it could start on another node. Each failover of a guest
 * adds one record, which stays until the guest is back on the node that it left. The failover records cannot hold this,
 * because they end before the failback.
 */

import { z } from "zod";
import { clock } from "../../host/clock.ts";
import type { Host, Reader } from "../../host/host.ts";
import { line } from "../../host/json.ts";
import { parseState, type StateFile } from "../../host/state-file.ts";
import { readPveFile } from "../../pve/files/pve-files.ts";
import { editPveFile } from "../../pve/files/write.ts";
import { type GuestConfig, parseGuestConfig } from "../../pve/guests/config.ts";
import { settingsIn, withSettings } from "../../pve/guests/edit-config.ts";
import { configPath, type GuestId } from "../../pve/guests/guest.ts";
import { isSameGuest } from "../../pve/guests/identity.ts";
import { nodeName } from "../../pve/membership.ts";
import { openState } from "./access.ts";

export const ADJUSTMENTS_FILE = "/etc/pve/tailmox-adjustments.json";

/** A failover records the guest's settings within this time. Saved data that is older is from an earlier failover. */
export const RECORDING_MS = 10 * 60_000;

const key = z.string().regex(/^[a-z][\w.-]*$/);

const recordJson = z.object({
  guest: z.string().regex(/^\d{1,9}$/),
  tool: z.enum(["qm", "pct"]),
  /** The node that the guest left. */
  node: nodeName,
  atMs: z.number(),
  /** The guest has since failed back to the node of an earlier failover, so this node is not where it belongs. */
  isStopover: z.boolean().optional(),
  /** It has continued from a backup, on whichever storage had room. `original` has the storages to which it returns. */
  isRestored: z.boolean().optional(),
  /**
   * The guest's settings on that node. They also tell it from a later guest with its VMID, and say whether a setting that
   * only a second failover changed belongs to this node.
   */
  original: z.record(key, z.string()),
  adjustments: z.array(
    z.object({
      key,
      /** The snapshot or other section that has the setting. Without it, this is a current setting. */
      section: z
        .string()
        .regex(/^[\w:-]+$/)
        .optional(),
      /** The original value, if there was one. */
      was: z.string().optional(),
      /** The value with which the guest started, unless the setting was left out. */
      value: z.string().optional(),
      why: line,
    }),
  ),
});
export type AdjustmentRecord = z.output<typeof recordJson>;

/** The records are in the order of the failovers. */
const adjustmentsJson = z.object({ schemaVersion: z.literal(1), records: z.array(recordJson) });

export const ADJUSTMENTS_STATE: StateFile<z.output<typeof adjustmentsJson>> = {
  path: ADJUSTMENTS_FILE,
  schema: adjustmentsJson,
  records: "the settings that a failover left out or changed, and that the failback restores",
  fix: `run mv ${ADJUSTMENTS_FILE} /root/, and restore the guests' original settings by hand from that file`,
};

/** Whether this failover has made the record. A later time alone proves nothing, because another node's clock may be ahead. */
export function isDepartureOf(
  { guest, node, atMs }: AdjustmentRecord,
  failover: { readonly guest: string; readonly fromNode: string; readonly takenMs: number },
): boolean {
  const laterMs = atMs - failover.takenMs;
  return guest === failover.guest && node === failover.fromNode && laterMs >= 0 && laterMs < RECORDING_MS;
}

/** Throws E_STATE_FILE for a damaged or newer file. */
export async function readAdjustments(node: Reader): Promise<AdjustmentRecord[]> {
  return parseState(ADJUSTMENTS_STATE, await readPveFile(node, ADJUSTMENTS_FILE))?.records ?? [];
}

/** `edit` may run several times. The file is deleted when it becomes empty. Throws E_PVE_WRITE. */
export async function editAdjustments(
  here: Host,
  what: string,
  edit: (records: readonly AdjustmentRecord[]) => AdjustmentRecord[],
): Promise<void> {
  await openState(here, ADJUSTMENTS_STATE).update({ what, undo: "see tailmox help failback" }, (current) => {
    const records = edit(current?.records ?? []);
    return records.length === 0 ? undefined : { schemaVersion: 1, records };
  });
}

/** A change of one setting. A value of undefined removes it. */
export interface SettingChange {
  readonly key: string;
  readonly section?: string | undefined;
  readonly value?: string | undefined;
}

/** A guest that is about to be failed over. `home` is the failed node. */
interface AdjustedGuest {
  readonly guest: GuestId & { readonly home: string };
  /** The node that has its configuration, if HA has already moved it. */
  readonly owner?: string | undefined;
  /** The time of the failover, if that is not now. */
  readonly atMs?: number | undefined;
  readonly isRestored?: boolean;
  readonly adjustments: readonly (SettingChange & { readonly why: string })[];
}

/**
 * Records the original settings of these guests in one change. Call it before they are reassigned, and also for those
 * without adjustments. It replaces what an interrupted run has recorded. Throws E_PVE_WRITE or E_STATE_FILE.
 */
export async function recordAdjustments(here: Host, guests: readonly AdjustedGuest[]): Promise<void> {
  const texts = await Promise.all(
    guests.map(({ guest, owner = guest.home }) => readPveFile(here, configPath(guest, owner))),
  );
  const what = `record the original settings of ${guests.map(({ guest }) => guest.id).join(", ")}`;
  await editAdjustments(here, what, (records) =>
    guests.reduce((all, one, index) => withRecord(all, one, texts[index]), [...records]),
  );
}

function withRecord(
  records: AdjustmentRecord[],
  { guest, adjustments, atMs = clock.now(), isRestored }: AdjustedGuest,
  text: string | undefined,
): AdjustmentRecord[] {
  if (text === undefined) return records;
  const currentValue = ({ key, section }: SettingChange) => settingsIn(text, section)?.[key];
  const last = records.findLast((one) => one.guest === guest.id);
  const isUnused =
    last?.node === guest.home && last.adjustments.every((one) => currentValue(one) === one.was);
  const { cipassword: _secret, sshkeys: _long, ...original } = settingsIn(text) ?? {};
  return [
    ...records.filter((one) => !(isUnused && one === last)),
    {
      guest: guest.id,
      tool: guest.tool,
      node: guest.home,
      atMs,
      ...(isRestored && { isRestored }),
      original,
      adjustments: adjustments.map((one) => {
        const { key, section, value, why } = one;
        return { key, section, was: currentValue(one), value, why };
      }),
    },
  ];
}

/**
 * Makes the changes of a guest's newest record. `node` owns the guest by now, and has not started it yet. A setting that
 * no longer has its original value stays, so this can be repeated. Throws E_PVE_WRITE or E_STATE_FILE.
 */
export async function applyAdjustments(node: Host, guest: GuestId): Promise<void> {
  const record = (await readAdjustments(node)).findLast((one) => one.guest === guest.id);
  if (!record || record.node === node.name || record.adjustments.length === 0) return;
  await changeSettings(node, guest, `adjust the configuration of guest ${guest.id}`, (text) =>
    isRecordOf(record, { ...guest, ...parseGuestConfig(text) })
      ? record.adjustments.filter(({ key, section, was }) => settingsIn(text, section)?.[key] === was)
      : [],
  );
}

/** Changes the configuration of a guest that `node` owns, as one change, or as none if it would stay the same. */
export async function changeSettings(
  node: Host,
  guest: GuestId,
  what: string,
  changesFor: (text: string) => readonly SettingChange[],
): Promise<void> {
  const path = configPath(guest, node.name);
  const edit = (text: string | undefined) => text && withChanges(text, changesFor(text));
  const text = await readPveFile(node, path);
  if (edit(text) === text) return;
  await editPveFile(node, path, what, edit, "see tailmox help failback");
}

export function withChanges(text: string, changes: readonly SettingChange[]): string {
  return changes.reduce(
    (all, { key, section, value }) => withSettings(all, new Map([[key, value]]), section),
    text,
  );
}

/** Whether a record is about this guest, and not about an earlier one with its VMID. */
export function isRecordOf(
  record: AdjustmentRecord,
  guest: GuestId & Pick<GuestConfig, "settings">,
): boolean {
  if (record.guest !== guest.id || record.tool !== guest.tool) return false;
  const original = new Map(Object.entries(record.original));
  // A container that was started without its network card gets a new MAC address when the owner adds one.
  const started = new Map(original);
  for (const { key, section, value } of record.adjustments)
    if (section === undefined && value === undefined) started.delete(key);
  return [original, started].some((settings) => isSameGuest({ settings }, guest));
}
