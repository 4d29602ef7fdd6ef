import type { Traffic } from "./access.ts";
import { formatPortRange, type Grant, type PortRange } from "./rules.ts";

/** The features of a cluster that decide which ports must be open. */
export interface Features {
  /** The exact tag of the nodes. */
  readonly tag: string;
  /** Who may reach the web interface, such as "autogroup:admin" or "group:ops". If it is empty, only the nodes may. */
  readonly admins: readonly string[];
  /** The administrators, if they may reach the nodes and the QDevice host over SSH. */
  readonly sshAdmins?: readonly string[];
  /** Unencrypted live migration (`insecure`), which needs its own ports. */
  readonly migration: boolean;
  /** VNC and SPICE consoles of guests on another node. */
  readonly console: boolean;
  /** The address or tag of the QDevice host. */
  readonly qdevice: string | undefined;
  /** The Tailscale Service that gives the web interface of all nodes one name, such as "svc:tailmox". */
  readonly service: string | undefined;
  /** This is set if guests keep their address at other sites (`tailmox network enable`). */
  readonly guests?: GuestAccess | undefined;
  /** The nodes keep their network map on disk, so that they find each other while the control server is down. */
  readonly cachesNetworkMap?: boolean;
}

export interface GuestAccess {
  /** The guests' home subnets, such as "192.168.1.0/24". */
  readonly subnets: readonly string[];
  /** Who may reach offsite guests. If it is empty, the user writes that rule. */
  readonly users: readonly string[];
}

/** The port of the tunnels between the nodes. Proxmox's SDN uses VXLAN's standard port, 4789. */
export const TUNNEL_PORT = 8473;

/** Ports that must be open from one side to the other. "members" means the cluster's nodes, and is part of --json. */
export interface Need {
  readonly from: "members" | "admins" | "users";
  readonly to: "members" | "qdevice" | "service" | "guests";
  /** The home subnet, if the destination is "guests". */
  readonly subnet?: string;
  readonly protocol: Traffic["protocol"];
  readonly ports: PortRange;
  readonly why: string;
  /** Without these ports, hosts cannot form a cluster at all. */
  readonly essential: boolean;
  /** Only `tailmox monitor` needs these ports, and a cluster works without them. */
  readonly optional?: true;
}

/**
 * Returns the ports that a cluster with these features needs. Sources: docs/dev/facts/proxmox.md#ports-and-services,
 * docs/dev/facts/tailscale.md#policy-file.
 */
export function needsOf(features: Features): readonly Need[] {
  const { admins, sshAdmins, migration, console, qdevice, service, guests } = features;
  const members = { from: "members", to: "members", essential: true } as const;
  const extra = { ...members, essential: false } as const;
  const toQdevice = { ...extra, to: "qdevice" } as const;
  const web = { ...extra, from: "admins" } as const;
  const hasWeb = admins.length > 0;
  const ssh = sshAdmins !== undefined && { ...web, ...tcp(22), why: "SSH" };
  const needs: readonly (Need | false)[] = [
    { ...members, ...tcp(22), why: "SSH: pvecm, migration, remote shells" },
    hasWeb && { ...extra, ...tcp(443), why: "web interface (tailscale serve)" },
    { ...members, ...tcp(8006), why: "Proxmox VE API between nodes, and joins" },
    console && { ...extra, ...tcp(3128), why: "SPICE consoles" },
    console && { ...extra, ...tcp(5900, 5999), why: "VNC consoles" },
    migration && { ...extra, ...tcp(60_000, 60_050), why: "migration with type=insecure" },
    { ...extra, optional: true, ...tcp(8016), why: "tailmox monitor, between nodes" },
    { ...members, protocol: "udp", ports: { first: 5405, last: 5412 }, why: "corosync, links 0 to 7" },
    guests !== undefined && {
      ...extra,
      protocol: "udp",
      ports: { first: TUNNEL_PORT, last: TUNNEL_PORT },
      why: "tunnels between offsite guests and their home LAN",
    },
    { ...members, ...PING, why: "ping" },
    qdevice !== undefined && {
      ...toQdevice,
      ...tcp(22),
      why: "SSH: tailmox qdevice add, pvecm qdevice setup",
    },
    qdevice !== undefined && { ...toQdevice, ...tcp(5403), why: "QDevice (corosync-qnetd)" },
    ssh,
    hasWeb && { ...web, ...tcp(443), why: "web interface (tailscale serve)" },
    hasWeb && { ...web, ...tcp(8006), why: "web interface" },
    hasWeb && { ...web, optional: true, ...tcp(8016, 8017), why: "monitoring dashboard and metrics" },
    ssh && qdevice !== undefined && { ...ssh, to: "qdevice" },
    hasWeb &&
      service !== undefined && {
        ...web,
        to: "service",
        ...tcp(443),
        why: "web interface under one name for all nodes",
      },
  ];
  return [...needs.filter((need) => need !== false), ...(guests ? guestNeeds(guests) : [])];
}

/** The terms of a policy that stand for the source of a need. */
export function sourcesOf(
  from: Need["from"],
  { tag, admins, sshAdmins, guests }: Features,
): readonly string[] {
  return { members: [tag], admins: sshAdmins ?? admins, users: guests?.users ?? [] }[from];
}

function guestNeeds({ subnets, users }: GuestAccess): Need[] {
  return subnets.flatMap((subnet): Need[] => {
    const to = { to: "guests", subnet, essential: false } as const;
    const open = { ...to, from: "users", ...tcp(1, 65_535), why: "guests that run at another site" } as const;
    return [
      ...(users.length > 0 ? [open, { ...open, protocol: "udp" as const }] : []),
      // Headscale hides a route from a device that may not reach it (docs/dev/facts/guest-network.md#policy-and-routes).
      { ...to, from: "members", ...PING, why: "lets the nodes see which routes are active" },
    ];
  });
}

const PING = { protocol: "icmp", ports: { first: 0, last: 65_535 } } as const;

function tcp(first: number, last = first) {
  return { protocol: "tcp", ports: { first, last } } as const;
}

/** For example "tcp 22", "udp 5405-5412" or "icmp". */
export function formatNeed({ protocol, ports }: Pick<Need, "protocol" | "ports">): string {
  return protocol === "icmp" ? "icmp" : `${protocol} ${formatPortRange(ports)}`;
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
