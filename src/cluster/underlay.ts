import { inTailnetRange } from "../ip.ts";

/** The parts of a host's own network that can conflict with a cluster on the tailnet. */
interface Underlay {
  readonly addresses: readonly { readonly device: string; readonly address: string }[];
  readonly gateways: readonly string[];
  readonly resolvers: readonly string[];
  readonly controlAddresses?: readonly string[];
  /** The host's tailnet addresses, which belong in 100.64.0.0/10. */
  readonly ownTailnet: readonly string[];
}

/**
 * Describes the parts of the host's own network that are in 100.64.0.0/10. tailscaled's firewall drops packets from
 * that range unless they come through the tunnel (docs/dev/facts/tailscale.md#packet-filter).
 */
export function inProvidersNat({ addresses, gateways, resolvers, ownTailnet }: Underlay): string[] {
  return [
    ...addresses
      .filter(({ device, address }) => !device.startsWith("tailscale") && !ownTailnet.includes(address))
      .filter(({ address }) => inTailnetRange(address))
      .map(({ device, address }) => `${device} has the address ${address}`),
    ...gateways.filter(inTailnetRange).map((address) => `the gateway is ${address}`),
    // This is the address of MagicDNS, which tailscaled serves itself.
    ...resolvers
      .filter((address) => inTailnetRange(address) && address !== "100.100.100.100")
      .map((address) => `the DNS server is ${address}`),
  ];
}

/**
 * Describes the gateways, DNS servers and control servers that are guests of this host, as identified by their MAC
 * addresses.
 */
export function guestsOnTheWay(
  services: Services,
  neighbours: ReadonlyMap<string, string>,
  guestMacs: ReadonlyMap<string, string>,
): string[] {
  const { gateways, resolvers, controlAddresses = [] } = services;
  return [...new Set([...gateways, ...resolvers, ...controlAddresses])].flatMap((address) => {
    const guest = guestMacs.get(neighbours.get(address) ?? "");
    return guest === undefined
      ? []
      : [`the ${rolesOf(services, address)} ${address} is ${guest} on the host itself`];
  });
}

type Services = Omit<Underlay, "addresses" | "ownTailnet">;

/** Such as "gateway and DNS server". */
export function rolesOf({ gateways, resolvers, controlAddresses = [] }: Services, address: string): string {
  return [
    ...(gateways.includes(address) ? ["gateway"] : []),
    ...(resolvers.includes(address) ? ["DNS server"] : []),
    ...(controlAddresses.includes(address) ? ["control server"] : []),
  ].join(" and ");
}
