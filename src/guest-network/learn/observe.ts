/**
 * Gathers what a node can find out about the cards of its guests. An address that was merely overheard is never
 * recorded: the guest has to answer for it on its own port, and nobody else may answer for it on the LAN.
 */

import { looksLikeRouter } from "../../cluster/guests/boot-needs.ts";
import type { Reader } from "../../host/host.ts";
import { compareAddresses } from "../../ip.ts";
import { type Card, isOnLan, type Lan, type NetworkTable } from "../../state/records/network.ts";
import { askArp } from "./arp.ts";
import { addressesOn, type Device, waysInto } from "./devices.ts";
import type { Heard } from "./listener.ts";
import { type Guest, type Plug, plugsOf } from "./plugs.ts";
import { isRecordedIn } from "./segments.ts";
import { isHostOf, partsOf } from "./subnet.ts";

export interface Observation extends Plug {
  /** The LAN into which it is plugged on this node. */
  readonly lan: number | undefined;
  readonly isContainer: boolean;
  readonly isRunning: boolean;
  readonly isDhcpServer: boolean;
  /** The subnet whose gateway the guest is, on this or another card. */
  readonly routerOf: string | undefined;
  readonly looksLikeRouter: boolean;
  /** The address that it was thought to have when it was asked. */
  readonly expected: string | undefined;
  /** The addresses for which it has just answered, in ascending order. It is empty if it was not asked. */
  readonly answered: readonly Answered[];
}

interface Answered {
  readonly address: string;
  /** Another device that has it too, such as "pve1" or "the device 02:00:00:00:00:07". */
  readonly rival: string | undefined;
}

interface Scene {
  readonly name: string;
  readonly table: NetworkTable;
  readonly guests: readonly Guest[];
  readonly devices: readonly Device[];
  readonly heard: Heard;
}

/** A larger subnet would take too many requests. */
const MOST_PROBED = 1_024;
/** A guest may use or forge any number of addresses. */
const MOST_ADDRESSES = 8;
/** An address that does not answer is not asked for again after this time, unless it is heard again. */
const RECENT_S = 600;
/** This is enough for three requests, or for two passes over the largest subnet. */
const [ASK_MS, PROBE_MS] = [1_200, 2_800];

/** With `probe`, a running guest without an address is asked for every address of its subnet. */
export async function observe(node: Reader, scene: Scene, probe: boolean): Promise<Observation[]> {
  const { name, table, devices, heard } = scene;
  const cards = scene.guests.flatMap((guest) =>
    plugsOf(guest).map((plug) => {
      const lan = table.lans.find((one) => isRecordedIn(one, name, plug));
      const record = table.cards.find((card) => isRecordOf(card, plug) && card.mac === plug.mac);
      const isRunning = devices.some((device) => device.name === plug.port);
      const isAtHome = !record || !(record.offsite || isDisplaced(table, record, name));
      const current = record?.lan === lan?.id ? record : undefined;
      const expected = expectedAddress(current, plug);
      const isAsked = lan && isRunning && isAtHome && current?.addressFrom !== "user";
      return {
        guest,
        plug,
        lan,
        isRunning,
        expected,
        targets: isAsked ? targetsOf(plug, lan, expected, heard, probe) : [],
      };
    }),
  );
  const answered = await askGuests(node, scene, cards);
  const routerOf = (guest: Guest) => {
    const own = cards.filter((card) => card.guest === guest);
    const usesGateway = ({ plug, lan }: Asked) =>
      plug.configured?.address === lan?.gateway ||
      heard.addresses.some(({ port, address }) => port === plug.port && address === lan?.gateway) ||
      answered.get(plug)?.some(({ address }) => address === lan?.gateway);
    const byMac = table.lans.find(
      (lan) => isOnLan(lan, name) && own.some(({ plug }) => plug.mac === lan.gatewayMac),
    );
    return (byMac ?? own.find((card) => card.lan && usesGateway(card))?.lan)?.subnet;
  };
  return cards.map(({ guest, plug, lan, isRunning, expected }) => ({
    ...plug,
    lan: lan?.id,
    isContainer: guest.tool === "pct",
    isRunning,
    isDhcpServer: heard.dhcpPorts.includes(plug.port),
    routerOf: routerOf(guest),
    looksLikeRouter: looksLikeRouter(guest),
    expected,
    answered: answered.get(plug) ?? [],
  }));
}

