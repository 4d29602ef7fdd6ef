/** The directories that a guest takes from its node, and the mirrors of them that another node has. It is pure. */

import { normalize } from "node:path/posix";
import type { ClusterFacts } from "../cluster/guests/cluster-facts.ts";
import { unix } from "../host/unix-text.ts";
import { setting } from "../pve/files/section-file.ts";
import { type GuestVolume, propertiesOf, type Settings, volumesOf } from "../pve/guests/config.ts";
import { storageOf, volumeName, zfsPoolOf } from "../pve/guests/storage.ts";
import { needOf } from "../pve/traits/config-keys.ts";
import { holdsData } from "../replica-plan/host-paths.ts";
import type { Mirror } from "../state/records/mirrors.ts";
import {
  filesPathOf,
  type MirrorName,
  type MirrorVersion,
  mirrorId,
  versionsOf,
} from "../storage-tools/mirror-names.ts";
import { isFileSystem } from "../storage-tools/volume-names.ts";

/** One directory in a guest's configuration. */
export interface DirectorySource {
  readonly key: string;
  /** The value of the key, or one line of it. */
  readonly line: string;
  /** The path, volume or mapping as the configuration spells it, by which the owner's choice is recorded. */
  readonly id: string;
  /** Where it is on the guest's node. */
  readonly path: string;
  /** It is set for a mount point of a container. */
  readonly volume?: GuestVolume;
  /** The guest also sees the file systems that are mounted below it. */
  readonly isRecursive: boolean;
}

type Facts = Pick<ClusterFacts, "mappings" | "storages">;

/** They include a container's data volumes on ZFS, which are directories of the node too. */
export function sourcesOf(facts: Facts, node: string, settings: Settings): DirectorySource[] {
  return [...settings]
    .flatMap(([key, value]) => value.split("\n").flatMap((line) => sourceIn(facts, node, key, line) ?? []))
    .filter(({ path }) => isDataPath(path))
    .map((source) => ({ ...source, path: cleanPath(source.path) }));
}

export function isDataPath(path: string): boolean {
  return path.startsWith("/") && !path.startsWith("/dev/") && holdsData(path, false);
}

/** Takes one line of lxc.mount.entry. */
export function bindsDirectory(line: string): boolean {
  const flags = line.split(unix(/\s+/))[3]?.split(",") ?? [];
  return flags.some((flag) => /^r?bind$/.test(flag)) && !flags.includes("create=file");
}

export function cleanPath(path: string): string {
  return normalize(path).replace(/(?<=.)\/$/, "");
}

function sourceIn(facts: Facts, node: string, key: string, line: string): DirectorySource | undefined {
  const [volume] = volumesOf({ settings: new Map([[key, line]]) });
  if (volume) {
    const path = volume.storageId === undefined ? volume.volid : subvolumePath(facts, volume);
    const isData = volume.role === "mount" && key !== "rootfs";
    return isData && path ? { key, line, id: volume.volid, path, volume, isRecursive: false } : undefined;
  }
  if (needOf(key) === "mountEntries") {
    const [id = "", , , options = ""] = line.split(unix(/\s+/));
    const path = id.replace(/\\(0[0-7]{2})/g, (_, code: string) =>
      String.fromCharCode(Number.parseInt(code, 8)),
    );
    const isRecursive = options.split(",").includes("rbind");
    return bindsDirectory(line) ? { key, line, id, path, isRecursive } : undefined;
  }
  if (needOf(key) !== "virtiofs") return undefined;
  const id = propertiesOf(line, "dirid").get("dirid") ?? "";
  const path = mappedEntry(facts.mappings.dir, id, node)?.get("path");
  return path === undefined ? undefined : { key, line, id, path, isRecursive: true };
}

function subvolumePath({ storages }: Facts, { volid }: GuestVolume): string | undefined {
  const storage = storageOf(storages, volid);
  const pool = zfsPoolOf(storage);
  if (!storage || !pool || !isFileSystem(volumeName(volid))) return undefined;
  return `${setting(storage, "mountpoint") ?? `/${pool}`}/${volumeName(volid)}`;
}

