import type { Traffic } from "./access.ts";
import { formatPortRange, type Grant, type PortRange } from "./rules.ts";

/** The features of a cluster that decide which ports must be open. */
export interface Features {
  /** The exact tag of the nodes. */
  readonly tag: string;
  /** Who may reach the web interface, such as "autogroup:admin" or "group:ops". If it is empty, only the nodes may. */
  readonly admins: readonly string[];
  /** Unencrypted live migration (`insecure`), which needs its own ports. */
  readonly migration: boolean;
  /** VNC and SPICE consoles of guests on another node. */
  readonly console: boolean;
  /** The address or tag of the QDevice host. */
  readonly qdevice: string | undefined;
  /** The Tailscale Service that gives the web interface of all nodes one name, such as "svc:tailmox". */
  readonly service: string | undefined;
}

/** Ports that must be open from one side to the other. "members" means the cluster's nodes, and is part of --json. */
export interface Need {
  readonly from: "members" | "admins";
  readonly to: "members" | "qdevice" | "service";
  readonly protocol: Traffic["protocol"];
  readonly ports: PortRange;
  readonly why: string;
  /** Without these ports, hosts cannot form a cluster at all. */
  readonly essential: boolean;
  /** Only `tailmox monitor` needs these ports, and a cluster works without them. */
  readonly optional?: true;
}

/**
 * Returns the ports that a cluster with these features needs. Sources: docs/facts/proxmox.md#ports-and-services,
 * docs/facts/tailscale.md#policy-file.
 */
export function needsOf({ admins, migration, console, qdevice, service }: Features): readonly Need[] {
  const members = { from: "members", to: "members", essential: true } as const;
  const extra = { ...members, essential: false } as const;
  return [
    { ...members, protocol: "tcp", ports: one(22), why: "SSH: pvecm, migration, remote shells" },
    ...(admins.length > 0
      ? [{ ...extra, protocol: "tcp" as const, ports: one(443), why: "web interface (tailscale serve)" }]
      : []),
    { ...members, protocol: "tcp", ports: one(8006), why: "Proxmox VE API between nodes, and joins" },
    ...(console ? CONSOLE.map((each) => ({ ...extra, ...each })) : []),
    ...(migration ? [{ ...extra, ...MIGRATION }] : []),
    {
      ...extra,
      ...{ optional: true, protocol: "tcp", ports: one(8016) },
      why: "tailmox monitor, between nodes",
    },
    { ...members, protocol: "udp", ports: { first: 5405, last: 5412 }, why: "corosync, links 0 to 7" },
    { ...members, protocol: "icmp", ports: { first: 0, last: 65_535 }, why: "ping" },
    ...(qdevice === undefined ? [] : QDEVICE),
    ...(admins.length > 0 ? WEB : []),
    ...(service !== undefined && admins.length > 0 ? [SERVICE] : []),
  ];
}

/** For example "tcp 22", "udp 5405-5412" or "icmp". */
export function formatNeed({ protocol, ports }: Pick<Need, "protocol" | "ports">): string {
  return protocol === "icmp" ? "icmp" : `${protocol} ${formatPortRange(ports)}`;
}

/** Formats a need for the `ip` field of a grant, for example "tcp:22" or "icmp:*". */
export function formatGrantIp({ protocol, ports }: Pick<Need, "protocol" | "ports">): string {
  return `${protocol}:${protocol === "icmp" ? "*" : formatPortRange(ports)}`;
}

const MIGRATION = {
  protocol: "tcp" as const,
  ports: { first: 60_000, last: 60_050 },
  why: "migration with type=insecure",
};

const CONSOLE = [
  { protocol: "tcp" as const, ports: one(3128), why: "SPICE consoles" },
  { protocol: "tcp" as const, ports: { first: 5900, last: 5999 }, why: "VNC consoles" },
];

const EXTRA = { essential: false } as const;

const QDEVICE: readonly Need[] = [
  {
    ...EXTRA,
    from: "members",
    to: "qdevice",
    protocol: "tcp",
    ports: one(22),
    why: "SSH: tailmox qdevice add, pvecm qdevice setup",
  },
  {
    ...EXTRA,
    from: "members",
    to: "qdevice",
    protocol: "tcp",
    ports: one(5403),
    why: "QDevice (corosync-qnetd)",
  },
];

const WEB: readonly Need[] = [
  {
    ...EXTRA,
    from: "admins",
    to: "members",
    protocol: "tcp",
    ports: one(443),
    why: "web interface (tailscale serve)",
  },
  { ...EXTRA, from: "admins", to: "members", protocol: "tcp", ports: one(8006), why: "web interface" },
  {
    ...{ ...EXTRA, optional: true },
    from: "admins",
    to: "members",
    protocol: "tcp",
    ports: { first: 8016, last: 8017 },
    why: "monitoring dashboard and metrics",
  },
];

const SERVICE: Need = {
  ...EXTRA,
  from: "admins",
  to: "service",
  protocol: "tcp",
  ports: one(443),
  why: "web interface under one name for all nodes",
};

function one(port: number): PortRange {
  return { first: port, last: port };
}

/** Describes what a rule allows, for example "tcp 22, 443" or "everything". */
export function formatGrant({ protocols, ports }: Pick<Grant, "protocols" | "ports">): string {
  const names = protocols.map((number) => NAMES[number] ?? `protocol ${number}`);
  const everyPort = ports.some(({ first, last }) => first <= 1 && last === 65_535);
  const usual = protocols.length > 1;
  if (usual && everyPort) return "everything";
  if (everyPort)
    return names.length === 1 && names[0] === "icmp" ? "icmp" : `${names.join(", ")} on every port`;
  return `${usual ? "tcp and udp" : names.join(", ")} ${ports.map(formatPortRange).join(", ")}`;
}

const NAMES: Readonly<Record<number, string>> = { 1: "icmp", 6: "tcp", 17: "udp", 58: "icmpv6", 132: "sctp" };
