import { parseCorosyncConf } from "../../pve/corosync/conf.ts";
import type { ClusterFacts, NodeFacts } from "../../pve/probes.ts";
import { spareSentence } from "../../pve/quorum.ts";
import {
  assertNotShutOut,
  describeShutOut,
  newestConf,
  plannedOffline,
  qdeviceHost,
  spareVotes,
  votesOf,
  whoMayFail,
} from "../../pve/votes.ts";
import { isStarting } from "../age.ts";
import type { Check, Finding } from "../finding.ts";
import { corosyncRepair } from "./configuration.ts";

/** Who is there, and whether that is a majority. */
export const voteChecks: readonly Check[] = [
  split,
  noQuorum,
  corosyncDown,
  serviceDown,
  shutOut,
  away,
  noShell,
  thirdVote,
];

/** Two members that both may write, and do not see each other: one side was given its quorum by hand. */
function split({ members }: ClusterFacts): Finding[] {
  const writing = members.flatMap(({ id, name, quorum }) =>
    quorum?.quorate ? [{ id, name, sees: quorum.presentIds }] : [],
  );
  // In the moment of a change some members still have the old list: that is no split.
  const [pair] = writing.flatMap((one) =>
    writing
      .filter((other) => !one.sees.includes(other.id) && !other.sees.includes(one.id))
      .map((other) => [one, other]),
  );
  if (!pair) return [];
  const words = pair
    .map(({ sees }) => members.filter(({ id }) => sees.includes(id)).map(({ name }) => name))
    .map((names) => names.join(" and "))
    .join(" versus ");
  return [
    {
      id: "split",
      level: "broken",
      members: [],
      what: `split brain: both sides of the cluster have quorum and accept changes (${words})`,
      why:
        "When the sides reconnect, the one with more changes overwrites the other's /etc/pve, " +
        "including its guest configurations. The same guest may be running on both sides.",
      fix: "run tailmox recover before the sides reconnect. You choose which side to keep, and the other side's changes are backed up",
    },
  ];
}

function noQuorum(facts: ClusterFacts): Finding[] {
  const votes = votesOf(facts);
  if (votes === undefined || votes.quorate) return [];
  return [
    {
      id: "no-quorum",
      level: "broken",
      members: [],
      what: `no quorum: ${votes.totalVotes} of ${votes.expectedVotes} votes`,
      why: "/etc/pve is read-only, and guests do not start after a reboot.",
      fix:
        "bring the missing nodes back online. If a node has failed, run on a remaining node: " +
        "tailmox failover NODE to start its guests, or tailmox recover to restore quorum only",
    },
  ];
}

/** Reached by ssh, but without corosync. */
function corosyncDown({ members }: ClusterFacts): Finding[] {
  return members.filter(isWithoutCorosync).map((member) => {
    const finding = {
      id: "corosync-down",
      level: "broken" as const,
      members: [member.name],
      what: `corosync is not running on ${member.name} (${member.units.get("corosync")})`,
      why: `${member.name} is not taking part in the cluster: its /etc/pve is read-only, and its vote is missing.`,
    };
    // So it is kept from the others while it gives way in a split: started now, it could win.
    if (member.units.get("corosync") === "masked") {
      return { ...finding, fix: "run tailmox recover to resume the interrupted recovery" };
    }
    return {
      ...finding,
      fix: `tailmox doctor --fix; if it stops again, on ${member.name}: journalctl -u corosync -n 30`,
      repair: corosyncRepair(member),
    };
  });
}

function isWithoutCorosync(member: NodeFacts): boolean {
  const state = member.units.get("corosync") ?? "";
  const isDown = ["failed", "masked"].includes(state) || (state === "inactive" && !isStarting(member));
  return member.conf !== undefined && isDown;
}

