/**
 * Plans the return of a restored guest to its former storages, with nothing but Proxmox's own commands. A volume takes up
 * to three steps, of which each leaves a guest that can start, and a second run finds from the configuration what is left:
 *
 * 1. If no storage of the target takes its format, it is moved into a temporary directory on its node (transit.ts).
 * 2. The migration copies it to its former storage. If Proxmox cannot do that, it lands on another one, or in that
 *    directory on the target.
 * 3. From there it is moved to its former storage (move-disks.ts).
 */

import { movesTo, type Places, transitOf } from "../cluster/guests/former-storages.ts";
import { listed, size } from "../format.ts";
import { setting } from "../pve/files/section-file.ts";
import { readSpace, type Space } from "../pve/guests/backup-target.ts";
import { type GuestVolume, sizeOf } from "../pve/guests/config.ts";
import { datasetIn, storageOf } from "../pve/guests/storage.ts";
import { mountOf } from "../pve/guests/storage-location.ts";
import { snapshotsOf } from "../pve/guests/storage-on-node.ts";
import { hasTrait } from "../pve/traits/storage-types.ts";
import { readFileSystem } from "../storage/file-system.ts";
import { isUnlimited } from "../storage/measure.ts";
import { spaceOfMount } from "../storage-tools/volume-names.ts";
import {
  bytesIn,
  type CopyFacts,
  type CopyNeed,
  chooseStorage,
  type FullCopy,
  fullCopyOf,
  type Route,
  readCopyFacts,
  type WayHome,
} from "./full-copy.ts";
import { isMovedWhileOff, roomOn } from "./move-disks.ts";
import { refusal, refuseAll } from "./refusals.ts";
import { TRANSIT_BASE, TRANSIT_SPACE, transitSection } from "./transit.ts";

const REASON = { message: "it was restored from a backup, and returns to its former storage" };

/** Returns undefined if the guest has no local volume. Throws E_MOVE or E_BANDWIDTH_UNKNOWN. */
export async function planWayHome(route: Route, places: Places): Promise<FullCopy | undefined> {
  const { guest, target } = route;
  const facts = await readCopyFacts(route, REASON, []);
  if (!facts) return undefined;
  const silent = [...new Set(places.values())].filter((id) => !facts.free.has(id));
  refuseAll(
    guest,
    silent.map((id) =>
      refusal(
        guest,
        `its former storage ${id} is not active on ${target.name}`,
        `bring it back, then run the same command again. If it is gone for good: pvesm set ${id} --disable 1`,
      ),
    ),
  );
  const live = facts.whyNotLive === undefined ? findWay(route, facts, places, true) : undefined;
  const isLive = live?.transitNodes.length === 0 && !live.moves.some((one) => isMovedWhileOff(guest, one));
  const { storages, ...way } = isLive ? live : findWay(route, facts, places, false);
  const whyNotLive = isLive
    ? undefined
    : (facts.whyNotLive ?? "one of its disks can be converted only while it is off");
  refuseAll(
    guest,
    [...way.staged, ...way.moves.map(({ volume }) => volume)].map((one) => whyNotMoved(route, facts, one)),
  );
  if (way.staged.length > 0) await assertRoomToStage(route, way.staged);
  const copy = fullCopyOf(route, { ...facts, whyNotLive }, storages, await needsOf(route, facts, way));
  const byHand = `to see what its old disks there take, and how to delete them: tailmox failover --unreplicated ${guest.id}`;
  return { ...copy, wayHome: way, ...(way.transitNodes.length + way.moves.length > 0 && { byHand }) };
}

function findWay(route: Route, { volumes, free }: CopyFacts, places: Places, isLive: boolean) {
  const { config, guest, source, target } = route;
  const transit = transitOf(guest.id);
  const others = config.storages.filter(({ id }) => id !== transit);
  // The transit storage is the last resort, so the choice must not find it on the target.
  const withTransit = {
    ...route,
    config: { ...config, storages: [...others, transitSection(guest, [source.name])] },
  };
  // Proxmox maps whole storages, so the largest volume on each decides where all of them land.
  const landingOf = (group: readonly GuestVolume[]) => {
    const former = group
      .toSorted((a, b) => sizeOf(b) - sizeOf(a))
      .flatMap(({ slot }) => places.get(slot) ?? []);
    return chooseStorage(withTransit, group, free, isLive, former);
  };
  const byStorage = (some: readonly GuestVolume[]) => [
    ...Map.groupBy(some, ({ storageId = "" }) => storageId),
  ];
  const staged = byStorage(volumes).flatMap(([, group]) =>
    landingOf(group) || hasTrait(storageOf(config.storages, group[0]?.volid ?? ""), "importsRaw")
      ? []
      : group,
  );
  const formatOf = (volume: GuestVolume) => (isUnlimited(guest, volume) ? "subvol" : "raw");
  const sent = volumes.map((one) =>
    staged.includes(one)
      ? { ...one, storageId: transit, volid: `${transit}:${guest.id}/${one.slot}.${formatOf(one)}` }
      : one,
  );
  const mapped = new Map(byStorage(sent).map(([id, group]) => [id, landingOf(group) ?? transit]));
  const landed = sent.map((one) => ({ ...one, storageId: mapped.get(one.storageId ?? "") ?? "" }));
  return {
    staged,
    transitNodes: [
      ...(staged.length > 0 ? [source.name] : []),
      ...([...mapped.values()].includes(transit) ? [target.name] : []),
    ],
    storages: new Map([...mapped].filter(([from, to]) => from !== to)),
    landings: new Map(landed.map(({ slot, storageId }) => [slot, storageId])),
    moves: movesTo(places, guest.id, landed),
  };
}

