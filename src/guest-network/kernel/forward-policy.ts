/**
 * Docker and ufw set the policy of iptables' FORWARD chain to DROP, which no other table can overrule
 * (docs/dev/facts/guest-network.md#other-firewalls). The host's rules therefore mark the packets of offsite guests, and one
 * rule in that chain accepts the mark. It is kept last, so that the guests' firewalls and the user's rules decide first.
 */

import type { Reader, Writer } from "../../host/host.ts";
import { isMissing, runOrThrow } from "../../host/run.ts";
import { unix } from "../../host/unix-text.ts";
import type { Layout } from "../layout.ts";
import { failure, TIMEOUT } from "./commands.ts";
import { guestsOn } from "./gateway-rules.ts";
import { gatewayNames, TAILNET_DEVICE } from "./names.ts";
import { forAny, hooked, type Lines, quoted } from "./nft.ts";

/** Tailscale uses the byte below these bits, and Proxmox's firewall the bit above them. */
const [MARK, MASK, OTHER_BITS] = ["0x57000000", "0x7f000000", "0x80ffffff"];

const RULE = [
  "FORWARD",
  "-m",
  "mark",
  "--mark",
  `${MARK}/${MASK}`,
  "-m",
  "comment",
  "--comment",
  "tailmox-guests",
  "-j",
  "ACCEPT",
];

/** Both filter at once, whichever of them `iptables` is. Naming a table to the legacy one would load that table. */
const BACKENDS = [
  { program: "iptables-legacy", read: ["iptables-legacy-save"] },
  { program: "iptables-nft", read: ["iptables-nft-save", "-t", "filter"] },
] as const;

/** The mark is set after the host's own rules have dropped what they forbid, and is cleared right after iptables. */
export function markingChains(layout: Layout): Lines {
  return [
    ...hooked(
      "before_iptables",
      "filter hook forward priority -4",
      ownTraffic(layout).map((match) => `${match} meta mark set meta mark & ${OTHER_BITS} | ${MARK}`),
    ),
    ...hooked("after_iptables", "filter hook forward priority 5", [
      `meta mark & ${MASK} == ${MARK} meta mark set meta mark & ${OTHER_BITS}`,
    ]),
  ];
}

/** With bridge-nf-call-iptables, the policy also applies on each bridge between a guest and its home LAN. */
function ownTraffic({ remote, proxied, forwarded = [], self }: Layout): Lines {
  const between = (from: string, to: string) => `iifname ${quoted(from)} oifname ${quoted(to)}`;
  const gateways = remote.filter(({ guests }) => guests.length > 0).map(({ lan }) => gatewayNames(lan.id));
  const firewallBridges = remote
    .flatMap((one) => guestsOn(self, one))
    .map(({ card }) => `fwbr${card.guest}i${card.key.slice("net".length)}`)
    .filter(canExist);
  return [
    ...forAny(
      gateways.map(({ uplink }) => quoted(uplink)),
      (set) => [`iifname ${set}`, `oifname ${set}`],
    ),
    ...forAny(
      [...gateways.map(({ bridge }) => bridge), ...firewallBridges].map(quoted),
      (set) => `iifname ${set} oifname ${set}`,
    ),
    ...proxied.flatMap(({ lan, bridge, guests }) =>
      [bridge, ...(lan.vlan === undefined ? [] : [`${bridge}v${lan.vlan}`])]
        .filter(canExist)
        .flatMap((name) =>
          forAny(
            guests.map(({ mac }) => mac),
            (set) => ["saddr", "daddr"].map((end) => `${between(name, name)} ether ${end} ${set}`),
          ),
        ),
    ),
    ...forwarded.flatMap(({ address, bridge }) => [
      `${between(TAILNET_DEVICE, bridge)} ip daddr ${address}`,
      `${between(bridge, TAILNET_DEVICE)} ct direction reply ip saddr ${address}`,
    ]),
  ];
}

/** No device has a longer name, and nft would reject all rules because of one. */
function canExist(device: string): boolean {
  return device.length <= 15;
}

/** The commands that leave the rule at the end of each chain that needs it, and nowhere else. */
export async function policyChanges(host: Reader, isNeeded: boolean) {
  const changes = BACKENDS.map(async ({ program, read }) => {
    const result = await host.run(read, TIMEOUT);
    if (isMissing(result)) return [];
    if (result.exitCode !== 0)
      throw failure(host)(read.join(" "), result.stderr.trim() || "it did not answer", result);
    const filter = unix(/^\*filter$.*?^COMMIT$/ms).exec(result.stdout)?.[0] ?? "";
    const rules = filter.split("\n").filter((line) => line.startsWith("-A FORWARD "));
    const own = ["-A", ...RULE].join(" ");
    const isWanted = isNeeded && unix(/^:FORWARD DROP /m).test(filter);
    const isLast = isWanted && rules.at(-1) === own;
    const surplus = rules.filter((rule) => rule === own).slice(isLast ? 1 : 0);
    // Deleting takes the first match, so the rule moves to the end without ever being absent.
    const verbs = [...(isWanted && !isLast ? ["-A"] : []), ...surplus.map(() => "-D")];
    return verbs.map((verb) => [program, "--wait", "5", verb, ...RULE] as const);
  });
  return (await Promise.all(changes)).flat();
}

export async function passForwardPolicy(writer: Writer, isNeeded: boolean): Promise<void> {
  for (const argv of await policyChanges(writer, isNeeded))
    await runOrThrow(writer, argv, failure(writer), TIMEOUT);
}
