/** Combines what the nodes have seen, and what the owner has set, into the machines behind a storage. It is pure. */

import { type Section, setting } from "../../pve/files/section-file.ts";
import { isConfiguredFor, isShared } from "../../pve/guests/storage.ts";
import { mountOf } from "../../pve/guests/storage-location.ts";
import { hasTrait } from "../../pve/traits/storage-types.ts";
import { sameName } from "../../pve/types.ts";
import type { Observer } from "../../state/records/storages.ts";
import { STORAGE_SERVER } from "../../state/settings/keys.ts";
import type { Setting } from "../../state/settings/settings.ts";
import type { ClusterFacts } from "../guests/cluster-facts.ts";
import { isSameSite, siteOf } from "../sites/sites.ts";
import { allServersOf, baseOf } from "./servers.ts";

export type Machine =
  | { readonly kind: "node"; readonly node: string }
  | { readonly kind: "guest"; readonly guest: string; readonly node: string }
  /** A machine outside the cluster. It is at the site of the nodes in `near`, and not at that of those in `far`. */
  | {
      readonly kind: "other";
      readonly site?: string;
      readonly near: readonly string[];
      readonly far: readonly string[];
    };

export interface Backing {
  /** It is empty for a node's own disks. */
  readonly machines: readonly Machine[];
  /** They are Ceph's monitors, of which more than half have to remain. */
  readonly needsMajority?: boolean;
  /** Nodes reach it under a tailnet address, which a guest keeps wherever it runs. */
  readonly isOnTailnet?: boolean;
}

const UNKNOWN: Machine = { kind: "other", near: [], far: [] };

export function serverSetting(storageId: string): Setting<string> {
  return { ...STORAGE_SERVER, key: STORAGE_SERVER.key.replace(/STORAGE$/, () => storageId) };
}

/** `user` is the node that uses the storage. It matters for a directory, on which each node can mount something else. */
export function backingOf(cluster: ClusterFacts, storage: Section, user?: string): Backing {
  const base = baseOf(cluster.storages, storage);
  const named = [storage, base].map(({ id }) => cluster.settings.peek(serverSetting(id))).find(Boolean);
  const detected = detectedBacking(cluster, base, user);
  return named ? { ...detected, machines: [namedMachine(cluster, named)], needsMajority: false } : detected;
}

function detectedBacking(cluster: ClusterFacts, storage: Section, user: string | undefined): Backing {
  const path = setting(storage, "path");
  if (storage.type === "dir" && path) return backingOfPath(cluster, path, isShared(storage), user);
  if (!isShared(storage)) return { machines: [] };
  const hosts = [...new Set(allServersOf(cluster, storage).map(({ host }) => host))];
  const users = cluster.observers.filter(({ id }) => isConfiguredFor(storage, id));
  return {
    machines: hosts.length > 0 ? hosts.map((host) => locate(cluster, host, users)) : [UNKNOWN],
    needsMajority: hasTrait(storage, "ceph"),
    isOnTailnet: hosts.some((host) => isOnTailnet(cluster, host)),
  };
}

