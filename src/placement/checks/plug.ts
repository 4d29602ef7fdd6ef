/** Chooses the bridge of a network card on a node, so that it never ends up on another site's LAN unasked. */

import { type CardReach, type ReachKind, whyUnreachable } from "../../cluster/guests/reach.ts";
import {
  bridgeOf,
  findCard,
  isIsolated,
  type KnownCard,
  mappedValue,
  originalOf,
  valueOn,
} from "../../cluster/guests/wiring.ts";
import { isRecoveredByHa } from "../../pve/ha/rules.ts";
import {
  isOnLan,
  isolatedBridge,
  NETWORK_COPY,
  NETWORK_FILE,
  type NetworkTable,
} from "../../state/records/network.ts";
import { NETWORK_UNIT } from "../../state/records/network-status.ts";
import type { Context } from "./context.ts";
import { mappingFor, noteVnet, notIncluded, type Refusal, whyNotKept, whySiteBound } from "./site-bound.ts";
import { strandedByPolicy, strandedWithoutTable } from "./stranded-card.ts";

type Plug =
  /** `value` is the card's setting on the node. */
  | { readonly reach: CardReach; readonly value: string }
  | { readonly obstacle: Refusal & { readonly mapping?: string } };

/** `own` is the bridge that the setting names. */
export function choosePlug(context: Context, key: string, value: string, own: string): Plug {
  const { cluster, guest, node, options } = context;
  const table = cluster.network;
  const plug = (kind: ReachKind, plugged: string, more: Partial<CardReach> = {}): Plug => ({
    reach: { key, kind, bridge: bridgeOf(plugged) ?? own, isRewired: plugged !== value, ...more },
    value: plugged,
  });
  if (options.purpose === "restart") return plug("unmanaged", value);
  const card = table && findCard(table, { id: guest.id, home: context.origin }, key, value);
  if (card && isOnLan(card.lan, node.name))
    return plug("home", valueOn(card, node.name), { address: card.entry?.address });

  // The user may know an offsite card by the bridge that it has at home.
  const named = (card && bridgeOf(originalOf(card))) ?? own;
  const chosen = options.bridgeMap?.get(own) ?? options.bridgeMap?.get(named);
  const refusal =
    whyNoTable(context) ??
    (table &&
      (card
        ? (whySiteBound(context, table, card) ?? whyNotServed(context, table, card))
        : whyNotKept(context, table, key, value)));
  const isMissing = node.hardware?.bridges.has(own) === false;
  // Only the table lets a migration that was interrupted find the original bridge again.
  const mayMap = card !== undefined || ((refusal || isMissing) && (!context.isPlanned || chosen === own));
  if (chosen !== undefined && mayMap) return plug("mapped", mappedValue(value, chosen, card));
  if (refusal) {
    const mapping = mappingFor(context, mappedValue(value, named, card), named);
    return { obstacle: { ...refusal, ...(mapping && { mapping }) } };
  }
  if (!table) return plug("disabled", value, strandedWithoutTable(context, key, value, own));
  if (!card) {
    const note = noteVnet(context, table, key, value);
    return plug("unmanaged", value, note === undefined ? {} : { note });
  }

  const { entry, lan } = card;
  if (node.servesNetwork === undefined)
    context.unknowns.add(`it is not known whether ${NETWORK_UNIT} is running on ${node.name}`);
  if (entry?.isDhcpServer)
    context.remarks.add(
      `it is a DHCP server, and the devices in ${lan.subnet} get no addresses from it while it is offsite`,
    );
  if (entry?.hasMoreAddresses)
    context.remarks.add(`${key} has several addresses, and keeps only ${entry.address} while it is offsite`);
  if (!context.isPlanned && !isIsolated(value) && isRecoveredByHa(cluster.ha, guest.id))
    context.remarks.add(
      `HA alone would plug ${key} into the LAN of another site. It keeps its address once you run: tailmox failover ${guest.home}`,
    );
  const problem = whyUnreachable(guest.id, key, entry);
  return plug(problem ? "unreachable" : "offsite", valueOn(card, node.name), {
    address: entry?.address,
    ...(problem ?? strandedByPolicy(table, lan)),
  });
}

/** `tailmox network disable` deletes the table last, so a service without a table means an accident. */
function whyNoTable({ cluster: { networkError, hasNetworkFile }, node }: Context): Refusal | undefined {
  if (networkError) return { why: networkError.message, fix: networkError.fix };
  if (hasNetworkFile || !node.servesNetwork) return undefined;
  return {
    why: `${NETWORK_FILE} has been deleted`,
    fix: `on ${node.name}: cp ${NETWORK_COPY} ${NETWORK_FILE}`,
  };
}

function whyNotServed({ node }: Context, table: NetworkTable, { lan }: KnownCard): Refusal | undefined {
  const { name } = node;
  if (!Object.hasOwn(table.nodes, name)) return notIncluded(name);
  const fix = `on ${name}: systemctl restart ${NETWORK_UNIT}`;
  if (node.servesNetwork === false) return { why: `${NETWORK_UNIT} is not running on ${name}`, fix };
  return node.hardware?.bridges.has(isolatedBridge(lan)) === false
    ? { why: `${NETWORK_UNIT} has not created the bridge ${isolatedBridge(lan)} on ${name}`, fix }
    : undefined;
}
