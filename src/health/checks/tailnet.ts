import { coveredLanFix, coveredLans } from "../../cluster/access/subnet-routes.ts";
import type { InspectedCluster, InspectedNode } from "../../cluster/inspection/inspected.ts";
import { qdeviceHost, votesOf } from "../../cluster/inspection/votes.ts";
import { capitalized } from "../../format.ts";
import { inTailnetRange } from "../../ip.ts";
import { sameName } from "../../pve/types.ts";
import { isOnLan } from "../../state/records/network.ts";
import { expiryAdvice } from "../../tailnet/cli/fit.ts";
import { changeSetting, isMagicDnsName, offCommand } from "../../tailnet/cli/settings.ts";
import {
  DEFAULT_TAG,
  formerDevices,
  type HurtfulSetting,
  hurtfulSettings,
  pruneCommand,
  type TailnetNode,
} from "../../tailnet/cli/tailnet.ts";
import { type Check, type Finding, repairOn } from "../finding.ts";

/** Checks the Tailscale state and settings on which the cluster depends. */
export const tailnetChecks: readonly Check[] = [
  unseen,
  movedAddress,
  expiringKey,
  lostTag,
  coveredLan,
  staleDevices,
  unfitForGuests,
  hurtful,
  outdated,
];

function membersOnTailnet({ members }: InspectedCluster): InspectedNode[] {
  return members.filter(({ address }) => inTailnetRange(address));
}

/** A node that is merely powered off is still listed as a peer. This one is no longer in this node's network map. */
function unseen(facts: InspectedCluster): Finding[] {
  const own = facts.members.find(({ here }) => here)?.tailnet;
  if (own?.state !== "Running") return [];
  const heard = votesOf(facts)?.presentIds ?? [];
  return membersOnTailnet(facts)
    .filter(
      ({ id, here, silent, address }) =>
        !here &&
        silent !== undefined &&
        !heard.includes(id) &&
        !own.peers.some((peer) => peer.address === address),
    )
    .map(({ name, address }): Finding => {
      const about = { id: "not-in-tailnet", level: "broken", members: [name] } as const;
      const what = `${name} (${address}) is no longer visible in the tailnet`;
      const successor = own.peers.find(
        (peer) =>
          peer.online &&
          [peer.name, peer.hostName].some((one) => sameName(one ?? "", name)) &&
          !facts.members.some((member) => member.address === peer.address),
      );
      return successor
        ? {
            ...about,
            what: `${what}, but a device of that name is online at ${successor.address}`,
            why: "Its address was changed, or it has logged in again as a new device. The cluster knows only the old address. Its guests are probably still running.",
            fix: `on ${name}: tailmox up. Or give it the address ${address} again; see tailmox help recovery`,
          }
        : {
            ...about,
            what,
            why: "The device was deleted from the tailnet, or it lost its tag and the policy now hides it. The other nodes cannot reach it.",
            fix: "find it in the Tailscale admin console (Machines) or with headscale nodes list, and tag it again",
          };
    });
}

/** The node was deleted from the tailnet and has logged in again. */
function movedAddress(facts: InspectedCluster): Finding[] {
  return membersOnTailnet(facts).flatMap(({ name, address, tailnet }) => {
    const now = tailnet?.self.address;
    if (now === undefined || now === address) return [];
    return [
      {
        id: "moved-address",
        level: "broken",
        members: [name],
        what: `the tailnet address of ${name} has changed to ${now}, but the other nodes still use ${address}`,
        why: "The device was deleted from the tailnet and logged in again. corosync does not know the new address.",
        fix: `on ${name}: tailmox up`,
      },
    ];
  });
}

