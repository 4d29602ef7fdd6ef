/**
 * Finds the home LAN of a network card, and the setting with which the card stays in that LAN on another node
 * (docs/dev/facts/guest-network.md#moving-a-guest). Only `bridge` and `tag` ever change. It is pure.
 */

import { isIPv4 } from "node:net";
import {
  type GuestConfig,
  networkCardsOf,
  nextSettings,
  propertiesOf,
  withProperty,
} from "../../pve/guests/config.ts";
import type { SettingChange } from "../../state/records/adjustments.ts";
import {
  type Card,
  isOnLan,
  isolatedBridge,
  type Lan,
  type LeftOutBridge,
  type NetworkTable,
} from "../../state/records/network.ts";

/** `home` is the node whose bridges the configuration names. */
export type WiredGuest = Pick<GuestConfig, "settings" | "sections"> & {
  readonly id: string;
  readonly home: string;
};

/** A card of a guest's configuration whose home LAN is known. */
export interface KnownCard {
  readonly key: string;
  readonly value: string;
  readonly mac: string | undefined;
  readonly lan: Lan;
  /** It is missing if the table does not have the card yet, or still has it on another LAN. */
  readonly entry: Card | undefined;
}

function isCardKey(key: string): boolean {
  return /^net\d+$/.test(key);
}

export function bridgeOf(value: string): string | undefined {
  return propertiesOf(value).get("bridge");
}

/** A card's static IPv4 address and gateway. Proxmox applies a container's, but a VM may ignore what cloud-init offers. */
export function configuredIp(
  { tool, settings }: Pick<GuestConfig, "settings"> & { readonly tool: "qm" | "pct" },
  key: string,
) {
  const ip = propertiesOf(settings.get(tool === "pct" ? key : key.replace("net", "ipconfig")));
  const [, address = "", bits] = /^([\d.]+)\/([12]?\d|3[0-2])$/.exec(ip.get("ip") ?? "") ?? [];
  const gateway = ip.get("gw") ?? "";
  return {
    configured: isIPv4(address) ? { address, bits: Number(bits) } : undefined,
    gateway: isIPv4(gateway) ? gateway : undefined,
  };
}

export function isIsolated(value: string | undefined): boolean {
  return isIsolatedBridge(bridgeOf(value ?? "") ?? "");
}

export function isIsolatedBridge(name: string): boolean {
  return /^tmx\d+$/.test(name);
}

/** Returns undefined for a card that is on none of the table's LANs. */
export function findCard(
  { lans, cards }: NetworkTable,
  { id, home }: Pick<WiredGuest, "id" | "home">,
  key: string,
  value: string,
): KnownCard | undefined {
  const [{ bridge, mac } = { bridge: undefined, mac: undefined }] = networkCardsOf({
    settings: new Map([[key, value]]),
  });
  if (bridge === undefined) return undefined;
  const own = cards.filter((one) => one.guest === id && one.mac === mac);
  const entry = own.find((one) => one.key === key) ?? own[0];
  const recorded = lans.find((lan) => lan.id === entry?.lan);
  const hasTag = ({ vlan = 0 }: Lan) => vlan === Number(propertiesOf(value).get("tag") ?? 0);
  const fits = recorded && hasTag(recorded) && Object.values(recorded.bridges).includes(bridge);
  const isMoving = entry?.offsite?.movingMs !== undefined;
  const isMapped = entry?.mappedOn?.some((node) => isMoving || node === home);
  // Two sites usually give their bridges the same name, so the name alone does not tell that the card has left its LAN.
  const isElsewhere = recorded && (!isOnLan(recorded, home) || isMoving);
  const replaced = lans.find((one) => isolatedBridge(one) === bridge);
  // A snapshot of a guest that has come home may be in another VLAN than the recorded one.
  const hasReturned = replaced && isOnLan(replaced, home);
  // The user has made the present site the home of an offsite card.
  const hasNewHome = entry?.offsite && recorded && isOnLan(recorded, home) && isIsolated(value);
  const lan =
    (hasNewHome && !hasReturned ? recorded : replaced) ??
    (isElsewhere && (fits || isMapped) ? recorded : undefined) ??
    lans.find((one) => one.bridges[home] === bridge && hasTag(one)) ??
    (fits ? recorded : undefined);
  return lan && { key, value, mac, lan, entry: lan === recorded ? entry : undefined };
}

/** What `network enable` has noted about the card's bridge and VLAN on a node, if it has left that out. */
export function leftOutBridge(
  { leftOut }: NetworkTable,
  node: string,
  value: string,
): LeftOutBridge | undefined {
  const name = [bridgeOf(value), propertiesOf(value).get("tag")].filter(Boolean).join(".");
  return leftOut?.find((one) => one.node === node && one.name === name);
}

/** Whether the card came from its bridge on this node, which is not a recorded LAN. */
export function returnsToLeftOut(table: NetworkTable, node: string, value: string): boolean {
  return leftOutBridge(table, node, value)?.macs.some((mac) => value.toLowerCase().includes(mac)) ?? false;
}

