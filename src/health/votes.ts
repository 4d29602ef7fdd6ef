import { parseCorosyncConf, voteHost } from "../cluster/corosync-conf.ts";
import { type Spare, spareOf, spareSentence } from "../cluster/spare.ts";
import { UserError } from "../errors.ts";
import type { PvecmStatus } from "../proxmox/place.ts";
import { isStarting } from "./age.ts";
import { corosyncRepair, newestConf } from "./configuration.ts";
import type { ClusterFacts, MemberFacts } from "./facts.ts";
import type { Check, Finding } from "./finding.ts";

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
    .join(", and ");
  return [
    {
      id: "split",
      level: "broken",
      members: [],
      what: `the cluster is split, and both sides can write: ${words}`,
      why:
        "When they meet again, the side that wrote more replaces the other's /etc/pve, guests included. The same " +
        "guest may run twice.",
      fix: "tailmox recover, before they meet: you choose the side that lives, and the other's changes are kept",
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
      fix: "bring back the members that are missing, named below; if one is dead: tailmox recover",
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
      what: `corosync does not run on ${member.name} (${member.units.get("corosync")})`,
      why: `${member.name} is no part of the cluster: its /etc/pve is read-only, and its vote is missing.`,
    };
    // So it is kept from the others while it gives way in a split: started now, it could win.
    if (member.units.get("corosync") === "masked") {
      return { ...finding, fix: "tailmox recover, which goes on from where it was cut off" };
    }
    return {
      ...finding,
      fix: `tailmox doctor --fix; if it ends again, on ${member.name}: journalctl -u corosync -n 30`,
      repair: corosyncRepair(member),
    };
  });
}

function isWithoutCorosync(member: MemberFacts): boolean {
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
        what: `${unit} does not run on ${name}`,
        why,
        fix: `on ${name}: systemctl restart ${unit}; if it ends again: journalctl -u ${unit} -n 30`,
      })),
  );
}

const SERVICES = {
  "pve-cluster": "Without /etc/pve none of Proxmox's tools works there, and the web page is down.",
  pveproxy: "The web page and the API are down there.",
  pvescheduler: "No backups and no replication start there.",
};

/**
 * This host hears no member, and those that run do not let its root in: as after `tailmox remove`. Only its own look tells
 * so, and only the others know for certain: they do the same while none of them has its /etc/pve.
 */
function shutOut({ members }: ClusterFacts): Finding[] {
  const own = members.find(({ here }) => here);
  const others = members.filter(({ here }) => !here);
  const closed = others.filter(({ silent }) => silent === "shut out").map(({ name }) => name);
  const [first] = closed;
  const hearsOthers = others.some(({ id, silent }) => !silent || own?.quorum?.presentIds.includes(id));
  if (!own || hearsOthers || first === undefined) return [];
  return [
    {
      id: "shut-out",
      level: "broken",
      members: [own.name],
      what: `${own.name} hears no other member, and ${closed.join(" and ")} ${closed.length === 1 ? "does" : "do"} not let its root in: it was probably removed`,
      why: "Its guests may run on a member now. If /etc/pve is made writable here, they can run twice.",
      fix: `on ${first}: tailmox doctor; if it says that ${own.name} was removed, here: tailmox leave --accept-risk alone`,
    },
  ];
}

/** Throws E_NODE_ALIVE on a host that the others seem to have removed: it must not go on alone. */
export function assertNotShutOut(facts: ClusterFacts): void {
  const [finding] = shutOut(facts);
  if (!finding) return;
  const likely = "it was off when a member removed it, and its guests may run there now";
  throw new UserError("E_NODE_ALIVE", finding.what, { likely, fix: finding.fix });
}

function away(facts: ClusterFacts): Finding[] {
  const votes = votesOf(facts);
  if (votes === undefined) return [];
  const others = spareSentence(whoMayFail(facts, votes));
  const spare = offOnPurpose(facts);
  return facts.members
    .filter(({ id }) => !votes.presentIds.includes(id))
    .map((member) => ({
      id: "member-away",
      // What follows from it is no fault either, and it is left out itself in the end (diagnose.ts).
      level: spare.includes(member) ? "advice" : "broken",
      members: [member.name],
      why: votes.quorate ? `The others go on. ${others}` : "Its vote is missing.",
      ...awayWords(member, votes.quorate),
    }));
}

/** Members that are off, and may be (`tailmox away`); nobody where the others have no quorum without them. */
export function offOnPurpose(facts: ClusterFacts): MemberFacts[] {
  const votes = votesOf(facts);
  if (!votes?.quorate) return [];
  const isThere = ({ id }: MemberFacts) => votes.presentIds.includes(id);
  const spare = new Set(facts.members.filter(isThere).flatMap(({ spareHosts }) => spareHosts));
  // As for joins (src/proxmox/place.ts): a host whose sshd answers is not off.
  const isOff = ({ silent }: MemberFacts) => silent !== undefined && silent !== "shut out";
  return facts.members.filter((member) => !isThere(member) && isOff(member) && spare.has(member.address));
}

/** Behind the votes; "" where nobody is. */
export function purposeWords(facts: ClusterFacts): string {
  const names = offOnPurpose(facts).map(({ name }) => name);
  return names.length === 0
    ? ""
    : `; ${names.join(" and ")} ${names.length === 1 ? "is" : "are"} off on purpose`;
}

