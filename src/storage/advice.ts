/** The advice in a footprint that is the same for every driver. */

import { basename } from "node:path/posix";
import type { Cluster } from "../cluster/cluster.ts";
import { configPath, findSetup } from "../pve/guests/guest.ts";
import type { ClusterConfig } from "../pve/nodes.ts";
import { readFailovers } from "../state/records/failover-file.ts";
import {
  type FailoverRecord,
  formatSavedData,
  hasWholeDisks,
  isOpen,
  nameOf,
  waitsForSpace,
} from "../state/records/failovers.ts";
import { COMPARE_UNIT } from "../state/records/hold-units.ts";
import { RESTORES_STATE, type RestoreRecord } from "../state/records/restores.ts";
import { isTestVmid } from "../state/records/scheduled-tests.ts";
import { type DataSwitch, readOpenSwitches, undoCommand } from "../state/records/switches.ts";
import { parseVolume, SAVED_PREFIX, TEST_INFIX } from "../storage-tools/volume-names.ts";
import { FOOTPRINT_KINDS, type FootprintAdvice, type FootprintItem } from "./footprint.ts";

/** The storage says what exists, and the records say only what it belongs to. */
export interface Records {
  readonly node: string;
  readonly config: ClusterConfig;
  readonly failovers: readonly FailoverRecord[];
  readonly switches: readonly DataSwitch[];
  readonly restores: readonly RestoreRecord[];
}

/** Throws if one cannot be read, because the advice for data without a record would then be wrong. */
export async function readRecords(cluster: Cluster, node: string): Promise<Records> {
  const config = await cluster.config();
  const [failovers, switches, restores] = await Promise.all([
    readFailovers(cluster.here),
    readOpenSwitches(config),
    cluster.state(RESTORES_STATE).read(),
  ]);
  return { node, config, failovers, switches, restores: restores?.restores ?? [] };
}

export interface NamedVolume {
  readonly name: string;
  /** The VMID in its name, also if the owner has renamed it. */
  readonly guest: string;
  readonly tool: string;
  /** The names of the owner's snapshots that `removal` takes along. */
  readonly ownSnapshots: readonly string[];
  /** It is from `tailmox restore --as`. */
  readonly isSecondGuest: boolean;
  /** The storage's own command that deletes it. */
  readonly removal: string;
}

export interface FootprintPart extends Pick<FootprintItem, "bytes" | "isHeld"> {
  readonly advice: FootprintAdvice;
  readonly name: string;
}

/** Makes one item of the parts with the same advice. */
export function summed(parts: readonly FootprintPart[]): FootprintItem[] {
  const items = new Map<string, FootprintItem>();
  for (const { advice, name, bytes, isHeld } of parts) {
    const key = JSON.stringify(advice);
    const sum = items.get(key) ?? { names: [], bytes: 0, isHeld: false };
    items.set(key, {
      ...advice,
      names: [...sum.names, name],
      bytes: sum.bytes + bytes,
      isHeld: sum.isHeld || isHeld,
    });
  }
  return [...items.values()];
}

/** A list without sizes is still of use, so a failure of `measure` leaves the items as they are. */
export async function withFreed(
  items: FootprintItem[],
  measure: () => Promise<readonly number[]>,
): Promise<FootprintItem[]> {
  const sizes = await measure().catch(() => undefined);
  return sizes ? items.map((item, index) => ({ ...item, freedBytes: sizes[index] ?? 0 })) : items;
}

export function costOf({ freedBytes, bytes }: FootprintItem): number {
  return freedBytes ?? bytes;
}

export function inOrder(items: readonly FootprintItem[]): FootprintItem[] {
  return items.toSorted(
    (a, b) => FOOTPRINT_KINDS.indexOf(a.kind) - FOOTPRINT_KINDS.indexOf(b.kind) || costOf(b) - costOf(a),
  );
}

export function advice(
  kind: FootprintAdvice["kind"],
  what: string,
  effect: string,
  command: string,
): FootprintAdvice {
  return { kind, what, effect, command };
}

export const COMPARE = `systemctl restart ${COMPARE_UNIT}`;

/** The notes of a guest from `tailmox restore --as` begin with this. */
export const SECOND_GUEST_NOTE = "#Restore point ";

/** Anybody can write or copy such notes, so only the mark on a disk proves anything. Other notes make the guest the owner's. */
export async function hasSecondGuestNote({ config, node }: Records, guest: string): Promise<boolean> {
  const setup = config.homes.get(guest) === node ? await findSetup(config, guest) : undefined;
  const text = setup && (await config.here.text(configPath(setup, node)));
  return text?.startsWith(SECOND_GUEST_NOTE) === true;
}

