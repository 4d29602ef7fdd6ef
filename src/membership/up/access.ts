import { isIP } from "node:net";
import { z } from "zod";
import { UserError } from "../../errors.ts";
import type { Host, Reader } from "../../host/host.ts";
import { parseJson } from "../../host/json.ts";
import { type Lan, readLans } from "../../host/network.ts";
import { inTailnetRange } from "../../ip.ts";
import { type AdminSession, lockedOut, parseFirewall } from "../../pve/firewall.ts";
import { readTailnet } from "../../tailnet/cli/tailnet.ts";
import type { KnownPeer } from "./context.ts";
import type { Decision } from "./decide.ts";

type Named = Pick<KnownPeer["peer"], "name" | "address">;

interface About {
  readonly node: string;
  /** What its node name resolves to now. */
  readonly resolvesTo: readonly string[];
}

/**
 * Throws E_FIREWALL_LOCKOUT where Proxmox's firewall would lock out somebody who reaches this host now, once its node
 * name is its tailnet address: by its own configuration when it creates, by the cluster's when it joins.
 */
export async function assertWayIn(
  host: Host,
  about: About,
  decision: Decision,
  known: readonly KnownPeer[],
): Promise<void> {
  if (decision.kind !== "create" && decision.kind !== "join") return;
  const member =
    decision.kind === "join"
      ? known.find(({ peer }) => peer.address === decision.through.address)
      : undefined;
  // Always there: without a shell on a member there is no join.
  const source = decision.kind === "create" ? host : member?.contact.shell;
  if (!source) return;
  const peers = known.map(({ peer }) => peer);
  await assertNotLockedOut(
    host,
    source,
    about,
    peers,
    decision.kind === "join" ? decision.through.name : undefined,
  );
}

/** The same by the firewall's files on `source`, which is `member` where that is not this host. */
export async function assertNotLockedOut(
  host: Host,
  source: Reader,
  about: About,
  peers: readonly Named[],
  member: string | undefined,
): Promise<void> {
  const [cluster, own, tailnet, sessions] = await Promise.all([
    firewallFile(source, "/etc/pve/firewall/cluster.fw"),
    firewallFile(source, `/etc/pve/nodes/${about.node}/host.fw`),
    readTailnet(host),
    readSessions(host, about, peers),
  ]);
  const tailscaleFirst = tailnet.kind === "answers" && tailnet.prefs.filtersPackets;
  const out = lockedOut({ cluster, host: own, tailscaleFirst }, sessions);
  if (out.length > 0) throw lockout(out, member);
}

async function firewallFile(reader: Reader, path: string) {
  return parseFirewall((await reader.text(path)) ?? "");
}

async function readSessions(host: Host, about: About, peers: readonly Named[]): Promise<AdminSession[]> {
  const [lans, people] = await Promise.all([readLans(host), readAdministrators(host)]);
  const lan = await ownLan(host, lans, about.resolvesTo);
  const sessions = [
    ...(lan ? [{ who: "this host's LAN", from: lan.network }] : []),
    ...people.map((from) => ({ who: "a logged-in administrator", from })),
    ...peers.map(({ name, address }) => ({ who: name, from: address })),
  ];
  return sessions.filter(({ from }, index) => sessions.findIndex((other) => other.from === from) === index);
}

/** The network of the node's name, as Proxmox takes it now; else the one that leads out. */
async function ownLan(
  host: Host,
  lans: readonly Lan[],
  resolvesTo: readonly string[],
): Promise<Lan | undefined> {
  const named = lans.find(({ address }) => resolvesTo.includes(address) && !inTailnetRange(address));
  if (named) return named;
  // Any address of the internet will do: only the route is read, and nothing is sent.
  const { stdout } = await host.run(["ip", "-json", "route", "get", "192.0.2.1"], { timeoutMs: 5_000 });
  const [route] = routeJson.safeParse(parseJson(stdout)).data ?? [];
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

const routeJson = z.array(z.object({ prefsrc: z.string().optional() }));

/**
 * The addresses that people reach this host from: by the session that started this program, and because sudo and tmux
 * remove that, by all ssh sessions and connections to the web page. None at a console.
 */
export async function readAdministrators(
  reader: Pick<Reader, "run">,
  ssh: string | undefined = process.env.SSH_CONNECTION,
): Promise<string[]> {
  const [who, ss] = await Promise.all([
    reader.run(["who"], { timeoutMs: 5_000 }),
    reader.run(["ss", "-Htn", "state", "established", LOGIN_PORTS], { timeoutMs: 5_000 }),
  ]);
  // SSH_CONNECTION: client address, client port, server address, server port.
  const all = [ssh?.split(" ")[0] ?? "", ...parseWho(who.stdout), ...parseSs(ss.stdout)];
  return [...new Set(all)].filter((one) => isIP(one) !== 0);
}

/** ssh, the web page with its shell, and the same by tailscale serve. */
const LOGIN_PORTS = "( sport = :22 or sport = :8006 or sport = :443 )";

/** The places in the last column of `who`, which may be names. */
export function parseWho(text: string): string[] {
  return [...text.matchAll(/\(([^()\s]+)\)[ \t]*$/gm)].map(([, from = ""]) => from.replace(/%.*$/, ""));
}

/** The other ends of connections, without those that this host has with itself. */
export function parseSs(text: string): string[] {
  return text.split("\n").flatMap((line) => {
    const [own, peer] = line.trim().split(/\s+/).slice(2, 4).map(withoutPort);
    return peer === undefined || peer === own ? [] : [peer];
  });
}

/** 192.0.2.1:22, [2001:db8::1]:22, [fe80::1%vmbr0]:22, and [::ffff:192.0.2.1]:22, as a socket for both kinds has it. */
function withoutPort(end: string): string {
  return end.replace(/:\d+$/, "").replace(/^\[(?:::ffff:(?=\d+\.))?|(?:%[^%\]]*)?\]$/g, "");
}
