import { commonCode, type Peer } from "../../cluster/peers.ts";
import { awayIn } from "../../cluster/planned-absence.ts";
import { combined, UserError } from "../../errors.ts";
import { advised } from "../../host/advised.ts";
import { votesOf } from "../../links/index.ts";
import type { ClusterNode, ClusterStatus } from "../../pve/types.ts";
import type { Decision, Refusal } from "./rules.ts";

/** Turns a refusal into an error with a likely cause and a fix. */
export function refusalError(
  decision: Extract<Decision, { kind: "refused" | "not founder" }>,
  options: { readonly tag: string },
): UserError {
  if (decision.kind === "not founder") {
    const { name, address } = decision.founder;
    const rule = `${name} was chosen to create the cluster because ${decision.why}`;
    return new UserError(
      "E_NOT_FOUNDER",
      `there is no cluster yet, and ${name} (${address}) must create it first`,
      {
        likely: [rule, ...decision.dissent.map(expectation)].join("; "),
        fix: `run ${advised("up")} on ${name}, then on this host again. To create the cluster on this host instead, run ${advised("up")} --create`,
      },
    );
  }
  const { refusal, more = [] } = decision;
  return combined(errorFor(refusal, options.tag), ...more.map((one) => errorFor(one, options.tag)));
}

function errorFor(refusal: Refusal, tag: string): UserError {
  switch (refusal.why) {
    case "ceph":
      return new UserError("E_CEPH", "this host has a Ceph configuration, which a join would replace", {
        likely: `/etc/pve/ceph.conf would be replaced by that of ${formatCluster(refusal.cluster)}`,
        fix: `if this host no longer uses Ceph, permanently delete its Ceph data and configuration with pveceph purge, then run ${advised("up")} again`,
      });
    case "name taken":
      return nameTaken(refusal.cluster, refusal.listed);
    case "qdevice":
      return qdeviceUnfit(refusal.cluster, refusal.node);
    case "cluster not whole":
      return new UserError(
        "E_CLUSTER_NOT_WHOLE",
        `not all nodes of "${refusal.cluster.name}" are online: ${missing(refusal.cluster)}`,
        {
          likely: "a node is powered off, or the other nodes cannot reach it",
          fix: "bring the node online. If it is offline on purpose, run tailmox away NODE on a cluster node. Only if it will never return, remove it permanently with tailmox remove NODE (guests whose disks exist only there are lost)",
        },
      );
    case "link0 elsewhere":
      return new UserError(
        "E_PEER_NOT_FOUND",
        `"${refusal.cluster.name}" has nodes that this host cannot see`,
        {
          likely: `the nodes at ${refusal.links.join(", ")} are not in this tailnet, are not tagged, or are hidden by the tailnet policy`,
          fix: `give every node the tag ${tag}, then run tailmox tailnet policy check --remote`,
        },
      );
    case "half moved":
      return new UserError(
        "E_LAN_CLUSTER",
        `"${refusal.cluster.name}" is only partly moved between its LAN and the tailnet`,
        {
          likely: "the move is still in progress, or was interrupted",
          fix: `run ${advised("up")} on one of its nodes to finish the move, then on this host again`,
        },
      );
    case "more links":
      return new UserError(
        "E_COROSYNC_LINKS",
        `the nodes of "${refusal.cluster.name}" have ${refusal.links} corosync links each, so a join needs all of them online`,
        {
          likely:
            "a new node needs an address on each link, so the join removes all but the tailnet link on every node",
          fix: "power on the nodes that are away, then run the same command again; for a manual join, see tailmox help recovery",
        },
      );
    case "lan cluster":
      return new UserError(
        "E_LAN_CLUSTER",
        `"${refusal.cluster.name}" is a cluster on a LAN: its link ${refusal.cluster.firstLink ?? 0} is ${refusal.links.join(", ")}`,
        {
          likely: "it was created without tailmox, and its nodes do not use the tailnet",
          fix: `run ${advised("up")} on one of its nodes to move the cluster onto the tailnet, then on this host again`,
        },
      );
    case "no shell":
      return noShell(refusal.peer);
    case "unconfirmed":
      return unconfirmed(refusal.peer, refusal.cluster);
    case "member away":
      return refusal.error;
    case "address changed":
      return new UserError(
        "E_ADDRESS_CHANGED",
        `this host's tailnet address is now ${refusal.now}, but "${refusal.cluster.name}" expects it at ${refusal.listed}`,
        {
          likely: "its device was deleted from the tailnet, and it then logged in again",
          fix: `run ${advised("up")} on this node; for the manual steps, see tailmox help recovery`,
        },
      );
    case "own lan cluster":
      return new UserError(
        "E_LAN_CLUSTER",
        `this host is in "${refusal.cluster.name}", which does not use the tailnet: its link ${refusal.cluster.firstLink ?? 0} is ${refusal.listed}`,
        {
          likely: "the cluster was created on a LAN, without tailmox",
          fix: `run ${advised("up")} on this node without --join; it moves the cluster onto the tailnet if that is an address on this node's LAN`,
        },
      );
    case "other founder":
      return new UserError("E_OTHER_FOUNDER", "the hosts disagree about which of them creates the cluster", {
        likely: [
          "they do not see the same hosts",
          `this host expects ${refusal.founder.name}`,
          ...refusal.dissent.map(expectation),
        ].join("; "),
        fix: `compare tailscale status on the hosts, and run tailmox tailnet policy check --remote. To create the cluster on this host anyway, run ${advised("up")} --create`,
      });
    case "other cluster":
      return new UserError("E_ALREADY_CLUSTERED", `this host is already in "${refusal.own.name}"`, {
        likely: `--join names a node of another cluster, ${formatCluster(refusal.other)}`,
        fix: "to switch clusters, run tailmox leave on this node, then run the same command again",
      });
    case "peer not found":
      return new UserError("E_PEER_NOT_FOUND", `no host "${refusal.wanted}" with ${tag} is visible`, {
        likely: "it is not in the tailnet, has another name or tag there, or is hidden by the tailnet policy",
        fix: "run tailscale status on this host to see the visible names and addresses",
      });
    case "peer standalone":
      return new UserError(
        "E_PEER_STANDALONE",
        `${refusal.peer.name} is not in a cluster, so this host cannot join it`,
        {
          likely: `${advised("up")} has not run on ${refusal.peer.name} yet`,
          fix: `run ${advised("up")} on ${refusal.peer.name} first`,
        },
      );
    case "peers unknown":
      return unknown(refusal.peers);
    case "several clusters":
      return new UserError("E_SEVERAL_CLUSTERS", "the other hosts are in different clusters", {
        likely: refusal.clusters.map(formatCluster).join("; "),
        fix: `choose a cluster by naming one of its nodes: ${advised("up")} --join NODE`,
      });
    case "peers unreachable":
      return unreachable(refusal.peers);
  }
}