/** Returns undefined for a guest's own disk, and for a replica. */
export function adviceByName(facts: Records, volume: NamedVolume): FootprintAdvice | undefined {
  const { name, guest, tool, isSecondGuest } = volume;
  const use = parseVolume(name)?.kind;
  if (use === "mounted")
    return advice(
      "mount",
      `the mounted restore points of guest ${guest}`,
      "unmount them",
      `tailmox restore ${guest} --unmount`,
    );
  if (use === "saved" || use === "restoring") return adviceForSaved(facts, volume);
  const restore = facts.restores.find((one) => one.vmid === guest && one.guest !== guest);
  if (restore) {
    const what = `the backup of guest ${restore.guest} that is being unpacked`;
    const command = `tailmox failover ${restore.from}${restore.isTest ? " --test" : ""}`;
    return advice("unfinished", what, "finish or delete it, if its command was interrupted", command);
  }
  if (isSecondGuest || (use === "disk" && isTestVmid(guest) && basename(name).includes(TEST_INFIX))) {
    const what = `guest ${guest}, the clone from ${isSecondGuest ? "a restore point" : "a test failover"}`;
    if (facts.config.homes.get(guest) !== facts.node) return destroy("clone", what, volume);
    return advice("clone", what, "delete it permanently", `${tool} stop ${guest}; ${tool} destroy ${guest}`);
  }
  return undefined;
}

export function adviceForSaved(
  { config, switches, failovers }: Records,
  volume: NamedVolume,
): FootprintAdvice {
  const { name, guest } = volume;
  const change = switches.find((one) => one.guest === guest && one.stage === "switching");
  if (change)
    return advice("unfinished", `the unfinished restore of guest ${guest}`, "finish it", undoCommand(change));
  const record = failovers.find((one) => basename(name).startsWith(`${SAVED_PREFIX}${nameOf(one)}-`));
  if (record) return adviceForRecord(record);
  const isDated = parseVolume(name)?.savedMs !== undefined;
  // The service that would record it again does nothing on a standalone host.
  if (isDated && config.members.size === 0)
    return destroy("saved", `saved data of guest ${guest}, which may exist nowhere else`, volume);
  return isDated
    ? advice(
        "saved",
        `saved data of guest ${guest} whose record is lost`,
        "record it again, after which this list says how to delete it",
        COMPARE,
      )
    : destroy(
        "former-replica",
        `a disk of guest ${guest} that was set aside, whose data may exist nowhere else`,
        volume,
      );
}

export function adviceForRecord(record: FailoverRecord): FootprintAdvice {
  if (isOpen(record) && !waitsForSpace(record)) {
    const what = `the failover of guest ${record.guest}, which ends once its changes on ${record.fromNode} are saved`;
    return advice("unfinished", what, "see what it is waiting for", "tailmox failover");
  }
  const risk = hasWholeDisks(record) ? " --accept-risk whole-disk" : "";
  const command = `tailmox failover --unreplicated ${nameOf(record)} --delete${risk}`;
  return advice("saved", formatSavedData(record), "delete this data permanently", command);
}

export function adviceForReplica(guest: string, node: string, hasJob: boolean): FootprintAdvice {
  return advice(
    hasJob ? "replica" : "former-replica",
    `the ${hasJob ? "" : "former "}replica of guest ${guest}`,
    `delete it, so that the guest cannot fail over to ${node}`,
    `tailmox replicate ${guest} ${node} --remove`,
  );
}

export function adviceForPoints(guest: string, isOwn: boolean): FootprintAdvice {
  const what = `the scheduled restore points of guest ${guest}, as many as the setting restore-points keeps`;
  const effect = `delete them permanently${isOwn ? "" : " with the next sync"}`;
  return advice("snapshots", what, effect, `tailmox restore ${guest} scheduled --delete`);
}

export function cancelSync(guest: string, target: string): FootprintAdvice {
  const what = `the initial sync of guest ${guest} to ${target}`;
  return advice(
    "initial-sync",
    what,
    "cancel it and delete that replica",
    `tailmox replicate ${guest} ${target} --remove`,
  );
}

/** For a volume that no command of ours deletes. */
export function destroy(
  kind: FootprintAdvice["kind"],
  what: string,
  { removal, ownSnapshots }: NamedVolume,
): FootprintAdvice {
  const also = ownSnapshots.length > 0 ? `, with your snapshots (${ownSnapshots.join(", ")})` : "";
  return advice(kind, what, `delete it permanently${also}`, removal);
}
