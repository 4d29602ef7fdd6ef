/**
 * Plugs a guest's cards into the right bridges when it changes its node (docs/dev/facts/guest-network.md#moving-a-guest).
 *
 * 1. `recordMoves` notes in the table that the cards move, with their settings at home.
 * 2. The caller waits until the target has prepared their gateway (wait.ts).
 * 3. `rewire` or the reassignment changes the configuration file, and the guest is migrated or started.
 * 4. `settleCards` makes the file and the table fit whichever node has the guest in the end.
 *
 * The network service switches the route and the proxy when Proxmox moves the configuration.
 */

import { findHindrance } from "../activity/read.ts";
import type { Cluster } from "../cluster/cluster.ts";
import { type CardReach, whyUnreachable } from "../cluster/guests/reach.ts";
import {
  bridgeOf,
  isIsolated,
  type KnownCard,
  knownCards,
  originalOf,
  valueOn,
  type WiredGuest,
  wiringOn,
} from "../cluster/guests/wiring.ts";
import { UserError } from "../errors.ts";
import { clock } from "../host/clock.ts";
import type { Host } from "../host/host.ts";
import { commandFailed, runOrThrow } from "../host/run.ts";
import { readPveFile } from "../pve/files/pve-files.ts";
import { parseGuestConfig, propertiesOf } from "../pve/guests/config.ts";
import { configPath, type GuestId, readSetup } from "../pve/guests/guest.ts";
import { listRunning } from "../pve/membership.ts";
import { changeSettings, type SettingChange } from "../state/records/adjustments.ts";
import { type Card, editNetwork, isOnLan, type NetworkTable, readNetwork } from "../state/records/network.ts";
import { readDevices } from "./learn/devices.ts";

/** The bridges that cards get instead of those that follow from the table, by the card's key. */
export type Mapped = ReadonlyMap<string, string>;

/** A guest on its way from `guest.home` to `node`. */
export interface Move {
  readonly guest: WiredGuest;
  readonly node: string;
  readonly mapped: Mapped;
}

export function mappedBridges(cards: readonly CardReach[]): Mapped {
  return new Map(cards.flatMap(({ key, kind, bridge }) => (kind === "mapped" ? [[key, bridge]] : [])));
}

/** Whether a move to `node` concerns the table. One within a LAN does not, unless the bridge has another name there. */
export function leavesItsBridge(table: NetworkTable, guest: WiredGuest, node: string): boolean {
  const isOffsite = ({ lan, entry }: KnownCard) => !isOnLan(lan, node) || entry?.offsite || entry?.mappedOn;
  return knownCards(table, guest).some(isOffsite) || wiringOn(table, guest, node).length > 0;
}

/** The changes that a move makes in the present text of the guest's configuration. */
export function changesOf(table: NetworkTable | undefined, { guest, node, mapped }: Move, text: string) {
  return wiringOn(table, { ...guest, ...parseGuestConfig(text) }, node, mapped);
}

/** Records the moves in one change, and returns the table. Throws E_PVE_WRITE or E_STATE_FILE. */
export async function recordMoves(
  cluster: Cluster,
  moves: readonly Move[],
): Promise<NetworkTable | undefined> {
  const movingMs = clock.now();
  const ids = moves.map(({ guest }) => guest.id).join(", ");
  await editNetwork(cluster.here, `record that the network cards of ${ids} move`, (table) =>
    moves.reduce(
      (next, { guest, node, mapped }) =>
        withEntries(next, guest.id, knownCards(table, guest), (card, entry) => {
          if (isOnLan(card.lan, node) && valueOn(card, node) === card.value) return card.entry && entry;
          const bridge = mappedBridgeOn(card, guest.home);
          const offsite = {
            original: originalOf(card),
            movingMs,
            ...(bridge && { wasMapped: { node: guest.home, bridge } }),
          };
          const mappedOn = [...new Set([...(entry.mappedOn ?? []), node])];
          return { ...entry, offsite, ...(mapped.has(card.key) && { mappedOn }) };
        }),
      table,
    ),
  );
  return readNetwork(cluster.here);
}