/** The same for a directory. One that is not marked as shared is the node's own, unless a share is mounted on it. */
export function backingOfPath(
  cluster: ClusterFacts,
  path: string,
  isMarked: boolean,
  user?: string,
): Backing {
  const contains = (root: string | undefined) =>
    root !== undefined && `${path}/`.startsWith(root.replace(/\/*$/, "/"));
  const outer = cluster.storages.find((one) => one.type !== "dir" && isShared(one) && contains(mountOf(one)));
  if (outer) return backingOf(cluster, outer);
  const hostOn = ({ mounts }: Observer) =>
    mounts.filter(({ id }) => contains(id)).sort((a, b) => b.id.length - a.id.length)[0]?.host;
  const mounting = cluster.observers.filter(hostOn);
  // The node that exports a shared directory has no mount for it.
  const witness = mounting.find(({ id }) => id === user) ?? (isMarked ? mounting[0] : undefined);
  const host = witness && hostOn(witness);
  if (!witness || !host) return { machines: isMarked ? [UNKNOWN] : [] };
  return { machines: [locate(cluster, host, [witness])], isOnTailnet: isOnTailnet(cluster, host) };
}

/**
 * These paths mean the same on every node that has them. Any other, such as /dev/sdb or /dev/ttyUSB0, may be a different
 * device there, even the node's own disk.
 */
const SAME_EVERYWHERE = [
  /^\/dev\/(?:net|fuse|kvm|kmsg|null|zero|full|u?random|ppp|uinput|vhost-\w+|loop(?:-control|\d+))(?:\/|$)/,
  // Containers share a GPU or an accelerator with their node, and a serial ID names one device.
  /^\/dev\/(?:dri|fb\d+|kfd|nvidia[\w-]*|accel|apex_\d+|serial\/by-id)(?:\/|$)/,
  /^\/(?:(?:usr\/)?lib\/modules|etc\/(?:localtime|timezone)|run\/udev|sys|proc)(?:\/|$)/,
];

export function isSameOnEveryNode(path: string): boolean {
  return SAME_EVERYWHERE.some((pattern) => pattern.test(path));
}

function isOnTailnet({ observers }: ClusterFacts, host: string): boolean {
  return observers.some(({ sightings }) => sightings.some((one) => one.id === host && one.isOnTailnet));
}

/** The value of the setting is a VMID, a node or a site. */
function namedMachine({ homes, observers, settings }: ClusterFacts, name: string): Machine {
  if (/^\d+$/.test(name)) {
    const node = homes.get(name);
    return node === undefined ? UNKNOWN : { kind: "guest", guest: name, node };
  }
  const node =
    [...observers.map(({ id }) => id), ...homes.values()].find((one) => sameName(one, name)) ??
    (siteOf(settings, name) && name);
  return node ? { kind: "node", node } : { kind: "other", site: name.toLowerCase(), near: [], far: [] };
}

function locate(
  { observers, homes, settings }: ClusterFacts,
  host: string,
  users: readonly Observer[],
): Machine {
  const all = observers.flatMap(({ id: by, sightings }) =>
    sightings.filter(({ id }) => id === host).map((one) => ({ ...one, by })),
  );
  const nearby = all.filter(({ kind }) => kind !== "far" && kind !== "unknown");
  // Two sites may each have a machine at one private address. The one that serves the storage's own nodes counts.
  const seen = preferring(
    preferring(nearby, ({ isConfirmed }) => isConfirmed === true),
    ({ by }) => users.some(({ id }) => isSameSite(settings, id, by) !== false),
  );
  const inCluster = seen.flatMap(({ kind, guest = "", by }): Machine[] => {
    const node = homes.get(guest);
    return kind === "node" ? [{ kind, node: by }] : node ? [{ kind: "guest", guest, node }] : [];
  });
  const [first] = inCluster;
  if (first) return inCluster.every((one) => Bun.deepEquals(one, first)) ? first : UNKNOWN;
  const near = seen.flatMap(({ kind, by }) => (kind === "near" ? by : []));
  if (near.some((one) => near.some((other) => isSameSite(settings, one, other) === false))) return UNKNOWN;
  return { kind: "other", near, far: all.flatMap(({ kind, by }) => (kind === "far" ? by : [])) };
}

function preferring<T>(all: readonly T[], isBetter: (one: T) => boolean): readonly T[] {
  return all.some(isBetter) ? all.filter(isBetter) : all;
}

/** Whether a machine is at the site of a node. It is undefined if that is not known. */
export function isAtSiteOf({ settings }: ClusterFacts, machine: Machine, node: string): boolean | undefined {
  const isWith = (other: string) => isSameSite(settings, node, other);
  if (machine.kind !== "other") return isWith(machine.node);
  const site = siteOf(settings, node);
  if (machine.site !== undefined) return site === undefined ? undefined : site === machine.site;
  if (machine.near.some(isWith)) return true;
  return machine.far.some(isWith) || machine.near.some((one) => isWith(one) === false) ? false : undefined;
}

/** The guests on which a storage depends. */
export function servingGuests({ machines }: Backing): string[] {
  return machines.flatMap((one) => (one.kind === "guest" ? one.guest : []));
}
