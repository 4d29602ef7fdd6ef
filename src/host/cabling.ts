/**
 * Compares a host's bridges with /etc/network/interfaces, and finds out where its way to the internet ends
 * (docs/dev/facts/hosts.md#network-cards). It is pure.
 */

import { isIPv4 } from "node:net";
import { z } from "zod";
import type { Probe } from "./gather.ts";
import { parseJson } from "./json.ts";
import { unix } from "./unix-text.ts";

export const INTERFACES = "/etc/network/interfaces";

/** The other lines may contain passwords, and the monitor passes on what it reads. */
export const INTERFACES_PROBE = {
  argv: ["grep", "-E", "^\\s*(iface|bridge[-_]ports|bond[-_]slaves|slaves)\\s", INTERFACES],
  seconds: 5,
} as const satisfies Probe;

/** The configuration names a network card that does not exist, usually because the kernel has renamed it. */
export interface MissingCard {
  readonly card: string;
  /** The bridge that the card belongs to, directly or through a bond. */
  readonly bridge: string;
  /** The bridge has another port, or the bond another card. */
  readonly hasOtherPort: boolean;
  /** Whether the default route leads through the bridge, or else a guest is plugged into it. */
  readonly carries: "uplink" | "guests" | "nothing";
  /** The cards that the configuration does not mention. */
  readonly newCards: readonly string[];
  /** The host's only card is unused and its uplink has none, so replacing the name cannot cut off anything. */
  readonly isPlain: boolean;
}

/** Why the default route leads nowhere. */
export type UplinkFault =
  | { readonly kind: "no-route" }
  | { readonly kind: "no-port"; readonly device: string }
  | { readonly kind: "no-carrier"; readonly device: string; readonly cards: readonly string[] }
  | { readonly kind: "silent-gateway"; readonly device: string; readonly gateway: string };

export interface Cabling {
  readonly missing: readonly MissingCard[];
  readonly fault: UplinkFault | undefined;
}

/** The answers of `ip -json` and of INTERFACES_PROBE. Whatever is not understood gives no fault. */
type Answers = Readonly<Record<"addresses" | "routes" | "neighbours" | "interfaces", string>>;

export function parseCabling(answers: Answers): Cabling | undefined {
  const devices = devicesJson.safeParse(parseJson(answers.addresses)).data ?? [];
  if (devices.length === 0) return undefined;
  const routes = routesJson.safeParse(parseJson(answers.routes)).data;
  const [route] = routes ?? [];
  // The route may use a VLAN of the bridge.
  const uplink = named(devices, named(devices, route?.dev)?.link) ?? named(devices, route?.dev);
  const stanzas = parseStanzas(answers.interfaces);
  const missing = missingCards(devices, stanzas, uplink);
  if (routes?.length === 0 && devices.some(hasLanAddress)) return { missing, fault: { kind: "no-route" } };
  const neighbours = neighboursJson.safeParse(parseJson(answers.neighbours)).data;
  const router = neighbours?.find(({ dst }) => dst === route?.gateway);
  return { missing, fault: uplink && faultOf(uplink, devices, router) };
}

function faultOf(uplink: Device, devices: readonly Device[], router?: Neighbour): UplinkFault | undefined {
  const device = uplink.ifname;
  const all = devices.filter(({ master }) => master === device);
  // A router that is a guest needs no port.
  if (router?.lladdr !== undefined && all.some(isGuestPort)) return undefined;
  const ports = all.filter((port) => !isGuestPort(port));
  const isBridge = /^vmbr\d+$/.test(device) || all.length > 0;
  if (isBridge && all.length === 0) return { kind: "no-port", device };
  const cards = isBridge ? ports : [uplink];
  if (cards.length > 0 && cards.every(({ flags }) => flags && !flags.includes("LOWER_UP")))
    return { kind: "no-carrier", device, cards: cards.map(({ ifname }) => ifname) };
  return router && router.lladdr === undefined
    ? { kind: "silent-gateway", device, gateway: router.dst }
    : undefined;
}

