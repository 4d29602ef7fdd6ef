/** How a host is connected at its place. */
export interface HomeLan {
  readonly address: string;
  /** Such as 192.168.1.0/24: many houses have that one. */
  readonly network: string;
  /** The hardware address of its router, which tells them apart. */
  readonly router: string;
}

/** A member, as far as its house is concerned. */
export interface LanFallback {
  readonly name: string;
  /** In the tailnet. */
  readonly address: string;
  /** "unknown": it could not be asked. */
  readonly lan: HomeLan | "unknown" | undefined;
}

/** On each member that shares its LAN with another: a line "TAILNET-ADDRESS LAN-ADDRESS NAME" for each of them. */
export const LAN_FALLBACK_FILE = "/etc/tailmox/house";

/** The first line of a member's own corosync.conf while it uses the LAN. */
export const ON_LAN_MARK = "# tailmox: link 1 is the LAN, until the tailnet is back";

/**
 * What that file should say on `own`; "" where no other member is in its house. Of a member that could not be asked
 * it says what it said before.
 */
export function formatLanFallback(own: LanFallback, members: readonly LanFallback[], before: string): string {
  const home = own.lan;
  if (home === "unknown") return before;
  const lines = members.flatMap(({ name, address, lan }) => {
    if (lan === "unknown") return before.split("\n").filter((line) => line.startsWith(`${address} `));
    return lan && lan.router === home?.router && lan.network === home.network
      ? [`${address} ${lan.address} ${name}`]
      : [];
  });
  return home && lines.length > 1 ? `${lines.sort().join("\n")}\n` : "";
}
