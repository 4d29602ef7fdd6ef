import type { Scenario } from "../scenario.ts";

/** One broadcast domain of a site that has `lan`. */
export interface NetworkPlan {
  /** Absent for the untagged LAN. */
  readonly vlan?: number;
  /** The first three bytes of its addresses, such as "192.168.1". */
  readonly prefix: string;
  readonly gateway: string;
  readonly gatewayMac: string;
  /** The bridge in the site's namespace. */
  readonly switch: string;
  /** The bridge of a Proxmox host, and the port that connects it to the switch. */
  readonly bridge: string;
  readonly port: string;
  readonly devices: readonly DevicePlan[];
}

export interface DevicePlan {
  readonly name: string;
  readonly namespace: string;
  readonly address: string;
}

/** A server on the lab's internet. Firewalls treat 10.66.0.0/16 as private, so its address is from RFC 5737. */
export const PUBLIC_SERVER = { name: "server.lab.example", address: "203.0.113.10" } as const;

/** A router's name server knows the devices of its site under this domain. */
export const LAN_DOMAIN = "lan";

type Lan = NonNullable<Scenario["sites"][number]["lan"]>;

/** The untagged LAN comes first. */
export function planNetworks(lan: Lan, site: number, namespace: (role: string) => string): NetworkPlan[] {
  const hex = (byte: number) => byte.toString(16).padStart(2, "0");
  return [{ ...lan, tag: undefined }, ...(lan.vlans ?? [])].map(({ subnet, devices = {}, tag }, index) => {
    const prefix = subnet.replace(/\.0\/24$/, "");
    return {
      ...(tag !== undefined && { vlan: tag }),
      prefix,
      gateway: `${prefix}.1`,
      gatewayMac: `02:00:00:02:${hex(site + 1)}:${hex(index)}`,
      switch: tag === undefined ? "lan0" : `lan0v${tag}`,
      bridge: tag === undefined ? "vmbr0" : `vmbr0v${tag}`,
      port: tag === undefined ? "eno1" : `eno1.${tag}`,
      devices: Object.entries(devices).map(([name, address]) => ({
        name,
        namespace: namespace(`device-${name}`),
        address,
      })),
    };
  });
}

export function hasLans({ sites }: Pick<Scenario, "sites">): boolean {
  return sites.some(({ lan }) => lan !== undefined);
}
