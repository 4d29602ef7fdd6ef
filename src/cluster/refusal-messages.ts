import { UserError } from "../errors.ts";
import type { Decision, Refusal } from "./decide.ts";
import { votesOf } from "./membership.ts";
import { type Cluster, commonCode, type Peer } from "./types.ts";

/** A refusal as an error: what was seen, what it probably means, what to do. */
export function refusalError(
  decision: Extract<Decision, { kind: "refused" | "not founder" }>,
  options: { readonly tag: string },
): UserError {
  if (decision.kind === "not founder") {
    const { name, address } = decision.founder;
    const rule = `one host has to create the cluster: ${name}, because ${decision.why}`;
    return new UserError("E_NOT_FOUNDER", `there is no cluster yet, and ${name} (${address}) goes first`, {
      likely: [rule, ...decision.dissent.map(expectation)].join("; "),
      fix: `run tailmox up on ${name}, then here again; or create it here: tailmox up --create`,
    });
  }
  return wordsFor(decision.refusal, options.tag);
}

function wordsFor(refusal: Refusal, tag: string): UserError {
  switch (refusal.why) {
    case "ceph":
    case "name taken":
    case "qdevice":
    case "cluster not whole":
    case "half moved":
    case "more links":
    case "lan cluster":
    case "link0 elsewhere":
    case "no shell":
    case "unconfirmed":
      return joinRefusal(refusal, tag);
    case "member away":
      return refusal.error;
    case "address changed":
      return new UserError(
        "E_ADDRESS_CHANGED",
        `this host's tailnet address is ${refusal.now} now, but "${refusal.cluster.name}" expects it at ${refusal.listed}`,
        {
          likely: "it was deleted from the tailnet and logged in again",
          fix: "tailmox up on this host; by hand: tailmox help trouble (A new address)",
        },
      );
    case "own lan cluster":
      return new UserError(
        "E_LAN_CLUSTER",
        `this host is in "${refusal.cluster.name}", which does not use the tailnet: its link 0 is ${refusal.listed}`,
        {
          likely: "the cluster was created on a LAN, without tailmox",
          fix: "tailmox up, without --join, moves it onto the tailnet if link 0 is an address on this host's LAN",
        },
      );
    case "other founder":
      return new UserError("E_OTHER_FOUNDER", "the hosts do not agree which of them creates the cluster", {
        likely: [
          "they do not see the same hosts",
          `this host expects ${refusal.founder.name}`,
          ...refusal.dissent.map(expectation),
        ].join("; "),
        fix: "compare tailscale status on them; tailmox tailnet policy check. Or create it here: tailmox up --create",
      });
    case "other cluster":
      return new UserError("E_ALREADY_CLUSTERED", `this host is already in "${refusal.own.name}"`, {
        likely: `--join names a host of another cluster, ${describe(refusal.other)}`,
        fix: "to leave the first one: tailmox leave; then run the same command again",
      });
    case "peer not found":
      return new UserError("E_PEER_NOT_FOUND", `no host "${refusal.wanted}" with ${tag} is visible`, {
        likely: "it is not in the tailnet, has another tag, or the policy hides it",
        fix: "tailscale status shows names and addresses",
      });
    case "peer standalone":
      return new UserError(
        "E_PEER_STANDALONE",
        `${refusal.peer.name} is not in a cluster, so this host cannot join it`,
        {
          likely: "tailmox up has not run there yet",
          fix: `run tailmox up on ${refusal.peer.name} first`,
        },
      );
    case "peers unknown":
      return unknown(refusal.peers);
    case "several clusters":
      return new UserError("E_SEVERAL_CLUSTERS", "the other hosts are in different clusters", {
        likely: refusal.clusters.map(describe).join("; "),
        fix: "choose one: tailmox up --join HOST",
      });
    case "peers unreachable":
      return unreachable(refusal.peers);
  }
}