/** Proxmox refuses these moves, and would do so only after the guest's shutdown. */
function whyNotMoved({ guest }: Route, { volumes }: CopyFacts, { slot, role }: GuestVolume) {
  const { id, home, tool } = guest;
  const names = volumes.flatMap((one) => (one.slot === slot ? snapshotsOf(guest, one.volid) : []));
  if (names.length > 0)
    return refusal(
      guest,
      "Proxmox cannot convert a disk with snapshots",
      `if you no longer need them, on ${home}: ${[...new Set(names)].map((name) => `${tool} delsnapshot ${id} ${name}`).join("; ")}`,
    );
  if (role !== "unused" || tool !== "pct") return undefined;
  return refusal(
    guest,
    `Proxmox cannot convert ${slot}, because it is not attached`,
    "attach that volume, or remove it",
  );
}

async function assertRoomToStage({ guest, source }: Route, staged: readonly GuestVolume[]): Promise<void> {
  const missing = bytesIn(staged) - roomOn(await readSpace(source), TRANSIT_SPACE);
  if (missing <= 0) return;
  throw refusal(
    guest,
    `its disks have to pass through /var/lib/vz on ${source.name}, which lacks ${size(missing)} for their full size`,
    `free up space there, as this shows on ${source.name}: pvesm status --storage ${TRANSIT_SPACE}`,
  );
}

/** A volume that is moved on the target takes room twice until its move ends. */
async function needsOf(route: Route, { volumes, spaces }: CopyFacts, { landings, moves }: WayHome) {
  const known = new Map<string, Claimed[]>();
  const needs: CopyNeed[] = [];
  for (const volume of volumes) {
    const last = moves.flatMap((one) => (one.volume.slot === volume.slot ? one.storage : []));
    const stops = [landings.get(volume.slot) ?? "", ...last];
    for (const [index, storage] of stops.entries()) {
      const claimed = known.get(storage) ?? (await claimedBy(route, spaces, storage));
      known.set(storage, claimed);
      needs.push(
        ...claimed.map((one) => ({ ...one, bytes: sizeOf(volume), isPassing: index < last.length })),
      );
    }
  }
  return needs;
}

type Claimed = Omit<CopyNeed, "bytes">;

/** A volume in a directory takes room in its file system, and in the pool below that. */
async function claimedBy(
  { config, guest, target }: Route,
  spaces: readonly Space[],
  id: string,
): Promise<Claimed[]> {
  const isTransit = id === transitOf(guest.id);
  const storage = isTransit ? TRANSIT_SPACE : id;
  const section = config.storages.find((one) => one.id === id);
  const own = {
    storage,
    dataset: datasetIn(config.storages, `${id}:copy`),
    freeBytes: roomOn(spaces, storage),
  };
  if (own.dataset !== undefined) return [own];
  const path = isTransit ? TRANSIT_BASE : section && mountOf(section);
  if (path === undefined) {
    const group = section && setting(section, "vgname");
    return [{ ...own, ...(group && { sharedSpace: `lvm ${group}` }) }];
  }
  const found = await readFileSystem(target, config.storages, path);
  const inPool =
    found.storage === undefined ? [] : [{ ...own, storage: found.storage, dataset: `${found.storage}/copy` }];
  return [{ ...own, sharedSpace: spaceOfMount(found) }, ...inPool];
}

export function wayHomeNotes({ guest }: Route, { staged, transitNodes, moves }: WayHome): string[] {
  if (staged.length + moves.length === 0) return [];
  const slots = listed(new Set([...staged, ...moves.map(({ volume }) => volume)].map(({ slot }) => slot)));
  const through =
    transitNodes.length > 0
      ? ` That uses the temporary storage ${transitOf(guest.id)} in /var/lib/vz on ${listed(transitNodes)}, from which the guest runs if a later step fails.`
      : "";
  return [
    `Proxmox cannot migrate ${slots} of ${guest.title} directly, so it also copies that within a node, which adds to the time.${through}`,
  ];
}
