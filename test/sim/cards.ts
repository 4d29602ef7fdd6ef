import { parseGuestConfig, propertiesOf } from "../../src/pve/guests/config.ts";
import { Exit, type Port, type SimNode } from "./world.ts";

/* The network cards of guests (docs/dev/facts/guest-network.md). */

/** Such as bc:24:11:00:01:00 for guest 100. */
export function macOf(id: string): string {
  return `bc:24:11:${id.padStart(6, "0").replace(/(..)(..)(..)/, "$1:$2:$3")}`;
}

export function cardLine(id: string, kind: "vm" | "ct"): string {
  const mac = macOf(id).toUpperCase();
  return kind === "vm"
    ? `net0: virtio=${mac},bridge=vmbr0\n`
    : `net0: name=eth0,bridge=vmbr0,hwaddr=${mac},ip=dhcp,type=veth\n`;
}

/** Plugs the card net0 into a guest that runs on this node. */
export function addCard(node: SimNode, id: string, address: string): void {
  const { path = "" } = node.db.guests.get(id) ?? {};
  node.write(path, cardLine(id, path.includes("/lxc/") ? "ct" : "vm") + node.read(path));
  node.plugged.set(id, portsFor(node, id));
  node.world.addresses.set(macOf(id), address);
}

/** The ports that a guest would get on `node` from its present configuration. Throws `Exit` if it cannot start there. */
export function portsFor(node: SimNode, id: string, text?: string): Port[] {
  const { path = "" } = node.db.guests.get(id) ?? {};
  return [...parseGuestConfig(text ?? node.read(path) ?? "").settings].flatMap(([key, value]) => {
    const number = /^net(\d+)$/.exec(key)?.[1];
    const [bridge, tag] = ["bridge", "tag"].map((name) => propertiesOf(value).get(name));
    if (number === undefined || bridge === undefined) return [];
    if (bridge.startsWith("tmx") && !node.list("/sys/class/net").includes(bridge))
      throw new Exit(`bridge '${bridge}' does not exist`, 255);
    if (bridge.startsWith("tmx") && tag !== undefined)
      throw new Exit(`no physical interface on bridge '${bridge}'`, 255);
    const mac = /(?:[\da-f]{2}:){5}[\da-f]{2}/.exec(value.toLowerCase())?.[0] ?? "";
    return [{ name: `${path.includes("/lxc/") ? "veth" : "tap"}${id}i${number}`, guest: id, mac, bridge }];
  });
}