function unknown(peers: readonly Peer[]): UserError {
  const names = peers.map(({ name }) => name).join(", ");
  const tried = peers.flatMap(({ address, verdict }) =>
    verdict.kind === "unknown"
      ? verdict.tried.map((words) => words.replace(`root@${address}: `, "").replace(/\.$/, ""))
      : ["neither root's ssh key nor a password was accepted"],
  );
  const isSilent = peers.every(({ verdict }) => verdict.kind === "unknown");
  return new UserError("E_PEER_UNKNOWN", `could not find out whether ${names} is in a cluster`, {
    // The same failure on several peers is said once.
    likely: [...new Set(tried)].join("; "),
    fix:
      "give root's password there: --password-file FILE, with lines NAME=PASSWORD; " +
      "or run tailmox admit on a member while tailmox up runs here" +
      (isSilent ? `; or, if it is in no cluster, go on without it: --without ${peers[0]?.name}` : ""),
  });
}

function unreachable(peers: readonly Peer[]): UserError {
  const obstacles = peers.flatMap((peer) => peer.obstacles);
  const lines = peers.flatMap(({ name, obstacles }) => obstacles.map(({ what }) => `${name}: ${what}`));
  const fixes = [...new Set(obstacles.map(({ fix }) => fix))];
  return new UserError(
    commonCode(obstacles) ?? "E_PEER_UNREACHABLE",
    `this host cannot be in a cluster with ${peers.map(({ name }) => name).join(", ")}`,
    {
      likely: lines.join("\n"),
      fix: fixes.length === 1 ? (fixes[0] ?? "") : "fix the problems above, then run tailmox up again",
    },
  );
}

function expectation({ name, elects }: Peer): string {
  return `${name} expects ${elects}`;
}

/** Refusals of a join. */
type JoinRefusal = Extract<
  Refusal,
  {
    why:
      | "ceph"
      | "name taken"
      | "qdevice"
      | "cluster not whole"
      | "half moved"
      | "more links"
      | "lan cluster"
      | "link0 elsewhere"
      | "no shell"
      | "unconfirmed";
  }
>;

/** A refused join as an error: what was seen, what it probably means, what to do instead. */
export function joinRefusal(refusal: JoinRefusal, tag: string): UserError {
  switch (refusal.why) {
    case "ceph":
      return new UserError("E_CEPH", "this host has a Ceph configuration, which a join would replace", {
        likely: `/etc/pve/ceph.conf would be that of ${describe(refusal.cluster)}`,
        fix: "if Ceph is not used here any more, permanently delete its data and configuration on this host: pveceph purge; then run tailmox up again",
      });
    case "name taken":
      return nameTaken(refusal);
    case "qdevice":
      return new UserError("E_CLUSTER_NOT_WHOLE", `"${refusal.cluster.name}" has a third vote (qdevice)`, {
        likely:
          "it is set up for the present members: a new one would have no certificate for it, and not get it",
        fix: "on a member: tailmox vote remove; then tailmox up here; an even number of members takes a vote again: tailmox vote add HOST",
      });
    case "cluster not whole":
      return new UserError(
        "E_CLUSTER_NOT_WHOLE",
        `members of "${refusal.cluster.name}" are missing: ${missing(refusal.cluster)}`,
        {
          likely: "a host is off, or the others cannot reach it",
          fix: "bring it back; or on a member: tailmox away NAME if it may be off, tailmox remove NAME if it is dead (guests with disks only there are lost)",
        },
      );
    case "link0 elsewhere":
      return new UserError(
        "E_PEER_NOT_FOUND",
        `"${refusal.cluster.name}" has members that this host cannot see`,
        {
          likely: `those at ${refusal.links.join(", ")} are not in this tailnet, have no tag, or are hidden by the policy`,
          fix: `give every member ${tag}, then: tailmox tailnet policy check`,
        },
      );
    case "half moved":
      return new UserError("E_LAN_CLUSTER", `"${refusal.cluster.name}" is between its LAN and the tailnet`, {
        likely: "a move is under way, or was cut off",
        fix: "on one of its members: tailmox up, which finishes the move; then here again",
      });
    case "more links":
      return new UserError(
        "E_COROSYNC_LINKS",
        `the members of "${refusal.cluster.name}" have ${refusal.links} links each`,
        {
          likely: "a second link was added by hand, and a new member needs an address on each",
          fix: "join by hand: pvecm add MEMBER --link0 ... --link1 ...; or see tailmox help trouble (A second link)",
        },
      );
    case "lan cluster":
      return new UserError(
        "E_LAN_CLUSTER",
        `"${refusal.cluster.name}" is a cluster on a LAN: its link 0 is ${refusal.links.join(", ")}`,
        {
          likely: "it was created without tailmox, and its members do not use the tailnet",
          fix: "on one of its members: tailmox up, which moves them onto the tailnet; then here again",
        },
      );
    case "no shell":
      return noShell(refusal.peer);
    case "unconfirmed":
      return unconfirmed(refusal.peer, refusal.cluster);
  }
}

