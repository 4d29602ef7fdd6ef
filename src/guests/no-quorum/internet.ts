/**
 * The node of a primary site has quorum alone, and learns of a failover only from the other node. After a power failure it
 * boots faster than its router, and corosync's drop-in waits only about 70 s. While the node has no internet, this holds
 * its guests back for longer. It does not delay corosync, so the web interface works meanwhile, and can start any guest.
 */

import { reasonOf } from "../../errors.ts";
import { timeSpan } from "../../format.ts";
import { clock } from "../../host/clock.ts";
import type { Reader } from "../../host/host.ts";
import { waitFor } from "../../host/run.ts";
import type { Cluster } from "../../model/cluster.ts";
import { internetWaitMs } from "../../model/no-quorum/internet-wait.ts";
import { stopGuestsAtShutdown } from "../../model/no-quorum/module.ts";
import { readNeeded } from "../../model/records/no-quorum.ts";
import { readSettings, type Settings } from "../../model/settings/settings.ts";
import { hasCurrentFiles } from "../../model/splits/current-files.ts";
import { linkAddress, parseCorosyncConf } from "../../pve/corosync/conf.ts";
import { LOCAL_CONF } from "../../pve/corosync/files.ts";
import { primaryOf } from "../../pve/quorum.ts";
import { readConnection } from "../../tailnet/cli/tailnet.ts";
import { QUORUM_WAIT_MS } from "./boot-order.ts";

/** As in corosync's drop-in, the time for a node that is running to join, and for its changes to arrive. */
const CATCH_UP_MS = 100_000;
const USUAL_MS = 30_000;

/** How long this node waits for internet at boot, and the other node. Returns undefined if it does not wait. */
export async function readInternetWait(here: Reader, settings: Settings) {
  const waitMs = internetWaitMs(settings);
  const conf = parseCorosyncConf((await here.text(LOCAL_CONF)) ?? "");
  const other = conf?.nodes.find(({ name }) => name !== here.name);
  if (waitMs === 0 || !conf || !other || primaryOf(conf.nodes, conf.qdevice)?.name !== here.name)
    return undefined;
  // Such a node would wait for its own guest.
  if ((await readNeeded(here)).length > 0) return undefined;
  return { waitMs, peer: other.name, address: linkAddress(other) };
}

export async function awaitInternet(cluster: Cluster): Promise<void> {
  const { here } = cluster;
  const wait = await readInternetWait(here, await readSettings(here));
  if (!wait) return;
  const { waitMs, peer, address } = wait;
  // Without the control server, a node that has just booted cannot find the other one.
  const readTailnet = async () => {
    const status = (await readConnection(here))?.status;
    return status?.self.online ? status : undefined;
  };
  const isConnected = async () => (await cluster.isOnline(peer)) || (await readTailnet()) !== undefined;
  // tailscaled is still starting at first.
  if (!(await waitFor(Math.min(waitMs, USUAL_MS), 1_000, isConnected))) {
    console.error(
      `the guests wait up to ${timeSpan(waitMs)} for internet, because ${peer} may have taken them over`,
    );
    await stopGuestsAtShutdown(here).catch((error: unknown) => console.error(reasonOf(error)));
    if (!(await waitFor(waitMs - USUAL_MS, 2_000, isConnected)))
      return console.error("there is still no internet: the guests start as this node's /etc/pve has them");
  }
  const connectedMs = clock.monotonic();
  for (;;) {
    const hasJoined = await cluster.isOnline(peer);
    if (hasJoined && (await hasCurrentFiles(cluster)))
      return console.error(`/etc/pve has the changes of ${peer}`);
    const isRunning =
      hasJoined || (await readTailnet())?.peers.some((one) => one.address === address && one.online);
    if (clock.monotonic() - connectedMs >= (isRunning ? CATCH_UP_MS : QUORUM_WAIT_MS))
      return console.error(
        `no longer waiting for ${peer}: the guests start as this node's /etc/pve has them`,
      );
    await clock.sleep(1_000);
  }
}
