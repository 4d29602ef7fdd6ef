/** NAT bridges, on which the node itself is the guests' gateway (docs/dev/facts/guest-network.md#nat-bridges). */

import { createHash } from "node:crypto";
import type { Reader } from "../../host/host.ts";
import { unix } from "../../host/unix-text.ts";
import { networkOf } from "../../ip.ts";
import { addressesOn, type Device, ownDevicesOf, type Segment, uplinksOf } from "./devices.ts";

const INCLUDED = "/etc/network/interfaces.d";
const RULE_FILES = ["/etc/network/interfaces", "/etc/iptables/rules.v4", "/etc/nftables.conf"];

/** The lines of the node's configuration that set up source NAT. A rule that is kept elsewhere needs `--lan`. */
export async function readNatRules(node: Reader): Promise<string[]> {
  const included = (await node.list(INCLUDED)).map((name) => `${INCLUDED}/${name}`);
  // An entry may be a directory. Without its rule a bridge is reported as left out, so nothing is hidden.
  const read = [...RULE_FILES, ...included].map((path) => node.text(path).catch(() => undefined));
  return (await Promise.all(read)).flatMap(
    (text) => text?.match(unix(/^[^#\n]*\b(?:masquerade|snat)\b.*/gim)) ?? [],
  );
}

/**
 * The node's addresses in the subnets that it translates. An address alone is no evidence: the guests of a host-only
 * network would get access to the internet at another site.
 */
export function natAddresses(devices: readonly Device[], rules: readonly string[], segment: Segment) {
  return addressesOn(devices, segment).filter(({ address }) =>
    rules.some((rule) => {
      const [isLimited, first, bits] =
        unix(/\s(?:-s|--source|saddr)\s+(?:['"]?([\d.]+)\/(\d+))?/).exec(rule) ?? [];
      // A rule for everything that leaves by a device also covers a LAN that has a router of its own.
      if (!isLimited)
        return (
          unix(/\s(?:-o|--out-interface|oif|oifname)\s/).test(rule) &&
          uplinksOf(devices, segment.bridge).length === 0
        );
      return first !== undefined && networkOf(address, Number(bits)) === networkOf(first, Number(bits));
    }),
  );
}

/** The device with which the node has this address in a segment. */
export function deviceWith(
  devices: readonly Device[],
  segment: Segment,
  address: string,
): Device | undefined {
  return ownDevicesOf(devices, segment).find(({ addresses }) =>
    addresses.some((own) => own.address === address),
  );
}

/**
 * The MAC address with which other sites imitate the node. A bridge without an uplink borrows that of a guest's port,
 * and has zeros once the last one is gone. Neither can be recorded, so such a bridge gets a constant one.
 */
export function gatewayMacOf(node: string, devices: readonly Device[], { name, mac }: Device): string {
  const uplinks = uplinksOf(devices, name);
  const isBorrowed = devices.some(
    (port) => port.master === name && port.mac === mac && !uplinks.includes(port),
  );
  if (!isBorrowed && /[1-9a-f]/.test(mac)) return mac;
  return `02${createHash("sha256").update(`${node} ${name}`).digest("hex").slice(0, 10).replace(/../g, ":$&")}`;
}