export function serviceDown({ members }: ClusterFacts): Finding[] {
  // Where pve-cluster cannot start for want of the host's own name, that is said, with the mend (names.ts).
  const able = members.filter(
    ({ ownAddresses, units }) => ownAddresses?.length !== 0 || units.get("pve-cluster") === "active",
  );
  return able.flatMap(({ name, units, upMs }) =>
    Object.entries(SERVICES)
      // The others may be off on purpose, and without /etc/pve they cannot run.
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

function shutOut(facts: ClusterFacts): Finding[] {
  const found = describeShutOut(facts);
  if (!found) return [];
  const { name, what, fix } = found;
  const why = `Its guests may now be running on another node. If ${name} is given quorum, they can run on two nodes at once.`;
  return [{ id: "shut-out", level: "broken", members: [name], what, why, fix }];
}

function away(facts: ClusterFacts): Finding[] {
  const votes = votesOf(facts);
  if (votes === undefined) return [];
  const others = spareSentence(whoMayFail(facts, votes));
  const spare = plannedOffline(facts);
  return facts.members
    .filter(({ id }) => !votes.presentIds.includes(id))
    .map((member) => ({
      id: "member-away",
      // What follows from it is no fault either, and it is left out itself in the end (diagnose.ts).
      level: spare.includes(member) ? "advice" : "broken",
      members: [member.name],
      why: votes.quorate ? `The remaining nodes have quorum. ${others}` : "Its vote is missing.",
      ...awayWords(member, votes.quorate),
    }));
}

/** Behind the votes; "" where nobody is. */
export function formatPlannedAbsence(facts: ClusterFacts): string {
  const names = plannedOffline(facts).map(({ name }) => name);
  return names.length === 0
    ? ""
    : `; ${names.join(" and ")} ${names.length === 1 ? "is" : "are"} offline on purpose`;
}

function awayWords(member: NodeFacts, isQuorate: boolean): Pick<Finding, "what" | "fix"> {
  const { name, silent } = member;
  if (silent !== undefined) {
    return {
      what: `${name} is offline or unreachable: corosync does not see it, and ${SILENT[silent]}`,
      fix:
        `power it on. If it is running: tailmox check ${name}. ` +
        "If it has failed, run this on a remaining node to start its guests: " +
        `tailmox failover ${name}${isQuorate ? `. If it is offline on purpose: tailmox away ${name}` : ""}`,
    };
  }
  if (isStarting(member)) {
    return {
      what: `${name} has just booted, and corosync does not see it yet`,
      fix: `wait a few minutes. If it is still missing: tailmox check ${name}`,
    };
  }
  return {
    what: `${name} is running, but corosync does not see it`,
    fix: `check that UDP 5405 is open between the nodes: tailmox check ${name}`,
  };
}

const SILENT = {
  "shut out": "it rejects root's SSH login",
  refused: "SSH cannot connect",
  late: "SSH timed out",
  "no monitor": "its monitor does not respond",
};

/** It is there, and still nothing else is known of it. */
function noShell({ members }: ClusterFacts): Finding[] {
  return members
    .filter(({ silent }) => silent === "refused" || silent === "shut out")
    .map(({ name, address }) => ({
      id: "no-shell",
      level: "broken",
      members: [name],
      what: `root cannot log in to ${name} over SSH`,
      why: "Proxmox needs SSH for migration, replication and consoles. No other check could be run on that node.",
      // Root's keys are in /etc/pve: while that is away or hangs, nobody gets in.
      fix:
        `on ${name}: tailmox doctor; if it finds nothing: pvecm updatecerts. ` +
        `Then test from another node: ssh -o HostKeyAlias=${name} root@${address} true`,
    }));
}

/** A vote host that is off takes the vote with it, and nobody notices until a member fails, too. */
function thirdVote(facts: ClusterFacts): Finding[] {
  const host = qdeviceHost(facts);
  if (host === undefined) return [];
  const votes = votesOf(facts);
  // Each knows it best itself. Of one that does not answer the others know it as well.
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
      fix: isGone
        ? `on ${host}: systemctl status corosync-qnetd. Every node must be able to reach TCP 5403 there`
        : `on ${names[0]}: journalctl -u corosync-qdevice. To set up the QDevice again: tailmox qdevice add root@${host}`,
    },
  ];
}

export { assertNotShutOut, plannedOffline, spareVotes, votesOf, whoMayFail };
