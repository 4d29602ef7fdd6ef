import { isIP } from "node:net";
import { admitCommand, admittedLans, isOwnNetwork, lanAccessOf } from "../../cluster/access/lan-rule.ts";
import { admitPeersAdvice, tailnetAccessOf, withTailnetRules } from "../../cluster/access/tailnet-rules.ts";
import { readOwnLan } from "../../cluster/own-lan.ts";
import { UserError } from "../../errors.ts";
import type { Host, Reader } from "../../host/host.ts";
import { commandFailed, runOrThrow } from "../../host/run.ts";
import { unix } from "../../host/unix-text.ts";
import { inTailnetRange } from "../../ip.ts";
import {
  type AdminSession,
  CLUSTER_FIREWALL,
  hostFirewallPath,
  lockedOut,
  parseFirewall,
  replacesLocalNetwork,
} from "../../pve/firewall.ts";
import { readTailnet } from "../../tailnet/cli/tailnet.ts";
import { importedHostFirewall, mergeFirewall } from "../import/firewall-settings.ts";
import { joinShell } from "./peers.ts";
import type { Decision } from "./rules.ts";
import type { KnownPeer } from "./types.ts";

type Named = Pick<KnownPeer["peer"], "name" | "address">;

interface NodeIdentity {
  readonly node: string;
  /** The addresses to which the node's name resolves now. */
  readonly resolvesTo: readonly string[];
}

/**
 * Throws E_FIREWALL_LOCKOUT if the Proxmox firewall would lock out somebody who can reach this host now, once the
 * node's name resolves to its tailnet address. A join is checked against the cluster's rules, and a new cluster against
 * this host's own.
 */
export async function assertNoLockout(
  host: Host,
  identity: NodeIdentity,
  decision: Decision,
  known: readonly KnownPeer[],
): Promise<void> {
  const peers = known.map(({ peer }) => peer);
  if (decision.kind === "create") return assertNotLockedOut(host, host, identity, peers);
  // A join is decided only with a connection to the node.
  const shell = joinShell(decision, known);
  if (shell) await assertNotLockedOut(host, shell, identity, peers);
}

/**
 * Checks for a lockout against the cluster's settings on `source`, together with this host's own rules and those
 * that `up` adds.
 */
export async function assertNotLockedOut(
  host: Host,
  source: Reader,
  { node, resolvesTo }: NodeIdentity,
  peers: readonly Named[],
): Promise<void> {
  const [theirs = "", own = "", rules = "", hosts = "", tailnet, administrators] = await Promise.all([
    source.text(CLUSTER_FIREWALL),
    host.text(CLUSTER_FIREWALL),
    host.text(hostFirewallPath(node)),
    host.text("/etc/hosts"),
    readTailnet(host),
    readAdministrators(host),
  ]);
  const named = resolvesTo.map((address) => `${address} ${node}\n`).join("");
  // The rule follows /etc/hosts, whereas Proxmox has also admitted a LAN to which only DNS resolves the name.
  const [ruled, lan] = await Promise.all(
    [hosts, named + hosts].map((text) => readOwnLan(host, node, text, admittedLans(rules))),
  );
  const access = lanAccessOf(ruled?.network, [theirs, own], rules);
  const imported = mergeFirewall(own, theirs, node);
  const firewall = {
    cluster: parseFirewall(imported.text),
    host: parseFirewall(importedHostFirewall(access.kind === "outdated" ? access.text : rules, imported)),
    tailscaleFirst: tailnet.kind === "answers" && tailnet.prefs.filtersPackets,
  };
  // If the host has replaced Proxmox's choice of network, its LAN does not depend on its name.
  const losesLan =
    lan !== undefined &&
    isOwnNetwork(lan.network) &&
    (access.kind === "restricted" || lan.network !== ruled?.network) &&
    !replacesLocalNetwork(parseFirewall(own));
  const sessions = [
    ...(losesLan ? [{ who: "this host's LAN", from: lan.network }] : []),
    ...administrators.map((from) => ({ who: "a logged-in administrator", from })),
    ...peers.map(({ name, address }) => ({ who: name, from: address })),
  ];
  const distinct = new Map(sessions.map((session) => [session.from, session]));
  const nodes = peers.map(({ address }) => address).filter(inTailnetRange);
  const { missing, restricted } = tailnetAccessOf(firewall, nodes);
  const opened = { ...firewall, host: parseFirewall(withTailnetRules(firewall.host.text, missing)) };
  const out = lockedOut(opened, [...distinct.values()]);
  if (out.length === 0) return;
  const others = out.map(({ from }) => from).filter((from) => !nodes.includes(from));
  const families = Map.groupBy(others, (from) => from.includes(":"));
  throw lockout(out, node, [
    ...[...families.values()].map((family) => `on ${node}, run: ${admitCommand(node, family)}`),
    ...(others.length < out.length ? [admitPeersAdvice(node, restricted, nodes)] : []),
  ]);
}

