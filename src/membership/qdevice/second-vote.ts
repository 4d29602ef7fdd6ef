/**
 * Gives a node a second vote, or takes it away. Each node counts the votes of its own corosync.conf, so two nodes that
 * each have a file with their own second vote would both have quorum. A vote is therefore never moved in one change, and
 * is given only after every node has loaded and stored a file without one (docs/dev/facts/corosync.md#second-vote).
 */

import type { Cluster } from "../../cluster/cluster.ts";
import type { Voter } from "../../cluster/votes.ts";
import { UserError } from "../../errors.ts";
import type { Host } from "../../host/host.ts";
import { concurrently, runOrThrow, SYNC_MS, waitFor } from "../../host/run.ts";
import type { Step } from "../../host/step.ts";
import { SYNC } from "../../pve/backups.ts";
import { parseCorosyncConf, withVotes } from "../../pve/corosync/conf.ts";
import { LOCAL_CONF } from "../../pve/corosync/files.ts";
import { readQuorum } from "../../pve/corosync/runtime.ts";
import { primaryOf } from "../../pve/quorum.ts";
import type { ClusterStatus } from "../../pve/types.ts";
import { failure, readWholeCluster } from "./steps.ts";

/** The caller holds the cluster lock. `reach` connects to all nodes. Quorum is never lost, so HA stays armed. */
export function setVotes(
  cluster: Cluster,
  node: string,
  votes: 1 | 2,
  reach: () => Promise<readonly Host[]>,
): Step {
  const title = votes === 2 ? `give ${node} a second vote` : `take the second vote from ${node}`;
  return {
    name: "votes",
    code: "set-votes",
    title,
    usually: "usually 5 s",
    async do(_, onProgress) {
      const hosts = await reach();
      await cluster.corosync.untilUnlocked(onProgress);
      const old = (await cluster.corosync.read()) ?? "";
      const { members } = await readWholeCluster(cluster);
      const isDone = members.some((one) => one.name === node && one.votes === votes);
      const conf = isDone ? old : withVotes(old, node, votes);
      if (!isDone) {
        if (votes === 2) await untilStored(hosts, old);
        const undo = `tailmox config set primary-site ${votes === 2 ? "none" : node}`;
        await cluster.corosync.publish(old, conf, { what: title, undo });
      }
      await untilStored(hosts, conf);
      return `${node} has ${votes === 2 ? "two votes" : "one vote"}`;
    },
  };
}

/** The nodes with the votes that they have once a further node or a QDevice has replaced the primary site. */
export function withoutPrimary({ members, qdevice }: ClusterStatus): readonly Voter[] {
  return primaryOf(members, qdevice) ? members.map((node) => ({ ...node, votes: 1 })) : members;
}

/** The last node gives up its second vote, so that it is not the primary of whichever host joins next. */
export function resetLastVote(cluster: Cluster, staying: readonly Voter[]): Step[] {
  const [last, other] = staying;
  return last?.votes === 2 && !other ? [setVotes(cluster, last.name, 1, async () => [cluster.here])] : [];
}

/** Waits until every node counts the votes of this corosync.conf, and would do so after a power failure. */
async function untilStored(hosts: readonly Host[], conf: string): Promise<void> {
  const nodes = parseCorosyncConf(conf)?.nodes ?? [];
  const hasLoaded = async (host: Host) => {
    const [quorum, own] = await Promise.all([readQuorum(host), host.text(LOCAL_CONF)]);
    return own === conf && quorum?.quorate && nodes.every(({ id, votes }) => quorum.votes.get(id) === votes);
  };
  const isLoaded = await waitFor(30_000, 500, async () =>
    (await Promise.all(hosts.map(hasLoaded))).every(Boolean),
  );
  await concurrently(hosts, (host) =>
    host.change({ what: "sync", undo: "nothing" }, (writer) =>
      runOrThrow(writer, SYNC, failure(host.name), { timeoutMs: SYNC_MS }),
    ),
  );
  if (isLoaded) return;
  throw new UserError("E_VOTE", "not all nodes have loaded the votes in the cluster's corosync.conf", {
    likely: "a node is offline or overloaded, or its own copy of the file was edited",
    fix: "on this node, run tailmox doctor, then run the same command again",
  });
}