function missingCards(devices: readonly Device[], stanzas: Stanzas, uplink?: Device): MissingCard[] {
  const cards = devices.filter(({ ifname }) => CARD.test(ifname));
  const mentioned = [...stanzas].flatMap(([name, { ports }]) => [name, ...ports].map(withoutVlan));
  const newCards = cards.filter((card) => !mentioned.some((name) => named([card], name)));
  const bridges = [...stanzas].filter(([, { isBridge }]) => isBridge);
  return bridges.flatMap(([bridge, { ports }]) => {
    const wanted = ports.map(withoutVlan).flatMap((port) => {
      const bonded = stanzas.get(port)?.ports ?? [];
      return bonded.length > 0 ? bonded : port;
    });
    const gone = wanted.filter((name) => CARD.test(name) && !named(devices, name));
    const hasGuests = devices.some((port) => port.master === bridge && isGuestPort(port));
    const isUplink = uplink?.ifname === bridge;
    return gone.map((card) => ({
      card,
      bridge,
      hasOtherPort: wanted.length > gone.length,
      carries: isUplink ? "uplink" : hasGuests ? "guests" : "nothing",
      newCards: newCards.map(({ ifname }) => ifname),
      isPlain:
        isUplink && cards.length === 1 && newCards.some(({ master }) => !master) && wanted.length === 1,
    }));
  });
}

/** The names that systemd, the kernel and Proxmox give to Ethernet cards. Any other port may be created on demand. */
const CARD = /^(?:en[a-zA-Z]\w*|eth\d+|nic\d+)$/;

/** The ports of each bridge and the cards of each bond, by the name of its stanza. */
type Stanzas = ReadonlyMap<string, { isBridge: boolean; readonly ports: string[] }>;

function parseStanzas(text: string): Stanzas {
  const stanzas = new Map<string, { isBridge: boolean; ports: string[] }>();
  let name = "";
  for (const line of text.split("\n")) {
    const [key, ...words] = line.split(unix(/\s+/)).filter(Boolean);
    if (key === "iface") name = words[0] ?? "";
    const stanza = stanzas.get(name) ?? { isBridge: false, ports: [] };
    if (deviceName.safeParse(name).success) stanzas.set(name, stanza);
    if (key === undefined || key === "iface") continue;
    stanza.isBridge ||= key.startsWith("bridge");
    // ifupdown2 expands these patterns itself.
    if (!["none", "regex", "glob"].some((word) => words.includes(word))) stanza.ports.push(...words);
  }
  return stanzas;
}

function withoutVlan(name: string): string {
  return name.replace(/\.\d+$/, "");
}

function named(devices: readonly Device[], name: string | null | undefined): Device | undefined {
  return devices.find(({ ifname, altnames }) => ifname === name || altnames.includes(name ?? ""));
}

/** The node's end of a guest's card, of its firewall bridge, or of the guest network's proxy. */
export function isGuestPortName(name: string): boolean {
  return /^(?:(?:tap|veth|fwln|fwpr)\d|vethtmx)/.test(name);
}

function isGuestPort({ ifname }: Device): boolean {
  return isGuestPortName(ifname);
}

function hasLanAddress({ ifname, addr_info }: Device): boolean {
  return !/^(?:lo$|tailscale)/.test(ifname) && addr_info.some(({ local = "" }) => isIPv4(local));
}

/** The names become part of commands that doctor advises, so they must need no quoting. */
const deviceName = z.string().regex(/^[\w.:@-]+$/);

const deviceJson = z.object({
  ifname: deviceName.catch("?"),
  altnames: z.array(z.string()).default([]),
  master: z.string().optional(),
  link: z.string().nullish(),
  flags: z.array(z.string()).optional(),
  addr_info: z.array(z.object({ local: z.string().optional() })).default([]),
});
type Device = z.output<typeof deviceJson>;
const devicesJson = z.array(deviceJson);

const routesJson = z.array(z.object({ dev: z.string().optional(), gateway: z.string().optional() }));

const neighbourJson = z.object({ dst: z.string(), lladdr: z.string().optional() });
type Neighbour = z.output<typeof neighbourJson>;
const neighboursJson = z.array(neighbourJson);
