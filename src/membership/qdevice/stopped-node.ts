import { openCluster } from "../../cluster/cluster.ts";
import type { Host } from "../../host/host.ts";
import { linkAddress, parseCorosyncConf } from "../../pve/corosync/conf.ts";
import { removeNode } from "../../pve/pvecm.ts";
import { sameName } from "../../pve/types.ts";
import { doWithoutQdevice } from "./lost-vote.ts";
import { dropWithQdevice } from "./set-aside.ts";

/**
 * Like `removeNode`, for a host whose corosync is known to be stopped: it has left, or its join has failed. The other
 * nodes may have relied on a QDevice that has failed since.
 */
export async function removeStoppedNode(
  remaining: Host,
  node: { readonly name: string; readonly address: string },
  onProgress: (message: string) => void = () => undefined,
): Promise<void> {
  const cluster = openCluster(remaining);
  const nodes = parseCorosyncConf((await cluster.corosync.read()) ?? "")?.nodes ?? [];
  const entry = nodes.find((one) => sameName(one.name, node.name) && linkAddress(one) === node.address);
  if (entry) {
    await doWithoutQdevice(remaining, entry.name);
    await dropWithQdevice(cluster, entry.name, onProgress);
  }
  await removeNode(remaining, node);
}
