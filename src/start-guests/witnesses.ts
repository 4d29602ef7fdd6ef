/** Without quorum, this node's /etc/pve may be outdated. Any node that can still be reached may know better. */

import type { Cluster } from "../cluster/cluster.ts";
import { clock } from "../host/clock.ts";
import type { Reader } from "../host/host.ts";
import { LAN_FALLBACK_FILE } from "../host/lan-fallback-file.ts";
import { usableState } from "../host/state-file.ts";
import { unix } from "../host/unix-text.ts";
import { readGuestNumbers } from "../pve/files/pve-files.ts";
import type { GuestSetup } from "../pve/guests/guest.ts";
import { readGuestProcesses } from "../pve/guests/processes.ts";
import { readMembers } from "../pve/membership.ts";
import { type NodeAddress, recordedHostKey } from "../pve/ssh.ts";
import { whyLocked, whyNeverWithoutQuorum } from "../quorum/no-quorum/coverage.ts";
import { knows, readDecision } from "../quorum/splits/decisions.ts";
import { DECISIONS_STATE, type Decision } from "../state/records/decisions.ts";
import { readNetwork } from "../state/records/network.ts";

/** What another node knows about the guests. */
export interface NodeView {
  readonly node: string;
  readonly isQuorate: boolean;
  readonly owners: ReadonlyMap<string, string>;
  readonly running: readonly string[];
  readonly decisions: readonly Decision[];
}

/** Returns why a guest of this node must not start without quorum now, whoever asks for it. */
export async function whyNotNow(
  here: Reader,
  guest: GuestSetup,
  views: Iterable<NodeView>,
): Promise<string | undefined> {
  const reason = whyNeverWithoutQuorum(guest)[0]?.why ?? whyLocked(guest);
  if (reason) return reason;
  // Its configuration may name the bridges of another site, and cannot be corrected without quorum. As at an ordinary
  // boot, a damaged table holds back no guest.
  const cards = (await readNetwork(here).catch(() => undefined))?.cards ?? [];
  if (cards.some((card) => card.guest === guest.id && card.offsite?.movingMs !== undefined))
    return "its move to another site was interrupted";
  const own = await readDecision(here, guest.id).catch(() => undefined);
  return [...views].map((view) => whyElsewhere(guest, own, view)).find(Boolean);
}

export function whyElsewhere(
  { id, home }: Pick<GuestSetup, "id" | "home">,
  own: Decision | undefined,
  { node, isQuorate, owners, running, decisions }: NodeView,
): string | undefined {
  const theirs = decisions.find(({ guest }) => guest === id);
  if (running.includes(id)) return `it runs on ${node}`;
  if (theirs && !knows(own, theirs) && theirs.node !== home)
    return `${node} knows that it was failed over to ${theirs.node}`;
  const owner = owners.get(id);
  // A node without quorum may have missed the guest's creation, or its failover to this node.
  if (owner === home || (!isQuorate && (owner === undefined || !knows(theirs, own)))) return undefined;
  return `${node} knows that it ${owner === undefined ? "was deleted" : `has moved to ${owner}`}`;
}

/** Asks every other node once. An unreachable one costs about 10 s. */
export async function askNodes(cluster: Cluster): Promise<NodeView[]> {
  const views = await Promise.all((await addressesOf(cluster)).map((node) => readView(cluster, node)));
  return views.filter((view) => view !== undefined);
}

export interface Witnesses {
  /** The latest answer of each node. It is kept when the node becomes unreachable. */
  readonly views: ReadonlyMap<string, NodeView>;
  /** Whether every node has been tried once. */
  hasAskedAll(): boolean;
  close(): void;
}

/** Keeps asking in the background, so that no start has to wait for an unreachable node. */
export async function watchNodes(cluster: Cluster): Promise<Witnesses> {
  const views = new Map<string, NodeView>();
  const unasked = new Set(await addressesOf(cluster));
  let isClosed = false;
  const watch = async (node: NodeAddress) => {
    while (!isClosed) {
      const view = await readView(cluster, node);
      if (view) views.set(node.name, view);
      unasked.delete(node);
      await clock.sleep(2_000);
    }
  };
  for (const node of unasked) watch(node).catch(() => unasked.delete(node));
  return {
    views,
    hasAskedAll: () => unasked.size === 0,
    close() {
      isClosed = true;
    },
  };
}

/** Without internet, the nodes of this site may be reachable only on the LAN. There, only a recorded host key is trusted. */
async function addressesOf({ here, config }: Cluster): Promise<NodeAddress[]> {
  const { members } = await config();
  const all: NodeAddress[] = [...members].map(([name, address]) => ({ name, address }));
  const onLan = (await here.text(LAN_FALLBACK_FILE)) ?? "";
  for (const [, address = "", name = ""] of onLan.matchAll(unix(/^\S+ ([\d.]+) (\S+)$/gm))) {
    const key = members.has(name) && (await recordedHostKey(here, name));
    if (key) all.push({ name, address, key });
  }
  return all.filter(({ name }) => name !== here.name);
}

async function readView(cluster: Cluster, address: NodeAddress): Promise<NodeView | undefined> {
  try {
    const node = await cluster.node(address);
    const [members, owners, processes, decisions] = await Promise.all([
      readMembers(node),
      readGuestNumbers(node),
      readGuestProcesses(node),
      node.text(DECISIONS_STATE.path),
    ]);
    return {
      node: address.name,
      isQuorate: members?.cluster?.quorate === true,
      owners,
      running: processes.map(({ id }) => id),
      decisions: usableState(DECISIONS_STATE, decisions)?.decisions ?? [],
    };
  } catch {
    return undefined;
  }
}
