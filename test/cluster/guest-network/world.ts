/**
 * Three sites. pve1 is at the guests' home, whose router keeps two LANs apart. A third one there has no node. The site
 * of pve2 uses the same subnet, and both pve2 and a stranger there have the address of a guest.
 * pve3 is rented, and has a neighbour in its public subnet.
 */

import type { Layout, OffsiteGuest } from "../../../src/guest-network/layout.ts";
import type { Lan } from "../../../src/state/records/network.ts";
import { asNode, type Daemon, type Machine, type Node, startMachine } from "./machine.ts";

export const [PVE1, PVE2, PVE3, LAPTOP] = ["100.64.0.1", "100.64.0.2", "100.64.0.3", "100.64.0.9"];
export const SERVER = "198.51.100.1";

/** What each DNS server answers. */
export const ANSWERS = {
  home: "1.0.0.1",
  other: "1.0.0.2",
  internet: "1.0.0.3",
  tailnet: "1.0.0.4",
  pve2: "1.0.0.5",
};

const bridges = { pve1: "vmbr0" };
export const MAIN: Lan = {
  id: 1,
  subnet: "192.168.1.0/24",
  gateway: "192.168.1.1",
  gatewayMac: "02:aa:00:00:00:01",
  bridges,
};
export const VLAN: Lan = {
  id: 2,
  subnet: "10.20.0.0/16",
  gateway: "10.20.0.1",
  gatewayMac: "02:aa:00:00:00:01",
  vlan: 20,
  bridges,
};

export const DESKTOP = "172.16.30.20";

export const GUESTS = {
  web: guestOf("150", MAIN, "192.168.1.50", "bc:24:11:00:00:50", PVE2),
  mail: guestOf("151", MAIN, "192.168.1.51", "bc:24:11:00:00:51", PVE2),
  rented: guestOf("152", MAIN, "192.168.1.52", "bc:24:11:00:00:52", PVE3),
  camera: guestOf("250", VLAN, "10.20.1.50", "bc:24:11:00:20:50", PVE2),
};

function guestOf(guest: string, lan: Lan, address: string, mac: string, node: string): Guest {
  return { card: { guest, key: "net0" }, lan, address, mac, node };
}

export type Guest = OffsiteGuest & { readonly lan: Lan };

export function layoutOf(
  self: string,
  { guests = Object.values(GUESTS) as readonly Guest[], isHomeUp = true } = {},
): Layout {
  const lans = [MAIN, VLAN].map((lan) => ({
    lan,
    guests: guests
      .filter((guest) => guest.lan === lan)
      .map(({ card, address, mac, node }) => ({ card, address, mac, node })),
  }));
  return {
    self,
    nodes: [PVE1, PVE2, PVE3],
    remote: self === PVE1 ? [] : lans.map((one) => ({ ...one, proxy: isHomeUp ? PVE1 : undefined })),
    proxied: self === PVE1 ? lans.map((one) => ({ ...one, bridge: "vmbr0" })) : [],
  };
}

const NAMES = [
  ...([
    "internet",
    "tailnet",
    "laptop",
    "home",
    "other",
    "printer",
    "recorder",
    "desktop",
    "stranger",
    "neighbour",
  ] as const),
  ...(["pve1", "pve2", "pve3", "web", "mail", "rented", "camera"] as const),
];
type Name = (typeof NAMES)[number];

export type World = Awaited<ReturnType<typeof buildWorld>>;

