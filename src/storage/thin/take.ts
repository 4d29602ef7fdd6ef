import { randomBytes } from "node:crypto";
import { basename } from "node:path/posix";
import { findLeftLock } from "../../activity/left-locks.ts";
import { DISK_TASKS } from "../../activity/read.ts";
import type { Cluster } from "../../cluster/cluster.ts";
import { UserError } from "../../errors.ts";
import { clock } from "../../host/clock.ts";
import type { Reader } from "../../host/host.ts";
import { routinely } from "../../host/unattended.ts";
import { volumesOf } from "../../pve/guests/config.ts";
import { withSettings } from "../../pve/guests/edit-config.ts";
import type { GuestSetup } from "../../pve/guests/guest.ts";
import { type NotTaken, whileQuiesced } from "../../pve/guests/quiesce.ts";
import { datasetIn } from "../../pve/guests/storage.ts";
import { isUnderWay, REPLACING, readListedTasks } from "../../pve/guests/task-lists.ts";
import type { PveNode } from "../../pve/nodes.ts";
import { renameLv, snapshotCommand } from "../../storage-tools/lvm/lvm.ts";
import { originsOf, presentHistory } from "./history.ts";
import {
  involves,
  partialName,
  type ThinVersion,
  unfinishedIn,
  type VersionLabel,
  versionName,
  versionsIn,
  versionTags,
} from "./layout.ts";
import { assertCountLeft } from "./refusals.ts";
import {
  deleteVersion,
  pruneVersions,
  readStore,
  type Store,
  type StoredVersion,
  writeVersionConfig,
} from "./store.ts";
import { makeRoom } from "./thin-space.ts";

export type GuestWithText = GuestSetup & { readonly text: string };

/** An initial sync has no job yet. `known` has the target's versions. */
type Purpose =
  | { readonly point: string }
  | { readonly target: PveNode; readonly known: readonly ThinVersion[]; readonly job: string | undefined };

/** Takes a version of all these volumes at one instant, or none. Throws E_COPY_ROOM, E_COPY_STORAGE or E_COPY_FAILED. */
export function takeVersion(
  cluster: Cluster,
  guest: GuestWithText,
  volumes: readonly string[],
  purpose: Purpose,
): Promise<StoredVersion | NotTaken> {
  return routinely(`a version of guest ${guest.id} counts only once it is complete`, async () => {
    const home = await cluster.node(guest.home);
    const reason = await whyBusy(home, guest);
    if (reason) return { outcome: "busy", reason };
    const store = await readStore(home, guest.id);
    const target = "target" in purpose ? purpose.target.name : undefined;
    // Only the unfinished versions with this purpose are leftovers. Another process may be taking a restore point, or a
    // sync for another target, at this moment.
    await pruneVersions(
      home,
      unfinishedIn(store.lvs, guest.id).filter((one) => one.takenOn === home.name && one.takenFor === target),
    );
    if (!target) await assertCountLeft(home, store, volumes, "sync");
    const needs = volumes.map((dataset) => ({ dataset, bytes: 0 }));
    await makeRoom(home, needs, { purpose: purposeOf(store, guest, purpose), guest: guest.id }, store);
    const label = await newLabel(cluster, home, store, guest, purpose, volumes);
    const name =
      "point" in purpose ? purpose.point : `sync-${Math.floor(label.timeMs / 1000)}-${label.id.slice(0, 8)}`;
    const earlier = versionsIn(store.lvs, guest.id).find((one) => one.name === name);
    if (earlier?.history === label.history) return earlier;
    if (earlier) return { outcome: "busy", reason: `the name ${name} is taken` };
    const { storages } = await cluster.config();
    const snapshots = volumes.map((volume, index) => {
      const origin = store.volumes.get(volume);
      if (!origin) throw noVolume(guest, home.name, volume);
      const slot = volumesOf(guest).find(({ volid }) => datasetIn(storages, volid) === volume)?.slot;
      const final = versionName(volume, name);
      // The first disk gets a partial name, so that the version counts as unfinished until `whileQuiesced` has
      // confirmed that the guest stood still for all snapshots.
      const first = index === 0 ? partialName(final) : final;
      return {
        origin,
        name: store.lvNameOf(first),
        final,
        tags: versionTags(label, index, slot),
        as: "sealed",
      } as const;
    });
    const find = async (among: typeof versionsIn) =>
      among((await readStore(home, guest.id)).lvs, guest.id).filter(({ id }) => id === label.id);
    const holder = target ? `the snapshots for a sync to ${target}` : `the restore point ${name}`;
    try {
      const outcome = await whileQuiesced(home, guest, volumes, snapshotCommand(snapshots), holder);
      if (outcome !== "done") {
        await deleteVersion(home, ...(await find(unfinishedIn)));
        return outcome;
      }
      await writeVersionConfig(home, label, storedText(guest));
      for (const one of snapshots.slice(0, 1))
        await renameLv(home, { vg: one.origin.vg, name: one.name }, store.lvNameOf(one.final));
    } catch (error) {
      // If this clean-up fails too, the next attempt deletes the unfinished version.
      await find(unfinishedIn)
        .then((left) => deleteVersion(home, ...left))
        .catch(() => undefined);
      throw error;
    }
    const [version] = await find(versionsIn);
    return version ?? { outcome: "changed", reason: "its new snapshots were deleted at once" };
  });
}