function qdeviceUnfit(cluster: ClusterStatus, node: string | undefined): UserError {
  const away = awayIn(cluster)
    .map(({ name }) => name)
    .join(", ");
  if (away !== "") {
    return new UserError(
      "E_CLUSTER_NOT_WHOLE",
      `"${cluster.name}" has a QDevice, so a join needs ${away} online`,
      {
        likely: "the QDevice has to be changed on all nodes after the join",
        fix: `power on ${away}, then run the same command again`,
      },
    );
  }
  return new UserError(
    "E_CLUSTER_NOT_WHOLE",
    `the QDevice of "${cluster.name}" is not voting${node ? ` for ${node}` : ""}: ${votesOf(cluster)}`,
    {
      likely:
        "its host is down or unreachable, or corosync-qdevice has stopped on a node. Without its vote, the nodes would lose quorum during the join",
      fix: "bring the QDevice back (tailmox doctor on a cluster node shows how), or run tailmox qdevice remove there. Then run the same command again",
    },
  );
}

function unknown(peers: readonly Peer[]): UserError {
  // No password helps if the link itself makes a login hang.
  const hindered = peers.map((peer) => ({
    ...peer,
    obstacles: peer.obstacles.filter(({ check }) => check === "mtu" || check === "delay"),
  }));
  if (hindered.length > 0 && hindered.every(({ obstacles }) => obstacles.length > 0))
    return unreachable(hindered);
  const names = peers.map(({ name }) => name).join(", ");
  const tried = peers.flatMap(({ address, verdict }) =>
    verdict.kind === "unknown"
      ? verdict.tried.map((stderr) => stderr.replace(`root@${address}: `, "").replace(/\.$/, ""))
      : ["neither the root SSH key nor a password was accepted"],
  );
  const isSilent = peers.every(({ verdict }) => verdict.kind === "unknown");
  return new UserError(
    "E_PEER_UNKNOWN",
    `could not determine whether ${names} ${peers.length === 1 ? "is" : "are"} in a cluster`,
    {
      // A failure that several peers share is reported once.
      likely: [...new Set(tried)].join("; "),
      fix:
        "give the root password with --password-file FILE (one NAME=PASSWORD per line), " +
        `or run tailmox admit on a cluster node while ${advised("up")} is running on this host` +
        (isSilent
          ? `. If ${peers[0]?.name} is not in a cluster, skip it with --without ${peers[0]?.name}`
          : ""),
    },
  );
}

