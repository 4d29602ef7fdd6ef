/** Notices that this node has been removed. The monitor cannot, because it does not log in to the other nodes. */

import { WEB_PORT } from "../../cluster/inspection/inspect.ts";
import { parseRemovedNode, REMOVED_PROBES, shutOutProblem } from "../../cluster/removed-node.ts";
import { gather } from "../../host/gather.ts";
import type { Host } from "../../host/host.ts";
import type { Part } from "../../parts/part.ts";
import { linkAddress } from "../../pve/corosync/conf.ts";
import { readNodeList } from "../../pve/corosync/files.ts";
import { readMembers } from "../../pve/membership.ts";
import { reachHost } from "../../pve/ssh.ts";
import { sameName } from "../../pve/types.ts";

export const removalPart: Part = {
  id: "removal",
  title: "the check whether this node was removed",
  isLocal: true,
  async plan({ cluster: { here }, node }) {
    const members = await readMembers(here).catch(() => undefined);
    const isAlone =
      members && [...members.nodes].every(([name, { online }]) => !online || sameName(name, node));
    const others = isAlone ? (await readNodeList(here)).filter(({ name }) => !sameName(name, node)) : [];
    const answers = await Promise.all(others.map((one) => tryLogin(here, one.name, linkAddress(one))));
    const rejecting = others.filter((_, index) => answers[index] === "rejected").map(({ name }) => name);
    if (rejecting.length === 0 || answers.includes("accepted")) return { steps: [] };
    const removed = parseRemovedNode(node, await gather(here, REMOVED_PROBES, 10_000));
    return { steps: [], problems: [shutOutProblem(removed, rejecting)] };
  },
};

/**
 * A node that is booting rejects every key until it has /etc/pve, and its web interface starts only after that. For a
 * node that is off, which may last for weeks, this starts no program.
 */
async function tryLogin(here: Host, name: string, address: string) {
  if ((await here.tryTcp(address, WEB_PORT, 2_000)).kind !== "open") return "unknown";
  const login = await reachHost(here, { name, address });
  if (login.kind === "host") return "accepted";
  return login.stderr.includes("Permission denied") ? "rejected" : "unknown";
}
