/** Checks that the tailnet routes each guest's address to its node (docs/dev/facts/guest-network.md#policy-and-routes). */

import { adminPage, ownLoginServer } from "../../tailnet/cli/login.ts";
import type { TailnetNode } from "../../tailnet/cli/tailnet.ts";
import type { Context, GuestCard, NetworkProblem } from "./context.ts";

/** A control server needs about 20 s to move a route away from a failed node. */
const GRACE_MS = 30_000;

export function routeProblems(context: Context): NetworkProblem[] {
  if ([...context.statuses.values()].every((one) => one.routes.length + one.seenRoutes.length === 0))
    return [];
  return context.cards.flatMap((card) =>
    card.address === undefined ? [] : checkRoute(context, card, card.address),
  );
}

function checkRoute(context: Context, card: GuestCard, address: string): NetworkProblem[] {
  const { table, statuses } = context;
  const { home: owner, id, title } = card.guest;
  const own = statuses.get(owner);
  if (!own) return [];
  const route = own.routes.find((one) => one.address === address && one.lan === card.lan.id);
  // What a node saw before the control server could react says nothing.
  const dueMs = route ? route.sinceMs + GRACE_MS : 0;
  const views = [...statuses].filter(([, { atMs }]) => atMs >= dueMs);
  const holdersIn = (seen: typeof views) =>
    seen.flatMap(([, { seenRoutes }]) =>
      seenRoutes.flatMap((one) => (one.address === address ? one.via : [])),
    );
  if (route?.state === "active" || holdersIn([...statuses]).includes(table.nodes[owner] ?? "")) return [];

  const stale = holdersIn(views).find((via) => isStale(context, card, via));
  if (stale !== undefined) return [staleRoute(context, card, address, stale)];
  // The route of a guest at home only replaces a stale one.
  if (!route || !card.isOffsite || own.atMs < dueMs) return [];
  const about = { guest: id, members: [owner], fix: approvalSteps(context, owner, address) };
  const others = [...statuses.keys()].filter((name) => name !== owner);
  if (others.length === 0) {
    const what = `the route to ${title} at ${address} is unconfirmed`;
    const why = `${owner} advertises it, but no other node can tell whether the tailnet uses it.`;
    const fix = `ping ${address} from a tailnet device that accepts routes. If that fails: ${about.fix}`;
    return [{ ...about, id: "route-unconfirmed", level: "advice", what, why, fix }];
  }
  const witnesses = others.filter((name) => views.some(([one]) => one === name));
  if (witnesses.length === 0) return [];
  const what = `the route to ${title} at ${address} is not approved`;
  const why = `${owner} advertises it, but ${witnesses.join(" and ")} cannot see it. Tailnet devices cannot reach the guest, unless the policy merely hides the route from the nodes.`;
  return [{ ...about, id: "route-unapproved", level: "broken", what, why }];
}

/** Whether the device with this tailnet address holds the card's route without having a guest with that address. */
function isStale({ table, nodes, cards, devices }: Context, card: GuestCard, via: string): boolean {
  const node = nodes.find(({ name }) => table.nodes[name] === via);
  // An online node withdraws the route itself, or else its service is reported.
  if (node)
    return (
      !node.isOnline && !cards.some((one) => one.address === card.address && one.guest.home === node.name)
    );
  // While the guest is at home, the user's own subnet router may well serve its address.
  return card.isOffsite || devices.some(({ address, online }) => address === via && !online);
}

function staleRoute(context: Context, { guest }: GuestCard, address: string, via: string): NetworkProblem {
  const node = context.nodes.find(({ name }) => context.table.nodes[name] === via)?.name;
  const device = context.devices.find((one) => one.address === via);
  const holder = node ?? device?.name ?? via;
  const steps = editSteps(context, device, holder, "off", address);
  return {
    id: "route-stale",
    level: "broken",
    guest: guest.id,
    members: [guest.home],
    ...(node && { dependsOn: [node] }),
    what: `${holder} holds the route to ${address}, but ${guest.title} is on ${guest.home}`,
    why: `Devices that accept routes send the guest's traffic to ${holder}, even on its home LAN.`,
    fix: node ? `start ${node}, which then withdraws the route. Otherwise, ${steps}` : steps,
  };
}

/** A new approver may not apply to a route that is already advertised. */
function approvalSteps(context: Context, owner: string, address: string): string {
  const device = context.devices.find((one) => one.address === context.table.nodes[owner]);
  const steps = editSteps(context, device, owner, "on", address);
  return `tailmox tailnet policy apply. If the route is still missing a minute later, ${steps}`;
}

/**
 * Headscale's command replaces all of a device's routes, and the policy may hide some of them from this node, so the user
 * has to supply the list. The required --identifier comes last, so that half of a wrapped command does nothing.
 */
function editSteps(
  { loginServer }: Context,
  device: TailnetNode | undefined,
  name: string,
  wanted: "on" | "off",
  address: string,
): string {
  const hosted = `open ${adminPage(undefined)}/machines, choose "Edit route settings" for ${device?.name ?? name}, and switch ${wanted} ${address}/32`;
  // The ID comes from the control server, and the user will paste it into a shell.
  const id = /^\d+$/.test(device?.id ?? "") ? device?.id : "ID";
  const headscale = `on the Headscale server, look up the approved routes of ${device?.name ?? name} with headscale nodes list-routes. ${wanted === "on" ? "Add" : "Leave out"} ${address}/32, keep all others, and run: headscale nodes approve-routes --routes "ROUTE,..." --identifier ${id}`;
  if (loginServer === undefined) return `${hosted}; or ${headscale}`;
  return ownLoginServer(loginServer) ? headscale : hosted;
}