function unreachable(peers: readonly Peer[]): UserError {
  const obstacles = peers.flatMap((peer) => peer.obstacles);
  const lines = peers.flatMap(({ name, obstacles }) => obstacles.map(({ what }) => `${name}: ${what}`));
  const fixes = [...new Set(obstacles.map(({ fix }) => fix))];
  return new UserError(
    commonCode(obstacles) ?? "E_PEER_UNREACHABLE",
    `this host cannot form a cluster with ${peers.map(({ name }) => name).join(", ")}`,
    {
      likely: lines.join("\n"),
      fix: fixes.length === 1 ? (fixes[0] ?? "") : `fix the problems above, then run ${advised("up")} again`,
    },
  );
}

function expectation({ name, elects }: Peer): string {
  return `${name} expects ${elects}`;
}

/** If the listed node is offline, this host was probably reinstalled, and the old entry has to be removed first. */
export function nameTaken(cluster: ClusterStatus, listed: ClusterNode, free = "NAME"): UserError {
  const { name, link0, online } = listed;
  if (online) {
    return new UserError("E_NAME_TAKEN", `"${cluster.name}" already has a node named ${name}, at ${link0}`, {
      likely: "two hosts have the same name, and the other one is online",
      fix: `give this host another name, while its guests keep running: add --rename ${free} to ${advised("up")}`,
    });
  }
  const onlineNode = cluster.members.find((member) => member.online)?.name ?? "a cluster node";
  return new UserError(
    "E_NAME_TAKEN",
    `"${cluster.name}" still lists the old ${name} (${link0}), which is offline`,
    {
      likely: "this host was reinstalled with the same name",
      fix:
        `1. On ${onlineNode}, remove the old node permanently: tailmox remove ${name} (replicated guests move to other nodes; guests whose disks exist only there are lost). ` +
        `2. On this host, run ${advised("up")} again. If the old ${name} is a different host that is only offline, bring it online instead, and ${advised("up")} offers to rename this one`,
    },
  );
}

/** A join needs SSH to take the lock, to test UDP, and to roll back after a failure. */
export function noShell({ name, address, noShell }: Pick<Peer, "name" | "address" | "noShell">): UserError {
  return new UserError("E_NO_SHELL", `cannot log in to ${name} as root over SSH`, {
    likely: noShell ?? "no login has been attempted yet",
    fix:
      `run tailmox admit on ${name}; or give its root password with --password-file FILE (containing ${name}=PASSWORD); ` +
      `or copy this host's SSH key to it: ssh-copy-id root@${address}`,
  });
}

/** With --yes nobody can be asked about an unconfirmed node, so the user has to name it. */
function unconfirmed({ name, address, hostKey }: Peer, cluster: ClusterStatus): UserError {
  return new UserError(
    "E_PEER_UNCONFIRMED",
    `no other host confirms that ${name} is a node of "${cluster.name}"`,
    {
      likely:
        "a single-node cluster has no other node to confirm it; any host with the tag could make this claim, and cluster nodes have root access to each other",
      fix: `if ${name} (${address}${hostKey === undefined ? "" : `, SSH key ${hostKey}`}) is your host, run ${advised("up")} --join ${name}`,
    },
  );
}

/** Formats a cluster like `"tailmox" (pve1, pve2)`. */
export function formatCluster(cluster: ClusterStatus): string {
  return `"${cluster.name}" (${cluster.members.map(({ name }) => name).join(", ")})`;
}

/** Formats the offline nodes and the votes like `pve2; not quorate, 1 of 2 votes`. */
function missing(cluster: ClusterStatus): string {
  const names = cluster.members
    .flatMap(({ name, online, away }) => (online || away ? [] : [name]))
    .join(", ");
  return `${names === "" ? "" : `${names}; `}${votesOf(cluster)}`;
}
