import {
  failoversOf,
  type InspectedCluster,
  type InspectedNode,
} from "../../cluster/inspection/inspected.ts";
import { isStarting } from "../../cluster/inspection/node-facts.ts";
import { inspectedSites } from "../../cluster/inspection/sites.ts";
import {
  describeShutOut,
  newestConf,
  plannedOffline,
  qdeviceHost,
  votesOf,
  whoMayFail,
} from "../../cluster/inspection/votes.ts";
import { failoverTarget } from "../../cluster/sites/arguments.ts";
import { spareSentence } from "../../cluster/votes.ts";
import { inTailnetRange } from "../../ip.ts";
import { firstLink, linkPort, parseCorosyncConf } from "../../pve/corosync/conf.ts";
import { withSecondVote } from "../../pve/quorum.ts";
import { needsQdevice } from "../../state/records/qdevice.ts";
import type { Check, Finding } from "../finding.ts";
import { corosyncRepair } from "./configuration.ts";

/** Checks which nodes are online, and whether they have quorum. */
export const voteChecks: readonly Check[] = [
  split,
  noQuorum,
  corosyncDown,
  serviceDown,
  shutOut,
  away,
  noShell,
  qdevice,
  qdeviceLeftOut,
  secondVoteLeft,
];

/** Two quorate nodes that do not see each other mean that quorum was forced on one side. */
function split({ members }: InspectedCluster): Finding[] {
  const writing = members.flatMap(({ id, name, quorum }) =>
    quorum?.quorate ? [{ id, name, sees: quorum.presentIds }] : [],
  );
  // During a membership change some nodes still have the old list, so both must exclude each other.
  const [pair] = writing.flatMap((one) =>
    writing
      .filter((other) => !one.sees.includes(other.id) && !other.sees.includes(one.id))
      .map((other) => [one, other]),
  );
  if (!pair) return [];
  const sides = pair
    .map(({ sees }) => members.filter(({ id }) => sees.includes(id)).map(({ name }) => name))
    .map((names) => names.join(" and "))
    .join(" versus ");
  return [
    {
      id: "split",
      level: "broken",
      members: [],
      what: `split brain: both sides of the cluster have quorum and accept changes (${sides})`,
      why:
        "When the sides reconnect, the one with more changes overwrites the other's /etc/pve, " +
        "including its guest configurations. The same guest may be running on both sides.",
      fix: "run tailmox recover before the sides reconnect. You choose which side to keep, and the other side's changes are backed up",
    },
  ];
}

function noQuorum(facts: InspectedCluster): Finding[] {
  const votes = votesOf(facts);
  if (votes === undefined || votes.quorate) return [];
  const site = firstFailedSite(facts);
  const missing = facts.members.filter(({ id }) => !votes.presentIds.includes(id));
  const isHandled = missing.length > 0 && missing.every(({ name }) => isFailedOver(facts, name));
  return [
    {
      id: "no-quorum",
      level: "broken",
      members: [],
      what: `no quorum: ${votes.totalVotes} of ${votes.expectedVotes} votes`,
      why: "/etc/pve is read-only, and Proxmox starts no guest. To start this node's own guests, use tailmox guest.",
      fix: isHandled
        ? "bring the missing nodes back online, or run tailmox recover to restore quorum"
        : `bring the missing nodes back online. If ${site ? "their site" : "a node"} has failed, run on a remaining node: ` +
          `tailmox failover ${site ?? "NODE"} to start its guests, or tailmox recover to restore quorum only`,
    },
  ];
}

/** Whether the node's failover is on record, and waits for its return. */
function isFailedOver({ members }: InspectedCluster, node: string): boolean {
  const records = failoversOf(members);
  return records.some((one) => one.fromNode === node && one.stage === "away");
}

/** The first failed site that has not been failed over. */
export function firstFailedSite(facts: InspectedCluster): string | undefined {
  return facts.members.flatMap(({ name }) =>
    isFailedOver(facts, name) ? [] : (failedSiteOf(facts, name) ?? []),
  )[0];
}

/** The argument that names a node's site, if none of the site's nodes votes or answers. */
export function failedSiteOf(facts: InspectedCluster, node: string): string | undefined {
  const { members } = facts;
  const present = votesOf(facts)?.presentIds ?? [];
  const down = members.filter(({ id, silent }) => silent !== undefined && !present.includes(id));
  const isDown = (name: string) => down.some((one) => one.name === name);
  const word = failoverTarget(inspectedSites(facts), node, isDown, tailnetNamesOf(facts));
  return word === node ? undefined : word;
}

