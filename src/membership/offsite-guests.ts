/** Takes guests off the isolated bridges when `leave` or `undo` removes those, because they could not start otherwise. */

import { findCard, isIsolated, type KnownCard, valueOn } from "../cluster/guests/wiring.ts";
import { formatGuests } from "../format.ts";
import type { Reader } from "../host/host.ts";
import type { Step } from "../host/step.ts";
import { isPrivate, overlaps, parsePrefix } from "../ip.ts";
import { guestTitle, parseGuestConfig, withProperty } from "../pve/guests/config.ts";
import { readConfigFiles } from "../pve/guests/guest.ts";
import { changeSettings, type SettingChange } from "../state/records/adjustments.ts";
import { isOnLan, type Lan, type NetworkTable } from "../state/records/network.ts";

/** Where the cards go. `lan` is known only if the table is, and if it has one LAN without a VLAN tag for the node. */
interface Destination {
  readonly table: NetworkTable | undefined;
  readonly node: string;
  readonly bridge: string;
  readonly lan: Lan | undefined;
}

/** The step writes to /etc/pve, so a host without quorum must become standalone first. */
export async function planReconnection(
  here: Reader,
  node: string,
  table: NetworkTable | undefined,
): Promise<{ readonly steps: Step[]; readonly warnings: string[] }> {
  const devices = await here.list("/sys/class/net");
  const [first, another] = table?.lans.filter((one) => isOnLan(one, node) && one.vlan === undefined) ?? [];
  const bridge = first?.bridges[node] ?? devices.find((name) => /^vmbr\d+$/.test(name)) ?? "vmbr0";
  const to = { table, node, bridge, lan: another ? undefined : first };
  const guests = await affectedGuests(here, to);
  // An interrupted leave may have stopped pmxcfs, so that the guests can only be read later.
  const isMounted = (await here.text("/etc/pve/.members")) !== undefined;
  if (guests.length === 0 && isMounted) return { steps: [], warnings: [] };
  const step: Step = {
    name: "bridges",
    title: `move ${guests.map(({ title }) => title).join(", ") || "any offsite guest"} from the isolated bridge to ${bridge}`,
    why: "Proxmox cannot start a guest whose bridge is missing",
    usually: "usually 1 s",
    do: async (host) => {
      const found = await affectedGuests(host, to);
      for (const guest of found)
        await changeSettings({ ...host, name: node }, guest, `move guest ${guest.id} to ${bridge}`, (text) =>
          reconnections(guest.id, text, to),
        );
      const ids = found.flatMap(({ id, changes }) => (changes.some((one) => one.isUnplugged) ? id : []));
      return ids.length > 0
        ? `the network of ${formatGuests(ids)} stays disconnected`
        : `${found.length} moved`;
    },
  };
  const warnings = guests.flatMap(({ id, title, tool, changes }) =>
    changes
      .filter(({ section }) => section === undefined)
      .map(({ key, isUnplugged }) =>
        isUnplugged
          ? `!! ${key} of ${title} stays disconnected, because it could disturb the LAN of ${node}. Give the guest a free address of that LAN, clear "Disconnect" for ${key} in the web interface, and run: ${tool} reboot ${id}`
          : `!! ${title} loses the address of its home LAN. If that is static, give it one of the LAN of ${node}. It has no network until you run: ${tool} reboot ${id}`,
      ),
  );
  return { steps: [step], warnings };
}

async function affectedGuests(here: Reader, to: Destination) {
  return (await readConfigFiles(here, to.node)).flatMap(({ id, tool, text }) => {
    const changes = reconnections(id, text, to);
    return changes.length > 0 ? { id, tool, title: guestTitle(id, parseGuestConfig(text)), changes } : [];
  });
}

/** The changes include snapshots and pending settings, to which the guest can return. */
function reconnections(
  id: string,
  text: string,
  { table, node, bridge, lan }: Destination,
): (SettingChange & { readonly isUnplugged: boolean })[] {
  const { settings, sections } = parseGuestConfig(text);
  return [[undefined, settings] as const, ...sections].flatMap(([section, lines]) =>
    [...lines].flatMap(([key, was]) => {
      if (!/^net\d+$/.test(key) || !isIsolated(was)) return [];
      const card = table && findCard(table, { id, home: node }, key, was);
      if (card && isOnLan(card.lan, node))
        return { key, section, value: valueOn(card, node), isUnplugged: false };
      const isUnplugged = !(card && lan && isHarmless(card, lan));
      const moved = withProperty(was, "bridge", bridge);
      const value = isUnplugged ? `${withProperty(moved, "link_down", undefined)},link_down=1` : moved;
      return { key, section, value, isUnplugged };
    }),
  );
}

/**
 * A guest could take the address of the router if both LANs have the same subnet, hand out leases, or leave the VLAN that
 * confined it. A hosting provider may lock a server that sends from an unknown MAC address.
 */
function isHarmless({ lan: home, entry }: KnownCard, lan: Lan): boolean {
  const [own, other] = [parsePrefix(home.subnet), parsePrefix(lan.subnet)];
  const isPlain = entry?.address && !entry.refusal && !entry.isDhcpServer && !entry.hasMoreAddresses;
  return Boolean(
    isPlain && home.vlan === undefined && isPrivate(lan.gateway) && own && other && !overlaps(own, other),
  );
}
