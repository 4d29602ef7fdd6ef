import { isIPv4 } from "node:net";
import { type GuestConfig, isSet, networkCardsOf, propertiesOf } from "../../../pve/guests/config.ts";
import type { GuestId } from "../../../pve/guests/guest.ts";

export type Guest = GuestId & Pick<GuestConfig, "name" | "settings">;

/** A network card that the configuration plugs into a bridge. */
export interface Plug {
  readonly guest: string;
  readonly key: string;
  readonly mac: string;
  readonly bridge: string;
  readonly vlan: number | undefined;
  readonly hasTrunks: boolean;
  /** The device on the node that leads to it. It exists only while the guest runs. */
  readonly port: string;
  /** Its static IPv4 address. Proxmox applies a container's, but a VM may ignore what cloud-init offers. */
  readonly configured: { readonly address: string; readonly bits: number } | undefined;
  readonly gateway: string | undefined;
}

/** A template has none, because it never runs. */
export function plugsOf({ id, tool, settings }: Guest): Plug[] {
  if (isSet({ settings }, "template")) return [];
  return [...settings].flatMap(([key, value]) => {
    const number = /^net(\d{1,2})$/.exec(key)?.[1];
    const [{ bridge, mac } = {}] = networkCardsOf({ settings: new Map([[key, value]]) });
    if (number === undefined || bridge === undefined || mac === undefined) return [];
    const card = propertiesOf(value);
    const ip = tool === "pct" ? card : propertiesOf(settings.get(`ipconfig${number}`));
    const [, address = "", bits] = /^([\d.]+)\/([12]?\d|3[0-2])$/.exec(ip.get("ip") ?? "") ?? [];
    const gateway = ip.get("gw") ?? "";
    return {
      guest: id,
      key,
      mac,
      bridge,
      vlan: Number(card.get("tag")) || undefined,
      hasTrunks: card.has("trunks"),
      port: `${tool === "pct" ? "veth" : "tap"}${id}i${number}`,
      configured: isIPv4(address) ? { address, bits: Number(bits) } : undefined,
      gateway: isIPv4(gateway) ? gateway : undefined,
    };
  });
}
