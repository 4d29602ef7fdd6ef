/**
 * "On the same LAN" is narrower than "at the same site", because a site may have several LANs. The LAN fallback and the
 * migration of a router ask here. The guest network needs the answer for every bridge and VLAN, and surveys them itself.
 */

interface LanPosition {
  /** The MAC address of the host's router, in lower case. */
  readonly router: string | null | undefined;
  /** Such as 192.168.1.0/24, which many sites use. */
  readonly network?: string | undefined;
  /** The stored site, if it is known. */
  readonly site?: string | undefined;
}

export function isSameLan(one: LanPosition, other: LanPosition): boolean {
  const differs = (key: "network" | "site") =>
    one[key] !== undefined && other[key] !== undefined && one[key] !== other[key];
  if (!one.router || one.router !== other.router || differs("network")) return false;
  // The owner may declare two buildings on one LAN to be two sites, so a unique address outweighs the sites.
  return !(differs("site") && REPEATING_MAC.test(one.router));
}

/**
 * The addresses that routers at different sites can have in common: those of VRRP and CARP, those of HSRP, those of
 * Proxmox guests, which a restored copy keeps, and locally administered ones.
 */
const REPEATING_MAC = /^(?:00:00:5e:00:0[12]|00:00:0c:(?:07:ac|9f:f)|bc:24:11|.[26ae]:)/;