export function mappedEntry(mappings: ClusterFacts["mappings"]["dir"], id: string | undefined, node: string) {
  return (mappings.find((one) => one.id === id)?.settings ?? [])
    .flatMap(([name, value]) => (name === "map" ? [propertiesOf(value)] : []))
    .find((entry) => entry.get("node") === node);
}

/** Whether the mirror `outer` has the files of `inner` too. */
export function contains(outer: Mirror, inner: Pick<Mirror, "node" | "target" | "path" | "found">): boolean {
  const isBeside = outer.node === inner.node && outer.target === inner.target;
  const isOneFileSystem = outer.found !== undefined && outer.found.mount === inner.found?.mount;
  return isBeside && isOneFileSystem && inner.path.startsWith(`${outer.path}/`);
}

/** The mirror from which a guest gets one of its directories on another node. */
export interface MirrorUse {
  readonly source: DirectorySource;
  readonly id: string;
  /** The path of the directory in the mirror. It is empty, or begins with a slash. */
  readonly rest: string;
  readonly version: MirrorVersion;
  /** The last time at which the directory was known to be like this version. */
  readonly timeMs: number;
  /** All complete versions, oldest first. */
  readonly versions: readonly MirrorVersion[];
  /** That of its live clone. Only the plan of a real failover has it. */
  readonly ordinal?: number | undefined;
}

/** A mirror that is this far behind is not being updated. */
export const BEHIND_MS = 6 * 3_600_000;

/**
 * Among the mirrors that are up to date, the one of the outermost directory is used, so that guests that share files at
 * home also share them there. `volumes` are those that the target has now.
 */
export function findMirror(
  { mirrors }: Pick<ClusterFacts, "mirrors">,
  { node, target }: Pick<Mirror, "node" | "target">,
  volumes: readonly MirrorName[],
  source: DirectorySource,
): MirrorUse | undefined {
  const id = mirrorId(node, source.path);
  const own = mirrors.find((one) => one.id === id && one.target === target);
  const candidates = [
    ...mirrors.filter((one) => own && contains(one, own)),
    own ?? { id, path: source.path },
  ];
  const uses = candidates.flatMap((mirror: Pick<Mirror, "id" | "path" | "last">): MirrorUse | [] => {
    const versions = versionsOf(mirror.id, volumes).filter(({ isTorn }) => !isTorn);
    const version = versions.at(-1);
    if (!version) return [];
    const timeMs = mirror.last?.version === version.name ? mirror.last.checkedMs : version.timeMs;
    return { source, id: mirror.id, rest: source.path.slice(mirror.path.length), version, timeMs, versions };
  });
  const newestMs = Math.max(...uses.map(({ timeMs }) => timeMs));
  return uses
    .filter(({ timeMs }) => newestMs - timeMs < BEHIND_MS)
    .sort((a, b) => b.rest.length - a.rest.length)[0];
}

export function liveCloneOf({
  id,
  version,
  ordinal,
}: Pick<MirrorUse, "id" | "version" | "ordinal">): MirrorName {
  return { id, version, use: "live", ordinal };
}

export function livePathOf(use: MirrorUse): string {
  return filesPathOf(liveCloneOf(use)) + use.rest;
}

/** The options of a mount point that Proxmox accepts only for its own volumes, or that are set anew. */
const DROPPED = ["size", "backup", "quota", "shared", "replicate", "volume", ""];

/** The line of the configuration with which the guest finds the directory at `path`. */
export function redirected(use: MirrorUse, path = livePathOf(use)): string {
  const { key, line, id, volume } = use.source;
  if (volume) {
    const options = [...volume.options].filter(([name]) => !DROPPED.includes(name));
    // Proxmox migrates a container with a bind mount only if that is marked, and its replication fails on any other.
    return [path, ...options.map((pair) => pair.join("=")), "replicate=0", "shared=1"].join();
  }
  // The VM mounts the directory by the name of its mapping, so that stays, and the mapping gets an entry for the clone.
  if (needOf(key) === "virtiofs") return line;
  // With "optional", the container would start on its empty mount point while the clone is not mounted.
  const escaped = path.replace(
    unix(/[\s\\]/g),
    (one) => `\\${one.charCodeAt(0).toString(8).padStart(3, "0")}`,
  );
  return escaped + line.slice(id.length).replace(/,optional\b|\boptional,/, "");
}
