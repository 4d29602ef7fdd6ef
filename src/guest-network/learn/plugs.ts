import { configuredIp } from "../../cluster/guests/wiring.ts";
import { type GuestConfig, isSet, networkCardsOf, propertiesOf } from "../../pve/guests/config.ts";
import type { GuestId } from "../../pve/guests/guest.ts";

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
  /** See `configuredIp`. */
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
    return {
      guest: id,
      key,
      mac,
      bridge,
      vlan: Number(card.get("tag")) || undefined,
      hasTrunks: card.has("trunks"),
      port: `${tool === "pct" ? "veth" : "tap"}${id}i${number}`,
      ...configuredIp({ tool, settings }, key),
    };
  });
}