function lockout(out: readonly AdminSession[], node: string, fixes: readonly string[]): UserError {
  const names = out.map(({ who, from }) => `${who} (${from})`).join(", ");
  return new UserError("E_FIREWALL_LOCKOUT", `the Proxmox firewall would lock out ${names} from ${node}`, {
    likely:
      "the firewall admits the network of the node's address, which will be its tailnet address. tailmox keeps only " +
      "a private LAN open, and only if the datacenter's settings do not restrict it. A rule on the node overrides such a restriction",
    fix: `${fixes.join("; ")}; see tailmox help ports`,
  });
}

/**
 * Returns the addresses from which administrators are connected. sudo and tmux remove SSH_CONNECTION, so all SSH
 * sessions and connections to the web interface are included as well. A console session has no address.
 */
export async function readAdministrators(
  reader: Pick<Reader, "name" | "run">,
  ssh: string | undefined = process.env.SSH_CONNECTION,
): Promise<string[]> {
  const [who, ss] = await Promise.all([
    reader.run(["who"], { timeoutMs: 5_000 }),
    // Only this lists every connection, so its failure must not mean that nobody can be locked out.
    runOrThrow(reader, ["ss", "-Htn", "state", "established", LOGIN_PORTS], commandFailed(reader), {
      timeoutMs: 15_000,
    }),
  ]);
  // The fields of SSH_CONNECTION are the client's address and port, and the server's address and port.
  const all = [ssh?.split(" ")[0] ?? "", ...parseWho(who.stdout), ...parseSs(ss.stdout)];
  return [...new Set(all)].filter((one) => isIP(one) !== 0);
}

/** These are the ports of SSH, of the web interface with its shell, and of `tailscale serve`. */
const LOGIN_PORTS = "( sport = :22 or sport = :8006 or sport = :443 )";

/** Returns the remote hosts in the last column of `who`. They may be names instead of addresses. */
export function parseWho(text: string): string[] {
  return [...text.matchAll(unix(/\(([^()\s]+)\)[ \t]*$/gm))].map(([, from = ""]) => from.replace(/%.*$/, ""));
}

/** Returns the remote addresses in the output of `ss`, except for this host's connections to itself. */
export function parseSs(text: string): string[] {
  return text.split("\n").flatMap((line) => {
    const [own, peer] = line.trim().split(/\s+/).slice(2, 4).map(withoutPort);
    return peer === undefined || peer === own ? [] : [peer];
  });
}

/** Accepts 192.0.2.1:22, [2001:db8::1]:22, [fe80::1%vmbr0]:22, and the dual-stack form [::ffff:192.0.2.1]:22. */
function withoutPort(end: string): string {
  return end.replace(/:\d+$/, "").replace(/^\[(?:::ffff:(?=\d+\.))?|(?:%[^%\]]*)?\]$/g, "");
}
