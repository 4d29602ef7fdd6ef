import { isIP } from "node:net";
import { readMembership } from "../../cluster/membership.ts";
import { UserError } from "../../errors.ts";
import type { Reader } from "../../host/host.ts";
import { resolveName } from "../../host/network.ts";
import { isMissing } from "../../host/run.ts";
import { ask } from "../../pve/ask.ts";
import { readNodeName } from "../../pve/node.ts";
import type { ClusterStatus } from "../../pve/types.ts";
import { readTailnet, withTag } from "../../tailnet/cli/tailnet.ts";

/** A host whose links are measured. */
export interface RosterHost {
  readonly name: string;
  /** This is undefined for a host that is not in a cluster. */
  readonly nodeid: number | undefined;
  /** The address that corosync uses, or would use, as link 0. */
  readonly address: string;
  readonly here: boolean;
  /** The node is offline on purpose. */
  readonly isAway?: boolean;
}

export interface Roster {
  readonly scope:
    | { readonly kind: "members"; readonly cluster: string }
    | { readonly kind: "peers"; readonly tag: string };
  readonly hosts: readonly RosterHost[];
}

/**
 * Lists the hosts whose links matter: the nodes of this host's cluster or, without a cluster, this host and its tagged
 * peers. Throws E_NOTHING_TO_MEASURE if there is no other host.
 */
export async function readRoster(reader: Reader, tag: string): Promise<Roster> {
  const own = await readNodeName(reader);
  const isProxmox = !isMissing(await ask(reader, ["pveversion"]));
  const membership = isProxmox ? await readMembership(reader) : undefined;
  return membership?.kind === "member" ? nodeRoster(reader, membership.cluster, own) : tagged(reader, tag);
}

/** Lists the nodes of a cluster, where `own` is this node's name. Throws E_NOTHING_TO_MEASURE if it is the only one. */
export async function nodeRoster(
  reader: Reader,
  { name, members }: ClusterStatus,
  own: string,
): Promise<Roster> {
  if (members.length < 2) throw nobodyElse(`"${name}" has only one node`, "run tailmox up on the next host");
  const hosts = members.map(async (node) => ({
    name: node.name,
    nodeid: node.id,
    address: await addressOf(reader, node.link0),
    here: node.name === own,
    ...(node.away && { isAway: true }),
  }));
  return { scope: { kind: "members", cluster: name }, hosts: await Promise.all(hosts) };
}

/** corosync.conf may contain a name. It is resolved once, so that ping and ssh use the same address. */
async function addressOf(reader: Reader, link0: string): Promise<string> {
  if (isIP(link0) !== 0) return link0;
  return (await resolveName(reader, link0))[0] ?? link0;
}

async function tagged(reader: Reader, tag: string): Promise<Roster> {
  const tailnet = await readTailnet(reader);
  if (tailnet.kind !== "answers" || tailnet.status.self.address === undefined) {
    throw nobodyElse("this host is neither in a cluster nor in a tailnet", "run tailmox up on this host");
  }
  const { self, peers } = tailnet.status;
  const hosts = [self, ...withTag(peers, tag)].flatMap(({ name, address }) =>
    address === undefined ? [] : [{ name, nodeid: undefined, address, here: address === self.address }],
  );
  hosts.sort((a, b) => a.name.localeCompare(b.name, "en", { numeric: true }));
  if (hosts.length < 2)
    throw nobodyElse(
      `no other host with ${tag} is visible`,
      "list the hosts that this one can see: tailscale status",
    );
  return { scope: { kind: "peers", tag }, hosts };
}

function nobodyElse(what: string, fix: string): UserError {
  return new UserError("E_NOTHING_TO_MEASURE", `there is nothing to measure: ${what}`, {
    likely: "this is the first host, or the tailnet policy hides the others",
    fix,
  });
}