/** The table's entries of the cards that need a gateway on the target. */
export function offsiteEntries(table: NetworkTable | undefined, { guest, node, mapped }: Move): Card[] {
  return (table ? knownCards(table, guest) : []).flatMap(({ key, lan, entry }) =>
    entry?.offsite && !isOnLan(lan, node) && !mapped.has(key) && !whyUnreachable(guest.id, key, entry)
      ? entry
      : [],
  );
}

/** Edits the file, because `qm set` would unplug the card of a running guest. Throws E_PVE_WRITE. */
export function rewire(
  owner: Host,
  guest: GuestId,
  changesFor: (text: string) => readonly SettingChange[],
): Promise<void> {
  return changeSettings(owner, guest, `change the bridges of guest ${guest.id}`, changesFor);
}

/**
 * Makes the guest's configuration and the table fit `owner`, which has the guest now, and so completes or reverts a move.
 * It does nothing while the feature is not enabled. Throws E_PVE_WRITE or E_STATE_FILE.
 */
export async function settleCards(
  cluster: Cluster,
  owner: Host,
  guest: GuestId,
  chosen: Mapped = new Map(),
): Promise<void> {
  const table = await readNetwork(cluster.here);
  const text = table && (await readPveFile(owner, configPath(guest, owner.name)));
  if (!table || text === undefined) return;
  const wired = (current: string) => ({ id: guest.id, home: owner.name, ...parseGuestConfig(current) });
  const cards = knownCards(table, wired(text));
  const kept = cards.flatMap((card) => {
    const bridge = mappedBridgeOn(card, owner.name);
    return bridge === undefined ? [] : [[card.key, bridge] as const];
  });
  const mapped = new Map([...kept, ...chosen]);
  const isOffsite = (card: KnownCard) => !isOnLan(card.lan, owner.name) && !mapped.has(card.key);
  const settled = (card: KnownCard, { offsite: _offsite, mappedOn, ...entry }: Card) => {
    if (isOffsite(card)) return { ...entry, offsite: { original: originalOf(card) } };
    const isMapped = mapped.has(card.key) && mappedOn?.includes(owner.name);
    return card.entry && (isMapped ? { ...entry, mappedOn: [owner.name] } : entry);
  };
  const what = `record where the network cards of guest ${guest.id} are`;
  // The original setting is on record before the file loses it, and until the file has it again.
  const unrecorded = cards.filter((card) => isOffsite(card) && !card.entry?.offsite);
  await editNetwork(cluster.here, what, (current) => withEntries(current, guest.id, unrecorded, settled));
  await rewire(owner, guest, (current) => wiringOn(table, wired(current), owner.name, mapped));
  await editNetwork(cluster.here, what, (current) => {
    const next = withEntries(current, guest.id, knownCards(current, wired(text)), settled);
    // A card that was removed or left out needs no route.
    const isGone = (entry: Card) => entry.guest === guest.id && !cards.some(({ mac }) => mac === entry.mac);
    return { ...next, cards: next.cards.map((one) => (isGone(one) ? { ...one, offsite: undefined } : one)) };
  });
}

/** Deletes the table's entries of these cards. Throws E_PVE_WRITE or E_STATE_FILE. */
export function forgetCards(cluster: Cluster, id: string, keys: readonly string[]): Promise<void> {
  return editNetwork(cluster.here, `forget the addresses of guest ${id}`, (table) => ({
    ...table,
    cards: table.cards.filter(({ guest, key }) => guest !== id || !keys.includes(key)),
  }));
}

/** The bridge that the user has chosen for the card on this node, if any. */
function mappedBridgeOn({ entry, value }: KnownCard, node: string): string | undefined {
  if (entry?.offsite?.wasMapped?.node === node) return entry.offsite.wasMapped.bridge;
  return entry?.mappedOn?.includes(node) && !isIsolated(value) ? bridgeOf(value) : undefined;
}

/**
 * Repairs the cards of a guest after a move that was killed, or after HA, a rollback or a migration by hand has left them
 * on the wrong bridge. A running guest is replugged. Returns false, without a change, while Proxmox or HA is working
 * on the guest. Throws E_PVE_WRITE, E_STATE_FILE, E_COMMAND_FAILED or E_NETWORK.
 */