function expiringKey(facts: InspectedCluster): Finding[] {
  const own = facts.members.find(({ here }) => here);
  const finding = (
    device: TailnetNode | undefined,
    members: string[],
    name: string,
    effect: string,
  ): Finding[] =>
    device?.keyExpiry === undefined
      ? []
      : [
          {
            id: "key-expires",
            level: "danger",
            members,
            what: `the Tailscale node key of ${name} expires on ${device.keyExpiry.slice(0, 10)}`,
            why: `When the key expires, ${effect}.`,
            fix: expiryAdvice(device, own?.prefs?.loginServer),
          },
        ];
  const address = qdeviceHost(facts);
  const qdevice = own?.tailnet?.peers.find((peer) => address !== undefined && peer.address === address);
  return [
    ...membersOnTailnet(facts).flatMap(({ name, tailnet }) =>
      finding(tailnet?.self, [name], name, "the node is cut off from the cluster"),
    ),
    ...finding(qdevice, [], `the QDevice host ${qdevice?.name}`, "the cluster loses the QDevice's vote"),
  ];
}

/**
 * The node lacks a tag that most others have, so the tailnet policy no longer matches it. Of two nodes, neither is a
 * majority, so the tag with which tailmox has logged one of them in counts too.
 */
function lostTag(facts: InspectedCluster): Finding[] {
  const known = membersOnTailnet(facts).flatMap(({ name, tailnet }) =>
    tailnet ? [{ name, tags: tailnet.self.tags }] : [],
  );
  const all = [...new Set(known.flatMap(({ tags }) => tags))];
  const ours = facts.members.map(({ login }) => login?.tag ?? DEFAULT_TAG);
  const hasOurs = (tags: readonly string[]) => tags.some((tag) => ours.includes(tag));
  const common = all.filter(
    (tag) => known.filter(({ tags }) => tags.includes(tag)).length > known.length / 2,
  );
  return known.flatMap(({ name, tags }) => {
    const lost = all.filter(
      (tag) => !tags.includes(tag) && (common.includes(tag) || (ours.includes(tag) && !hasOurs(tags))),
    );
    if (lost.length === 0) return [];
    return [
      {
        id: "lost-tag",
        level: "danger",
        members: [name],
        what: `${name} does not have ${lost.join(", ")}, which the other nodes have`,
        why: "The tailnet policy uses this tag to let the nodes reach each other.",
        fix: "tag it again in the Tailscale admin console (Machines, Edit ACL tags), or with headscale nodes tag",
      },
    ];
  });
}

/** A provider's NAT or a virtual IP can add a second address in the migration network at any time. */
function unfitForGuests({ members }: InspectedCluster): Finding[] {
  return members.flatMap(({ name, unfitForGuests: [reason] }) =>
    reason === undefined
      ? []
      : [
          {
            id: "migration-address",
            level: "broken",
            members: [name],
            what: `no guest can migrate to ${name}: ${reason}`,
            why: "That network is Proxmox's migration network, and each node needs exactly one address in it.",
            fix:
              `give ${name} exactly one address in that network, or remove the setting on any node: ` +
              "pvesh set /cluster/options --delete migration",
          },
        ],
  );
}

/** With --accept-routes, an advertised subnet takes precedence over the node's own network. */
function coveredLan({ members }: InspectedCluster): Finding[] {
  return members.flatMap((node) => {
    const { name, tailnet, prefs, lans, routing } = node;
    if (!prefs?.acceptRoutes) return [];
    const peers = tailnet?.peers ?? [];
    const found = coveredLans(peers, lans, routing).filter(
      ({ peer, route }) => !isGuestRoute(node, peer.address, route),
    );
    const [first] = found;
    if (!first) return [];
    return [
      {
        id: "covered-lan",
        level: "broken",
        members: [name],
        what: `${name} routes its own LAN ${first.lan} through ${first.peer.name}, which advertises ${first.route}`,
        why: "The node accepts subnet routes from the tailnet, and they take precedence over its local routes.",
        fix: coveredLanFix(name, found, peers, routing),
      },
    ];
  });
}

/** The route of an offsite guest hides a single address, which matters only if that is the node's gateway. */
function isGuestRoute({ name, network }: InspectedNode, via: string | undefined, route: string): boolean {
  if (typeof network?.table !== "object") return false;
  const { nodes, cards, lans } = network.table;
  return (
    Object.values(nodes).includes(via ?? "") &&
    cards.some(({ address }) => route === `${address}/32`) &&
    !lans.some((lan) => isOnLan(lan, name) && route === `${lan.gateway}/32`)
  );
}

