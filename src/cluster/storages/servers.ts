/** The addresses under which nodes reach the servers of their storages (docs/dev/facts/proxmox.md#storage-servers). */

import { isIP } from "node:net";
import type { Reader } from "../../host/host.ts";
import { line } from "../../host/json.ts";
import { TRY_PORTS } from "../../host/programs.ts";
import { trim, unix } from "../../host/unix-text.ts";
import { listOf, type Section, setting } from "../../pve/files/section-file.ts";
import { storageOf } from "../../pve/guests/storage.ts";
import { mountOf } from "../../pve/guests/storage-location.ts";
import { hasTrait, SERVER_SETTINGS, storageTypeOf, USAGE_SETTINGS } from "../../pve/traits/storage-types.ts";
import { type Observer, SERVER_NAME } from "../../state/records/storages.ts";
import type { ClusterFacts } from "../guests/cluster-facts.ts";

/** A storage's server. It is working if one of these ports responds. */
export interface StorageServer {
  readonly host: string;
  readonly ports: readonly number[];
}

/** The servers that a storage's settings name. For an unknown type, every IP address in them counts. */
export function serversOf(storage: Section): StorageServer[] {
  if (hasTrait(storage, "local")) return [];
  const known = storageTypeOf(storage)?.ports;
  const own = Number(setting(storage, "port"));
  return storage.settings.flatMap(([key, value]) => {
    if (USAGE_SETTINGS.includes(key) || (known && !SERVER_SETTINGS.includes(key))) return [];
    return listOf(value).flatMap((entry): StorageServer[] => {
      const [, inBrackets, plain, behind] = /^(?:\[([\da-f:.]+)\]|([^:]+))(?::(\d+))?$/i.exec(entry) ?? [];
      const host = isIP(entry) ? entry : (inBrackets ?? plain);
      if (host === undefined || (!known && !isIP(host))) return [];
      const port = Number(behind) || own;
      return [{ host, ports: port > 0 ? [port] : (known ?? []) }];
    });
  });
}

/** Like `serversOf`, but also for LVM on iSCSI, and for the cluster's own Ceph. */
export function allServersOf({ storages, cephConf }: ClusterFacts, storage: Section): StorageServer[] {
  const base = baseOf(storages, storage);
  // An entry may list a monitor's two protocols, as in "[v2:10.0.0.1:3300/0,v1:10.0.0.1:6789/0]".
  const monitors = (unix(/^\s*mon[ _-]host\s*=([^#\n]*)/m).exec(cephConf)?.[1] ?? "")
    .replace(/\[?\bv[12]:|\/\d+/g, "")
    .replace(/(:(?:3300|6789))\]/g, "$1");
  const isOwnCeph = hasTrait(base, "ceph") && setting(base, "monhost") === undefined;
  return serversOf(isOwnCeph ? { ...base, settings: [["monhost", monitors]] } : base).filter(({ host }) =>
    SERVER_NAME.test(host),
  );
}

/** The storage whose LUN holds an LVM storage, or else the storage itself. */
export function baseOf(storages: readonly Section[], storage: Section): Section {
  return storageOf(storages, setting(storage, "base") ?? "") ?? storage;
}

/** Finds the shares in lines of /etc/fstab or /proc/mounts, except those that Proxmox mounts for its storages. */
export function parseMounts(text: string, storages: readonly Section[]): Observer["mounts"] {
  const managed = storages.filter((one) => serversOf(one).length > 0).map(mountOf);
  const mounts = text.split("\n").flatMap((entry) => {
    const [source = "", target = "", type = ""] = trim(entry).split(unix(/\s+/));
    const kind = /^(?:fuse\.)?(nfs|cifs|smb|glusterfs|sshfs)\d?$/.exec(type)?.[1];
    const host =
      unix(/^(?:\/\/|[\w.-]+@)?(\[.*?\]|[^:/]+)[:/]/)
        .exec(source)?.[1]
        ?.replace(/[[\]]/g, "") ?? "";
    const id = line.parse(target.replaceAll("\\040", " ").replace(/(?<=.)\/+$/, ""));
    if (!kind || !SERVER_NAME.test(host) || managed.includes(id)) return [];
    return [
      [
        id,
        { id, host, ports: storageTypeOf({ type: kind === "smb" ? "cifs" : kind })?.ports ?? [22] },
      ] as const,
    ];
  });
  return [...new Map(mounts).values()].sort((a, b) => (a.id < b.id ? -1 : 1));
}

/** Whether one of the server's ports is open. It is undefined if they could not be tried, as with an IPv6 address. */
export async function tryServer(
  reader: Reader,
  { host, ports }: StorageServer,
): Promise<boolean | undefined> {
  if (ports.length === 0) return undefined;
  const { stdout } = await reader.run([...TRY_PORTS, "3", host, ...ports.map(String)], { timeoutMs: 10_000 });
  return stdout === "" ? undefined : unix(/ open$/m).test(stdout);
}
