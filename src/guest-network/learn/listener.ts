/**
 * An nftables table that notes which addresses guests use in ARP, and which guests answer DHCP requests. It filters
 * nothing. Each note names the port of the guest, which a guest cannot forge as it can a MAC address.
 */

import { isIPv4 } from "node:net";
import { z } from "zod";
import type { Host, Reader } from "../../host/host.ts";
import { parseJson } from "../../host/json.ts";
import { commandFailed, isMissing, runOrThrow } from "../../host/run.ts";

const NAME = "tailmox_learn";
const TABLE = `table bridge ${NAME}`;
const LIST = ["nft", "-json", "list", "table", "bridge", NAME] as const;
const KEEP_S = 86_400;

export interface Heard {
  readonly addresses: readonly {
    readonly port: string;
    readonly mac: string;
    readonly address: string;
    readonly ageS: number;
  }[];
  /** The ports from which a DHCP server has answered. */
  readonly dhcpPorts: readonly string[];
}

export const NOTHING_HEARD: Heard = { addresses: [], dhcpPorts: [] };

const RULES = ["tap*", "veth*"].flatMap((port) => [
  `iifname "${port}" arp saddr ip != 0.0.0.0 update @addresses { iifname . ether saddr . arp saddr ip }`,
  `iifname "${port}" meta protocol ip udp sport 67 udp dport 68 update @dhcp { iifname . ether saddr }`,
]);

/** Adding the table first lets the deletion succeed whether or not it exists. */
const DELETION = [`add ${TABLE}`, `delete ${TABLE}`];

/** Returns undefined if the node is not listening. Throws E_COMMAND_FAILED if that is unknown. */
export async function readHeard(node: Reader): Promise<Heard | undefined> {
  const result = await listTable(node);
  if (!result) return undefined;
  const items = listingJson.safeParse(parseJson(result.stdout)).data?.nftables;
  if (result.exitCode !== 0 || !items)
    throw commandFailed(node)(
      LIST.join(" "),
      result.stderr.trim() || "its output has an unknown format",
      result,
    );
  // "nft flush table" removes the rules and leaves the sets.
  if (items.filter(({ rule }) => rule).length !== RULES.length) return undefined;
  const notes = (name: string) =>
    items.flatMap(({ set }) => (set?.name === name ? set.elem : [])).map(({ elem }) => elem);
  return {
    addresses: notes("addresses").flatMap(({ val, expires }) => {
      const [port = "", mac = "", address = ""] = val.concat;
      return isIPv4(address) ? { port, mac, address, ageS: KEEP_S - expires } : [];
    }),
    dhcpPorts: notes("dhcp").flatMap(({ val }) => val.concat[0] ?? []),
  };
}

async function listTable(node: Reader) {
  const result = await node.run(LIST, { timeoutMs: 15_000 });
  return isMissing(result) || /No such file or directory/.test(result.stderr) ? undefined : result;
}

const noteJson = z.object({ val: z.object({ concat: z.array(z.string()) }), expires: z.number().default(0) });
const listingJson = z.object({
  nftables: z.array(
    z.object({
      rule: z.object({}).optional(),
      set: z.object({ name: z.string(), elem: z.array(z.object({ elem: noteJson })).default([]) }).optional(),
    }),
  ),
});

export function startListening(node: Host): Promise<void> {
  const kept = `flags dynamic,timeout; timeout ${KEEP_S}s; size 8192;`;
  return load(node, { what: "listen for the addresses of guests", undo: `nft delete ${TABLE}` }, [
    ...DELETION,
    `${TABLE} {`,
    `set addresses { type ifname . ether_addr . ipv4_addr; ${kept} }`,
    `set dhcp { type ifname . ether_addr; ${kept} }`,
    "chain listen {",
    "type filter hook prerouting priority -300; policy accept;",
    ...RULES,
    "}",
    "}",
  ]);
}

/** Removes the table. It changes nothing if there is none, and does not need nftables then. */
export async function stopListening(node: Host): Promise<void> {
  if (!(await listTable(node))) return;
  await load(
    node,
    { what: "stop listening for the addresses of guests", undo: "tailmox network enable" },
    DELETION,
  );
}

async function load(
  node: Host,
  change: Parameters<Host["change"]>[0],
  lines: readonly string[],
): Promise<void> {
  await node.change(change, (writer) =>
    runOrThrow(writer, ["nft", "-f", "-"], commandFailed(node), {
      input: `${lines.join("\n")}\n`,
      timeoutMs: 15_000,
    }),
  );
}
