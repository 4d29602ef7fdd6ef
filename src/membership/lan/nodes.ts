import { isIP } from "node:net";
import type { Cluster } from "../../cluster/cluster.ts";
import { throwAll, UserError } from "../../errors.ts";
import type { Gate } from "../../host/gate.ts";
import type { Host } from "../../host/host.ts";
import { applySteps, type Step } from "../../host/step.ts";
import { type Progress, SILENT_PHASE, type Ui } from "../../host/ui.ts";
import { readNodeList } from "../../pve/corosync/files.ts";
import { loginError } from "../../pve/ssh.ts";
import type { ClusterStatus } from "../../pve/types.ts";
import {
  addressOfLink,
  type LanRecord,
  readLanRecord,
  writeLanRecord,
} from "../../state/records/lan-move.ts";
import { type Link, linksIn } from "../steps/link-edits.ts";
import { LINK_MS, restoreLinks } from "../steps/move-links.ts";
import type { LocalFacts, UpOptions } from "../up/types.ts";
import { setTimeouts } from "./timeouts.ts";

// A LAN move takes a running cluster from its LAN onto the tailnet (onto-tailnet.ts), or back (back-to-lan.ts). Both
// directions need all nodes online, reach them over the LAN, and hold the cluster lock.
//
// The state is the record in /etc/pve, which also holds the LAN links:
//   no record -> moving: "tailnet" -> moving: null (on the tailnet) -> moving: "lan" -> no record
// Either `moving` state can be resumed or reversed from any node. The steps of a move are:
// 1. Onto the tailnet only: log all nodes in, test the paths, and prepare the nodes for their next boot.
// 2. Record the direction.
// 3. With HA disarmed, edit corosync.conf, one link at a time. A single link takes four edits: add link 1, remove
//    link 0, add link 0, remove link 1. The edits depend only on the file (../steps/link-edits.ts), and each is made only when
//    all nodes run the previous one (../steps/move-links.ts). A QDevice stays in place (votes.ts).
//    If an edit fails, it is rolled back, and a move that started in a stable state returns to that state.
//    A last edit sets corosync's timeouts for the new network (timeouts.ts).
// 4. On one node at a time, switch /etc/hosts and the address that Proxmox publishes.
// 5. Onto the tailnet only: set up the web interface on all nodes.
// 6. Record that the move has finished.

export type LanUi = Ui & { readonly gate: Gate };

/** A node that is reached over the LAN, which works whatever happens to corosync and the tailnet. */
export interface LanNode {
  readonly name: string;
  readonly host: Host;
  readonly lan: LanRecord["members"][string];
}

export interface MoveOptions extends UpOptions {
  /** The flags for `tailmox up` on the other nodes. */
  readonly flags: readonly string[];
}

export type MovingNode = LanNode & { readonly own: LocalFacts };

/** What the record keeps of the cluster's time on the LAN. */
export type LanLayout = Omit<LanRecord, "moving">;

/** Returns the present addresses and links of a cluster that runs on a LAN, and an error for each name without address. */
export async function readLanLayout(here: Host, status: ClusterStatus, links: readonly Link[]) {
  const obstacles: UserError[] = [];
  // A name is resolved now, because it may resolve to the tailnet address after the move.
  const resolve = async (node: string, link: number, name: string) => {
    const address = await addressOfLink(here, name);
    if (isIP(address) === 0) obstacles.push(unresolved(node, link, name));
    return address;
  };
  const members = status.members.map(async (node) => {
    const link0 = await resolve(node.name, status.firstLink ?? 0, node.link0);
    return [node.name, { link0, published: node.published ?? link0 }] as const;
  });
  const noted = links.map(async ({ number, settings = {}, addresses }, index) => {
    if (index === 0) return { number, settings };
    const resolved = [...addresses].map(
      async ([node, name]) => [node, await resolve(node, number, name)] as const,
    );
    return { number, settings, addresses: Object.fromEntries(await Promise.all(resolved)) };
  });
  const layout: LanLayout = {
    members: Object.fromEntries(await Promise.all(members)),
    links: await Promise.all(noted),
  };
  return { layout, obstacles };
}

function unresolved(node: string, link: number, name: string): UserError {
  return new UserError(
    "E_LAN_CLUSTER",
    `link ${link} of ${node} is "${name}", which does not resolve to an address`,
    {
      likely: "the name is missing from /etc/hosts and DNS",
      fix: `make the name resolve on this node, and check it with getent ahosts ${name}`,
    },
  );
}

export function lanLinks({ members, links }: LanLayout): Link[] {
  const first = new Map(Object.entries(members).map(([name, { link0 }]) => [name, link0]));
  if (!links) return [{ number: 0, addresses: first }];
  return links.map(({ addresses, ...link }) => ({
    ...link,
    addresses: addresses ? new Map(Object.entries(addresses)) : first,
  }));
}

/** Logs in to the nodes that are online and have an address. `obstacle` names those that do not let root in. */
export async function reachOnLan(cluster: Cluster, status: ClusterStatus, known: LanRecord["members"]) {
  const wanted = status.members.flatMap(({ name, online }) => {
    const lan = known[name];
    return online && lan?.published ? [{ name, lan, address: lan.published }] : [];
  });
  const tried = await cluster.tryNodes(wanted);
  const nodes = wanted.flatMap(({ name, lan }): LanNode[] => {
    const reached = tried.get(name);
    return reached?.kind === "host" ? [{ name, lan, host: reached.host }] : [];
  });
  const failures = new Map(
    [...tried].flatMap(([name, one]) => (one.kind === "host" ? [] : [[name, one] as const])),
  );
  return { nodes, obstacle: failures.size > 0 ? loginError(failures) : undefined };
}

