import type { Finding, Obstacle } from "../../cluster/peers.ts";
import { advised } from "../../host/advised.ts";
import type { KnetStats } from "../../pve/corosync/cmap.ts";
import type { BeaconAnswer, Echo } from "../discovery/beacon-client.ts";
import { LINK0_PORT } from "../discovery/beacon-protocol.ts";
import { REJECTS } from "./checks.ts";

/** The results of testing UDP 5405-5412 to one peer. */
interface UdpTries {
  /** The reply of tailmox on the peer, or what happened instead. */
  readonly beacon: BeaconAnswer;
  /** The replies of an echo service started over SSH. This is undefined if it was not tried or did not start. */
  readonly byShell?: ReadonlyMap<number, Echo> | undefined;
  /** The local corosync's statistics for its link to the peer, if both are in the same cluster. */
  readonly knet?: KnetStats | undefined;
}

/** "unproven" means that nothing on the peer could reply, which says nothing about the network. */
export type UdpResult =
  | { readonly kind: "both ways"; readonly by: "tailmox" | "ssh" | "corosync" }
  | { readonly kind: "lost"; readonly how: "silence" | "way back" | "rejected" | "port 5405" }
  | { readonly kind: "unproven" };

/** A silent port counts as blocked only if something was listening on it, or if all ports are silent. */
export function judgeUdp({ beacon, byShell, knet }: UdpTries): UdpResult {
  if (knet?.connected) return { kind: "both ways", by: "corosync" };
  const { echoes, answers, facts } = beacon;
  // The echo service started over SSH may also answer the last packets of the first test.
  if (byShell && hasEcho(byShell) && !facts) return overall(byShell.get(LINK0_PORT) === "silent", "ssh");
  // On a cluster node, corosync holds port 5405 and replies only to the other nodes.
  if (hasEcho(echoes))
    return overall(echoes.get(LINK0_PORT) === "silent" && facts?.place?.kind === "standalone", "tailmox");
  // The peer replied to a random local port, but no reply reached the port that corosync uses.
  if (answers) return { kind: "lost", how: "way back" };
  if (all(echoes, "silent")) return { kind: "lost", how: "silence" };
  if (!byShell || byShell.size === 0) return { kind: "unproven" };
  return { kind: "lost", how: all(byShell, "refused") ? "rejected" : "way back" };
}

function overall(isLink0Lost: boolean, by: "tailmox" | "ssh"): UdpResult {
  return isLink0Lost ? { kind: "lost", how: "port 5405" } : { kind: "both ways", by };
}

export function udpObstacles(
  result: UdpResult,
  { tcpFine, pingsRefused, tag }: { tcpFine: boolean; pingsRefused: boolean; tag: string },
): Obstacle[] {
  if (result.kind !== "lost") return [];
  const whySilent = pingsRefused ? REJECTS : "whatever blocks the other ports also blocks UDP";
  const explanations = {
    silence: {
      what: `UDP 5405-5412: no response within 3 s${tcpFine ? "; TCP 22 and 8006 work" : ""}`,
      likely: tcpFine
        ? `the tailnet policy allows TCP to ${tag}, but not UDP 5405-5412; or a firewall on one of the ` +
          "two hosts drops UDP"
        : whySilent,
      fix: "run tailmox tailnet policy check --remote, and check the firewall on both hosts: nft list ruleset",
    },
    "port 5405": {
      what: "UDP 5405: no response within 3 s; the other ports up to 5412 respond",
      likely: "a firewall on one of the two hosts drops this port",
      fix: "check the firewall on both hosts: nft list ruleset",
    },
    "way back": {
      what: "UDP 5405-5412: packets reach that host, but its replies are lost",
      likely:
        "a firewall on one of the two hosts drops them, or the tailnet policy does not allow this direction",
      fix: "check the firewall on both hosts with nft list ruleset, and run tailmox tailnet policy check --remote",
    },
    rejected: {
      what: "UDP 5405-5412: refused",
      likely: "the firewall on that host rejects these ports",
      fix: "on that host: nft list ruleset",
    },
  };
  return [{ check: "udp", code: "E_UDP_FILTERED", ...explanations[result.how] }];
}

export function udpUnproven(result: UdpResult): Obstacle[] {
  if (result.kind !== "unproven") return [];
  return [
    {
      check: "udp",
      code: "E_UDP_UNPROVEN",
      what: "UDP 5405-5412: not tested, because nothing on that host can reply",
      likely: "tailmox is not running on that host, and root cannot log in to it over SSH",
      fix: `run ${advised("up")}, check or admit on that host at the same time; or, to join without this test, add --accept-risk udp-unproven to ${advised("up")}`,
    },
  ];
}

/** Warns if corosync's link is down, even if pings get through. */
export function linkWarnings(knet: KnetStats | undefined): Finding[] {
  if (!knet || knet.connected) return [];
  return [
    {
      check: "link",
      what: "the corosync link to that node is down",
      likely: "corosync is not running on that node, or its port (UDP 5405 for link 0) is blocked",
      fix: "on that node: systemctl status corosync; tailmox status",
    },
  ];
}

function hasEcho(echoes: ReadonlyMap<number, Echo>): boolean {
  return [...echoes.values()].includes("echoed");
}

function all(echoes: ReadonlyMap<number, Echo>, wanted: Echo): boolean {
  return [...echoes.values()].every((echo) => echo === wanted);
}
