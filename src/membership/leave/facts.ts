import { reasonOf, UserError } from "../../errors.ts";
import type { Host } from "../../host/host.ts";
import { presentedHostKey } from "../../host/ssh.ts";
import { readMembership } from "../../pve/membership.ts";
import { readLocalNode } from "../../pve/node.ts";
import { majorityOf } from "../../pve/quorum.ts";
import { parseKnownHost } from "../../pve/ssh.ts";
import { type Leaving, readLeaving } from "../../pve/state/leave.ts";
import { type ClusterNode, type ClusterStatus, sameName } from "../../pve/types.ts";
import { readRootKeys } from "../remove/forget-node.ts";
import type { ReachNode } from "../steps/names-everywhere.ts";

/**
 * This host as a member, else what an earlier run has noted: it has stopped /etc/pve, or replaced it. Throws
 * E_NO_CLUSTER.
 */
export async function readLeaveFacts(here: Host, copies: string): Promise<Leaving> {
  const noted = await readLeaving(here);
  const place = await readMembership(here).catch((error: unknown) => {
    if (!noted) throw error;
    return undefined;
  });
  if (place?.kind !== "member" && noted) return noted;
  const { name } = await readLocalNode(here);
  if (place?.kind !== "member") {
    throw new UserError("E_NO_CLUSTER", `${name} is not in a cluster`, {
      likely: "it has already left, or the command was meant for another host",
      fix: "run tailmox status on this host to check",
    });
  }
  const own = place.cluster.members.find((member) => sameName(member.name, name));
  const folders = ["qemu-server", "lxc"].map((kind) => here.list(`/etc/pve/nodes/${name}/${kind}`));
  const files = (await Promise.all(folders)).flat();
  const hostKeys = await readHostKeys(here, place.cluster, name);
  const others = place.cluster.members.filter((member) => !sameName(member.name, name));
  const reach: ReachNode = async (member) => reachNoted(here, hostKeys, member);
  const rootKeys = await readRootKeys(others, reach);
  return {
    node: own?.name ?? name,
    address: own?.link0 ?? "",
    place,
    guests: files.flatMap((file) => /^(\d+)\.conf$/.exec(file)?.[1] ?? []),
    hostKeys,
    rootKeys,
    copies,
    saved: [],
    absent: [],
  };
}

/** By the host keys of before: /etc/pve may be without them now. */
export function reachNoted(
  here: Host,
  hostKeys: Leaving["hostKeys"],
  { name, link0 }: Pick<ClusterNode, "name" | "link0">,
): Host | string {
  const key = hostKeys[name];
  return key ? here.ssh({ name, address: link0, key }) : "its SSH server did not respond";
}

async function readHostKeys(
  here: Host,
  { members }: ClusterStatus,
  node: string,
): Promise<Leaving["hostKeys"]> {
  const others = members.filter((member) => !sameName(member.name, node) && member.link0 !== "");
  const keys = others.map(async ({ name, link0, online }) => {
    const pinned = await here.text(`/etc/pve/nodes/${name}/ssh_known_hosts`);
    const key = (pinned && parseKnownHost(pinned, name)) || (online && (await presentedHostKey(here, link0)));
    return key ? [[name, key] as const] : [];
  });
  return Object.fromEntries((await Promise.all(keys)).flat());
}

/** A member that stays, with root's shell and what it says of its cluster. */
export interface Keeper {
  readonly host: Host;
  readonly cluster: ClusterStatus;
}

/** Why no member can be asked; `refused`: one took this host's key no longer, so it was removed there. */
interface NoKeeper {
  readonly refused: boolean;
  readonly words: string;
}

/** The first other member with a quorum: what this host leaves behind is taken out there. */
export async function findKeeper(here: Host, { node, place, hostKeys }: Leaving): Promise<Keeper | NoKeeper> {
  const members = place.kind === "member" ? place.cluster.members : [];
  let refused = false;
  const words: string[] = [];
  for (const { name, link0 } of members.filter((member) => !sameName(member.name, node))) {
    const key = hostKeys[name];
    if (!key) {
      words.push(`${name}: its SSH server does not respond`);
      continue;
    }
    const host = here.ssh({ name, address: link0, key });
    const hello = await host.run(["true"], { timeoutMs: 15_000 });
    refused ||= /Permission denied/.test(hello.stderr);
    const seen = hello.exitCode === 0 ? await readMembership(host).catch(reasonOf) : hello.stderr.trim();
    if (typeof seen === "string") words.push(`${name}: ${seen}`);
    else if (seen.kind === "member" && canGoOn(seen.cluster, node)) return { host, cluster: seen.cluster };
    else words.push(`${name}: it has no quorum without this node`);
  }
  return { refused, words: words.join("; ") };
}

/** Whether the others can take this host out: by their own majority, or as the last one of two. */
export function canGoOn({ members, expectedVotes }: ClusterStatus, node: string): boolean {
  const staying = members.filter(({ name }) => !sameName(name, node));
  const present = staying.reduce((sum, { online, votes }) => sum + (online ? votes : 0), 0);
  return present >= majorityOf(expectedVotes) || (members.length === 2 && expectedVotes === 2);
}