/** Every machine is added to `started`, so that the caller can stop it even if this fails. */
export async function buildWorld(started: Machine[]) {
  const servers = new Map<string, Daemon>();
  const start = async (name: Name) => {
    const machine = await startMachine(name);
    started.push(machine);
    servers.set(name, await machine.serve());
    return [name, machine] as const;
  };
  const all = Object.fromEntries(await Promise.all(NAMES.map(start))) as Record<Name, Machine>;
  const { internet, tailnet, home, other } = all;
  const nodes = { pve1: asNode(all.pve1), pve2: asNode(all.pve2), pve3: asNode(all.pve3) };

  await internet.ip(...bridge("wan", `${SERVER}/24`), ...bridge("rack", "203.0.113.1/24"));
  await home.ip(
    ...bridge("lan", "192.168.1.1/24", MAIN.gatewayMac),
    ...bridge("lan20", "10.20.0.1/16", VLAN.gatewayMac),
    ...bridge("lan30", "172.16.30.1/24"),
  );
  for (const rule of ROUTER_FIREWALL) await home.must("iptables-legacy", ...rule.split(" "));
  await other.ip(...bridge("lan", "192.168.1.1/24"), "address add 192.168.1.99/24 dev lan");
  await tailnet.ip("address add 100.100.100.100/32 dev lo");
  for (const router of [internet, tailnet, home, other]) await router.sysctl("net.ipv4.ip_forward=1");
  await attach(home, internet, "wan", "198.51.100.10/24", SERVER);
  await attach(other, internet, "wan", "198.51.100.20/24", SERVER);
  for (const router of [home, other])
    await router.must("iptables-legacy", ..."-t nat -A POSTROUTING -o eth0 -j MASQUERADE".split(" "));
  await home.must(
    "iptables-legacy",
    ...`-t nat -A PREROUTING -i eth0 -p tcp -j DNAT --to ${GUESTS.web.address}`.split(" "),
  );
  await attach(all.printer, home, "lan", "192.168.1.20/24", "192.168.1.1");
  await attach(all.recorder, home, "lan20", "10.20.0.20/16", "10.20.0.1");
  await attach(all.desktop, home, "lan30", `${DESKTOP}/24`, "172.16.30.1");
  await attach(all.stranger, other, "lan", `${GUESTS.mail.address}/24`, "192.168.1.1");
  await attach(all.neighbour, internet, "rack", "203.0.113.20/24", "203.0.113.1");

  await installNode(nodes.pve1, home, "lan", "192.168.1.10/24", "192.168.1.1");
  await installNode(nodes.pve2, other, "lan", `${GUESTS.web.address}/24`, "192.168.1.1");
  await installNode(nodes.pve3, internet, "rack", "203.0.113.10/24", "203.0.113.1");
  await cable(home, "trunk", "lan20", all.pve1, "eno1.20");
  await all.pve1.ip("link add vmbr0v20 up type bridge", "link set eno1.20 master vmbr0v20");
  const members = [
    [all.pve1, PVE1],
    [all.pve2, PVE2],
    [all.pve3, PVE3],
    [all.laptop, LAPTOP],
  ] as const;
  for (const [machine, address] of members) await joinTailnet(machine, address, tailnet);
  await all.laptop.ip("route add default via 100.100.100.100 dev tailscale0 onlink");
  for (const { address, node } of Object.values(GUESTS)) await tailnet.ip(`route add ${address} via ${node}`);

  for (const name of ["home", "other", "internet", "tailnet"] as const) startDns(all[name], ANSWERS[name]);
  return {
    ...all,
    ...nodes,
    /** The machines that have received a datagram with this text. */
    receivers: (text: string) => NAMES.filter((name) => servers.get(name)?.lines().includes(text)),
  };
}

const ROUTER_FIREWALL = [
  "-A FORWARD -m conntrack --ctstate ESTABLISHED,RELATED -j ACCEPT",
  "-A FORWARD -i lan -o lan20 -j REJECT",
  "-A FORWARD -i lan20 -o lan -j REJECT",
  "-A INPUT -i lan20 -d 192.168.1.1 -j REJECT",
];

export function startDns(machine: Machine, answer: string, ...options: string[]): Daemon {
  const fixed = ["--keep-in-foreground", "--conf-file=/dev/null", "--pid-file=", "--no-resolv", "--no-hosts"];
  return machine.start(["dnsmasq", ...fixed, `--address=/who.test/${answer}`, ...options]);
}

function bridge(name: string, address: string, mac?: string): string[] {
  return [
    `link add ${name} ${mac ? `address ${mac} ` : ""}up type bridge`,
    `address add ${address} dev ${name}`,
  ];
}

async function cable(
  from: Machine,
  port: string,
  master: string,
  to: Machine,
  device: string,
): Promise<void> {
  await from.ip(`link add ${port} master ${master} up type veth peer name ${device} netns ${to.pid}`);
  await to.ip(`link set ${device} up`);
}

