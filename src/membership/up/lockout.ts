import { isIP } from "node:net";
import { UserError } from "../../errors.ts";
import type { Host, Reader } from "../../host/host.ts";
import { type Lan, readLans, readRoute } from "../../host/network.ts";
import { inTailnetRange } from "../../ip.ts";
import { type AdminSession, lockedOut, parseFirewall } from "../../pve/firewall.ts";
import { readTailnet } from "../../tailnet/cli/tailnet.ts";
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
  if (decision.kind === "create") return assertNotLockedOut(host, host, identity, peers, undefined);
  if (decision.kind !== "join") return;
  const { name, address } = decision.through;
  // A join is decided only with a connection to the node, so this is always set.
  const shell = known.find(({ peer }) => peer.address === address)?.contact.shell;
  if (shell) await assertNotLockedOut(host, shell, identity, peers, name);
}

/** Checks for a lockout against the firewall files on `source`. `member` is its name if it is not this host. */
export async function assertNotLockedOut(
  host: Host,
  source: Reader,
  identity: NodeIdentity,
  peers: readonly Named[],
  member: string | undefined,
): Promise<void> {
  const [cluster, own, tailnet, sessions] = await Promise.all([
    firewallFile(source, "/etc/pve/firewall/cluster.fw"),
    firewallFile(source, `/etc/pve/nodes/${identity.node}/host.fw`),
    readTailnet(host),
    readSessions(host, identity, peers),
  ]);
  const tailscaleFirst = tailnet.kind === "answers" && tailnet.prefs.filtersPackets;
  const out = lockedOut({ cluster, host: own, tailscaleFirst }, sessions);
  if (out.length > 0) throw lockout(out, member);
}

async function firewallFile(reader: Reader, path: string) {
  return parseFirewall((await reader.text(path)) ?? "");
}

async function readSessions(
  host: Host,
  identity: NodeIdentity,
  peers: readonly Named[],
): Promise<AdminSession[]> {
  const [lans, administrators] = await Promise.all([readLans(host), readAdministrators(host)]);
  const lan = await ownLan(host, lans, identity.resolvesTo);
  const sessions = [
    ...(lan ? [{ who: "this host's LAN", from: lan.network }] : []),
    ...administrators.map((from) => ({ who: "a logged-in administrator", from })),
    ...peers.map(({ name, address }) => ({ who: name, from: address })),
  ];
  return sessions.filter(({ from }, index) => sessions.findIndex((other) => other.from === from) === index);
}

/**
 * Returns the network that the node's name resolves to, which Proxmox allows now, or else that of the default route.
 */
async function ownLan(
  host: Host,
  lans: readonly Lan[],
  resolvesTo: readonly string[],
): Promise<Lan | undefined> {
  const named = lans.find(({ address }) => resolvesTo.includes(address) && !inTailnetRange(address));
  if (named) return named;
  // Any public address will do, because nothing is sent.
  const route = await readRoute(host, "192.0.2.1");
  return lans.find(({ address }) => address === route?.prefsrc);
}

function lockout(out: readonly AdminSession[], member: string | undefined): UserError {
  const names = out.map(({ who, from }) => `${who} (${from})`).join(", ");
  const where = member === undefined ? "this host's web interface" : `the web interface of ${member}`;
  return new UserError("E_FIREWALL_LOCKOUT", `the Proxmox firewall would lock out ${names}`, {
    likely:
      "the firewall always allows the network of the node's address. Once that is the tailnet address, it allows " +
      'only the addresses in the IP set "management"',
    fix:
      `in ${where}, open Datacenter > Firewall > IPSet and add ${out.map(({ from }) => from).join(", ")} to the set ` +
      '"management" (create it if necessary); see tailmox help ports',
  });
}

/**
 * Returns the addresses from which administrators are connected. sudo and tmux remove SSH_CONNECTION, so all SSH
 * sessions and connections to the web interface are included as well. A console session has no address.
 */
export async function readAdministrators(
  reader: Pick<Reader, "run">,
  ssh: string | undefined = process.env.SSH_CONNECTION,
): Promise<string[]> {
  const [who, ss] = await Promise.all([
    reader.run(["who"], { timeoutMs: 5_000 }),
    reader.run(["ss", "-Htn", "state", "established", LOGIN_PORTS], { timeoutMs: 5_000 }),
  ]);
  // The fields of SSH_CONNECTION are the client's address and port, and the server's address and port.
  const all = [ssh?.split(" ")[0] ?? "", ...parseWho(who.stdout), ...parseSs(ss.stdout)];
  return [...new Set(all)].filter((one) => isIP(one) !== 0);
}

/** These are the ports of SSH, of the web interface with its shell, and of `tailscale serve`. */
const LOGIN_PORTS = "( sport = :22 or sport = :8006 or sport = :443 )";

/** Returns the remote hosts in the last column of `who`. They may be names instead of addresses. */
export function parseWho(text: string): string[] {
  return [...text.matchAll(/\(([^()\s]+)\)[ \t]*$/gm)].map(([, from = ""]) => from.replace(/%.*$/, ""));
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