export function tailnetNamesOf({ members }: InspectedCluster): string[] {
  return members
    .flatMap(({ tailnet }) => (tailnet ? [tailnet.self, ...tailnet.peers] : []))
    .filter((device) => members.some(({ address }) => address === device.address))
    .flatMap(({ dnsName }) => dnsName.split(".", 1));
}

/** The node answers over SSH, but its corosync is not running. */
function corosyncDown({ members }: InspectedCluster): Finding[] {
  return members.filter(isWithoutCorosync).map((node) => {
    const finding = {
      id: "corosync-down",
      level: "broken" as const,
      members: [node.name],
      what: `corosync is not running on ${node.name} (${node.units.get("corosync")})`,
      why: `${node.name} is not taking part in the cluster: its /etc/pve is read-only, and its vote is missing.`,
    };
    // `recover` masks corosync on the side that is discarded. If it were started now, that side could win.
    if (node.units.get("corosync") === "masked") {
      return { ...finding, fix: "run tailmox recover to resume the interrupted recovery" };
    }
    return {
      ...finding,
      fix: `tailmox doctor --fix; if it stops again, on ${node.name}: journalctl -u corosync -n 30`,
      repair: corosyncRepair(node),
    };
  });
}

function isWithoutCorosync(node: InspectedNode): boolean {
  const state = node.units.get("corosync") ?? "";
  const isDown = ["failed", "masked"].includes(state) || (state === "inactive" && !isStarting(node));
  return node.conf !== undefined && isDown;
}

export function serviceDown({ members }: InspectedCluster): Finding[] {
  // If pve-cluster cannot start because the node's name does not resolve, names.ts reports that with its repair.
  const able = members.filter(
    ({ ownAddresses, units }) => ownAddresses?.length !== 0 || units.get("pve-cluster") === "active",
  );
  return able.flatMap(({ name, units, upMs }) =>
    Object.entries(SERVICES)
      // The other services may have been stopped on purpose, and they cannot run without /etc/pve.
      .filter(
        ([unit]) =>
          units.get(unit) === "failed" ||
          (unit === "pve-cluster" && units.get(unit) === "inactive" && !isStarting({ upMs })),
      )
      .slice(0, 1)
      .map(([unit, why]) => ({
        id: "service-down",
        level: "broken",
        members: [name],
        subjects: [`unit:${unit}`],
        what: `${unit} is not running on ${name}`,
        why,
        fix: `on ${name}: systemctl restart ${unit}; if it stops again: journalctl -u ${unit} -n 30`,
      })),
  );
}

const SERVICES = {
  "pve-cluster": "Without /etc/pve, no Proxmox tool works on that node, and its web interface is down.",
  pveproxy: "The web interface and the API are down on that node.",
  pvescheduler: "No scheduled backups or replication runs start on that node.",
};

function shutOut(facts: InspectedCluster): Finding[] {
  const found = describeShutOut(facts);
  return found ? [found] : [];
}

function away(facts: InspectedCluster): Finding[] {
  const votes = votesOf(facts);
  if (votes === undefined) return [];
  const others = spareSentence(whoMayFail(facts, votes));
  const excused = plannedOffline(facts);
  return facts.members
    .filter(({ id }) => !votes.presentIds.includes(id))
    .map((node) => ({
      id: "member-away",
      // The finding hides the consequences of a planned absence, and diagnose.ts then drops the finding itself.
      level: excused.includes(node) ? "advice" : "broken",
      members: [node.name],
      why: votes.quorate ? `The remaining nodes have quorum. ${others}` : "Its vote is missing.",
      ...describeOffline(facts, node, votes.quorate),
    }));
}

/** Returns the phrase that follows the vote count, or "" if no node is offline on purpose. */
export function formatPlannedAbsence(facts: InspectedCluster): string {
  const names = plannedOffline(facts).map(({ name }) => name);
  return names.length === 0
    ? ""
    : `; ${names.join(" and ")} ${names.length === 1 ? "is" : "are"} offline on purpose`;
}