/** The cards with which the guest starts next, and those that it has until then. */
export function knownCards(table: NetworkTable, guest: WiredGuest): KnownCard[] {
  const pending = guest.sections.size > 0 ? nextSettings({ ...guest, name: undefined }) : [];
  const cards = [...guest.settings, ...pending].flatMap(
    ([key, value]) => (isCardKey(key) && findCard(table, guest, key, value)) || [],
  );
  // Of a card that is both current and pending, the current setting is the one to restore, unless its LAN changes.
  const isSame = (one: KnownCard, other: KnownCard) => one.key === other.key && one.mac === other.mac;
  return cards.filter((card) => {
    const same = cards.filter((one) => isSame(one, card));
    return card === same.find(({ lan }) => lan === same.at(-1)?.lan);
  });
}

/** The card's setting on a node: on its home LAN if the node is connected to that, and else on the isolated bridge. */
export function valueOn({ value, lan, entry }: KnownCard, node: string): string {
  const bridge = lan.bridges[node];
  if (bridge === undefined || !isOnLan(lan, node))
    return withProperty(withProperty(value, "bridge", isolatedBridge(lan)), "tag", undefined);
  return onBridge(value, bridge, lan.vlan, entry?.offsite?.original);
}

/** The card's setting on its home LAN, before it left. */
export function originalOf(card: KnownCard): string {
  const { value, lan, entry } = card;
  if (entry?.offsite) return entry.offsite.original;
  const bridges = Object.values(lan.bridges);
  const isAtHome = bridges.includes(bridgeOf(value) ?? "");
  return isAtHome ? value : onBridge(value, bridges[0] ?? "vmbr0", lan.vlan, undefined);
}

/** A missing tag returns to its place in `original`, or else goes where Proxmox would write it. */
function onBridge(
  value: string,
  bridge: string,
  vlan: number | undefined,
  original: string | undefined,
): string {
  const moved = withProperty(value, "bridge", bridge);
  if (vlan === undefined || propertiesOf(moved).has("tag"))
    return withProperty(moved, "tag", vlan?.toString());
  const keysOf = (text: string) => text.split(",").map((part) => part.split("=")[0] ?? "");
  const [parts, keys, originalKeys] = [moved.split(","), keysOf(moved), keysOf(original ?? "")];
  const hasSameKeys = originalKeys.filter((key) => key !== "tag").join() === keys.join();
  const index =
    hasSameKeys && originalKeys.includes("tag")
      ? originalKeys.indexOf("tag")
      : keys.findIndex((key, at) => at > 0 && key > "tag");
  return parts.toSpliced(index < 0 ? parts.length : index, 0, `tag=${vlan}`).join(",");
}

/**
 * The changes with which all cards stay in their LANs on `node`. They include snapshots and pending changes, because
 * a rollback or a restart would otherwise plug a card into the wrong LAN, or name a bridge that the node lacks.
 * `mapped` has the bridge that the user has chosen instead, by the card's key.
 */
export function wiringOn(
  table: NetworkTable | undefined,
  guest: WiredGuest,
  node: string,
  mapped: ReadonlyMap<string, string> = new Map(),
): (SettingChange & { readonly value: string })[] {
  const sections = [[undefined, guest.settings] as const, ...guest.sections];
  return sections.flatMap(([section, settings]) =>
    [...settings].flatMap(([key, was]) => {
      if (!isCardKey(key) || section?.startsWith("special:")) return [];
      const card = table && findCard(table, guest, key, was);
      const bridge = mapped.get(key);
      const value = bridge !== undefined ? mappedValue(was, bridge, card) : card ? valueOn(card, node) : was;
      return value === was ? [] : { key, section, value };
    }),
  );
}

/** The setting on a bridge that the user has chosen. A card that was isolated gets its VLAN tag back. */
export function mappedValue(value: string, bridge: string, card: KnownCard | undefined): string {
  return card && isIsolated(value)
    ? onBridge(value, bridge, card.lan.vlan, card.entry?.offsite?.original)
    : withProperty(value, "bridge", bridge);
}

/** A card whose setting does not fit the node that has the guest. */
interface MisplacedCard extends KnownCard {
  /**
   * - "foreign LAN": it is on the LAN of another site, although nobody has asked for that
   * - "wrong bridge": the node is on its home LAN, but the setting names the isolated bridge, or another node's bridge
   */
  readonly problem: "foreign LAN" | "wrong bridge";
}

/** What HA, a rollback or a migration by hand leaves behind. A card that tailmox is moving is not misplaced. */
export function misplacedCards(
  table: NetworkTable,
  guest: WiredGuest,
  cards: readonly KnownCard[] = knownCards(table, guest),
): MisplacedCard[] {
  return cards.flatMap((card) => {
    const { value, lan, entry } = card;
    if (entry?.offsite?.movingMs !== undefined || entry?.mappedOn?.includes(guest.home)) return [];
    const wanted = valueOn(card, guest.home);
    if (wanted === value || bridgeOf(wanted) === bridgeOf(value)) return [];
    return { ...card, problem: isOnLan(lan, guest.home) ? "wrong bridge" : "foreign LAN" };
  });
}
