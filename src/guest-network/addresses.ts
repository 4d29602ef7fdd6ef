/**
 * Learns the addresses of guests without an agent. Each node observes its own guests with `learnCards`, which may take
 * seconds, and `withLearned` applies the result to the table as it is by then.
 */

import { UserError } from "../errors.ts";
import type { Host, Reader } from "../host/host.ts";
import { readGuestNumbers } from "../pve/files/pve-files.ts";
import { parseGuestConfig } from "../pve/guests/config.ts";
import { configPath } from "../pve/guests/guest.ts";
import { isUnderWay, readListedTasks } from "../pve/guests/task-lists.ts";
import { openNodes } from "../pve/nodes.ts";
import { type Card, isolatedBridge, type NetworkTable } from "../state/records/network.ts";
import { decideCard, holderOf, objectionTo, withCard, withoutAddress } from "./learn/decide.ts";
import { readDevices } from "./learn/devices.ts";
import { NOTHING_HEARD, readHeard, startListening } from "./learn/listener.ts";
import { isDisplaced, isRecordOf, type Observation, observe } from "./learn/observe.ts";
import { type Guest, plugsOf } from "./learn/plugs.ts";

export interface Learned {
  readonly node: string;
  readonly seen: readonly Observation[];
  /** The records of guests and cards that no longer exist. */
  readonly gone: readonly Card[];
}

interface LearnOptions {
  /** Asks each running guest without an address for every address of its subnet, if that is no larger than /22. */
  readonly probe: boolean;
  /** Starts the listener if it is missing, which is the default. Without this, nothing is changed. */
  readonly listen?: boolean;
}

/** Throws E_COMMAND_FAILED if /etc/pve or the node's devices cannot be read. */
export async function learnCards(
  node: Host,
  table: NetworkTable,
  { probe, listen = true }: LearnOptions,
): Promise<Learned> {
  const [name, owners, devices, heard] = await Promise.all([
    openNodes(node).ownName(),
    readGuestNumbers(node),
    readDevices(node),
    readHeard(node),
  ]);
  if (!heard && listen) await startListening(node);
  const own = [...owners].flatMap(([id, owner]) => (owner === name ? id : []));
  const guests = (await Promise.all(own.map((id) => readGuest(node, name, id)))).flatMap(
    (guest) => guest ?? [],
  );
  const seen = await observe(node, { name, table, guests, devices, heard: heard ?? NOTHING_HEARD }, probe);
  const gone = table.cards.filter((card) => !owners.has(card.guest));
  for (const guest of guests) {
    const missing = table.cards.filter(
      (card) => card.guest === guest.id && !seen.some((plug) => isRecordOf(card, plug)),
    );
    if (missing.length > 0 && !(await mayBeStub(node, name, guest))) gone.push(...missing);
  }
  return { node: name, seen, gone };
}

/** The restore of a VM writes a configuration that has neither cards nor a lock (docs/dev/facts/proxmox.md#restoring-a-backup). */
async function mayBeStub(node: Reader, name: string, guest: Guest): Promise<boolean> {
  const isRestoring = (await readListedTasks(node, guest.id, ["qmrestore"])).some(isUnderWay);
  // The task may have ended since the configuration was read.
  return isRestoring || !Bun.deepEquals(await readGuest(node, name, guest.id), guest);
}

/** While a guest has one of these locks, its configuration is incomplete or describes another node. */
const UNSETTLED = ["clone", "create", "destroyed", "migrate", "rollback"];

/** Returns undefined if the configuration says nothing reliable now, which leaves the guest's records as they are. */
async function readGuest(node: Reader, name: string, id: string): Promise<Guest | undefined> {
  for (const tool of ["qm", "pct"] as const) {
    const text = await node.text(configPath({ id, tool }, name));
    if (text === undefined) continue;
    const config = parseGuestConfig(text);
    const isSettled = config.settings.size > 0 && !UNSETTLED.includes(config.settings.get("lock") ?? "");
    return isSettled ? { id, tool, ...config } : undefined;
  }
  return undefined;
}

