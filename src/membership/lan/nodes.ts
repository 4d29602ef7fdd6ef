import { isIP } from "node:net";
import { UserError } from "../../errors.ts";
import type { Gate } from "../../host/gate.ts";
import type { Host } from "../../host/host.ts";
import { applySteps, type Step } from "../../host/step.ts";
import type { Ui } from "../../host/ui.ts";
import type { Cluster } from "../../pve/cluster.ts";
import { parseCorosyncConf, parseSections, sectionAt } from "../../pve/corosync/conf.ts";
import { readNodeList } from "../../pve/corosync/files.ts";
import { FENCING_REASON, fencingDanger, WITHOUT_HA } from "../../pve/ha/fencing.ts";
import { addressOfLink, type LanRecord, readLanRecord, writeLanRecord } from "../../pve/state/lan-move.ts";
import type { ClusterNode, ClusterStatus } from "../../pve/types.ts";
import type { Addresses } from "./link-edits.ts";
import { moveLinks } from "./links.ts";

// A LAN move takes a running cluster from its LAN onto the tailnet (onto-tailnet.ts), or back (back-to-lan.ts). Both
// directions need all nodes online, reach them over the LAN, and hold the cluster lock.
//
// The state is the record in /etc/pve, which also holds the LAN addresses:
//   no record -> moving: "tailnet" -> moving: null (on the tailnet) -> moving: "lan" -> no record
// Either `moving` state can be resumed or reversed from any node. The steps of a move are:
// 1. Onto the tailnet only: log all nodes in, test the paths, and prepare the nodes for their next boot.
// 2. Record the direction.
// 3. With HA disarmed, edit corosync.conf four times: add link 1, remove link 0, add link 0, remove link 1. The next
//    edit depends only on the file (link-edits.ts), and is made only when all nodes run the previous one (links.ts).
//    If an edit fails, it is rolled back, and a move that started in a stable state returns to that state.
// 4. On one node at a time, switch /etc/hosts and the address that Proxmox publishes.
// 5. Record that the move has finished.

export type LanUi = Ui & { readonly gate: Gate };

/** A node that is reached over the LAN, which works whatever happens to corosync and the tailnet. */
export interface LanNode {
  readonly name: string;
  readonly host: Host;
  readonly lan: LanRecord["members"][string];
}

/** Throws unless all nodes are online and the links in corosync.conf can be moved. It changes nothing. */
export async function readMovable(cluster: Cluster, isMoving: boolean): Promise<ClusterStatus> {
  const status = await cluster.status();
  const missing = status.members.filter(({ online }) => !online).map(({ name }) => name);
  if (missing.length > 0 || !status.quorate) {
    const who =
      missing.length > 0
        ? `${missing.join(", ")} ${missing.length === 1 ? "is" : "are"} offline`
        : "it has no quorum";
    throw new UserError("E_CLUSTER_NOT_WHOLE", `the links of "${status.name}" cannot be moved: ${who}`, {
      likely: "a node that misses the move could not reconnect to the others",
      fix: "bring all nodes online (tailmox doctor shows what is wrong), then run the same command again",
    });
  }
  const objection = objectionTo((await cluster.corosync.read()) ?? "", isMoving);
  if (objection === undefined) return status;
  const [what, fix] = objection;
  const danger = status.qdevice && (await cluster.ha.isUsed()) && fencingDanger(status.members);
  if (danger) {
    throw new UserError("E_LAN_CLUSTER", `the links of "${status.name}" cannot be moved: ${what}`, {
      likely: `the QDevice must be removed for the move. But HA is in use, and without the QDevice ${danger}. ${FENCING_REASON}`,
      fix: `first ${WITHOUT_HA}, and wait 15 min for the watchdogs to stop. Then ${fix}. Finally, add the guests to HA again`,
    });
  }
  throw new UserError("E_LAN_CLUSTER", `the links of "${status.name}" cannot be moved: ${what}`, {
    likely: "tailmox only moves clusters with Proxmox's default setup: a single knet link and no QDevice",
    fix,
  });
}

