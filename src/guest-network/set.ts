/** `tailmox network set` corrects what the network table says about one guest. */

import type { Cluster } from "../cluster/cluster.ts";
import { isIsolated, type KnownCard, knownCards, misplacedCards } from "../cluster/guests/wiring.ts";
import { UserError } from "../errors.ts";
import { applySteps, type Step } from "../host/step.ts";
import { agreed, type Consent, type Ui } from "../host/ui.ts";
import { withProperty } from "../pve/guests/config.ts";
import { type GuestSetup, readSetup } from "../pve/guests/guest.ts";
import { listRunning } from "../pve/membership.ts";
import {
  type Card,
  editNetwork,
  isOnLan,
  type Lan,
  type NetworkTable,
  readNetwork,
} from "../state/records/network.ts";
import { learnCards, withLearned, withNewHome, withUserAddress } from "./addresses.ts";
import { noQuorum } from "./disable.ts";
import { objectionTo } from "./learn/decide.ts";
import { segmentName } from "./learn/devices.ts";
import { isHostOf } from "./learn/subnet.ts";
import { repairCards } from "./rewire.ts";

interface SetOptions extends Consent {
  readonly guest: string;
  /** The key of a card, such as "net1". */
  readonly card?: string | undefined;
  /** The command as it was typed. */
  readonly command: string;
}

/** The `result` of `tailmox network set --json`. */
interface SetResult {
  readonly outcome: "set" | "nothing to do" | "dry run";
  readonly warnings: readonly string[];
}

type Edit = (table: NetworkTable) => NetworkTable;

/** Without an address, the card's address is learned again. */
export async function setAddress(
  cluster: Cluster,
  options: SetOptions & { readonly address: string | undefined },
  ui: Ui,
): Promise<SetResult> {
  const { address, card, command } = options;
  const { table, guest } = await readGuest(cluster, options.guest);
  const edit: Edit = (current) => withUserAddress(current, guest.id, card, address);
  const changed = edit(table).cards.filter((one) => !table.cards.some((old) => Bun.deepEquals(old, one)));
  const [entry] = changed.filter((one) => one.guest === guest.id);
  if (!entry) return { outcome: "nothing to do", warnings: [] };
  const what = `${entry.key} of ${guest.title}`;
  const title = address
    ? `record ${address} as the address of ${what}`
    : `learn the address of ${what} again`;
  const warnings = [
    ...(address && entry.offsite
      ? [`The guest is offsite, so ${address} is routed to it at once, in place of any earlier address.`]
      : []),
    ...(entry.refusal ? [`The card still cannot keep its address at another site: ${entry.refusal}.`] : []),
  ];
  const steps = [tableStep(cluster, title, edit)];
  if (!(await agreed({ command, title: "Plan", steps, losses: warnings }, options, ui)))
    return { outcome: "dry run", warnings };
  await applySteps(cluster.here, steps, ui.progress);
  return { outcome: "set", warnings };
}

interface HomeOptions extends SetOptions {
  /** The LAN for an offsite card, such as "vmbr0" or "vmbr0.20". */
  readonly bridge?: string | undefined;
}

/**
 * Makes a LAN of the guest's node its home. The table changes first. A card that is still on the isolated bridge then
 * counts as misplaced, so a second run, `doctor --fix` and the service all finish the change.
 */
