import { isIP } from "node:net";
import { z } from "zod";
import type { Host, Reader } from "../../host/host.ts";
import { readAddresses } from "../../host/network.ts";
import { parseState, readState, type StateFile, stateError } from "../../host/state-file.ts";
import { parseCorosyncConf } from "../corosync/conf.ts";
import { must, replacePveFile } from "../files/config-files.ts";
import { sameName } from "../types.ts";

/** In /etc/pve, so that any member can go on with a move, or lead back. */
export const LAN_RECORD = "/etc/pve/tailmox-lan.json";

const address = z.string().refine((text) => isIP(text) !== 0);

const recordJson = z.object({
  /** Where the cluster is on its way to; null when it has arrived in the tailnet. */
  moving: z.enum(["tailnet", "lan"]).nullable(),
  /** By name: its link 0 on the LAN, and where ssh and the web page found it. */
  members: z.record(z.string(), z.object({ link0: address, published: address })),
});

/** Of a cluster that was made on a LAN, and that tailmox has moved onto the tailnet. */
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

/** undefined removes it. Throws E_PVE_WRITE. */
export function writeLanRecord(host: Host, record: LanRecord | undefined): Promise<void> {
  return host.change({ what: `write ${LAN_RECORD}`, undo: "tailmox up --to-lan" }, async (writer) => {
    if (record) await replacePveFile(writer, LAN_RECORD, `${JSON.stringify(record, null, 2)}\n`);
    else await must(writer, ["rm", "-f", "--", LAN_RECORD]);
  });
}

/** Whether this host is a member whose corosync runs over a LAN, is on its way between the two, or neither. Throws E_STATE_FILE. */
export async function readLanState(host: Reader, node: string): Promise<"on lan" | "moving" | undefined> {
  const nodes = parseCorosyncConf((await host.text("/etc/corosync/corosync.conf")) ?? "")?.nodes ?? [];
  const own = nodes.find(({ name }) => sameName(name, node));
  if (!own) return undefined;
  // Without /etc/pve `up` has other things to mend.
  const text = await host.text(LAN_RECORD).catch(() => undefined);
  if (parseState(LAN_STATE, text)?.moving) return "moving";
  const link0 = own.links.get(0);
  if (link0 === undefined) return undefined;
  const address = await addressOfLink(host, link0);
  const device = (await readAddresses(host)).find((one) => one.address === address)?.device;
  return device === undefined || device.startsWith("tailscale") ? undefined : "on lan";
}

/** A link may be written as a name, of the LAN or of the tailnet; "" where that means nothing. */
export async function addressOfLink(host: Reader, link: string): Promise<string> {
  if (isIP(link) !== 0) return link;
  return (await host.run(["getent", "ahosts", link], { timeoutMs: 10_000 })).stdout.split(/\s/)[0] ?? "";
}