/** The result equals `table` unless something has changed. */
export function withLearned(table: NetworkTable, { node, seen, gone }: Learned): NetworkTable {
  const cards = table.cards.filter(
    (card) => !gone.some((old) => isRecordOf(card, old) && card.mac === old.mac),
  );
  // Of two guests with the same address, such as a guest and its clone, the running one comes first.
  const inOrder = seen.toSorted((one, other) => Number(other.isRunning) - Number(one.isRunning));
  return inOrder.reduce((next, one) => withObservation(next, node, one), { ...table, cards });
}

function withObservation(table: NetworkTable, node: string, seen: Observation): NetworkTable {
  const record = table.cards.find((card) => isRecordOf(card, seen));
  // Only the record knows the home of a card on an isolated bridge, so it follows even a change of the MAC address.
  if (record && seen.bridge === isolatedBridge({ id: record.lan }))
    return record.mac === seen.mac ? table : withCard(table, { ...record, mac: seen.mac });
  const same = record?.mac === seen.mac ? record : undefined;
  if (same && (same.offsite || same.mappedOn || isDisplaced(table, same, node))) return table;
  const lan = table.lans.find(({ id }) => id === seen.lan);
  if (!lan) return { ...table, cards: table.cards.filter((card) => card !== record) };
  return withCard(table, decideCard(table, lan, same?.lan === lan.id ? same : undefined, seen));
}

/**
 * Records the address that the user names for a card, or lets it be learned again for undefined. `key` may be left out
 * for a guest with one card. Throws E_USAGE or E_NETWORK_REFUSED.
 */
export function withUserAddress(
  table: NetworkTable,
  guest: string,
  key: string | undefined,
  address: string | undefined,
): NetworkTable {
  const card = findCard(table, guest, key);
  if (address === undefined) {
    // An offsite guest needs its address, and nothing is learned until it is at home.
    if (!card.offsite) return withCard(table, withoutAddress(card));
    return card.addressFrom === "user" ? withCard(table, { ...card, addressFrom: "traffic" }) : table;
  }
  const what = `guest ${guest} cannot have the address ${address}`;
  const lan = table.lans.find(({ id }) => id === card.lan);
  const objection = lan && objectionTo(address, lan);
  if (objection)
    throw new UserError("E_NETWORK_REFUSED", what, {
      likely: `it ${objection}`,
      fix: `name the address that ${card.key} has inside the guest`,
    });
  // The user overrules only an address that was overheard, because any other would come back.
  const holder = holderOf(table, card, address, "configuration");
  if (holder)
    throw new UserError("E_NETWORK_REFUSED", what, {
      likely: `it ${holder}`,
      fix: "give that guest its own address first: tailmox network set VMID --address ADDRESS",
    });
  const base = card.address === address ? card : withoutAddress(card);
  return withCard(table, { ...base, address, addressFrom: "user" });
}

function findCard({ cards }: NetworkTable, guest: string, key: string | undefined): Card {
  const own = cards.filter((card) => card.guest === guest);
  const [card, another] = own.filter((one) => key === undefined || one.key === key);
  if (card && !another) return card;
  if (own.length === 0)
    throw new UserError("E_NETWORK_REFUSED", `no network card of guest ${guest} is recorded`, {
      likely: "the guest is new, or none of its cards is on a known LAN",
      fix: "run tailmox network enable, which records new guests and says why it leaves out a bridge",
    });
  const what = card ? `guest ${guest} has several network cards` : `${key} of guest ${guest} is not recorded`;
  throw new UserError("E_USAGE", what, {
    likely: `its recorded cards are ${own.map((one) => one.key).join(", ")}`,
    fix: `name one of them, such as --card ${own[0]?.key}`,
  });
}

/**
 * Makes the LANs into which a guest is plugged now its home. It forgets the cards that are on another site's LAN, and
 * `learnCards` then records them again. A card on an isolated bridge stays as it is.
 */
export function withNewHome(table: NetworkTable, guest: Guest & { readonly home: string }): NetworkTable {
  const isPluggedIn = (card: Card) =>
    plugsOf(guest).some((plug) => isRecordOf(card, plug) && plug.bridge !== isolatedBridge({ id: card.lan }));
  const cards = table.cards.filter((card) => !(isPluggedIn(card) && isDisplaced(table, card, guest.home)));
  return { ...table, cards };
}