export function notWhole(status: ClusterStatus): UserError | undefined {
  const missing = status.members.filter(({ online }) => !online).map(({ name }) => name);
  if (missing.length === 0 && status.quorate) return undefined;
  const who =
    missing.length > 0
      ? `${missing.join(", ")} ${missing.length === 1 ? "is" : "are"} offline`
      : "it has no quorum";
  return new UserError("E_CLUSTER_NOT_WHOLE", `${cannotMove(status)}: ${who}`, {
    likely: "a node that misses the move could not reconnect to the others",
    fix: "bring all nodes online (tailmox doctor shows what is wrong), then run the same command again",
  });
}

export function cannotMove({ name }: ClusterStatus): string {
  return `the links of "${name}" cannot be moved`;
}

/** Applies the steps under the cluster lock, because a concurrent move or join would leave nodes without a link. */
export async function applyMove(
  cluster: Cluster,
  status: ClusterStatus,
  nodes: readonly LanNode[],
  steps: readonly Step[],
  { progress }: Ui,
): Promise<void> {
  const work = async () => {
    await assertSameNodes(cluster, status);
    // A node may have failed while the plan waited. The record of a move that cannot begin would block joins.
    throwAll([notWhole(await cluster.status())]);
    await applySteps(cluster.here, steps, progress);
  };
  await cluster.withLock("is moving the cluster's links", work, {
    // This outlasts the lock of a run that was killed.
    waitMs: 25_000,
    nodes: status.members,
    reached: nodes.map(({ host }) => host),
    address: nodes.find(({ host }) => host === cluster.here)?.lan.published ?? "",
  });
}

/** A node that has joined since the plan was made would get no address on the new link. */
async function assertSameNodes({ here }: Cluster, planned: ClusterStatus): Promise<void> {
  const names = (list: readonly { readonly name: string }[]) => String(list.map(({ name }) => name).sort());
  if (names(await readNodeList(here)) === names(planned.members)) return;
  throw new UserError(
    "E_LAN_CLUSTER",
    `the nodes of "${planned.name}" have changed since the plan was made`,
    {
      likely: "a node has joined or left",
      fix: "run the same command again",
    },
  );
}

interface LinksMove {
  readonly to: "tailnet" | "lan";
  readonly layout: LanLayout;
  /** The number of edits that the plan announces. */
  readonly edits: number;
  /** The tailnet addresses are known only once the nodes have logged in. */
  wanted(): Promise<readonly Link[]>;
}

/**
 * Records the direction, and moves corosync to the wanted links while HA is disarmed. After a failure it tries to
 * return to the previous links, and throws the original error.
 */
export function moveLinksStep(
  cluster: Cluster,
  nodes: readonly LanNode[],
  move: LinksMove,
  { progress }: Ui,
): Step {
  const network = move.to === "lan" ? "LAN" : "tailnet";
  const { timeouts } = move.layout;
  const count = ["two", "three", "four", "five", "six"][move.edits - 2];
  return {
    name: "links",
    title: `move corosync to the ${network} addresses${count ? `, in ${count} edits of corosync.conf` : ""}${timeouts ? ", and then set its timeouts" : ""}`,
    why: "corosync is not restarted; an edit that fails on any node is rolled back",
    usually: "usually 20-60 s",
    do: async (here, onProgress) => {
      const wanted = await move.wanted();
      const before = await readLanRecord(here);
      const readLinks = async () => linksIn((await cluster.corosync.read()) ?? "");
      const origin = move.to === "lan" ? await readLinks() : lanLinks(move.layout);
      await writeLanRecord(here, { ...move.layout, moving: move.to });
      const ring = { cluster, all: nodes.map(({ host }) => host), onProgress, linkTimeoutMs: LINK_MS };
      const moveOrReturn = async () => {
        try {
          return await restoreLinks(ring, wanted);
        } catch (error) {
          const isWhole = await cluster.status().then(
            (now) => !notWhole(now),
            () => false,
          );
          // After an interrupted run, some names may have moved already, so there is no state to return to.
          if (!isWhole || before?.moving || !(error instanceof UserError)) throw error;
          if ((await restoreLinks(ring, origin).catch(() => Promise.reject(error))).length > 0) throw error;
          await writeLanRecord(here, move.to === "lan" ? before : undefined);
          throw new UserError(error.code, error.message, {
            likely: `${error.likely}, and corosync is running as before`,
            fix: "fix the cause (tailmox tailnet policy check --remote tests the policy), then run the same command again",
          });
        }
      };
      const [failures, behind] = await cluster.ha.withDisarmed(
        onProgress,
        async () =>
          [
            await moveOrReturn(),
            timeouts ? await setTimeouts(cluster, ring.all, move.to === "lan" ? timeouts : undefined) : [],
          ] as const,
      );
      // An error would leave the cluster half moved, which is worse than the former timeouts.
      for (const name of behind)
        progress.note(
          `!! corosync on ${name} has not confirmed its new timeouts. Check journalctl -u corosync there.`,
        );
      for (const failure of failures)
        progress.note(`!! The cluster runs without one of its former links: ${failure}.`);
      const numbers = (await readLinks()).map(({ number }) => number);
      return numbers.length === 1
        ? `link ${numbers[0]} uses the ${network}`
        : `links ${numbers.join(" and ")} are restored`;
    },
  };
}

const ignore = () => undefined;

/** Shows a nested command within one line of this one. Only its current activity is passed on. */
export function within(progress: Progress, onProgress: (message: string) => void = ignore): Progress {
  const line = { ...SILENT_PHASE, update: onProgress };
  return { ...progress, phase: () => line, step: () => line, plan: ignore, note: ignore };
}
