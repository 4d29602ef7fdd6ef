/** A rule for the guests' subnet applies to every route in it, including those of the user's own subnet routers. */

import { contains, overlaps, parsePrefix } from "../../ip.ts";
import type { Features, GuestAccess } from "./needs.ts";
import type { Policy } from "./read-policy.ts";
import { reportOn } from "./report.ts";

/** A route that a device advertises. */
export interface SubnetRoute {
  readonly device: string;
  readonly tags: readonly string[];
  readonly route: string;
  readonly isApproved: boolean;
}

/** What the tailnet can reach with the rules for guests. */
export function describeGuestAccess({ subnets, users }: GuestAccess): string {
  const approval = `The nodes may advertise any address in ${subnets.join(", ")} without approval, and they do so only for guests that run at another site.`;
  return users.length === 0
    ? `${approval} Only your own rules decide who reaches those guests.`
    : `${approval} ${users.join(", ")} may reach those guests on every port, and anything else in these subnets that a subnet router serves.`;
}

/** The routes through which a rule for this subnet reaches more than guests. `nodeTags` are the tags of the nodes. */
export function routesInto(
  subnet: string,
  routes: readonly SubnetRoute[],
  nodeTags: readonly string[],
): SubnetRoute[] {
  const prefix = parsePrefix(subnet);
  // A rule for a single address names the guest itself.
  if (!prefix || prefix.bits === 32) return [];
  return routes.filter(({ route, tags }) => {
    const advertised = parsePrefix(route);
    const isGuest = advertised?.bits === 32 && tags.some((tag) => nodeTags.includes(tag));
    // An exit node does not forward to private networks.
    return advertised !== undefined && advertised.bits > 0 && !isGuest && overlaps(advertised, prefix);
  });
}

/** The routes that the missing rules for guests would open to more users, or would approve. */
export function newlyOpened(
  policy: Policy,
  features: Features,
  routes: readonly SubnetRoute[],
): SubnetRoute[] {
  const { needs, unapprovedSubnets = [] } = reportOn(policy, features);
  const opened = (features.guests?.subnets ?? []).flatMap((subnet) => {
    const isGranted = needs.some(
      ({ need, answer }) => need.from === "users" && need.subnet === subnet && answer !== "yes",
    );
    const getsApproved = ({ route, tags, isApproved }: SubnetRoute) =>
      !isApproved &&
      contains(subnet, route) &&
      tags.includes(features.tag) &&
      unapprovedSubnets.includes(subnet);
    return routesInto(subnet, routes, [features.tag]).filter((route) => isGranted || getsApproved(route));
  });
  return [...new Set(opened)];
}

/** The routes that only a catch-all rule opens today, and that the rules for guests would keep open without it. */
export function keptOpen(policy: Policy, features: Features, routes: readonly SubnetRoute[]): SubnetRoute[] {
  return reportOn(policy, features).needs.flatMap(({ need: { from, subnet }, catchAll }) =>
    from === "users" && subnet && catchAll ? routesInto(subnet, routes, [features.tag]) : [],
  );
}

/** Such as "192.168.1.0/24 behind the subnet router nas". */
export function formatRoutes(routes: readonly SubnetRoute[]): string {
  const named = routes.map(({ route, device }) => `${route} behind the subnet router ${device}`);
  return [...new Set(named)].join(", and ");
}
