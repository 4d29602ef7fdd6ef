/** The writable clones of mirrors, on which guests run after a failover and in its test. */

import type { Cluster } from "../cluster/cluster.ts";
import { CLUSTER_FILES, readClusterFacts } from "../cluster/guests/cluster-facts.ts";
import { obstacleOf, reasonOf, UserError } from "../errors.ts";
import { listed } from "../format.ts";
import type { Step } from "../host/step.ts";
import type { Placed } from "../placement/assess.ts";
import type { Adjustment } from "../placement/assessment.ts";
import {
  liveCloneOf,
  livePathOf,
  type MirrorUse,
  mappedEntry,
  redirected,
  sourcesOf,
} from "../placement/directories.ts";
import { readPveFile } from "../pve/files/pve-files.ts";
import { parseSections, putSections, type Section } from "../pve/files/section-file.ts";
import { editPveFile } from "../pve/files/write.ts";
import { propertiesOf } from "../pve/guests/config.ts";
import type { GuestId, GuestSetup } from "../pve/guests/guest.ts";
import type { PveNode } from "../pve/nodes.ts";
import { needOf } from "../pve/traits/config-keys.ts";
import { changeSettings, readAdjustments, type SettingChange } from "../state/records/adjustments.ts";
import type { Mirror } from "../state/records/mirrors.ts";
import { deleteVolume, type MirrorVolume, mountVolume } from "../storage/mirrors/volumes.ts";
import { cloneAt, filesPathOf, type MirrorName, mirrorName } from "../storage-tools/mirror-names.ts";
import { listTree } from "../storage-tools/rsync/directories.ts";
import { changedSince } from "../storage-tools/rsync/listing.ts";
import { filesOf, readBase, readStore, type Store } from "./store.ts";

export function mirrorsOf({ adjustments }: { readonly adjustments: readonly Adjustment[] }): MirrorUse[] {
  return adjustments.flatMap(({ mirrors = [] }) => mirrors);
}

/** It precedes the reassignment. A guest for which it fails gets an entry in `failures`, and stays on its node. */
export function cloneSteps(
  cluster: Cluster,
  placed: readonly Placed[],
  failures: Map<string, string>,
): Step[] {
  const users = placed.filter((one) => mirrorsOf(one).length > 0);
  const paths = new Set(users.flatMap(mirrorsOf).map(({ source }) => source.path));
  const step: Step = {
    name: "directories",
    title: `mount the mirrors of ${listed(paths)} for the guests`,
    usually: "usually 2 s each",
    async do() {
      for (const one of users.filter(({ guest }) => !failures.has(guest.id))) {
        try {
          const node = await cluster.node(one.node);
          for (const use of mirrorsOf(one)) {
            await mountClone(cluster, node, liveCloneOf(use), "keep");
            if (needOf(use.source.key) === "virtiofs") await mapClone(cluster, node, use);
          }
        } catch (error) {
          failures.set(one.guest.id, reasonOf(error));
        }
      }
      return users.some(({ guest }) => failures.has(guest.id))
        ? { warning: "not all are mounted" }
        : "mounted";
    },
  };
  return users.length > 0 ? [step] : [];
}

/** Makes the clone unless it exists. */
export async function mountClone(
  cluster: Cluster,
  node: PveNode,
  clone: MirrorName,
  way: "keep" | "mount" | "show",
) {
  let store = await readStore(cluster, node);
  if (!store.find(clone)) {
    const { use: _, ordinal: __, ...version } = clone;
    await store.get(version).derive(clone);
    store = await readStore(cluster, node);
  }
  await mountVolume(node, store.get(clone), way);
}

/** Deletes a clone together with the entries of mappings that lead into it. */
export async function deleteClone(node: PveNode, clone: MirrorVolume): Promise<void> {
  await deleteVolume(node, clone);
  await unmapClone(node, clone);
}