export async function repairCards(cluster: Cluster, id: string): Promise<boolean> {
  const [table, config] = await Promise.all([readNetwork(cluster.here), cluster.config()]);
  if (!table || !config.homes.has(id)) return false;
  const guest = await readSetup(config, id);
  if (await findHindrance(config, "rewire", guest)) return false;
  const owner = await cluster.node(guest.home);
  const wrong = knownCards(table, { ...guest, sections: new Map() }).flatMap((card) => {
    const wanted = valueOn(card, owner.name);
    // During a move, the file does not say where the port is. At home, the guest cannot have started with the setting
    // for its target, so the port has not moved. At another site, it may be on that site's LAN.
    const isMoving = card.entry?.offsite?.movingMs !== undefined;
    const isRight = isMoving ? !isIsolated(wanted) : bridgeOf(wanted) === bridgeOf(card.value);
    return isRight || mappedBridgeOn(card, owner.name) !== undefined ? [] : { key: card.key, wanted };
  });
  const present = await owner.list("/sys/class/net");
  const absent = wrong.map(({ wanted }) => bridgeOf(wanted) ?? "").find((name) => !present.includes(name));
  if (absent !== undefined) {
    throw new UserError("E_NETWORK", `${guest.title} needs the bridge ${absent}, which ${owner.name} lacks`, {
      likely: `the network service is not running on ${owner.name}, or the node's bridges have changed`,
      fix: "tailmox network enable",
    });
  }
  const plugs = (await listRunning(owner)).includes(id) ? wrong : [];
  const tagged = plugs.filter(({ wanted }) => propertiesOf(wanted).has("tag"));
  // This comes first, because afterwards nothing would tell a second run that the card is still on the wrong bridge.
  for (const plug of plugs) if (!tagged.includes(plug)) await replug(owner, guest, plug.key, plug.wanted);
  await settleCards(cluster, owner, guest);
  if (tagged.length === 0) return true;
  throw new UserError("E_NETWORK", `${guest.title} needs a restart to reach its VLAN`, {
    likely: "its configuration is right now, but only Proxmox can plug a card into a VLAN",
    fix: `on ${owner.name}: ${guest.tool} reboot ${id}`,
  });
}

/** Replugs the cards that a start has put on their former bridge, because it read the file before a repair. */
export async function replugStrays(owner: Host, guest: GuestId, cards: readonly KnownCard[]): Promise<void> {
  const devices = cards.length > 0 ? await readDevices(owner) : [];
  const masters = new Map(devices.map(({ name, master }) => [name, master]));
  for (const { key, value } of cards) {
    const master = masters.get(portOf(guest, key, [...masters.keys()]));
    if (master !== undefined && master !== bridgeOf(value)) await replug(owner, guest, key, value);
  }
}

/** With Proxmox's firewall, a card reaches its bridge through the port of a bridge of its own. */
function portOf({ id, tool }: GuestId, key: string, devices: readonly string[]): string {
  const number = key.slice("net".length);
  const outer = `fwpr${id}p${number}`;
  return devices.includes(outer) ? outer : `${tool === "qm" ? "tap" : "veth"}${id}i${number}`;
}

/** Moves the port of a running card to another bridge. */
async function replug(owner: Host, guest: GuestId, key: string, value: string): Promise<void> {
  const bridge = bridgeOf(value) ?? "";
  const port = portOf(guest, key, await owner.list("/sys/class/net"));
  const what = `plug ${key} of guest ${guest.id} into ${bridge}`;
  await owner.change({ what, undo: "see tailmox help guest-network" }, (writer) =>
    runOrThrow(writer, ["ip", "link", "set", "dev", port, "master", bridge], commandFailed(owner)),
  );
}

/** `edit` also gets a new entry for a card that has none. If it returns undefined, the table stays as it is. */
function withEntries(
  table: NetworkTable,
  guest: string,
  cards: readonly KnownCard[],
  edit: (card: KnownCard, entry: Card) => Card | undefined,
): NetworkTable {
  const entries = [...table.cards];
  for (const card of cards) {
    const { key, mac, lan } = card;
    if (mac === undefined) continue;
    const index = entries.findIndex((one) => one.guest === guest && one.key === (card.entry?.key ?? key));
    // The service may have learned an address since `card` was read.
    const entry = edit(card, (card.entry && entries[index]) ?? { guest, key, mac, lan: lan.id });
    if (entry) entries[index < 0 ? entries.length : index] = entry;
  }
  return { ...table, cards: entries };
}
