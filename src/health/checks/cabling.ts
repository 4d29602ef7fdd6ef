/** Reports a node whose bridges have lost their network cards, and explains why a node has no internet. */

import type { InspectedNode } from "../../cluster/inspection/inspected.ts";
import { INTERFACES, type MissingCard, type UplinkFault } from "../../host/cabling.ts";
import { backupPath, type Host } from "../../host/host.ts";
import { commandFailed, runOrThrow } from "../../host/run.ts";
import type { Finding } from "../finding.ts";

type Cause = Pick<Finding, "what" | "fix" | "repair">;

/** Returns the fault on the node itself or on its LAN, or undefined if none is to be seen there. */
export function uplinkCause({ name, cabling }: InspectedNode): Cause | undefined {
  const lost = cabling?.missing.find(isLostUplink);
  const cause = lost ? describeMissing(name, lost) : cabling?.fault && describeFault(name, cabling.fault);
  return cause && { ...cause, what: `${name} has no internet connection: ${cause.what}` };
}

function isLostUplink({ carries, hasOtherPort }: MissingCard): boolean {
  return carries === "uplink" && !hasOtherPort;
}

/** A card that no guest and no route needs may be a USB adapter that is unplugged on purpose. */
export function missingCards(node: InspectedNode, isUplinkReported = false): Finding[] {
  const { name, cabling } = node;
  return (cabling?.missing ?? []).flatMap((one): Finding[] => {
    if (one.carries === "nothing" || (isUplinkReported && isLostUplink(one))) return [];
    const { what, ...remedy } = describeMissing(name, one);
    // The card may have been passed through to a router, which then connects the bridge.
    const isHarmless =
      one.hasOtherPort || (one.newCards.length === 0 && one.carries === "uplink" && !cabling?.fault);
    const loser = one.carries === "uplink" ? name : `the guests on ${one.bridge}`;
    return [
      {
        id: "card-missing",
        level: isHarmless ? "advice" : "danger",
        members: [name],
        what: `on ${name}, ${what}`,
        why: one.hasOtherPort
          ? `${one.bridge} has only its other ports left.`
          : `Without a port, ${loser} cannot reach the LAN, at the latest after the next reboot.`,
        ...remedy,
      },
    ];
  });
}

function describeMissing(node: string, { card, bridge, newCards, isPlain }: MissingCard): Cause {
  const what = `the port ${card} of ${bridge} does not exist`;
  const [first] = newCards;
  const replace = (by: string) => `replace ${card} with ${by} in ${INTERFACES}, then run: ifreload -a`;
  if (first === undefined)
    return {
      what,
      fix: `on ${node}, find the card with ip link. If it is not listed, it is unplugged, is passed through to a VM, or has no driver in this kernel. Otherwise ${replace("its name")}`,
    };
  const renamed = `${what}, and the card is probably called ${newCards.join(" or ")} now`;
  if (!isPlain)
    return { what: renamed, fix: `on ${node}, ${replace("the card that leads to this LAN (see ip link)")}` };
  return {
    what: renamed,
    fix: `on ${node}: tailmox doctor --fix. Or ${replace(first)}`,
    repair: {
      title: `${node}: replace ${card} with ${first} in ${INTERFACES}, and run ifreload -a`,
      usually: "usually 5-30 s",
      keepsHaArmed: true,
      do: (shellOf) => renameCard(shellOf(node), card, first),
    },
  };
}

async function renameCard(host: Host, from: string, to: string): Promise<string> {
  const backup = backupPath("interfaces");
  const change = { what: `edit ${INTERFACES}`, undo: `cp ${backup} ${INTERFACES}; ifreload -a` };
  await host.change(change, async (writer) => {
    const before = await writer.text(INTERFACES);
    if (before === undefined) return;
    await writer.write(backup, before, 0o600);
    const after = before.replace(/[\w-]+/g, (word) => (word === from ? to : word));
    await writer.write(INTERFACES, after, 0o644);
    await runOrThrow(writer, ["ifreload", "-a"], commandFailed(host), { timeoutMs: 120_000 });
  });
  return `the bridge uses ${to}`;
}

function describeFault(node: string, fault: UplinkFault): Cause {
  switch (fault.kind) {
    case "no-route":
      return {
        what: "it has no default route",
        fix: `on ${node}, check that ${INTERFACES} names a gateway in the subnet of the bridge's address, then run: ifreload -a`,
      };
    case "no-port":
      return {
        what: `the bridge ${fault.device} has no port`,
        fix: `if its router is a guest, start that: tailmox guest. Otherwise, on ${node}, make bridge-ports of ${fault.device} in ${INTERFACES} name a card that ip link lists, then run: ifreload -a`,
      };
    case "no-carrier":
      return {
        what: `there is no link on ${fault.cards.join(" or ")}`,
        fix: `check the cable of ${node}, and that the switch or router at its other end is on. If the card is down, run on ${node}: ifreload -a`,
      };
    case "silent-gateway":
      return {
        what: `its gateway ${fault.gateway} does not respond on ${fault.device}`,
        fix:
          `check that the router is on, and ${node} reconnects by itself. If the router is new or the host has moved, ` +
          `give ${fault.device} an address and the gateway of the new LAN in ${INTERFACES}, ` +
          "name its DNS server in /etc/resolv.conf, and run: ifreload -a",
      };
  }
}