export async function setHome(cluster: Cluster, options: HomeOptions, ui: Ui): Promise<SetResult> {
  const { table, guest } = await readGuest(cluster, options.guest);
  const { card: key, bridge, command } = options;
  const cards = knownCards(table, guest).filter((card) => key === undefined || card.key === key);
  if (cards.length === 0) throw noCard(guest, key);
  if (cards.some(({ entry }) => entry?.offsite?.movingMs !== undefined)) throw isBusy(guest);
  const owner = await cluster.node(guest.home);
  const foreign = cards.filter(({ lan }) => !isOnLan(lan, guest.home));
  const isolated = foreign
    .filter(({ value }) => isIsolated(value))
    .map((card) => ({ card, lan: chooseLan(table, guest, card, bridge) }));
  for (const { card, lan } of isolated) assertHarmless(guest, card, lan);
  if (bridge !== undefined && ![...isolated, ...cards].some(({ lan }) => nameOn(guest, lan) === bridge))
    throw notOffsite(guest);
  if (isolated.some(({ lan }) => lan.vlan !== undefined) && (await listRunning(owner)).includes(guest.id))
    throw mustStop(guest);
  const edit: Edit = (current) => {
    const isOther = (one: Card) => one.guest !== guest.id || !foreign.some((card) => card.key === one.key);
    const { cards: kept } = withNewHome(current, guest);
    const moved = isolated.flatMap(({ card, lan }) => entryAt(guest, card, lan));
    const stays = (one: Card) =>
      isOther(one) || (kept.includes(one) && !moved.some(({ key }) => key === one.key));
    return { ...current, cards: [...current.cards.filter(stays), ...moved] };
  };
  const replugged = misplacedCards(edit(table), guest).filter(({ problem }) => problem === "wrong bridge");
  const keys = foreign.map((card) => card.key).join(", ");
  const steps = [
    ...(foreign.length > 0
      ? [tableStep(cluster, `forget the old home and address of ${keys} of ${guest.title}`, edit)]
      : []),
    ...(replugged.length > 0 ? [replugStep(cluster, guest, replugged)] : []),
  ];
  if (steps.length === 0) return { outcome: "nothing to do", warnings: [] };
  const warnings = foreign.map(
    ({ key, entry }) =>
      `Clients no longer reach ${key} at ${entry?.address ?? "its old address"} through tailmox. The guest needs an address of its new LAN: change a static one inside the guest, or renew its DHCP lease. Until then it may collide with a device there.`,
  );
  const title = `Plan to make the site of ${guest.home} the home of ${guest.title}`;
  if (!(await agreed({ command, title, steps, losses: warnings }, options, ui)))
    return { outcome: "dry run", warnings };
  await applySteps(cluster.here, steps, ui.progress);
  // A move that follows at once must find the cards in the table, and the service would take up to 30 s.
  const learned = await learnCards(owner, (await readNetwork(cluster.here)) ?? table, { probe: false });
  await editNetwork(cluster.here, `record the cards of ${guest.title}`, (current) =>
    withLearned(current, learned),
  );
  return { outcome: "set", warnings };
}

async function readGuest(cluster: Cluster, id: string): Promise<{ table: NetworkTable; guest: GuestSetup }> {
  const [table, config, status] = await Promise.all([
    readNetwork(cluster.here),
    cluster.config(),
    cluster.status(),
  ]);
  if (!table) {
    throw new UserError("E_NETWORK_REFUSED", "the guest network is not enabled", {
      likely: "tailmox records the addresses of guests only after tailmox network enable",
      fix: "tailmox network enable",
    });
  }
  if (!status.quorate) throw noQuorum(status);
  return { table, guest: await readSetup(config, id) };
}

/** The name of a LAN on the guest's node, such as "vmbr0.20". */
function nameOn({ home }: GuestSetup, { bridges, vlan }: Lan): string {
  return segmentName({ bridge: bridges[home] ?? "", vlan });
}

/** Without --bridge, it takes the node's only LAN, or else the only one with the card's VLAN tag. */
function chooseLan(
  { lans }: NetworkTable,
  guest: GuestSetup,
  card: KnownCard,
  wanted: string | undefined,
): Lan {
  const local = lans.filter((lan) => isOnLan(lan, guest.home));
  const [lan, another] = local.filter((one) =>
    wanted === undefined ? local.length === 1 || one.vlan === card.lan.vlan : nameOn(guest, one) === wanted,
  );
  if (lan && !another) return lan;
  const [first] = local;
  if (!first) {
    throw new UserError(
      "E_NETWORK_REFUSED",
      `${guest.home} has no LAN that could be the home of ${guest.title}`,
      {
        likely: "tailmox network enable has not found a bridge with a gateway on that node",
        fix: `record one with tailmox network enable --lan ${guest.home}:BRIDGE=GATEWAY/BITS, or migrate the guest to another node`,
      },
    );
  }
  throw new UserError("E_USAGE", `choose the LAN for ${card.key} of ${guest.title}`, {
    likely: `${guest.home} has ${local.map((one) => `${nameOn(guest, one)} (${one.subnet})`).join(", ")}`,
    fix: `tailmox network set ${guest.id} --home --card ${card.key} --bridge ${nameOn(guest, first)}`,
  });
}