function awayWords(member: MemberFacts, isQuorate: boolean): Pick<Finding, "what" | "fix"> {
  const { name, silent } = member;
  if (silent !== undefined) {
    return {
      what: `${name} is off, or cannot be reached: corosync does not hear it, and ${SILENT[silent]}`,
      fix: `switch it on; if it runs: tailmox check ${name}; to start its guests elsewhere: tailmox takeover ${name}${isQuorate ? `; if it may be off: tailmox away ${name}` : ""}`,
    };
  }
  if (isStarting(member)) {
    return {
      what: `${name} was just booted, and corosync does not hear it yet`,
      fix: `wait for some minutes; if it stays so: tailmox check ${name}`,
    };
  }
  return {
    what: `${name} runs, but corosync does not hear it`,
    fix: `UDP 5405 has to get through: tailmox check ${name}`,
  };
}

const SILENT = {
  "shut out": "ssh does not let root in",
  refused: "ssh does not get in",
  late: "ssh got no answer in time",
  "no monitor": "its monitor does not answer",
};

/** It is there, and still nothing else is known of it. */
function noShell({ members }: ClusterFacts): Finding[] {
  return members
    .filter(({ silent }) => silent === "refused" || silent === "shut out")
    .map(({ name, address }) => ({
      id: "no-shell",
      level: "broken",
      members: [name],
      what: `root cannot log in to ${name} by ssh`,
      why: "Proxmox needs that for migration, replication and consoles. Nothing else could be looked at there.",
      // Root's keys are in /etc/pve: while that is away or hangs, nobody gets in.
      fix: `on ${name}: tailmox doctor; if it finds nothing: pvecm updatecerts; then look what this says: ssh -o HostKeyAlias=${name} root@${address} true`,
    }));
}

/** A vote host that is off takes the vote with it, and nobody notices until a member fails, too. */
function thirdVote(facts: ClusterFacts): Finding[] {
  const host = thirdVoteHost(facts);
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
        what: `${facts.members.length} members and the vote of ${host}: an even number of votes`,
        why: "No more hosts may fail than without it, and the vote host is one more that can.",
        fix: "tailmox vote remove",
      },
    ];
  }
  const isGone = silent.length === asked.length;
  return [
    {
      id: "vote-silent",
      level: "danger",
      members: isGone ? [] : names,
      what: `the third vote, of ${host}, does not arrive${isGone ? "" : ` on ${names.join(", ")}`}`,
      why: isGone
        ? "The cluster goes on as long as all members are there; the next failure may stop it."
        : `All is well while every member is there. With another one off, even for a reboot, ${names.join(" and ")} may be read-only.`,
      fix: isGone
        ? `look there: systemctl status corosync-qnetd; TCP 5403 has to get through from each member`
        : `on ${names[0]}: journalctl -u corosync-qdevice; or set it up anew: tailmox vote add root@${host}`,
    },
  ];
}

/** Whose corosync-qnetd has a vote; undefined where there is none. */
export function thirdVoteHost(facts: ClusterFacts): string | undefined {
  return voteHost(newestConf(facts) ?? "");
}

/**
 * The votes as the part of the cluster that may write counts them, by the newest ring: some members notice a change
 * later than others. Undefined where no corosync answered.
 */
export function votesOf(facts: ClusterFacts): PvecmStatus | undefined {
  const known = facts.members.flatMap(({ quorum }) => quorum ?? []);
  const [newest] = known.sort(
    (a, b) =>
      Number(b.quorate) - Number(a.quorate) || ringNumber(b) - ringNumber(a) || b.totalVotes - a.totalVotes,
  );
  // A third vote may not arrive on each of them: then there are no more to spare than that one has.
  const fewest = known.findLast(
    ({ ringId, quorate }) => ringId === newest?.ringId && quorate === newest.quorate,
  );
  return fewest && withoutUnheard(fewest, facts);
}

/**
 * corosync counts a host that is off until its token and its patience are over: 22 s with the timers of `tailmox up`
 * (docs/facts/corosync.md#outages). Its links know it after 8.
 */
function withoutUnheard(votes: PvecmStatus, { members }: ClusterFacts): PvecmStatus {
  const present = members.filter(({ id }) => votes.presentIds.includes(id));
  const gone = present.filter(({ id, silent }) => {
    const others = present.filter((other) => other.id !== id);
    const isUnheard = others.every(
      ({ links }) => links?.get(id)?.connected === false && !links.get(id)?.hasSecond,
    );
    return silent !== undefined && others.length > 0 && isUnheard;
  });
  if (gone.length === 0) return votes;
  const totalVotes = gone.reduce((sum, { id }) => sum - (votes.votes.get(id) ?? 1), votes.totalVotes);
  return {
    ...votes,
    totalVotes,
    quorate: votes.quorate && totalVotes >= votes.neededVotes,
    presentIds: votes.presentIds.filter((id) => !gone.some((member) => member.id === id)),
  };
}

/** It only grows; the ring's id has it behind the lowest node id, in hex (docs/facts/corosync.md#ring-and-node-ids). */
function ringNumber({ ringId }: PvecmStatus): number {
  return Number.parseInt(ringId.split(".")[1] ?? "0", 16);
}

/** How many votes can go before nothing can be changed; below 0: how many are missing. */
export function spareVotes({ quorate, totalVotes, neededVotes }: PvecmStatus): number {
  const spare = totalVotes - neededVotes;
  // Other rules than the count may have a say: a tie that is broken, or members that all have to come first.
  return quorate ? Math.max(0, spare) : Math.min(-1, spare);
}

/** Which hosts can. */
export function whoMayFail(facts: ClusterFacts, { presentIds, votes, neededVotes }: PvecmStatus): Spare {
  const names = new Map(facts.members.map(({ id, name }) => [id, name]));
  const third = thirdVoteHost(facts) ?? "the third vote";
  const present = [...presentIds, ...(votes.get(0) ? [0] : [])];
  return spareOf(
    present.map((id) => ({ name: names.get(id) ?? third, votes: votes.get(id) ?? 1 })),
    neededVotes,
  );
}