/** A reinstallation leaves the node's old device behind. The new one then gets a name such as pve3-1. */
function staleDevices({ members }: InspectedCluster): Finding[] {
  const own = members.find(({ here }) => here)?.tailnet;
  if (own?.state !== "Running" || !own.self.online) return [];
  const devices = [own.self, ...own.peers];
  return members.flatMap(({ name, address }) => {
    const current = devices.find((device) => device.address === address);
    if (!current?.online) return [];
    return formerDevices(own, current)
      .filter((device) => !members.some((member) => member.address === device.address))
      .map((device) => ({
        id: "stale-device",
        level: "advice",
        members: [name],
        what: `the offline device ${device.name} (${device.address}) is probably left from an earlier installation of ${name}`,
        why: `It has the same hostname and tag as ${name} (${address}). Anybody who has its old disk can still reach the nodes.`,
        fix: `unless it is another host, delete it in the admin console, or run: ${pruneCommand(device)}`,
      }));
  });
}

/** accept-routes matters only if a route covers the LAN, which has a check of its own. */
function hurtful(facts: InspectedCluster): Finding[] {
  return membersOnTailnet(facts).flatMap((node) =>
    (node.prefs ? hurtfulSettings(node.prefs) : []).flatMap((setting): Finding[] => {
      const { name } = node;
      const level = levelOf(setting, node);
      if (!level) return [];
      const byHand = `on ${name}: ${offCommand(setting)}`;
      // Turning off Tailscale SSH may end the owner's session, and `up` knows what else needs MagicDNS.
      const isSafe = !["ssh", "accept-dns"].includes(setting.name);
      const step = changeSetting(setting, { mayLoseSsh: false });
      return [
        {
          id: `tailscale-${setting.name}`,
          level,
          members: [name],
          what:
            setting.name === "exit-node"
              ? `${name} sends its internet traffic through ${exitNodeOf(node)}`
              : `Tailscale on ${name} has ${setting.name} enabled`,
          why: `${capitalized(setting.why)}.`,
          fix: setting.name === "accept-dns" ? `on ${name}: tailmox up` : byHand,
          ...(isSafe && { repair: { ...repairOn(name, [step]), keepsHaArmed: true } }),
        },
      ];
    }),
  );
}

function levelOf({ name }: HurtfulSetting, node: InspectedNode): Finding["level"] | undefined {
  const { prefs, tailnet, routing } = node;
  switch (name) {
    case "accept-routes":
      return undefined;
    case "accept-dns":
      return tailnet && !routing?.servers.some(({ server }) => isMagicDnsName(server, tailnet))
        ? "advice"
        : undefined;
    case "exit-node":
      return prefs?.exitNode?.allowsLan ? "danger" : "broken";
    default:
      return name === "auto-update" ? "danger" : "broken";
  }
}

function exitNodeOf({ prefs, tailnet }: InspectedNode): string {
  const wanted = prefs?.exitNode?.device;
  const device = tailnet?.peers.find(({ id, address }) => wanted === id || wanted === address);
  return device ? `the exit node ${device.name}${device.online ? "" : ", which is offline"}` : "an exit node";
}

/** There is one finding for all nodes, because they are upgraded in one session. */
function outdated({ members }: InspectedCluster): Finding[] {
  const old = members.flatMap(({ name, tailnet }) =>
    tailnet?.newer ? [{ name, version: tailnet.version.split("-")[0], newer: tailnet.newer }] : [],
  );
  const [first] = old;
  if (!first) return [];
  const isUrgent = old.some(({ newer }) => newer.urgent);
  return [
    {
      id: "old-tailscale",
      level: isUrgent ? "danger" : "advice",
      members: old.map(({ name }) => name),
      what:
        `Tailscale is out of date: ${old.map(({ name, version }) => `${name} ${version}`).join(", ")}; ` +
        `${first.newer.version} is available${isUrgent ? " and fixes a security problem" : ""}`,
      why: "Upgrading Tailscale briefly interrupts the tunnel, so upgrade one node at a time.",
      fix: "on one node at a time: apt-get install --only-upgrade tailscale",
    },
  ];
}
