/** Finds guests that are on the wrong bridge or have no network, and those to which that will happen. */

import { isIPv4 } from "node:net";
import { contains } from "../../ip.ts";
import { setting } from "../../pve/files/section-file.ts";
import { propertiesOf } from "../../pve/guests/config.ts";
import { type GuestSetup, haServiceId } from "../../pve/guests/guest.ts";
import { nodeAffinityOf } from "../../pve/ha/rules.ts";
import { isOnLan } from "../../state/records/network.ts";
import { whyUnreachable } from "../guests/reach.ts";
import { bridgeOf, misplacedCards } from "../guests/wiring.ts";
import { type Context, type GuestCard, homeward, type NetworkProblem, nodesOf } from "./context.ts";

export function cardProblems(context: Context): NetworkProblem[] {
  return [...Map.groupBy(context.cards, ({ guest }) => guest)].flatMap(([guest, cards]) => {
    const wrong = misplaced(context, guest, cards);
    if (wrong.length > 0) return wrong;
    return [
      ...cards.flatMap((card) => withoutAddress(context, card)),
      ...movableByHa(context, guest, cards),
      ...returnableByHa(context, guest, cards),
    ];
  });
}

function misplaced(context: Context, guest: GuestSetup, cards: readonly GuestCard[]): NetworkProblem[] {
  const { id, title, home, tool } = guest;
  const all = misplacedCards(context.table, guest, cards);
  if (all.length === 0 && !cards.some(({ isOffsite }) => isOffsite)) return [];
  const foreign = cards.filter(({ key }) =>
    all.some((one) => one.key === key && one.problem === "foreign LAN"),
  );
  const about = { level: "broken", guest: id, members: [home] } as const;
  const [lacking] = foreign.flatMap(({ key, entry }) => whyUnreachable(id, key, entry) ?? []);
  const isServed = context.statuses.has(home);
  const repair = !lacking && isServed ? ({ canRewire: true } as const) : {};
  const rewire = `${isServed ? "" : `when the network service works on ${home}: `}tailmox doctor --fix`;
  const [first] = foreign;
  if (first) {
    const keep = lacking ? `move it back, because ${lacking.why}: ${homeward(context, first)}` : rewire;
    return [
      {
        ...about,
        ...repair,
        id: "guest-wrong-lan",
        what: `${title} is plugged into the LAN of ${home}, but ${first.key} belongs to ${first.lan.subnet} at ${nodesOf(context, first.lan).join(", ")}`,
        why: "HA, a rollback or a migration without tailmox does that. The guest cannot be reached under its address, and may disturb that LAN.",
        fix: `${keep}\nIf it is meant to stay on that LAN: tailmox network set ${id} --home`,
      },
    ];
  }
  const unrecorded = cards.find(({ isOffsite, address, entry }) => isOffsite && address && !entry?.offsite);
  if (unrecorded && all.length === 0) {
    const what = `${unrecorded.key} of ${title} is on ${bridgeOf(unrecorded.value)}, but is not recorded as offsite`;
    const why =
      "A restored backup or an edited configuration does that. The guest gets neither a gateway nor a route.";
    return [{ ...about, ...repair, id: "guest-wrong-bridge", what, why, fix: rewire }];
  }
  return all.slice(0, 1).map(({ key, value, lan }) => ({
    ...about,
    ...repair,
    id: "guest-wrong-bridge",
    what: `${title} is at home on ${home}, but ${key} is on ${bridgeOf(value)} instead of ${lan.bridges[home]}`,
    why: `It was moved without tailmox, for example by HA or ${tool} migrate, and does not reach its LAN.`,
    fix: rewire,
  }));
}

/** The nodes that have the guest's disks or a replica of them. */
function possibleNodes({ nodes, configs }: Context, { id, disks }: GuestSetup): string[] {
  if (disks.length > 0 && disks.every(({ isShared }) => isShared)) return nodes.map(({ name }) => name);
  const jobs = configs.cluster.jobs.filter(
    (job) => job.id.startsWith(`${id}-`) && !setting(job, "remove_job"),
  );
  return jobs.flatMap((job) => setting(job, "target") ?? []);
}

