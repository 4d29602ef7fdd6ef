import { isIP } from "node:net";
import { z } from "zod";
import type { Host, Reader } from "../../host/host.ts";
import { readAddresses } from "../../host/network.ts";
import { parseState, readState, type StateFile, stateError } from "../../host/state-file.ts";
import { unix } from "../../host/unix-text.ts";
import { linkAddress } from "../../pve/corosync/conf.ts";
import { readNodeList } from "../../pve/corosync/files.ts";
import { sameName } from "../../pve/types.ts";
import { replaceState } from "./access.ts";

/** It is in /etc/pve, so that any node can resume or reverse a move. */
export const LAN_RECORD = "/etc/pve/tailmox-lan.json";

const address = z.string().refine((text) => isIP(text) !== 0);

const recordJson = z.object({
  /** Where the cluster is moving to. It is null once the cluster has arrived on the tailnet. */
  moving: z.enum(["tailnet", "lan"]).nullable(),
  /** For each node, its address on the first LAN link, and the address that SSH and the web interface used. */
  members: z.record(z.string(), z.object({ link0: address, published: address })),
  /** The links on the LAN, in ascending order. If they are absent, there was only link 0. */
  links: z
    .array(
      z.object({
        number: z.int().min(0).max(7),
        /** The knet keys of the link's `interface` section. */
        settings: z.record(z.string().regex(/^knet_\w+$/), z.string().regex(/^\w+$/)),
        /** Each node's address. Those of the first link are in `members`. */
        addresses: z.record(z.string(), address).exactOptional(),
      }),
    )
    .min(1)
    .exactOptional(),
  /** The totem keys that the move replaces, with their values on the LAN. A key that was not set is null. */
  timeouts: z.record(z.string().regex(/^\w+$/), z.int().min(0).nullable()).exactOptional(),
});

/** The record of a cluster that was created on a LAN, and that tailmox has moved to the tailnet. */
export type LanRecord = z.output<typeof recordJson>;

export const LAN_STATE: StateFile<LanRecord> = {
  path: LAN_RECORD,
  schema: recordJson,
  indent: 2,
  records: "the nodes' LAN addresses, and whether a move between the LAN and the tailnet is unfinished",
  fix:
    'rewrite it with an entry for each node: {"moving": null, "members": {"NODE": {"link0": "LAN-ADDRESS", ' +
    '"published": "LAN-ADDRESS"}}}. If a move was interrupted, write "tailnet" instead of null and run tailmox up',
};

/** Throws E_STATE_FILE. */
export function readLanRecord(reader: Pick<Reader, "text">): Promise<LanRecord | undefined> {
  return readState(reader, LAN_STATE);
}

/** Where the cluster is moving to according to the record's text. It is "unknown" if that text cannot be used. */
export function movingTo(text: string | undefined): "tailnet" | "lan" | "unknown" | undefined {
  return stateError(LAN_STATE, text) ? "unknown" : (parseState(LAN_STATE, text)?.moving ?? undefined);
}

/** Deletes the record for undefined. Throws E_PVE_WRITE. */
export function writeLanRecord(host: Host, record: LanRecord | undefined): Promise<void> {
  return replaceState(host, LAN_STATE, record, "tailmox up --to-lan");
}

/** Whether this host is a node whose corosync runs over a LAN, one that is moving, or neither. Throws E_STATE_FILE. */
export async function readLanState(host: Reader, node: string): Promise<"on lan" | "moving" | undefined> {
  const nodes = await readNodeList(host);
  const own = nodes.find(({ name }) => sameName(name, node));
  if (!own) return undefined;
  // If /etc/pve is down, `up` has to repair that first.
  const text = await host.text(LAN_RECORD).catch(() => undefined);
  if (parseState(LAN_STATE, text)?.moving) return "moving";
  if (own.links.size === 0) return undefined;
  const address = await addressOfLink(host, linkAddress(own));
  const device = (await readAddresses(host)).find((one) => one.address === address)?.device;
  return device === undefined || device.startsWith("tailscale") ? undefined : "on lan";
}

/** Resolves a link that is given as a hostname. Returns "" if the name does not resolve. */
export async function addressOfLink(host: Reader, link: string): Promise<string> {
  if (isIP(link) !== 0) return link;
  return (
    (await host.run(["getent", "ahosts", link], { timeoutMs: 10_000 })).stdout.split(unix(/\s/))[0] ?? ""
  );
}
