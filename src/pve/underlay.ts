import { inTailnetRange } from "../ip.ts";

/** What of a host's own network can hurt it, as far as the rule needs it. */
interface Underlay {
  readonly addresses: readonly { readonly device: string; readonly address: string }[];
  readonly gateways: readonly string[];
  readonly resolvers: readonly string[];
  readonly controlAddresses?: readonly string[];
  /** Its own tailnet addresses: those are meant to be in 100.64.0.0/10. */
  readonly ownTailnet: readonly string[];
}

/**
 * What of the host's own network lies in 100.64.0.0/10, in words: tailscaled's firewall drops packets from
 * there that do not come through the tunnel. Source: docs/facts/tailscale.md#packet-filter.
 */
export function inProvidersNat({ addresses, gateways, resolvers, ownTailnet }: Underlay): string[] {
  return [
    ...addresses
      .filter(({ device, address }) => !device.startsWith("tailscale") && !ownTailnet.includes(address))
      .filter(({ address }) => inTailnetRange(address))
      .map(({ device, address }) => `${device} has the address ${address}`),
    ...gateways.filter(inTailnetRange).map((address) => `the gateway is ${address}`),
    // MagicDNS answers on this one by itself.
    ...resolvers
      .filter((address) => inTailnetRange(address) && address !== "100.100.100.100")
      .map((address) => `the DNS server is ${address}`),
  ];
}

/** Gateways, name servers and control servers that are guests of this very host, in words, by the MACs that answer for them. */
export function guestsOnTheWay(
  {
    gateways,
    resolvers,
    controlAddresses = [],
  }: Pick<Underlay, "gateways" | "resolvers" | "controlAddresses">,
  neighbours: ReadonlyMap<string, string>,
  guestMacs: ReadonlyMap<string, string>,
): string[] {
  return [...new Set([...gateways, ...resolvers, ...controlAddresses])].flatMap((address) => {
    const guest = guestMacs.get(neighbours.get(address) ?? "");
    const kinds = [
      ...(gateways.includes(address) ? ["gateway"] : []),
      ...(resolvers.includes(address) ? ["DNS server"] : []),
      ...(controlAddresses.includes(address) ? ["control server"] : []),
    ];
    return guest === undefined
      ? []
      : [`the ${kinds.join(" and ")} ${address} is ${guest} on the host itself`];
  });
}
