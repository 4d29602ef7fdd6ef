/**
 * A node learns of a failover only from the other nodes. After a power failure it boots faster than its router, so while
 * it has no internet, this holds its guests back, whether it has quorum or not. It does not delay corosync, so the owner
 * can start any guest meanwhile.
 */

import type { Cluster } from "../cluster/cluster.ts";
import { reasonOf } from "../errors.ts";
import { listed, timeSpan } from "../format.ts";
import { clock } from "../host/clock.ts";
import type { Reader } from "../host/host.ts";
import { LOCAL_CONF } from "../pve/corosync/files.ts";
import { readMembers } from "../pve/membership.ts";
import { type InternetWait, internetWaitOf } from "../quorum/no-quorum/internet-wait.ts";
import { stopGuestsAtShutdown } from "../quorum/no-quorum/module.ts";
import { hasCurrentFiles } from "../quorum/splits/current-files.ts";
import type { Settings } from "../state/settings/settings.ts";
import { readConnection } from "../tailnet/cli/tailnet.ts";
import { QUORUM_WAIT_MS } from "./boot-order.ts";

/** As in corosync's drop-in, the time for a node that is running to join, and for its changes to arrive. */
const CATCH_UP_MS = 100_000;
/** tailscaled is still starting at first. */
const USUAL_MS = 30_000;
const GIVING_UP = "the guests start as this node's /etc/pve has them";

/** Returns undefined if this node does not wait. */
export async function readInternetWait(here: Reader, settings: Settings): Promise<InternetWait | undefined> {
  return internetWaitOf(here.name, (await here.text(LOCAL_CONF)) ?? "", settings);
}

/** Calls `onOffline` once, when it is clear that the node lacks internet. */
export async function awaitInternet(
  cluster: Cluster,
  { waitMs, peers }: InternetWait,
  onOffline: () => void,
): Promise<void> {
  const { here } = cluster;
  const names = listed(peers.map(({ name }) => name));
  const beganMs = clock.monotonic();
  let connectedMs: number | undefined;
  let hasSaid = false;
  for (;;) {
    // One failed read must not end the wait.
    const contact = await readContact(cluster, peers).catch((): Contact => "offline");
    const nowMs = clock.monotonic();
    if (contact === "current") return console.error("/etc/pve has the changes of the other nodes");
    connectedMs = contact === "offline" ? undefined : (connectedMs ?? nowMs);
    if (connectedMs !== undefined) {
      if (nowMs - connectedMs >= (contact === "expected" ? CATCH_UP_MS : QUORUM_WAIT_MS))
        return console.error(`no longer waiting for ${names}: ${GIVING_UP}`);
    } else if (nowMs - beganMs >= waitMs) return console.error(`there is still no internet: ${GIVING_UP}`);
    else if (!hasSaid && nowMs - beganMs >= USUAL_MS) {
      hasSaid = true;
      console.error(
        `the guests wait up to ${timeSpan(waitMs)} for internet, because ${names} may have taken them over`,
      );
      await stopGuestsAtShutdown(here).catch((error: unknown) => console.error(reasonOf(error)));
      onOffline();
    }
    await clock.sleep(1_000);
  }
}

/** "expected" means that a peer is running, and its changes have yet to arrive. */
type Contact = "offline" | "connected" | "expected" | "current";

async function readContact(cluster: Cluster, peers: InternetWait["peers"]): Promise<Contact> {
  const members = await readMembers(cluster.here);
  const missing = peers.filter(({ name }) => !members?.nodes.get(name)?.online);
  const hasJoined = missing.length < peers.length;
  if (hasJoined && members?.cluster?.quorate)
    return (await hasCurrentFiles(cluster)) ? "current" : "expected";
  // Without the control server, a node that has just booted cannot find the others.
  const status = (await readConnection(cluster.here))?.status;
  if (!status?.self.online) return hasJoined ? "connected" : "offline";
  const isRunning = status.peers.some(
    (one) => one.online && missing.some(({ address }) => address === one.address),
  );
  return isRunning ? "expected" : "connected";
}
