import { openCluster } from "../../cluster/cluster.ts";
import { UserError } from "../../errors.ts";
import type { Host } from "../../host/host.ts";
import type { Step } from "../../host/step.ts";
import { HA_NOTE } from "../../pve/ha/disarm.ts";
import type { ClusterStatus } from "../../pve/types.ts";
import type { JoinLock } from "../steps/join-cluster.ts";
import { linksIn } from "../steps/link-edits.ts";
import { LINK_MS, moveLinks } from "../steps/move-links.ts";
import type { ReachNode } from "../steps/node-names.ts";

/**
 * Plans to leave a cluster with its tailnet link alone, because corosync needs an address on every link for a new node.
 * `member` is a connection to one of its nodes. Throws E_COROSYNC_LINKS unless all nodes can be watched during the edit.
 */
export async function planExtraLinks(
  status: ClusterStatus,
  member: Host,
  reach: ReachNode,
  lock: Pick<JoinLock, "take" | "release">,
): Promise<Step[]> {
  const cluster = openCluster(member);
  const locked =
    (work: (onProgress: (message: string) => void) => Promise<string>): Step["do"] =>
    async (_, onProgress) => {
      await lock.take(onProgress);
      return work(onProgress).finally(lock.release);
    };
  if ((status.links ?? 1) === 1) {
    if ((await member.text(HA_NOTE)) === undefined) return [];
    const title = "arm HA, which an interrupted run has left disarmed";
    const arm = locked((onProgress) => cluster.ha.armAgain(onProgress).then(() => "armed"));
    return [{ name: "HA", title, usually: "usually 20 s", do: arm }];
  }
  const readLinks = async () => linksIn((await cluster.corosync.read()) ?? "");
  const extra = (await readLinks())
    .slice(1)
    .map(({ number, addresses }) => `link ${number} (${[...addresses.values()].join(", ")})`);
  const reached = await Promise.all(status.members.map((node) => (node.online ? reach(node) : "offline")));
  const all = reached.filter((one) => typeof one !== "string");
  const missing = status.members
    .filter((_, index) => typeof reached[index] === "string")
    .map(({ name }) => name);
  if (missing.length > 0) {
    throw new UserError(
      "E_COROSYNC_LINKS",
      `the join has to remove ${extra.join(" and ")} from "${status.name}", but cannot reach ${missing.join(", ")}`,
      {
        likely:
          "a new node needs an address on every link, and a link is removed only while all nodes can be checked",
        fix: "bring all nodes online, then run the same command again; for a manual join, see tailmox help recovery",
      },
    );
  }
  const step: Step = {
    name: "links",
    title: `remove corosync's ${extra.join(" and ")} from "${status.name}", which then has only its tailnet link`,
    why: "a new node needs an address on every link; corosync is not restarted, and a failed join does not bring the link back",
    usually: "usually 5 s, or 40 s with HA",
    do: locked(async (onProgress) => {
      const ring = {
        cluster,
        all,
        onProgress,
        linkTimeoutMs: LINK_MS,
        undo: `add ${extra.join(" and ")} again`,
      };
      await cluster.ha.withDisarmed(onProgress, async () => moveLinks(ring, (await readLinks()).slice(0, 1)));
      return "removed";
    }),
  };
  return [step];
}
