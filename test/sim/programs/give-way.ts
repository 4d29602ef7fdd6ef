import { setting } from "../../../src/pve/files/section-file.ts";
import { allVolumesOf, parseGuestConfig } from "../../../src/pve/guests/config.ts";
import { volumeName } from "../../../src/pve/guests/storage.ts";
import { COMPARE_UNIT, GIVE_WAY_SCRIPT, PROTECT_UNIT } from "../../../src/state/records/hold-units.ts";
import { HOLDS_STATE } from "../../../src/state/records/holds.ts";
import { QUEUE_FILE } from "../../../src/state/records/initial-syncs.ts";
import type { SimNode, Snapshot, Volume } from "../world.ts";
import { ignoreExit, jobsOf } from "./replication.ts";
import { isActive, startUnit } from "./systemd.ts";
import { destroySnapshot, POOL, promote, takeSnapshot } from "./zfs.ts";
import { breakSlowStreams } from "./zfs-streams.ts";

/*
 * What src/holds/give-way.pl does. A stream keeps no simulated volume busy, and a task that is interrupted puts nothing
 * back. The script itself is tested in test/unit/holds/give-way.test.ts.
 */

const isPin = ({ name }: Snapshot) => /^(?:tailmox-lost-|recv-)/.test(name);
const isPinOrOfSync = (one: Snapshot) => isPin(one) || one.name.startsWith("__replicate_tailmox_");

/** Call this when Proxmox takes a storage's lock or begins a rollback, and its result at the end. `type` is "" without a task. */
export function giveWay(node: SimNode, type: string, guest: string): () => void {
  if (!isActive(node, PROTECT_UNIT) || !node.files.has(GIVE_WAY_SCRIPT)) return () => undefined;
  const undo: (() => unknown)[] = [];
  for (const [name, volume] of node.volumes) {
    if (!new RegExp(`/(?:vm|subvol|base|basevol)-${guest}-[^/]+$`).test(name)) continue;
    const isLeft = () => node.volumes.get(name) === volume;
    const isFreed = mayBeFreed(node, type, guest, name, volume);
    if (isFreed || /rollback|template|move/.test(type)) breakSlowStreams(node, volume);
    const blockers = type.endsWith("rollback") ? rollbackBlockers(node, guest, volume) : [];
    for (const snapshot of isFreed ? volume.snapshots : blockers)
      if (snapshot.holds.delete("tailmox")) undo.push(() => isLeft() && holdAgain(node, name, snapshot));
    for (const snapshot of blockers) destroySnapshot(node, volume, snapshot);
    if (!isFreed) continue;
    const clones = volume.snapshots.flatMap((snapshot) =>
      [...node.volumes]
        .flatMap(([clone, { origin }]) => (origin === snapshot ? clone : []))
        .sort()
        .reverse(),
    );
    const areOurs = clones.every((clone) => /\/(?:kept|mounted|restoring|vm|subvol)-\d+-[^/]+$/.test(clone));
    if (clones.length === 0 || !areOurs || type === "qmrestore" || name.includes("/base")) continue;
    promote(node, clones.slice(-1));
    undo.push(() => isLeft() && promote(node, [name]));
  }
  return () => {
    for (const step of undo.toReversed()) step();
    if (undo.length > 0) startUnit(node, COMPARE_UNIT);
  };
}

function mayBeFreed(
  node: SimNode,
  type: string,
  guest: string,
  name: string,
  { snapshots }: Volume,
): boolean {
  if (/restore|destroy/.test(type)) return true;
  const home = node.db.guests.get(guest);
  if (type.endsWith("migrate") && home?.node !== node.name)
    return (
      !snapshots.some(isPin) && !jobsOf(node.db, guest).some((job) => setting(job, "target") === node.name)
    );
  if (/rollback|migrate|template|create|clone/.test(type) || home?.node !== node.name) return false;
  const uses = allVolumesOf(parseGuestConfig(node.read(home.path) ?? "")).filter(
    ({ volid, storageId }) => storageId === "local-zfs" && `${POOL}/${volumeName(volid)}` === name,
  );
  if (uses.length === 0 && type.includes("move")) return true;
  const isAttached = uses.some(({ role }) => role !== "unused" && role !== "memory");
  if (type === "" || type === "imgdel") return !isAttached;
  const hasOrigin = snapshots.some((one) => one.holds.has("tailmox") && !isPinOrOfSync(one));
  return !isAttached && !(hasOrigin && jobsOf(node.db, guest).length > 0);
}

function rollbackBlockers(node: SimNode, guest: string, { snapshots }: Volume): Snapshot[] {
  const hasLease = [QUEUE_FILE, HOLDS_STATE.path].some((path) =>
    node.read(path)?.includes(`"guest":"${guest}"`),
  );
  const newest = snapshots.findLastIndex((one) => !isPin(one) && !one.name.startsWith("__replicate_"));
  return (hasLease || jobsOf(node.db, guest).length === 0) && newest >= 0
    ? snapshots.slice(newest + 1).filter(isPinOrOfSync)
    : [];
}

/** Call this when a rollback has named its snapshot, with the volumes that have it. */
export function clearPoints(node: SimNode, guest: string, target: string, volumes: readonly Volume[]): void {
  if (!isActive(node, PROTECT_UNIT) || !node.files.has(GIVE_WAY_SCRIPT) || jobsOf(node.db, guest).length > 0)
    return;
  if (/^(?:lock:|snapstate:|template: 1)/m.test(node.read(node.db.guests.get(guest)?.path ?? "") ?? ""))
    return;
  const later = volumes.flatMap((volume) => {
    const at = volume.snapshots.findIndex(({ name }) => name === target);
    return at < 0 ? [] : volume.snapshots.slice(at + 1).map((snapshot) => ({ volume, snapshot }));
  });
  const origins = [...node.volumes.values()].map(({ origin }) => origin);
  const isFreePoint = (one: Snapshot) =>
    one.name.startsWith("__replicate_tailmox-") && one.holds.size === 0 && !origins.includes(one);
  if (later.every(({ snapshot }) => isFreePoint(snapshot)))
    for (const { volume, snapshot } of later) destroySnapshot(node, volume, snapshot);
}

function holdAgain(node: SimNode, dataset: string, snapshot: Snapshot): void {
  const isLost = isPin(snapshot) && !node.volumes.get(dataset)?.snapshots.includes(snapshot);
  try {
    (isLost ? takeSnapshot(node, `${dataset}@${snapshot.name}`) : snapshot).holds.add("tailmox");
  } catch (error) {
    ignoreExit(error);
  }
}
