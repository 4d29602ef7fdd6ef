import { isIPv4 } from "node:net";
import type { Reader } from "../host/host.ts";
import { trim, unix } from "../host/unix-text.ts";
import { qdeviceAddress } from "./corosync/conf.ts";
import { LOCAL_CONF } from "./corosync/files.ts";
import { listOf, parseSections } from "./files/section-file.ts";
import { isAvailableOn } from "./guests/storage.ts";

/** A server on which this host depends for a storage, a mount, DNS or a vote. */
export interface RemoteServer {
  /** What uses the server, such as `storage "nas"`. */
  readonly what: string;
  /** Its name or address. */
  readonly server: string;
}

/** Returns the servers that this host's storages, mounts, resolver and corosync refer to. */
export async function readRemoteServers(reader: Pick<Reader, "text">): Promise<RemoteServer[]> {
  const [storages, fstab, resolver, corosync] = await Promise.all(
    ["/etc/pve/storage.cfg", "/etc/fstab", "/etc/resolv.conf", LOCAL_CONF].map(async (path) =>
      reader.text(path),
    ),
  );
  return remoteServersIn({ storages, fstab, resolver, corosync });
}

type Files = Readonly<Record<"storages" | "fstab" | "resolver" | "corosync", string | undefined>>;

/** With `node`, the storages that it does not use are left out. */
export function remoteServersIn(
  { storages, fstab, resolver, corosync }: Files,
  node?: string,
): RemoteServer[] {
  const qnetd = qdeviceAddress(corosync ?? "");
  return [
    ...inStorages(storages ?? "", node),
    ...inFstab(fstab ?? ""),
    ...inResolver(resolver ?? ""),
    ...(qnetd === undefined ? [] : [{ what: "the QDevice", server: qnetd }]),
  ];
}

/**
 * Covers Proxmox's own storage types, and plugins, whose options have names such as `api_host` and `discovery_portal`.
 */
export function inStorages(text: string, node?: string): RemoteServer[] {
  const storages = parseSections(text).filter((one) => node === undefined || isAvailableOn(one, node));
  return storages.flatMap(({ id, settings }) =>
    settings
      .filter(([key]) => /(?:host|server2?|portals?|address|url)$/.test(key))
      .flatMap(([, value]) => listOf(value))
      .map((word) => withoutPort(word.replace(unix(/^\w+:\/\/|\/.*$/g), "")))
      .filter((server) => server !== "")
      .map((server) => ({ what: `storage "${id}"`, server })),
  );
}

/** Finds the servers of devices such as `nas:/export` and `//nas/share`. */
export function inFstab(text: string): RemoteServer[] {
  return text.split("\n").flatMap((line) => {
    const [device = "", directory = ""] = trim(line).split(unix(/\s+/));
    if (device.startsWith("#")) return [];
    const server = /^\/\/([^/]+)\//.exec(device)?.[1] ?? unix(/^([^/:=\s]+):\//).exec(device)?.[1];
    return server === undefined ? [] : [{ what: `mount ${directory}`, server }];
  });
}

function inResolver(text: string): RemoteServer[] {
  return [...text.matchAll(unix(/^nameserver\s+(\S+)/gm))].flatMap(([, server]) =>
    // This is the address of MagicDNS, which accept-dns itself has put there.
    server === undefined || server === "100.100.100.100" ? [] : [{ what: "DNS server", server }],
  );
}

function withoutPort(server: string): string {
  const [host = "", port] = server.split(":");
  return port !== undefined && (isIPv4(host) || /^[\w.-]+$/.test(host)) && /^\d+$/.test(port) ? host : server;
}