async function attach(
  machine: Machine,
  to: Machine,
  lan: string,
  address: string,
  gateway: string,
): Promise<void> {
  await cable(to, `to-${machine.name}`, lan, machine, "eth0");
  await machine.ip(`address add ${address} dev eth0`, `route add default via ${gateway}`);
}

/** The rules of Tailscale, and after them the essence of Proxmox's firewall. */
const FIREWALL = [
  "-A INPUT -i tailscale0 -j ACCEPT",
  "-A INPUT -i lo -j ACCEPT",
  "-A INPUT -s 100.64.0.0/10 -j DROP",
  "-A FORWARD -i tailscale0 -j MARK --set-xmark 0x40000/0xff0000",
  "-A FORWARD -m mark --mark 0x40000/0xff0000 -j ACCEPT",
  "-A FORWARD -s 100.64.0.0/10 -o tailscale0 -j DROP",
  "-A FORWARD -o tailscale0 -j ACCEPT",
  "-t nat -A POSTROUTING -m mark --mark 0x40000/0xff0000 -j MASQUERADE",
  "-A FORWARD -m conntrack --ctstate INVALID -j DROP",
];

async function installNode(
  node: Node,
  to: Machine,
  lan: string,
  address: string,
  gateway: string,
): Promise<void> {
  await cable(to, `to-${node.name}`, lan, node, "eno1");
  const mac = `02:bb:00:00:00:0${node.name.at(-1)}`;
  await node.ip(
    ...bridge("vmbr0", address, mac),
    "link set eno1 master vmbr0",
    `route add default via ${gateway}`,
  );
  await node.write("/etc/resolv.conf", `nameserver ${gateway}\n`);
  await node.sysctl("net.bridge.bridge-nf-call-iptables=1", "net.bridge.bridge-nf-call-ip6tables=1");
  for (const rule of FIREWALL) await node.must("iptables-legacy", ...rule.split(" "));
}

async function joinTailnet(machine: Machine, address: string, tailnet: Machine): Promise<void> {
  await tailnet.ip(
    `link add ${machine.name} mtu 1280 up type veth peer name tailscale0 mtu 1280 netns ${machine.pid}`,
    `route add ${address} dev ${machine.name}`,
  );
  await machine.ip(
    `address add ${address}/32 dev tailscale0`,
    "link set tailscale0 up",
    "route add 100.64.0.0/10 via 100.100.100.100 dev tailscale0 onlink table 52",
    "rule add pref 5270 lookup 52",
  );
}

/** Gives a guest its card. With `hasFirewall`, it gets the extra bridge of Proxmox's firewall. */
export async function plug(
  machine: Machine,
  guest: Guest,
  node: Machine,
  master: string,
  hasFirewall = false,
) {
  const id = guest.card.guest;
  const firewall = [
    `link add fwbr${id}i0 address 02:cc:00:00:00:01 up type bridge`,
    `link add fwpr${id}p0 master ${master} up type veth peer name fwln${id}i0`,
    `link set fwln${id}i0 master fwbr${id}i0 up`,
  ];
  await node.ip(
    ...(hasFirewall ? firewall : []),
    `link add tap${id}i0 up type veth peer name eth0 address ${guest.mac} netns ${machine.pid}`,
    `link set tap${id}i0 master ${hasFirewall ? `fwbr${id}i0` : master}`,
  );
  const devices = [`tap${id}i0`, `fwbr${id}i0`, `fwpr${id}p0`, `fwln${id}i0`];
  await node.sysctl(...devices.map((device) => `net.ipv6.conf.${device}.disable_ipv6=1`));
  // A VM does not notice that it is migrated, and keeps its neighbours.
  await machine.sysctl("net.ipv4.conf.eth0.arp_evict_nocarrier=0", "net.ipv6.conf.eth0.accept_dad=0");
  await machine.ip(
    `address add ${guest.address}/${guest.lan.subnet.split("/")[1]} dev eth0`,
    "link set eth0 up",
    `route add default via ${guest.lan.gateway}`,
  );
}