/** Leads a VM's mapping to its clone on this node. A mapping has one entry for each node, which all of its VMs follow. */
async function mapClone(cluster: Cluster, node: PveNode, use: MirrorUse): Promise<void> {
  const [{ id }, path] = [use.source, livePathOf(use)];
  const facts = await readClusterFacts(cluster.here);
  const present = mappedEntry(facts.mappings.dir, id, node.name)?.get("path");
  if (present === path) return;
  const users = (await cluster.guests.list(node.name)).filter(({ settings }) =>
    sourcesOf(facts, node.name, settings).some((one) => one.id === id),
  );
  if (present !== undefined && (users.length > 0 || !cloneAt(present)))
    throw new UserError("E_DIRECTORY", `the mapping ${id} already leads to ${present} on ${node.name}`, {
      likely: "another VM has failed over with a different version of that directory",
      fix: "fail over again, with the same --from as for that VM",
    });
  await editMappings(node, `add ${node.name} to the directory mapping ${id}`, (mapping) =>
    mapping.id === id
      ? [...withoutEntry(mapping, node, ""), ["map", `node=${node.name},path=${path}`]]
      : mapping.settings,
  );
}

/** Proxmox's own migration would otherwise start a VM on a clone that is out of date. */
export function unmapClone(node: PveNode, clone: MirrorName): Promise<void> {
  return editMappings(node, "remove a failover's entries from the directory mappings", (mapping) =>
    withoutEntry(mapping, node, filesPathOf(clone)),
  );
}

function withoutEntry({ settings }: Section, node: PveNode, pathPrefix: string): Section["settings"] {
  return settings.filter(([key, value]) => {
    const entry = propertiesOf(value);
    return key !== "map" || entry.get("node") !== node.name || !entry.get("path")?.startsWith(pathPrefix);
  });
}

async function editMappings(
  node: PveNode,
  what: string,
  settingsOf: (mapping: Section) => Section["settings"],
) {
  const changedIn = (text = "") =>
    parseSections(text).flatMap((mapping) => {
      const settings = settingsOf(mapping);
      return Bun.deepEquals(settings, mapping.settings) ? [] : { ...mapping, settings };
    });
  const path = CLUSTER_FILES.dirMappings;
  if (changedIn(await readPveFile(node, path)).length > 0)
    await editPveFile(node, path, what, (text = "") => putSections(text, changedIn(text)));
}

/** The guests of a node that use each clone, by the clone's name. */
export async function readUsers(cluster: Cluster, node: string): Promise<Map<string, GuestSetup[]>> {
  const [facts, guests] = await Promise.all([readClusterFacts(cluster.here), cluster.guests.list(node)]);
  const uses = guests.flatMap((guest) => {
    const clones = sourcesOf(facts, node, guest.settings).flatMap(({ path }) => cloneAt(path)?.clone ?? []);
    return [...new Set(clones.map(mirrorName))].map((name) => ({ name, guest }));
  });
  return new Map(
    [...Map.groupBy(uses, ({ name }) => name)].map(([name, own]) => [name, own.map(({ guest }) => guest)]),
  );
}

/** The live clones that no guest uses, and that no failback would give back to one. */
export async function findUnused(cluster: Cluster, { node, volumes }: Store): Promise<MirrorVolume[]> {
  const live = volumes.filter(({ use }) => use === "live");
  if (live.length === 0) return [];
  const { members } = await cluster.config();
  // A guest that is in the middle of its failback is on another node already.
  const users = await Promise.all([...members.keys()].map((name) => readUsers(cluster, name)));
  const records = await readAdjustments(node);
  const recorded = records.flatMap(({ guest, adjustments }, index) => {
    const earlier = records.slice(0, index).flatMap((one) => (one.guest === guest ? one.adjustments : []));
    // A failover that has given a guest its original directory again has done the work of a failback.
    const isReturn = ({ key, value }: SettingChange) =>
      value !== undefined && earlier.some((one) => one.key === key && one.was === value);
    return adjustments.flatMap((one) => (isReturn(one) ? [] : (one.was ?? [])));
  });
  return live.filter(
    (clone) =>
      !users.some((one) => one.has(mirrorName(clone))) &&
      !recorded.some((was) => was.includes(filesPathOf(clone))),
  );
}

