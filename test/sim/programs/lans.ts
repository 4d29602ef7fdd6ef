import { type Call, Exit, type Program, type SimNode, type World } from "../world.ts";

/* The LANs of the sites, as far as tailmox listens and asks on them (docs/dev/facts/guest-network.md). There are no VLANs. */

const macOfNode = ({ address }: SimNode) => `02:00:00:00:01:0${address.split(".").at(-1)}`;

/** The devices that answer ARP on a node's LAN, as pairs of address and MAC address. */
export function devicesOnLan({ world, site }: SimNode): (readonly [address: string, mac: string])[] {
  const nodes = world.nodes.filter((node) => node.isOn && node.site.id === site.id);
  const ports = nodes.flatMap((node) => node.ports).filter(({ bridge }) => bridge === "vmbr0");
  return [
    ...(world.routers.has(site.id) ? [] : [[`${site.prefix}.1`, site.gatewayMac] as const]),
    ...nodes.map((node) => [node.lanAddress, macOfNode(node)] as const),
    ...world.devices.filter((one) => one.site === site.id).map(({ address, mac }) => [address, mac] as const),
    ...ports.map(({ mac }) => [world.addresses.get(mac) ?? "", mac] as const),
  ];
}

export function devicesOf(node: SimNode): object[] {
  const bridges = node.list("/sys/class/net").filter((name) => /^(?:vmbr\d+|tmx\d+)$/.test(name));
  return [
    { ifname: "eno1", master: "vmbr0" },
    { ifname: "tailscale0", addr_info: [{ local: node.address, prefixlen: 32 }] },
    ...bridges.map((ifname) => ({
      ifname,
      address: macOfNode(node),
      linkinfo: { info_kind: "bridge" },
      addr_info: ifname === "vmbr0" ? [{ local: node.lanAddress, prefixlen: 24 }] : [],
    })),
    ...node.ports.map(({ name, bridge }) => ({ ifname: name, master: bridge })),
  ];
}

/** The tokens that are being sent on each LAN. */
const tokens = new WeakMap<
  World,
  Set<{ readonly site: number; readonly token: string; readonly heard: Set<string> }>
>();

async function askArp({ world, node, sleep, args: [ms, ...specs] }: Call): Promise<string> {
  const sending = tokens.get(world) ?? new Set();
  tokens.set(world, sending);
  const questions = specs.map((spec) => {
    const [device = "", vlan, , , , token = "", ...targets] = spec.split(",");
    const isOnLan = device === "vmbr0" && vlan === "0";
    return { device, targets, token, site: isOnLan ? node.site.id : 0, heard: new Set<string>() };
  });
  for (const question of questions.filter(({ site }) => site !== 0)) {
    for (const other of [...sending].filter(({ site }) => site === question.site)) {
      other.heard.add(question.token);
      question.heard.add(other.token);
    }
    sending.add(question);
    world.clock.after(Number(ms), () => sending.delete(question));
  }
  await sleep(Number(ms));
  const lines = questions.flatMap(({ device, targets, site, heard }, index) => {
    const guests = node.ports.filter(({ name }) => name === device);
    const devices =
      site === 0 ? guests.map(({ mac }) => [world.addresses.get(mac) ?? "", mac]) : devicesOnLan(node);
    const isAsked = (address: string) =>
      targets.some(
        (one) => one === address || (one.includes("+") && address.startsWith(one.replace(/\d+\+\d+$/, ""))),
      );
    return [
      "sent",
      ...devices.flatMap(([address = "", mac]) => (isAsked(address) ? [`answer ${address} ${mac}`] : [])),
      ...[...heard].map((token) => `token ${token}`),
    ].map((line) => `${index} ${line}\n`);
  });
  return lines.join("");
}

/** Unless a test makes them quiet, all running guests have just used their addresses. */
export const listener = () => ({ rules: 0, areGuestsQuiet: false });

function listHeard(node: SimNode): string {
  const { rules, areGuestsQuiet } = node.remember(listener);
  if (rules === 0) throw new Exit("Error: No such file or directory");
  const elem = node.ports.flatMap(({ name, mac }) => {
    const address = node.world.addresses.get(mac);
    return address && !areGuestsQuiet
      ? [{ elem: { val: { concat: [name, mac, address] }, expires: 86_399 } }]
      : [];
  });
  return JSON.stringify({
    nftables: [{ set: { name: "addresses", elem } }, ...Array(rules).fill({ rule: {} })],
  });
}

export const programs: Record<string, Program> = {
  "ask-arp.pl": askArp,
  ip({ node, args }) {
    const line = args.join(" ");
    if (line === "-json -details address show") return JSON.stringify(devicesOf(node));
    // Tests without sites or cards give a node its routes through `lan`.
    const hasLans = node.world.addresses.size > 0 || node.world.nodes.some(({ site }) => site.id !== 1);
    if (line === "-json route show default" && hasLans)
      return JSON.stringify([{ dst: "default", dev: "vmbr0", gateway: `${node.site.prefix}.1` }]);
    const [, name, bridge] = /^link set dev ((?:tap|veth)\d+i\d+) master (\S+)$/.exec(line) ?? [];
    if (bridge === undefined) return undefined;
    const port = node.ports.find((one) => one.name === name);
    if (!port || !node.list("/sys/class/net").includes(bridge)) throw new Exit("Device does not exist");
    port.bridge = bridge;
    return "";
  },
  nft({ node, args, input }) {
    if (args.at(-1) === "tailmox_learn") return listHeard(node);
    if (!input.includes("table bridge tailmox_learn")) return undefined;
    node.remember(listener).rules = input.match(/^iifname /gm)?.length ?? 0;
    return "";
  },
};
