/** What the network service of a node last saw. Commands wait for it, and `tailmox network` and `doctor` report it. */

import { isIPv4 } from "node:net";
import { z } from "zod";
import { line } from "../../host/json.ts";
import type { StateFile } from "../../host/state-file.ts";

export const NETWORK_UNIT = "tailmox-network.service";

const statusJson = z.object({
  schemaVersion: z.literal(1),
  /** The node's time when the service last wrote this, which it does about every 30 s even if it is idle. */
  atMs: z.number(),
  /** The LANs whose isolated bridge exists on this node. */
  bridges: z.array(z.number()),
  /** The MAC addresses of the offsite cards that this node is ready to receive. */
  prepared: z.array(line).optional(),
  /** The addresses that this node advertises on the tailnet. */
  routes: z.array(
    z.object({
      address: line,
      lan: z.number(),
      /** "active" means that this node's tailscaled reports it as routed here. Another node's view may know more. */
      state: z.enum(["active", "unconfirmed"]),
      sinceMs: z.number(),
      /** The guest is at home, but the offline node with this tailnet address would otherwise keep its route. */
      replaces: line.optional(),
    }),
  ),
  /** The addresses that this node's tailscaled routes to other nodes, with the tailnet address of each such node. */
  seenRoutes: z.array(z.object({ address: line, via: line })),
  /** The offsite guests for which this node answers on their home LAN. */
  proxied: z.array(z.object({ address: line, lan: z.number() })),
  /** The addresses of offsite guests that another device uses on their home LAN. */
  conflicts: z.array(z.object({ address: line, lan: z.number(), mac: line })),
  /** The addresses that several offsite guests have, one of them on this node. They are not advertised. */
  duplicates: z.array(z.object({ address: line, guests: z.array(line) })).optional(),
  /** The addresses under which this node last appeared on the internet. */
  siteAddresses: z.array(z.string().refine((text) => isIPv4(text))).optional(),
  /** Why the last round failed. */
  error: line.optional(),
});
export type NetworkStatus = z.output<typeof statusJson>;

export const NETWORK_STATUS: StateFile<NetworkStatus> = {
  path: "/run/tailmox-network/status.json",
  schema: statusJson,
  records: "what the network service last saw",
  fix: `systemctl restart ${NETWORK_UNIT}`,
};

const routesJson = z.object({ addresses: z.array(z.string().refine((text) => isIPv4(text))) });

const ROUTES_FILE = "/var/lib/tailmox/network-routes.json";

/** Tailscale has one list of advertised routes, and only this file tells tailmox's entries from the owner's. */
export const ROUTES_STATE: StateFile<z.output<typeof routesJson>> = {
  path: ROUTES_FILE,
  schema: routesJson,
  records: "which of this node's advertised routes belong to guests",
  fix: `on that node, run tailscale set --advertise-routes= with only your own routes after the equals sign, and then rm ${ROUTES_FILE}`,
};