/**
 * The purpose decides how full the source's pool may be. A sync that replaces an older base may be taken in a nearly
 * full pool, because deleting that base frees space.
 */
function purposeOf({ lvs }: Store, { id }: GuestSetup, purpose: Purpose) {
  if ("point" in purpose) return "new point";
  return purpose.known.length === 0 ? "replica" : basePurpose(lvs, id, purpose.target.name);
}

export function basePurpose(lvs: Store["lvs"], guest: string, target: string) {
  return versionsIn(lvs, guest).some((one) => involves(one, target)) ? "next base" : "first base";
}

/** A frozen guest cannot shut down, and a disk that is being moved or resized may not match the configuration. */
const TASKS = [...DISK_TASKS, "qmmove", "move_volume", "resize", "(qm|vz)(start|shutdown|reboot|snapshot)"];

/**
 * Why no version can be taken now. The lock of a hibernated VM is no obstacle, nor is the lock that `migrate` holds
 * during its last sync. Throws E_COPY_GUEST for a lock that no wait would end.
 */
export async function whyBusy(home: Reader, guest: GuestSetup): Promise<string | undefined> {
  const { id, settings, title } = guest;
  const lock = settings.get("lock");
  if (settings.size === 0) return "its configuration is empty";
  if (lock !== undefined && !["suspended", "migrate"].includes(lock)) {
    const left = await findLeftLock(home, guest);
    if (!left) return `it is locked (${lock})`;
    if (!left.isHarmless)
      throw new UserError("E_COPY_GUEST", `${title} cannot be copied`, { likely: left.why, fix: left.fix });
  }
  const task = (await readListedTasks(home, id, TASKS)).find(isUnderWay);
  return task && `Proxmox is running the task ${task.type}`;
}

async function newLabel(
  cluster: Cluster,
  home: PveNode,
  store: Store,
  guest: GuestWithText,
  purpose: Purpose,
  volumes: readonly string[],
): Promise<VersionLabel> {
  const own = versionsIn(store.lvs, guest.id);
  const sync = "target" in purpose ? purpose : undefined;
  let history = await presentHistory(home, guest, own, { store });
  // A guest that Proxmox has migrated to this node has no versions here, so its history is looked up in its replicas.
  const replicas = sync ? [sync] : history === undefined ? await readReplicas(cluster, guest.id) : [];
  for (const { target, known } of replicas)
    history ??= await historyOn(cluster, home, store, guest, target, known);
  const serials = [...own, ...replicas.flatMap(({ known }) => known)].map(({ serial }) => serial);
  return {
    id: randomBytes(16).toString("hex"),
    history: history ?? randomBytes(8).toString("hex"),
    serial: Math.max(0, ...serials) + 1,
    timeMs: Math.floor(clock.now()),
    takenOn: home.name,
    takenFor: sync?.target.name,
    lastTask: (await readListedTasks(home, guest.id, REPLACING)).at(-1)?.start,
    jobNumber: sync?.job === undefined ? undefined : Number(/\d+$/.exec(sync.job)?.[0]),
    config: configHash(guest),
    origins: originsOf(store.lvs, volumes),
    diskCount: volumes.length,
  };
}

async function readReplicas(cluster: Cluster, guest: string) {
  const replicas = [];
  for (const job of await cluster.replication.jobs(guest)) {
    if (!(await cluster.isOnline(job.target))) continue;
    const target = await cluster.node(job.target);
    replicas.push({ target, known: versionsIn((await readStore(target, guest)).lvs, guest) });
  }
  return replicas;
}

/** Like `presentHistory`, for the versions on another node. It also asks the node that has taken them. */
export async function historyOn(
  cluster: Cluster,
  home: PveNode,
  store: Store,
  guest: GuestSetup,
  node: PveNode,
  versions: readonly ThinVersion[],
): Promise<string | undefined> {
  const third = versions.at(-1)?.takenOn ?? home.name;
  const others = [node];
  if (third !== home.name && third !== node.name && (await cluster.isOnline(third)))
    others.push(await cluster.node(third));
  return presentHistory(home, guest, versions, { store, others });
}

function storedText({ text, settings }: GuestWithText): string {
  const isOfTask = (settings.get("lock") ?? "suspended") !== "suspended";
  return isOfTask ? withSettings(text, new Map([["lock", undefined]])) : text;
}

export function configHash(guest: GuestWithText): string {
  return Bun.SHA256.hash(storedText(guest), "hex").slice(0, 24);
}

export function noVolume({ title }: Pick<GuestSetup, "title">, node: string, volume: string): UserError {
  return new UserError(
    "E_COPY_STORAGE",
    `${basename(volume)}, a disk of ${title}, does not exist on ${node}`,
    {
      likely: "its thin pool is missing, or the guest's configuration refers to a deleted disk",
      fix: `on ${node}: lvs`,
    },
  );
}