export function objectionTo(
  text: string,
  isMoving: boolean,
): readonly [what: string, fix: string] | undefined {
  const conf = parseCorosyncConf(text);
  const totem = sectionAt(parseSections(text), "totem")?.keys;
  const links = new Set(conf?.nodes.flatMap((node) => [...node.links.keys()]));
  if (conf?.qdevice) {
    return [
      "it has a QDevice",
      "run pvecm qdevice remove on this node, and after the move, tailmox qdevice add HOST",
    ];
  }
  if ([...links].some((link) => link > (isMoving ? 1 : 0))) {
    return [
      "it has a corosync link other than link 0",
      "remove the extra link first; see tailmox help recovery",
    ];
  }
  const [transport = "knet", version] = [totem?.get("transport"), totem?.get("ip_version")];
  if (transport === "knet" && version !== "ipv6") return undefined;
  const line = transport === "knet" ? "ip_version: ipv6" : `transport: ${transport}`;
  return [
    `corosync.conf contains "${line}"`,
    "delete that line, and restart corosync on all nodes at the same time",
  ];
}

/** Returns the present addresses of a node whose cluster runs on a LAN. Throws E_LAN_CLUSTER. */
export async function lanAddressesOf(here: Host, node: ClusterNode): Promise<LanNode["lan"]> {
  // A name is resolved now, because it will resolve to the tailnet address after the move.
  const link0 = await addressOfLink(here, node.link0);
  if (isIP(link0) !== 0) return { link0, published: node.published ?? link0 };
  throw new UserError(
    "E_LAN_CLUSTER",
    `link 0 of ${node.name} is "${node.link0}", which does not resolve to an address`,
    {
      likely: "the name is missing from /etc/hosts and DNS",
      fix: `make the name resolve on this node, and check it with getent ahosts ${node.link0}`,
    },
  );
}

/** Throws E_MEMBER_UNREACHED. */
export async function reachOnLan(cluster: Cluster, known: LanRecord["members"]): Promise<LanNode[]> {
  const addresses = Object.entries(known).map(([name, { published }]) => ({ name, address: published }));
  return [...(await cluster.nodes(addresses))].flatMap(([name, host]) => {
    const lan = known[name];
    return lan ? [{ name, host, lan }] : [];
  });
}

export function recorded(nodes: readonly LanNode[]): LanRecord["members"] {
  return Object.fromEntries(nodes.map(({ name, lan }) => [name, lan]));
}

export function lanLinks(nodes: readonly LanNode[]): Addresses {
  return new Map(nodes.map(({ name, lan }) => [name, lan.link0]));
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
    await readMovable(cluster, true);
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

/**
 * Records the direction, and moves corosync to the `wanted` addresses while HA is disarmed. After a failure it tries to
 * return to `origin`, and throws the original error.
 */
export function moveLinksStep(
  cluster: Cluster,
  nodes: readonly LanNode[],
  move: { readonly to: "tailnet" | "lan"; readonly origin: Addresses; wanted(): Promise<Addresses> },
): Step {
  const network = move.to === "lan" ? "LAN" : "tailnet";
  return {
    name: "links",
    title: `move corosync to the ${network} addresses, in four edits of corosync.conf`,
    why: "corosync is not restarted; an edit that fails on any node is rolled back",
    usually: "usually 20-60 s",
    do: async (here, onProgress) => {
      const wanted = await move.wanted();
      const before = await readLanRecord(here);
      await writeLanRecord(here, { moving: move.to, members: recorded(nodes) });
      const ring = { cluster, all: nodes.map(({ host }) => host), onProgress, linkTimeoutMs: LINK_MS };
      await cluster.ha.withDisarmed(onProgress, async () => {
        try {
          await moveLinks(ring, wanted);
        } catch (error) {
          const isWhole = await readMovable(cluster, true).then(Boolean, () => false);
          // After an interrupted run, some names may have moved already, so there is no state to return to.
          if (!isWhole || before?.moving || !(error instanceof UserError)) throw error;
          await moveLinks(ring, move.origin).catch(() => Promise.reject(error));
          await writeLanRecord(here, move.to === "lan" ? before : undefined);
          throw new UserError(error.code, error.message, {
            likely: `${error.likely}, and corosync is running as before`,
            fix: "fix the cause (tailmox tailnet policy check --remote tests the policy), then run the same command again",
          });
        }
      });
      return `link 0 uses the ${network}`;
    },
  };
}

/** It took up to 32 s until a new link carried full-size packets (docs/facts/corosync.md#changing-links). */
const LINK_MS = 90_000;