/**
 * Returns the ordinal of the live clone that a failover takes. It joins the newest clone of the version, unless that is
 * saved data, which the owner may have discarded. It only reads.
 */
export async function chooseOrdinal(cluster: Cluster, store: Store, { id, version }: MirrorUse) {
  const newest = store.volumes
    .filter((one) => one.id === id && one.use === "live" && one.version?.name === version.name)
    .sort((a, b) => (a.ordinal ?? 1) - (b.ordinal ?? 1))
    .at(-1);
  if (!newest || !(await findUnused(cluster, store)).includes(newest)) return newest?.ordinal;
  // A clone that cannot be listed counts as saved data.
  let isSaved = true;
  await obstacleOf(async () => {
    isSaved = await hasOwnChanges(store.node, newest);
  });
  return isSaved ? (newest.ordinal ?? 1) + 1 : newest.ordinal;
}

/** Whether a mounted clone has changes that its origin has not got. */
async function hasOwnChanges(node: PveNode, clone: MirrorVolume): Promise<boolean> {
  const [base, now] = await Promise.all([readBase(node, clone), listTree(filesOf(node, clone))]);
  return changedSince(base.entries, now.entries).length > 0;
}

export interface UnusedClones {
  /** They have nothing of their own. */
  readonly returned: MirrorVolume[];
  /** Only the owner deletes these. */
  readonly saved: MirrorVolume[];
}

/** A clone that is on record as saved is not listed again, which would otherwise happen every hour. */
export async function sortUnused(cluster: Cluster, store: Store, mirror: Mirror): Promise<UnusedClones> {
  const unused: UnusedClones = { returned: [], saved: [] };
  for (const clone of (await findUnused(cluster, store)).filter(({ id }) => id === mirror.id)) {
    const isOnRecord = mirror.saved?.includes(filesPathOf(clone));
    if (!isOnRecord) await mountVolume(store.node, clone, "mount");
    const isSaved = isOnRecord || (await hasOwnChanges(store.node, clone));
    unused[isSaved ? "saved" : "returned"].push(clone);
  }
  return unused;
}

/** Gives the stopped guest of a test failover clones of its own. Returns the keys that it has got. */
export async function attachTestClones(cluster: Cluster, placed: Placed, guest: GuestId): Promise<string[]> {
  const uses = mirrorsOf(placed).filter(({ source }) => source.volume);
  if (uses.length === 0) return [];
  const node = await cluster.node(placed.node);
  const cloneOf = ({ id, version }: MirrorUse) =>
    ({ id, version, use: `${Number(guest.id)}-rehearsal` }) as const;
  for (const use of uses) await mountClone(cluster, node, cloneOf(use), "mount");
  const changes = uses.map((use) => ({
    key: use.source.key,
    value: redirected(use, filesPathOf(cloneOf(use)) + use.rest),
  }));
  await changeSettings(node, guest, `give guest ${guest.id} its directories`, () => changes);
  return changes.map(({ key }) => key);
}

/** The clones of tests whose guest no longer exists. */
export async function findTestClones(
  cluster: Cluster,
  { volumes }: Store,
  ended?: string,
): Promise<MirrorVolume[]> {
  const { homes } = await cluster.config();
  return volumes.filter(({ use }) => {
    const guest = use?.match(/^\d+/)?.[0];
    return guest !== undefined && (guest === ended || !homes.has(guest));
  });
}

export async function deleteTestClones(cluster: Cluster, name: string, guest: string): Promise<void> {
  const store = await readStore(cluster, await cluster.node(name));
  for (const clone of await findTestClones(cluster, store, guest)) await deleteVolume(store.node, clone);
}
