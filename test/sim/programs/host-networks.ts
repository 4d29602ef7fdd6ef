import { INTERFACES } from "../../../src/host/cabling.ts";
import { Exit, type Program, type SimNode, type Site, type World } from "../world.ts";
import { devicesOf } from "./lans.ts";
import { publicAddressOf } from "./paths.ts";
import { routesOf } from "./routes.ts";

/*
 * Each host's network card, default route, router and Tailscale preferences (docs/dev/facts/hosts.md#network-cards). The
 * programs answer only after `playHostNetworks`. A fault does not cut the node off; a test does that with `partition`.
 */

/** A test changes these at any time. */
export const hostNetwork = () => ({
  cards: ["eno1"],
  /** The card that the bridge got when it was last brought up. */
  port: "eno1" as string | undefined,
  hasCarrier: true,
  hasRoute: true,
  isRouterOn: true,
  prefs: { ControlURL: "https://hs.example.org" } as Record<string, unknown>,
});

const worlds = new WeakSet<World>();

export function playHostNetworks(world: World): void {
  worlds.add(world);
  for (const node of world.nodes) {
    const stanzas = "iface eno1 inet manual\n\nauto vmbr0\niface vmbr0 inet static\n\tbridge-ports eno1\n";
    node.write(INTERFACES, stanzas);
    node.write("/etc/hosts", `${node.lanAddress} ${node.name}.lan\n${node.read("/etc/hosts")}`);
    node.write("/etc/resolv.conf", `nameserver ${node.site.prefix}.1\n`);
    node.sync();
  }
}

/** The owner gives the host an address in this LAN, and its guests get one by DHCP. */
export function connectTo(node: SimNode, site: Site): void {
  node.site = site;
  node.write("/etc/resolv.conf", `nameserver ${site.prefix}.1\n`);
  const { addresses } = node.world;
  for (const { mac } of node.ports.filter(({ bridge }) => bridge === "vmbr0"))
    addresses.set(mac, (addresses.get(mac) ?? "").replace(/^.*(?=\.)/, site.prefix));
}

/** Where Tailscale says that the node can be reached. */
export function endpointsOf({ world, lanAddress, site }: SimNode): string[] | undefined {
  return worlds.has(world) ? [lanAddress, publicAddressOf(site)].map((one) => `${one}:41641`) : undefined;
}

function devices(node: SimNode): object[] {
  const { cards, port, hasCarrier } = node.remember(hostNetwork);
  const flags = hasCarrier ? ["UP", "LOWER_UP"] : ["NO-CARRIER", "UP"];
  return [
    ...cards.map((ifname) => (ifname === port ? { ifname, master: "vmbr0", flags } : { ifname, flags: [] })),
    ...devicesOf(node).slice(1),
  ];
}

export const overrides: Record<string, Program> = {
  ip({ world, node, args }) {
    if (!worlds.has(world)) return undefined;
    const { port, hasCarrier, hasRoute, isRouterOn } = node.remember(hostNetwork);
    const [line, gateway] = [args.join(" "), `${node.site.prefix}.1`];
    if (/^-json (?:-details )?address show$/.test(line)) return JSON.stringify(devices(node));
    if (line === "-json route show default")
      return JSON.stringify(hasRoute ? [{ dst: "default", dev: "vmbr0", gateway }] : []);
    if (line !== "-json neigh show") return undefined;
    const entry =
      port && hasCarrier && isRouterOn
        ? { lladdr: node.site.gatewayMac, state: ["REACHABLE"] }
        : { state: ["FAILED"] };
    return JSON.stringify([{ dst: gateway, dev: "vmbr0", ...entry }]);
  },
  ifreload({ node }) {
    const state = node.remember(hostNetwork);
    const wanted = /bridge-ports (\S+)/.exec(node.read(INTERFACES) ?? "")?.[1] ?? "";
    if (!state.cards.includes(wanted)) throw new Exit(`error: vmbr0: bridge port ${wanted} does not exist`);
    state.port = wanted;
    return "";
  },
  tailscale({ world, node, args }) {
    const { prefs } = node.remember(hostNetwork);
    const line = args.join(" ");
    if (!worlds.has(world) || node.stopped.has("tailscaled")) return undefined;
    if (line === "debug prefs")
      return JSON.stringify({ ...prefs, AdvertiseRoutes: routesOf(world).advertised.get(node) });
    const changes = SETTINGS[line];
    return changes && Object.assign(prefs, changes) && "";
  },
};

const SETTINGS: Readonly<Record<string, object>> = {
  "set --exit-node=": { ExitNodeID: "", ExitNodeIP: "", AutoExitNode: "" },
  "set --shields-up=false": { ShieldsUp: false },
  "set --accept-dns=false": { CorpDNS: false },
  "set --auto-update=false": { AutoUpdate: { Apply: false } },
};