/** Most likely its system disk died: then the old entry has to go first, and this host's new address is another. */
function nameTaken({ cluster, listed }: Extract<JoinRefusal, { why: "name taken" }>): UserError {
  const { name, link0, online } = listed;
  if (online) {
    return new UserError("E_NAME_TAKEN", `"${cluster.name}" has a member ${name} already, at ${link0}`, {
      likely: "two hosts have the same name, and that one is running",
      fix: "rename this host: https://pve.proxmox.com/wiki/Renaming_a_PVE_node; then: tailmox up",
    });
  }
  const keeper = cluster.members.find((member) => member.online)?.name ?? "a member";
  return new UserError(
    "E_NAME_TAKEN",
    `"${cluster.name}" still lists the old ${name} (${link0}), which is off`,
    {
      likely: "this host was installed anew, with the same name",
      fix:
        `1. on ${keeper}: tailmox remove ${name} (guests that were replicated move to other members; those with disks only there are lost); ` +
        `2. here again: tailmox up. If the old ${name} is another host that is only off: rename this one instead`,
    },
  );
}

/** A join needs it for the join lock, to test UDP, and to undo a join that failed. */
export function noShell({ name, address, noShell }: Pick<Peer, "name" | "address" | "noShell">): UserError {
  return new UserError("E_NO_SHELL", `cannot log in to ${name} as root over ssh`, {
    likely: noShell ?? "nothing was tried there yet",
    fix:
      `run tailmox admit there; or give its root password: --password-file FILE, with the line ${name}=PASSWORD; ` +
      `or copy this host's key there once: ssh-copy-id root@${address}`,
  });
}

/** No other host confirms that member, and with --yes nobody can be asked: so the user has to name it. */
function unconfirmed({ name, address, hostKey }: Peer, cluster: Cluster): UserError {
  return new UserError(
    "E_PEER_UNCONFIRMED",
    `only ${name} itself says that it is a member of "${cluster.name}"`,
    {
      likely:
        "in a cluster of one nobody else can confirm it; any host with the tag could claim it, and members have root on each other",
      fix: `if ${name} (${address}${hostKey === undefined ? "" : `, ssh key ${hostKey}`}) is yours: tailmox up --join ${name}`,
    },
  );
}

/** Such as "tailmox" (pve1, pve2). */
export function describe(cluster: Cluster): string {
  return `"${cluster.name}" (${cluster.members.map(({ name }) => name).join(", ")})`;
}

/** Such as "pve2; not quorate, 1 of 2 votes". */
function missing(cluster: Cluster): string {
  const names = cluster.members
    .flatMap(({ name, online, away }) => (online || away ? [] : [name]))
    .join(", ");
  return `${names === "" ? "" : `${names}; `}${votesOf(cluster)}`;
}
