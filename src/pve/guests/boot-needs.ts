import type { Probe } from "../../host/gather.ts";
import { type Network, parseGateways, parseNeighbours, parseResolvers } from "../../host/network.ts";
import { CONTROL_ADDRESSES } from "../../host/programs.ts";
import { guestsOnTheWay } from "../underlay.ts";
import { type GuestConfig, macsOf, parseGuestConfig } from "./config.ts";
import { configFolders } from "./guest.ts";

/** What a node needs to join the tailnet after a boot, and the guests that might provide it. */
export interface BootNeeds extends Pick<Network, "gateways" | "resolvers" | "neighbours"> {
  /** Empty for Tailscale's own control server. */
  readonly controlUrl: string;
  readonly controlAddresses: readonly string[];
  /** The configurations of its guests by VMID. Only names and network cards are used. */
  readonly guests: ReadonlyMap<string, string>;
}

export interface NeededGuest {
  readonly id: string;
  /** Such as "the gateway 192.168.1.1 is guest 100 (router) of this host". */
  readonly reason: string;
  /** Existing connections break when it stops. */
  readonly isRouter: boolean;
}

/**
 * The guests without which a node cannot join the tailnet. Guests start only with quorum, so such a node does not come
 * back from a reboot (docs/facts/proxmox.md#reboots).
 */
export function neededGuests(needs: BootNeeds): NeededGuest[] {
  const { gateways, neighbours, controlUrl, controlAddresses, guests } = needs;
  const all = [...guests].map(([id, text]) => {
    const config = parseGuestConfig(text);
    return { id, name: config.name ?? "", macs: new Map(macsOf(id, config)) };
  });
  const isGuest = (address: string) => all.some(({ macs }) => macs.has(neighbours.get(address) ?? ""));
  // One DNS server elsewhere is enough.
  const resolvers = needs.resolvers.every(isGuest) ? needs.resolvers : [];
  return all.flatMap(({ id, name, macs }) => {
    const [reason] = guestsOnTheWay({ gateways, resolvers, controlAddresses }, neighbours, macs);
    const isRouter = gateways.some((address) => macs.has(neighbours.get(address) ?? ""));
    if (reason !== undefined) return [{ id, reason, isRouter }];
    // Behind a port forward or a reverse proxy, the server's address is not the guest's.
    const isControlServer = controlUrl !== "" && /^headscale(?:\.|$)/i.test(name);
    return isControlServer ? [{ id, reason: `guest ${id} is named headscale`, isRouter }] : [];
  });
}

/** The MAC address of a passed-through card is in no configuration, so only the guest's name can tell. */
export function looksLikeRouter({ name, settings }: Pick<GuestConfig, "name" | "settings">): boolean {
  const hasDevice = [...settings.keys()].some((key) => /^(?:hostpci|usb)\d/.test(key));
  return hasDevice && /router|firewall|opnsense|pfsense|openwrt|vyos|ipfire|mikrotik/i.test(name ?? "");
}

/** What `status`, `doctor` and the monitor ask a node for this, beyond its routes, neighbours and preferences. */
export function bootNeedsProbes(node: string) {
  const folders = configFolders(node);
  return {
    resolver: { argv: ["cat", "--", "/etc/resolv.conf"], seconds: 5 },
    controlAddresses: { argv: CONTROL_ADDRESSES, seconds: 3 },
    // Only these lines are read, because a configuration may contain passwords and the monitor passes on what it reads.
    guestCards: { argv: ["grep", "-E", "-r", "^(net[0-9]+:|name:|hostname:|\\[)", ...folders], seconds: 5 },
  } as const satisfies Record<string, Probe>;
}

type ProbeName = keyof ReturnType<typeof bootNeedsProbes> | "routes" | "neighbours";

export function parseBootNeeds(stdout: (probe: ProbeName) => string, loginServer: string): BootNeeds {
  const guests = new Map<string, string>();
  for (const [, id = "", line] of stdout("guestCards").matchAll(/^[^:\n]*\/(\d+)\.conf:(.*)$/gm))
    guests.set(id, `${guests.get(id) ?? ""}${line}\n`);
  return {
    gateways: parseGateways(stdout("routes")),
    resolvers: parseResolvers(stdout("resolver")),
    neighbours: parseNeighbours(stdout("neighbours")),
    controlUrl: selfHosted(loginServer),
    controlAddresses: parseControlAddresses(stdout("controlAddresses")),
    guests,
  };
}

/** Returns the URL of a self-hosted control server, and "" for Tailscale's own. */
export function selfHosted(loginServer: string): string {
  return URL.parse(loginServer)?.hostname.endsWith(".tailscale.com") ? "" : loginServer;
}

/** Reads the output of `getent ahosts`. */
export function parseControlAddresses(text: string): string[] {
  return [...new Set(text.match(/^[\da-f.:]+(?=\s)/gm))];
}
