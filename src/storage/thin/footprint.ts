/** Says for each logical volume of ours what it is, and how the owner frees it. */

import { findSetup } from "../../pve/guests/guest.ts";
import { findJob } from "../../pve/replication/jobs.ts";
import { isOpen } from "../../state/records/failovers.ts";
import { isSending } from "../../state/records/initial-syncs.ts";
import { type Lv, lvPath } from "../../storage-tools/lvm/list.ts";
import { guestOfDisk, isThin, parseVolume, SAVED_PREFIX, vmidIn } from "../../storage-tools/volume-names.ts";
import {
  advice,
  adviceByName,
  adviceForPoints,
  adviceForRecord,
  adviceForReplica,
  cancelSync,
  type FootprintPart,
  hasSecondGuestNote,
  type Records,
  readRecords,
  summed,
  withFreed,
} from "../advice.ts";
import type { Driver } from "../driver.ts";
import type { FootprintAdvice, FootprintItem } from "../footprint.ts";
import { hasCloneMark, mountedName, partsOf } from "./clones.ts";
import { freedByLvs } from "./freed.ts";
import { fieldsOf, unfinishedIn, versionsIn } from "./layout.ts";
import { lvOf, readStore, type Store, type StoredVersion } from "./store.ts";
import { snapshotsOf } from "./volumes.ts";

export const thinFootprint: Driver["footprint"] = async (cluster, node, measureWithinMs) => {
  const store = await readStore(node);
  if (store.lvs.length === 0) return [];
  const records = await readRecords(cluster, node.name);
  const left = new Map([...store.volumes].map(([name, lv]) => [lv.uuid, name]));
  const parts: FootprintPart[] = [];
  const add = (lvs: readonly Lv[], advice: FootprintAdvice) => {
    for (const lv of lvs) {
      parts.push({
        advice,
        name: left.get(lv.uuid) ?? lv.name,
        bytes: Number(fieldsOf(lv).bytes ?? 0),
        isHeld: false,
      });
      left.delete(lv.uuid);
    }
  };
  for (const name of [...store.volumes.keys()].filter(parseVolume)) {
    const found = await adviceForVolume(records, store, name);
    if (found) add(partsOf(store, name), found);
  }
  for (const version of [...versionsIn(store.lvs), ...unfinishedIn(store.lvs)])
    add(lvsOf(version), await adviceForVersion(records, version, await isSending(node, version.guest)));
  for (const lv of store.volumes.values()) {
    const hasPrefix = /^tmx(?:part|new)?_/.test(lv.name) || lv.name.startsWith(`snap_${SAVED_PREFIX}`);
    // The owner may have a volume such as "tmx_data".
    const guest = vmidIn(lv.name.replaceAll("_", "-"));
    const isOurs = (hasPrefix && guest !== undefined) || lv.name === `tmx_repair-${lv.pool}`;
    if (!left.has(lv.uuid) || !isOurs) continue;
    const what = `what an unfinished command has made${guest === undefined ? "" : ` for guest ${guest}`}`;
    add([lv], advice("unfinished", what, "delete it, unless that command is still running", removal([lv])));
  }
  const items = summed(parts);
  if (measureWithinMs === undefined) return items;
  const sets = items.map((item) => goneWith(store, item));
  return withFreed(items, () => freedByLvs(node, sets, measureWithinMs));
};

/** A replica is removed together with its points, and saved data with the clone through which it is mounted. */
function goneWith(store: Store, { kind, names }: FootprintItem): Lv[] {
  const isReplica = kind === "replica" || kind === "former-replica";
  const versions = isReplica ? versionsIn(store.lvs) : [];
  const synced = versions.filter(
    (one) => one.kind === "sync" && one.disks.some(({ lv }) => names.includes(lv.name)),
  );
  const points = versions.filter(
    (one) => one.kind === "point" && synced.some(({ guest }) => guest === one.guest),
  );
  const mounted = kind === "saved" ? names.map(mountedName) : [];
  return [
    ...[...names, ...mounted].flatMap((name) => store.volumes.get(name) ?? []),
    ...points.flatMap(lvsOf),
  ];
}

async function adviceForVolume(records: Records, store: Store, name: string) {
  const { config, node } = records;
  const guest = parseVolume(name)?.guest ?? "";
  const setup =
    guestOfDisk(name) && config.homes.get(guest) === node ? await findSetup(config, guest) : undefined;
  const isSecondGuest = hasCloneMark(store.volumes.get(name)) && (await hasSecondGuestNote(records, guest));
  return adviceByName(records, {
    name,
    guest,
    isSecondGuest,
    tool: setup?.tool ?? "qm",
    ownSnapshots: [...snapshotsOf(store, name).keys()],
    removal: removal(partsOf(store, name)),
  });
}

async function adviceForVersion(
  { config, node, failovers }: Records,
  version: StoredVersion,
  isQueued: boolean,
) {
  const { guest, kind, takenOn, takenFor } = version;
  const open = failovers.find((one) => one.guest === guest && one.fromNode === node && isOpen(one));
  if (open) return adviceForRecord(open);
  const setup = await findSetup(config, guest);
  const byHand = (what: string) =>
    advice("former-replica", what, "delete it permanently", removal(lvsOf(version)));
  if (!setup?.pools.some(isThin))
    return byHand(`an old state of guest ${guest}, whose data may exist nowhere else`);
  if (setup.home !== node) {
    const hasJob = findJob(config, { guest, target: node }) !== undefined;
    return hasJob && kind === "point" ? adviceForPoints(guest, false) : adviceForReplica(guest, node, hasJob);
  }
  if (kind === "point") return adviceForPoints(guest, true);
  const target = (takenOn === node ? takenFor : takenOn) ?? "";
  if (findJob(config, { guest, target })) {
    const what = `the snapshot on which the next sync of guest ${guest} to ${target} builds`;
    return advice("snapshots", what, "free its space with a sync", `tailmox replicate ${guest} ${target}`);
  }
  if (isQueued) return cancelSync(guest, target);
  const what = `the snapshot from which the replication of guest ${guest} to ${target} could resume`;
  return advice("snapshots", what, "delete it", removal(lvsOf(version)));
}

function lvsOf({ disks }: StoredVersion): Lv[] {
  return disks.map(({ lv }) => lvOf(lv));
}

function removal(lvs: readonly Lv[]): string {
  return `lvremove -f ${lvs.map(lvPath).join(" ")}`;
}
