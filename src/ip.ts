import { BlockList, isIPv4, isIPv6 } from "node:net";

/** An address or a network. */
export interface Prefix {
  readonly family: "ipv4" | "ipv6";
  readonly address: string;
  readonly bits: number;
}

/** Parses an address or a network, and returns undefined for anything else. */
export function parsePrefix(text: string): Prefix | undefined {
  const [, address = "", bitsText] = /^([\d.]+|[\da-fA-F:.]+)(?:\/(\d{1,3}))?$/.exec(text) ?? [];
  const family = isIPv4(address) ? "ipv4" : isIPv6(address) ? "ipv6" : undefined;
  const width = family === "ipv4" ? 32 : 128;
  const bits = bitsText === undefined ? width : Number(bitsText);
  return family === undefined || bits > width ? undefined : { family, address, bits };
}

/** Whether all addresses of `inner` are in `outer`. */
export function covers(outer: Prefix, inner: Prefix): boolean {
  if (outer.family !== inner.family || outer.bits > inner.bits) return false;
  const block = new BlockList();
  block.addSubnet(outer.address, outer.bits, outer.family);
  return block.check(inner.address, inner.family);
}

/** The same for texts. It is false if either is neither an address nor a network. */
export function contains(network: string, part: string): boolean {
  const [outer, inner] = [parsePrefix(network), parsePrefix(part)];
  return outer !== undefined && inner !== undefined && covers(outer, inner);
}

/** Whether two networks have an address in common. */
export function overlaps(one: Prefix, other: Prefix): boolean {
  return covers(one, other) || covers(other, one);
}

/** The range of tailnet addresses, which providers also use for carrier-grade NAT (RFC 6598). */
export const TAILNET_RANGE: Prefix = { family: "ipv4", address: "100.64.0.0", bits: 10 };

/** Whether an IPv4 address is in 100.64.0.0/10. */
export function inTailnetRange(address: string): boolean {
  return isIPv4(address) && covers(TAILNET_RANGE, { family: "ipv4", address, bits: 32 });
}

/** Whether an IPv4 or IPv6 address is in one of Tailscale's ranges (tailscale.com/net/tsaddr). */
export function isTailnetAddress(address: string): boolean {
  return inTailnetRange(address) || address.toLowerCase().startsWith("fd7a:115c:a1e0:");
}

/** Whether an IPv4 address is loopback, private or in the tailnet's range. */
export function isPrivate(address: string): boolean {
  return isIPv4(address) && PRIVATE.check(address);
}

/** The distinct IPv4 addresses that are not private, in ascending order. */
export function publicAmong(addresses: readonly string[]): string[] {
  return [...new Set(addresses)].filter((one) => isIPv4(one) && !isPrivate(one)).sort(compareAddresses);
}

const PRIVATE = new BlockList();
PRIVATE.addSubnet("127.0.0.0", 8);
PRIVATE.addSubnet("10.0.0.0", 8);
PRIVATE.addSubnet("172.16.0.0", 12);
PRIVATE.addSubnet("192.168.0.0", 16);
PRIVATE.addSubnet(TAILNET_RANGE.address, TAILNET_RANGE.bits);

/** Compares two IPv4 addresses as numbers, so that 100.64.0.9 comes before 100.64.0.10. */
export function compareAddresses(a: string, b: string): number {
  return asNumber(a) - asNumber(b);
}

/** The network that an IPv4 address is in, such as 192.168.1.0/24. */
export function networkOf(address: string, bits: number): string {
  const number = asNumber(address);
  const first = number - (number % 2 ** (32 - bits));
  return `${[24, 16, 8, 0].map((shift) => Math.floor(first / 2 ** shift) % 256).join(".")}/${bits}`;
}

function asNumber(address: string): number {
  return address.split(".").reduce((sum, part) => sum * 256 + Number(part), 0);
}

/** The host and the TCP port to which an HTTP or HTTPS URL leads. */
export function endpointOf({ hostname, port, protocol }: URL): [host: string, port: number] {
  return [hostname.replace(/^\[|\]$/g, ""), Number(port || (protocol === "http:" ? 80 : 443))];
}
