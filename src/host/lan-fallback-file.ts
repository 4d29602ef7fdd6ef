import { isSameLan } from "./same-lan.ts";

/** How a host is connected at its site. */
export interface HomeLan {
  readonly address: string;
  /** A network such as 192.168.1.0/24, which many sites use. */
  readonly network: string;
  /** The MAC address of the router. */
  readonly router: string;
}

/** What the LAN fallback needs to know about a node. */
export interface LanFallback {
  readonly name: string;
  /** The node's tailnet address. */
  readonly address: string;
  /** It is "unknown" if the node was unreachable. */
  readonly lan: HomeLan | "unknown" | undefined;
  readonly site?: string | undefined;
}

/**
 * A node that shares its LAN with others has a line "TAILNET-ADDRESS LAN-ADDRESS NAME" here for each node on that LAN.
 */
export const LAN_FALLBACK_FILE = "/etc/tailmox/house";

/** Matches the first line of a node's local corosync.conf while it uses the LAN. */
export const ON_LAN_MARK = /^# tailmox: link \d is the LAN, until the tailnet is back/;

/**
 * The text of that file on the node `own`, or "" if it is alone on its LAN. An unreachable node keeps its previous
 * line.
 */
export function formatLanFallback(own: LanFallback, members: readonly LanFallback[], before: string): string {
  const home = own.lan;
  if (home === "unknown") return before;
  const lines = members.flatMap(({ name, address, lan, site }) => {
    if (lan === "unknown") return before.split("\n").filter((line) => line.startsWith(`${address} `));
    return lan && home && isSameLan({ ...lan, site }, { ...home, site: own.site })
      ? [`${address} ${lan.address} ${name}`]
      : [];
  });
  return home && lines.length > 1 ? `${lines.sort().join("\n")}\n` : "";
}