export function isRecordOf(card: Card, { guest, key }: Pick<Card, "guest" | "key">): boolean {
  return card.guest === guest && card.key === key;
}

/** Whether the guest is on a node that is not connected to the card's home LAN. */
export function isDisplaced({ lans }: NetworkTable, card: Card, node: string): boolean {
  return lans.some((lan) => lan.id === card.lan && !isOnLan(lan, node));
}

/** An address from the configuration is valid only as long as the configuration has it. */
export function expectedAddress(card: Card | undefined, { configured }: Plug): string | undefined {
  return (card?.addressFrom === "configuration" ? undefined : card?.address) ?? configured?.address;
}

function targetsOf(
  plug: Plug,
  { subnet }: Lan,
  expected: string | undefined,
  heard: Heard,
  probe: boolean,
): string[] {
  const { first, size } = partsOf(subnet);
  if (probe && expected === undefined && size <= MOST_PROBED) return [`${first}+${size}`];
  const notes = heard.addresses
    .filter(({ port, mac, address }) => port === plug.port && mac === plug.mac && isHostOf(subnet, address))
    .toSorted((one, other) => one.ageS - other.ageS);
  const expectedAgeS = notes.find(({ address }) => address === expected)?.ageS ?? Number.POSITIVE_INFINITY;
  // An address that the guest used before the expected one is no news.
  const news = notes.filter(
    ({ address, ageS }) => address !== expected && ageS <= expectedAgeS && (probe || ageS < RECENT_S),
  );
  if (news.length === 0) return [];
  return [
    ...(expected === undefined ? [] : [expected]),
    ...news.slice(0, MOST_ADDRESSES).map(({ address }) => address),
  ];
}

interface Asked {
  readonly plug: Plug;
  readonly lan: Lan | undefined;
  readonly expected: string | undefined;
  readonly targets: readonly string[];
}

async function askGuests(
  node: Reader,
  { name, devices }: Scene,
  cards: readonly Asked[],
): Promise<Map<Plug, Answered[]>> {
  const plugs = cards.map(({ plug }) => plug);
  const questions = cards.flatMap(({ plug, lan, expected, targets }) => {
    if (!lan || targets.length === 0) return [];
    // A guest that is checking its new address takes a request from 0.0.0.0 for a conflict, so that is the last resort.
    const from = addressesOn(devices, plug).find(({ address }) => isHostOf(lan.subnet, address))?.address;
    const { mac } = waysInto(devices, plugs, plug);
    return { plug, lan, expected, targets, mac, from, to: plug.mac, ways: [{ device: plug.port }] };
  });
  const isProbe = questions.some(({ targets }) => targets.some((target) => target.includes("+")));
  const claims = (await askArp(node, questions, isProbe ? PROBE_MS : ASK_MS)).map(
    ({ plug, lan, expected, answers }) => {
      const own = answers.flatMap(({ address, mac }) =>
        mac === plug.mac && isHostOf(lan.subnet, address) ? address : [],
      );
      const addresses = own
        .toSorted(compareAddresses)
        .filter((address, index) => index < MOST_ADDRESSES || address === expected);
      // Nothing changes for a guest that still has its address.
      const targets = expected !== undefined && addresses.includes(expected) ? [] : addresses;
      const into = waysInto(devices, plugs, plug);
      return { ...into, ways: targets.length > 0 ? into.ways : [], plug, addresses, targets };
    },
  );
  const checked = await askArp(node, claims, ASK_MS);
  return new Map(
    checked.map(({ plug, addresses, targets, wasSent, answers }) => {
      // Linux answers on each of its cards for the addresses of all.
      const macs = plugs.flatMap(({ guest, mac }) => (guest === plug.guest ? mac : []));
      const rivalFor = (address: string) => {
        if (addressesOn(devices, plug).some((own) => own.address === address)) return name;
        const others = answers.flatMap((one) =>
          one.address === address && !macs.includes(one.mac) ? one.mac : [],
        );
        return others.length === 0 ? undefined : `the device ${others.toSorted()[0]}`;
      };
      const isChecked = targets.length === 0 || wasSent;
      return [plug, isChecked ? addresses.map((address) => ({ address, rival: rivalFor(address) })) : []];
    }),
  );
}
