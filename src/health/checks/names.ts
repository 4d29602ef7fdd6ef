import { ownNameBack } from "../../cluster/access/own-name.ts";
import { asRemoved, type InspectedCluster } from "../../cluster/inspection/inspected.ts";
import { describeSecondInstances, type RemovedNode, retireAdvice } from "../../cluster/removed-node.ts";
import { inTailnetRange } from "../../ip.ts";
import { linkAddress, parseCorosyncConf } from "../../pve/corosync/conf.ts";
import type { Check, Finding } from "../finding.ts";

/** Checks that each node's name resolves to the address at which the others reach it. */
export const nameChecks: readonly Check[] = [ownName, lanName, resetName, otherClusters, keyNotLetIn];

/** Something has rewritten /etc/hosts. pmxcfs resolves its own name only at its start, so it may still be running. */
export function ownName({ members }: InspectedCluster): Finding[] {
  return members.flatMap(({ name, address, ownAddresses, units, tailnet }): Finding[] => {
    const state = units.get("pve-cluster");
    if (ownAddresses?.length !== 0 || state === undefined || state === "not-found") return [];
    const runs = state === "active";
    const known = members.map((member) => ({ name: member.name, link0: member.address }));
    const self = { name, address, dnsName: tailnet?.self.dnsName ?? "" };
    // In a cluster that was set up manually, the name may have resolved to another address than corosync's.
    const step = inTailnetRange(address) ? ownNameBack({ self, members: known, runs }) : undefined;
    return [
      {
        id: "own-name",
        level: runs ? "danger" : "broken",
        members: [name],
        what: `/etc/hosts on ${name} has no address for ${name}${runs ? "" : ", and pve-cluster is not running there"}`,
        why: runs
          ? "pve-cluster needs that entry to start. After the next reboot, /etc/pve may be empty and no guest will start."
          : "pve-cluster cannot start without that entry, and no Proxmox tool works without /etc/pve.",
        fix: step
          ? "tailmox doctor --fix"
          : `on ${name}, add the line "ADDRESS ${name}" to /etc/hosts, then run: systemctl restart pve-cluster`,
        ...(step && {
          repair: {
            title: `${name}: ${step.title}`,
            usually: step.usually,
            do: (shellOf) => step.do(shellOf(name), () => undefined),
          },
        }),
      },
    ];
  });
}

/** corosync runs over the tailnet, but all other traffic still goes to a LAN address. */
function lanName({ members }: InspectedCluster): Finding[] {
  return members.flatMap(({ name, address }) => {
    const published = members.map((other) => other.published?.get(name)).find((ip) => ip !== undefined);
    if (published === undefined || published === address) return [];
    if (!inTailnetRange(address) || inTailnetRange(published)) return [];
    return [
      {
        id: "lan-name",
        level: "broken",
        members: [name],
        what: `Proxmox uses the LAN address ${published} for ${name}, instead of its tailnet address ${address}`,
        why:
          "From other sites, its pages in the web interface, its consoles, migration and replication time out, " +
          "although the cluster has quorum.",
        fix: `on ${name}: tailmox up`,
      },
    ];
  });
}

/** Configuration management has put the old entry back, and pmxcfs has not restarted since. */
function resetName({ members }: InspectedCluster): Finding[] {
  return members.flatMap(({ name, address, published, ownAddresses: [next] = [] }) => {
    if (next === undefined || published?.get(name) !== address) return [];
    if (!inTailnetRange(address) || inTailnetRange(next)) return [];
    return [
      {
        id: "lan-name",
        level: "danger",
        members: [name],
        what: `/etc/hosts on ${name} points ${name} to ${next}, instead of its tailnet address ${address}`,
        why: "After its next reboot, other sites cannot reach its consoles, and migration and replication time out.",
        fix: `on ${name}: tailmox up`,
      },
    ];
  });
}

/** Finds hosts outside the cluster that believe they are in it, or that are in another cluster of the same name. */
function otherClusters({ name, members, others = [] }: InspectedCluster): Finding[] {
  return others.flatMap((other): Finding[] => {
    const conf = parseCorosyncConf(other.conf ?? "");
    if (conf?.clusterName !== name) return [];
    const lists = conf.nodes.some((node) => members.some(({ address }) => linkAddress(node) === address));
    if (lists) return [removed(asRemoved(other))];
    return [
      {
        id: "same-name",
        level: "danger",
        members: [],
        what: `there are two clusters called "${name}": ${other.name} (${other.address}) is in the other one`,
        why: "Proxmox cannot merge clusters, and the next host may join the wrong one.",
        fix: `to bring ${other.name} and its guests into this cluster, run on ${other.name}: tailmox leave, then tailmox up`,
      },
    ];
  });
}

/** The finding for a removed node that has booted with its old configuration. */
export function removed(node: RemovedNode): Finding {
  const { name } = node;
  return {
    id: "removed",
    level: "broken",
    members: [name],
    what: `${name} was removed from the cluster, but still has its old cluster configuration`,
    guests: node.running,
    why: describeSecondInstances(node),
    fix: `on ${name}: ${retireAdvice(node)}`,
  };
}

/** The other nodes can log in to this one, but they do not accept its own root key. */
function keyNotLetIn({ members }: InspectedCluster): Finding[] {
  return members
    .filter(({ isLetIn }) => isLetIn === false)
    .map(({ name }) => ({
      id: "no-key",
      level: "broken",
      members: [name],
      what: `root on ${name} cannot log in to the other nodes: its key is not in /etc/pve/priv/authorized_keys`,
      why: "Migration and replication from that node fail.",
      fix: `on ${name}: pvecm updatecerts`,
    }));
}
