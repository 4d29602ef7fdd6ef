import type { Traffic } from "./access.ts";
import { type Grant, type PortRange, rangeWords } from "./rules.ts";

/** The features of a cluster that decide which ports must be open. */
export interface Features {
  /** Exact tag of the hosts. */
  readonly tag: string;
  /** Who reaches the web page, as the policy writes it: "autogroup:admin" or "group:ops". None: only members. */
  readonly admins: readonly string[];
  /** Unencrypted live migration (`insecure`), which needs its own ports. */
  readonly migration: boolean;
  /** VNC and SPICE consoles of guests on another member. */
  readonly console: boolean;
  /** Address or tag of an external vote (corosync-qnetd). */
  readonly qdevice: string | undefined;
  /** "svc:tailmox": one name for the web pages of all members; undefined: none. */
  readonly service: string | undefined;
}

/** Ports that must be open from one side to the other. */
export interface Need {
  readonly from: "members" | "admins";
  readonly to: "members" | "qdevice" | "service";
  readonly protocol: Traffic["protocol"];
  readonly ports: PortRange;
  readonly why: string;
  /** Without it hosts form no cluster at all. */
  readonly essential: boolean;
  /** Only the page of `tailmox monitor` misses it: a cluster without one works. */
  readonly optional?: true;
}

/**
 * What a cluster with these features needs. Sources: docs/facts/proxmox.md#ports-and-services,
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

/** "tcp 22", "udp 5405-5412", "icmp". */
export function formatNeed({ protocol, ports }: Pick<Need, "protocol" | "ports">): string {
  return protocol === "icmp" ? "icmp" : `${protocol} ${rangeWords(ports)}`;
}

/** The same as the `ip` of a grant: "tcp:22", "icmp:*". */
export function grantWord({ protocol, ports }: Pick<Need, "protocol" | "ports">): string {
  return `${protocol}:${protocol === "icmp" ? "*" : rangeWords(ports)}`;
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

/** What a rule allows: "tcp 22, 443", "everything". */
export function grantWords({ protocols, ports }: Pick<Grant, "protocols" | "ports">): string {
  const names = protocols.map((number) => NAMES[number] ?? `protocol ${number}`);
  const everyPort = ports.some(({ first, last }) => first <= 1 && last === 65_535);
  const usual = protocols.length > 1;
  if (usual && everyPort) return "everything";
  if (everyPort)
    return names.length === 1 && names[0] === "icmp" ? "icmp" : `${names.join(", ")} on every port`;
  return `${usual ? "tcp and udp" : names.join(", ")} ${ports.map(rangeWords).join(", ")}`;
}

const NAMES: Readonly<Record<number, string>> = { 1: "icmp", 6: "tcp", 17: "udp", 58: "icmpv6", 132: "sctp" };
