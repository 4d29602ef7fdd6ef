/**
 * corosync sends a message of up to 64 KiB as one burst, and repeats all of it if one packet is lost. Behind a router
 * whose queue is smaller, the message never arrives and /etc/pve hangs on all nodes. With `netmtu`, a message is one
 * packet, so each packet that arrives is progress (docs/dev/facts/corosync.md#small-router-queues).
 *
 * corosync reads that key only when it starts. A new cluster gets it while it has one node. Any other gets it
 * before a join, or before a node goes away, which may return behind another router.
 */

import { openCluster } from "../../cluster/cluster.ts";
import { UserError } from "../../errors.ts";
import type { Host } from "../../host/host.ts";
import { waitFor } from "../../host/run.ts";
import type { Step } from "../../host/step.ts";
import { editTotem, parseSections } from "../../pve/corosync/conf.ts";
import { LOCAL_CONF } from "../../pve/corosync/files.ts";
import { readQuorum, restartCorosync, sendsLargeMessages } from "../../pve/corosync/runtime.ts";
import { untilWritable } from "../../pve/files/probes.ts";
import { syncDisk } from "../../pve/publish-address.ts";
import type { ClusterStatus } from "../../pve/types.ts";
import type { ReachNode } from "./node-names.ts";

/** With its headers, a message of this size fits into one packet at a `knet_mtu` of 1200. */
export const SMALL_MESSAGES = { netmtu: 1080 } as const;

/** Plans the change for an existing cluster. A node that is offline gets it when it boots. */
export async function planSmallMessages(
  status: ClusterStatus,
  member: Host,
  reach: ReachNode,
  withLock: (work: () => Promise<void>, onProgress: (message: string) => void) => Promise<void>,
): Promise<Step[]> {
  const reached = await Promise.all(status.members.filter(({ online }) => online).map(reach));
  const all = reached.filter((one) => typeof one !== "string");
  const isLarge = await Promise.all(all.map(sendsLargeMessages));
  const nodes = all.filter((_, index) => isLarge[index]);
  if (nodes.length === 0) return [];
  const step: Step = {
    name: "message size",
    title: `make corosync send small messages, and restart it on ${nodes.map(({ name }) => name).join(", ")}`,
    why: "a home router may drop its large ones, and /etc/pve would hang; guests keep running",
    usually: "usually 15 s for each node",
    do: async (_, onProgress) => {
      const cluster = openCluster(member);
      const work = async () => {
        await cluster.corosync.untilUnlocked(onProgress);
        const before = (await cluster.corosync.read()) ?? "";
        const change = { what: "small corosync messages", undo: "remove netmtu from corosync.conf" };
        if (!totemOf(before)?.has("netmtu"))
          await cluster.corosync.publish(before, withSmallMessages(before), change);
        for (const node of nodes) {
          onProgress(`restarting corosync on ${node.name}`);
          await startSmallMessages(node);
        }
      };
      await withLock(() => cluster.ha.withDisarmed(onProgress, work), onProgress);
      return "done";
    },
  };
  return [step];
}

/**
 * Restarts corosync on a node unless it sends small messages already, and waits until the node is back with all the
 * votes that it saw before. The cluster's corosync.conf must have the key. Throws E_CLUSTER_NOT_WHOLE.
 */
export async function startSmallMessages(node: Host): Promise<void> {
  if (!(await sendsLargeMessages(node))) return;
  const hasKey = async () => totemOf((await node.text(LOCAL_CONF)) ?? "")?.has("netmtu") === true;
  if (!(await waitFor(20_000, 500, hasKey))) throw notBack(node, "has not received the new corosync.conf");
  const votes = (await readQuorum(node))?.totalVotes ?? 1;
  const isBack = await node.change({ what: "restart corosync", undo: "nothing" }, async (writer) => {
    await syncDisk(writer);
    await restartCorosync(writer);
    return waitFor(RETURN_MS, 500, async () => {
      const now = await readQuorum(writer);
      return now?.quorate === true && now.totalVotes >= votes && (await untilWritable(writer));
    });
  });
  if (!isBack) throw notBack(node, `is not back ${RETURN_MS / 1000} s after a restart of corosync`);
}

/** A QDevice may take 30 s to vote again (docs/dev/facts/corosync.md#votes). */
const RETURN_MS = 90_000;

function totemOf(text: string) {
  return parseSections(text)?.sections.find(({ name }) => name === "totem")?.keys;
}

function withSmallMessages(text: string): string {
  const version = Number(totemOf(text)?.get("config_version") ?? 0);
  return editTotem(text, { ...SMALL_MESSAGES, config_version: version + 1 });
}

function notBack({ name }: Host, what: string): UserError {
  return new UserError("E_CLUSTER_NOT_WHOLE", `${name} ${what}`, {
    likely: "corosync or pve-cluster has failed there, or the node has lost its connection",
    fix: `run tailmox doctor on ${name}, then run the same command again`,
  });
}