function withoutAddress(context: Context, card: GuestCard): NetworkProblem[] {
  const { guest, key, entry, lan } = card;
  const lack = whyUnreachable(guest.id, key, entry);
  if (!lack) return [];
  const about = { id: "guest-address-unknown", guest: guest.id, members: [guest.home] };
  const isRefused = entry?.refusal !== undefined;
  if (card.isOffsite) {
    const what = `${guest.title} has no network on ${guest.home}, because ${lack.why}`;
    const why = "At another site, a card works only with an address from the network table.";
    return [{ ...about, level: "broken", what, why, fix: isRefused ? homeward(context, card) : lack.fix }];
  }
  const targets = possibleNodes(context, guest).filter((node) => !isOnLan(lan, node));
  if (targets.length === 0 || !isOnLan(lan, guest.home)) return [];
  const what = `${guest.title} would have no network on ${targets.join(" or ")}, because ${lack.why}`;
  // A container still has the address that it had before its LAN got another subnet.
  const [configured = ""] = (propertiesOf(card.value).get("ip") ?? "").split("/");
  if (isRefused && isIPv4(configured) && !contains(lan.subnet, configured)) {
    const why = "Its configuration has an address of another subnet, which tailmox cannot route to it.";
    const fix = `give ${key} an address and the gateway of ${lan.subnet}, under ${guest.id} > Network`;
    return [{ ...about, level: "danger", what, why, fix }];
  }
  // A card that cannot leave its LAN is an obstacle, which the guest's protection reports.
  if (isRefused) return [];
  const why = "tailmox learns an address while the guest runs, and cannot do so after its node has failed.";
  return [
    { ...about, level: "advice", what, why, fix: `let the guest run for ten minutes, or: ${lack.fix}` },
  ];
}

function movableByHa(context: Context, guest: GuestSetup, cards: readonly GuestCard[]): NetworkProblem[] {
  const atHome = cards.filter(({ lan }) => isOnLan(lan, guest.home));
  if (guest.ha === undefined || guest.ha === "disabled" || atHome.length === 0) return [];
  const affinity = nodeAffinityOf(context.configs.cluster.ha, guest.id);
  const names = context.nodes.map(({ name }) => name);
  // The advice must not open a node that the owner has ruled out.
  const allowed = names.filter((node) => affinity?.allows(node) ?? true);
  const site = allowed.filter((node) => atHome.every(({ lan }) => isOnLan(lan, node)));
  const others = allowed.filter((node) => !site.includes(node));
  if (others.length === 0) return [];
  const resource = haServiceId(guest);
  const [name, list] = [`site-${guest.id}`, `--nodes ${site.join()}`];
  const hasGroups = (context.release ?? 9) < 9;
  const create = hasGroups
    ? `ha-manager groupadd ${name} ${list} --restricted 1 &&\nha-manager set ${resource} --group ${name}`
    : `ha-manager rules add node-affinity ${name} --resources ${resource} \\\n${list} --strict 1`;
  const restrict = !affinity
    ? create
    : affinity.isShared
      ? `take it out of ${affinity.title}, and run\n${create}`
      : `${affinity.confine(site, names)} ${affinity.strictOption}`;
  const remove = `leave it to tailmox failover: ha-manager remove ${resource}`;
  return [
    {
      id: "ha-other-site",
      level: possibleNodes(context, guest).some((node) => others.includes(node)) ? "danger" : "advice",
      guest: guest.id,
      members: [guest.home],
      what: `HA may move ${guest.title} to ${others.join(" or ")}, at another site`,
      why: "HA plugs it into that site's LAN, where it may collide with a device or take a DHCP lease in the minute before tailmox reconnects it.",
      fix: site.length > 1 ? `keep it at its site:\n${restrict}\nOr ${remove}` : remove,
    },
  ];
}

/** HA would bring an offsite guest home with its isolated bridge, which only the nodes of other sites have. */
function returnableByHa(context: Context, guest: GuestSetup, cards: readonly GuestCard[]): NetworkProblem[] {
  const card = cards.find(({ isOffsite }) => isOffsite);
  if (guest.ha === undefined || guest.ha === "disabled" || !card) return [];
  const affinity = nodeAffinityOf(context.configs.cluster.ha, guest.id);
  const nodes = nodesOf(context, card.lan).filter((node) => affinity?.allows(node) ?? true);
  if (nodes.length === 0) return [];
  return [
    {
      id: "ha-home-site",
      level: "danger",
      guest: guest.id,
      members: [guest.home],
      what: `HA may move ${guest.title} home to ${nodes.join(" or ")}, where it would not start`,
      why: `HA leaves ${card.key} on the bridge ${bridgeOf(card.value)}, which exists only at other sites.`,
      fix: `move it home: ${homeward(context, card)}\nOr leave it to tailmox failover: ha-manager remove ${haServiceId(guest)}`,
    },
  ];
}