/** Both sites may use the same subnet. A guest that brings the address of a node or the router would cut the node off. */
function assertHarmless({ id, title, home }: GuestSetup, { key, entry }: KnownCard, lan: Lan): void {
  const address = entry?.address;
  const objection = address && isHostOf(lan.subnet, address) && objectionTo(address, lan);
  if (!objection) return;
  throw new UserError("E_NETWORK_REFUSED", `${title} cannot be connected to the LAN of ${home}`, {
    likely: `on that LAN, its address ${address} ${objection}, which would become unreachable`,
    fix: `choose an address that is free at both sites, and record it:\ntailmox network set ${id} --card ${key} --address ADDRESS\nThen set it inside the guest or renew its DHCP lease, and run the same command again.`,
  });
}

/** The entry of a card that is still on an isolated bridge, and has a LAN of its own node as its new home. */
function entryAt({ id, home }: GuestSetup, { key, mac, value }: KnownCard, lan: Lan): Card[] {
  const original = withProperty(
    withProperty(value, "bridge", lan.bridges[home]),
    "tag",
    lan.vlan?.toString(),
  );
  return mac === undefined ? [] : [{ guest: id, key, mac, lan: lan.id, offsite: { original } }];
}

function tableStep(cluster: Cluster, title: string, edit: Edit): Step {
  return {
    name: "table",
    title,
    usually: "usually 1 s",
    do: () => editNetwork(cluster.here, title, edit).then(() => "recorded"),
  };
}

function replugStep(cluster: Cluster, guest: GuestSetup, cards: readonly KnownCard[]): Step {
  const plugs = cards.map(({ key, lan }) => `${key} to ${nameOn(guest, lan)} (${lan.subnet})`);
  return {
    name: "bridge",
    title: `connect ${plugs.join(", ")} on ${guest.home}`,
    usually: "usually 1 s",
    do: async () => {
      if (await repairCards(cluster, guest.id)) return "connected";
      const { message, likely, fix } = isBusy(guest);
      throw new UserError("E_NETWORK", message, { likely, fix });
    },
  };
}

function noCard({ title }: GuestSetup, key: string | undefined): UserError {
  return new UserError("E_NETWORK_REFUSED", `${title} has no card ${key ? `${key} ` : ""}on a recorded LAN`, {
    likely: "the card does not exist, or its bridge leads to no site's LAN",
    fix: "to list the cards of all guests, run tailmox network",
  });
}

function notOffsite({ title }: GuestSetup): UserError {
  return new UserError("E_USAGE", `--bridge does not apply to ${title}`, {
    likely: "it chooses the LAN for a card on an isolated bridge, and this card is already on a LAN",
    fix: "omit --bridge, or change the card's bridge in the web interface",
  });
}

function mustStop({ id, title, tool, home }: GuestSetup): UserError {
  return new UserError("E_NETWORK_REFUSED", `${title} cannot be connected to a VLAN while it is running`, {
    likely: "tailmox leaves that to Proxmox, which does it when the guest starts",
    fix: `on ${home}, run ${tool} shutdown ${id}, then run the same command again`,
  });
}

function isBusy({ title }: GuestSetup): UserError {
  return new UserError("E_NETWORK_REFUSED", `${title} is being moved or changed`, {
    likely: "a migration, a failover, a snapshot or a rollback is running",
    fix: "wait until it has finished, then run the same command again",
  });
}