function describeOffline(
  facts: InspectedCluster,
  node: InspectedNode,
  isQuorate: boolean,
): Pick<Finding, "what" | "fix"> {
  const { name, silent } = node;
  if (silent !== undefined) {
    const what = `${name} is offline or unreachable: corosync does not see it, and ${SILENT[silent]}`;
    if (isFailedOver(facts, name))
      return { what, fix: "power it on when you can. tailmox status shows where its guests run now" };
    const site = failedSiteOf(facts, name);
    return {
      what,
      fix:
        `power it on. If it is running: tailmox check ${name}. ` +
        `If ${site ? "its whole site" : "it"} has failed, run this on a remaining node to start its guests: ` +
        `tailmox failover ${site ?? name}${isQuorate ? `. If it is offline on purpose: tailmox away ${site ?? name}` : ""}`,
    };
  }
  if (isStarting(node)) {
    return {
      what: `${name} has just booted, and corosync does not see it yet`,
      fix: `wait a few minutes. If it is still missing: tailmox check ${name}`,
    };
  }
  const port = linkPort(firstLink(parseCorosyncConf(node.conf ?? "")?.nodes ?? []));
  return {
    what: `${name} is running, but corosync does not see it`,
    fix: `check that UDP ${port} is open between the nodes: tailmox check ${name}`,
  };
}

const SILENT = {
  "shut out": "it rejects root's SSH login",
  refused: "SSH cannot connect",
  late: "SSH timed out",
  "no monitor": "its monitor does not respond",
};

/** The node is in the cluster, but nothing else could be read from it. */
function noShell({ members }: InspectedCluster): Finding[] {
  const here = members.find((member) => member.here);
  return members
    .filter(({ silent }) => silent === "refused" || silent === "shut out")
    .map(({ id, name, address, silent, hasUnknownHostKey }): Finding => {
      const common = {
        id: "no-shell",
        level: "broken",
        members: [name],
        why: "Proxmox needs SSH for migration, replication and consoles. No other check could be run on that node.",
      } as const;
      const firewall =
        here?.firewall.cluster.enabled && inTailnetRange(address)
          ? `run tailmox up on ${here.name}, which adds any rules that the Proxmox firewall of ${name} lacks. Otherwise, `
          : "";
      // corosync goes on counting a node for some seconds after its power has failed, and the first pings may still have
      // been answered. New keys help only if a key was refused.
      if (silent === "refused" && !hasUnknownHostKey) {
        const [what, next] =
          here?.echoes.get(id)?.rttMs.length === 0
            ? ["answers neither SSH nor pings", `check the connection: tailmox check ${name}`]
            : ["does not answer SSH", `run on ${name}: tailmox doctor`];
        return {
          ...common,
          what: `${name} ${what}, and may have failed just now`,
          fix: `run tailmox status again in half a minute. If it shows the same, ${firewall}${next}`,
        };
      }
      return {
        ...common,
        what: `root cannot log in to ${name} over SSH`,
        // Root's keys are in /etc/pve: while that is away or hangs, nobody gets in.
        fix:
          `on ${name}: tailmox doctor; if it finds nothing: pvecm updatecerts. ` +
          `Then test from another node: ssh -o HostKeyAlias=${name} root@${address} true`,
      };
    });
}

/** A failed QDevice host goes unnoticed until a node fails as well. */
function qdevice(facts: InspectedCluster): Finding[] {
  const host = qdeviceHost(facts);
  if (host === undefined) return [];
  const votes = votesOf(facts);
  // A node's own answer is preferred. For a node that did not answer, the others' view is used.
  const asked = facts.members.filter(
    ({ id, quorum }) => quorum !== undefined || votes?.presentIds.includes(id),
  );
  const silent = asked.filter(({ id, quorum = votes }) => !quorum?.devices.get(id)?.startsWith("A,V"));
  const names = silent.map(({ name }) => name);
  const nodes = parseCorosyncConf(newestConf(facts) ?? "")?.nodes ?? [];
  const isOdd = nodes.reduce((sum, node) => sum + node.votes, 0) % 2 === 1;
  if (silent.length === 0 && !isOdd) return [];
  if (silent.length === 0) {
    return [
      {
        id: "vote-odd",
        level: "advice",
        members: [],
        what: `${facts.members.length} nodes and the QDevice on ${host} make an even number of votes`,
        why: "The cluster tolerates no more node failures than without the QDevice, and the QDevice host is one more machine that can fail.",
        fix: "tailmox qdevice remove",
      },
    ];
  }
  const isGone = silent.length === asked.length;
  // The record outlasts a change of the QDevice only if that was interrupted, and the daemons may then still be disabled.
  const isUnfinished = recordOf(facts)?.isOut === false;
  // The daemon registers with corosync when it starts, whether or not the QDevice host responds. While a node is offline,
  // `recover` may have stopped it on purpose.
  const isStopped =
    !isOdd &&
    asked.length === facts.members.length &&
    silent.every(({ id, quorum = votes }) => (quorum?.devices.get(id) ?? "NR") === "NR");
  const start = `on ${names.join(" and ")}, run systemctl start corosync-qdevice. If that fails, set up the QDevice again: tailmox qdevice add root@${host}`;
  const advice = isGone
    ? `on ${host}: systemctl status corosync-qnetd. Every node must be able to reach TCP 5403 there`
    : isOdd
      ? `if ${names[0]} has just joined, run tailmox up there. Otherwise remove the QDevice, which an odd number of nodes does not need: tailmox qdevice remove`
      : `on ${names[0]}: journalctl -u corosync-qdevice. To set up the QDevice again: tailmox qdevice add root@${host}`;
  return [
    {
      id: "vote-silent",
      level: "danger",
      members: isGone ? [] : names,
      what: `the QDevice on ${host} is not voting${isGone ? "" : ` for ${names.join(", ")}`}`,
      why: isGone
        ? "The cluster has quorum while all nodes are online, but may lose it at the next failure."
        : "This does no harm while all nodes are online. " +
          `If another node goes down, even for a reboot, ${names.join(" and ")} may lose quorum.`,
      fix: isUnfinished
        ? "run tailmox up on any node to finish the interrupted change of the QDevice"
        : isStopped
          ? start
          : ((isGone ? unlistedAdvice(facts, host) : undefined) ?? advice),
    },
  ];
}

/** A host that is merely off is still listed as a peer. Without a connection, the list may be empty or outdated. */
function unlistedAdvice({ members }: InspectedCluster, address: string): string | undefined {
  const own = members.find(({ here }) => here)?.tailnet;
  if (!own?.self.online || !inTailnetRange(address) || own.peers.some((peer) => peer.address === address))
    return undefined;
  return (
    `no device that the nodes can see has the address ${address}. In the admin console (Machines), give the QDevice host ` +
    "that address and its tag again. To use its new address instead, run tailmox qdevice remove, and then: tailmox qdevice add root@ADDRESS"
  );
}

function recordOf({ members }: InspectedCluster): InspectedNode["qdeviceRecord"] {
  return members.find(({ quorum, qdeviceRecord }) => quorum?.quorate && qdeviceRecord)?.qdeviceRecord;
}

/** `up`, `leave` and `remove` set the QDevice aside, and may have been interrupted or unable to put it back. */
function qdeviceLeftOut(facts: InspectedCluster): Finding[] {
  const record = recordOf(facts);
  const nodes = parseCorosyncConf(newestConf(facts) ?? "")?.nodes;
  if (!record || !nodes || qdeviceHost(facts) !== undefined || !needsQdevice(record, nodes)) return [];
  return [
    {
      id: "vote-left-out",
      level: "danger",
      members: [],
      what: `the QDevice on ${record.address} was set aside, and has not been put back`,
      why: `Without it, the ${nodes.length} nodes tolerate fewer failures.`,
      fix: "run tailmox up on any node to put it back. If you no longer want it: tailmox qdevice remove",
    },
  ];
}

/** The third node has joined with `pvecm add` or an earlier release, or its join was interrupted. */
function secondVoteLeft(facts: InspectedCluster): Finding[] {
  const conf = parseCorosyncConf(newestConf(facts) ?? "");
  const node = conf?.nodes.length === 3 && !conf.qdevice && withSecondVote(conf.nodes);
  if (!node) return [];
  return [
    {
      id: "second-vote",
      level: "advice",
      members: [],
      what: `${node.name} has a second vote, which does not help a cluster of three nodes`,
      why: "It has no quorum alone, and the other two have none without it.",
      fix: "tailmox config set primary-site none",
    },
  ];
}
