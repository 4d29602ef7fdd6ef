/**
 * A cluster on the tailnet needs longer timeouts than on its LAN, even while all nodes are at one site: with Proxmox's,
 * a short pause or a restart of tailscaled breaks the ring (docs/dev/facts/corosync.md#changing-links).
 *
 * The timeouts change after the links, so that a failed edit on the way to the tailnet is noticed within seconds. Like
 * the edits of the links, this one keeps config_version, so a node that loses it in a power failure can still join.
 */

import type { Cluster } from "../../cluster/cluster.ts";
import { UserError } from "../../errors.ts";
import { seconds } from "../../format.ts";
import type { Host } from "../../host/host.ts";
import { pollUntil } from "../../host/run.ts";
import { FOUNDERS_SETTINGS, settingsEdit, totemSettings, totemTimers } from "../../links/index.ts";
import { type ConfEdit, editCorosyncConf, editTotem, presentValues } from "../../pve/corosync/conf.ts";
import { readCorosyncState, reloadAll } from "../../pve/corosync/runtime.ts";
import { syncNode } from "../../pve/publish-address.ts";
import { linksIn } from "../steps/link-edits.ts";

type Totem = ConfEdit["totem"];

const FOR_TAILNET = settingsEdit(FOUNDERS_SETTINGS);

/**
 * Returns the values that the move replaces in this corosync.conf, which already has its link on the tailnet. It returns
 * undefined if the owner's timeouts are long enough, or if they cannot be edited, which need not prevent the move.
 */
export function replacedTimeouts(text: string): Totem | undefined {
  try {
    const { totem } = presentValues(text, FOR_TAILNET);
    return (totem.token ?? 0) < FOUNDERS_SETTINGS.token ? totem : undefined;
  } catch (error) {
    if (error instanceof UserError) return undefined;
    throw error;
  }
}

/** The sentence for the plan. */
export function describeTimeouts(to: "tailnet" | "lan"): string {
  if (to === "lan") return "corosync gets the timeouts back that it had on the LAN.";
  return (
    `corosync's token timeout becomes ${seconds(FOUNDERS_SETTINGS.token)}, so that a short pause of Tailscale drops no node ` +
    "from the cluster. A failed node is then noticed later."
  );
}

/**
 * Sets the timeouts of a new cluster, or else restores `onLan`; the ping timers have then returned with the links.
 * Returns the names of the nodes that do not confirm them.
 */
export async function setTimeouts(
  { corosync, here }: Cluster,
  all: readonly Host[],
  onLan: Totem | undefined,
): Promise<string[]> {
  const before = (await corosync.read()) ?? "";
  const text = onLan ? editTotem(before, onLan) : editCorosyncConf(before, FOR_TAILNET);
  const undo = onLan ? "tailmox up" : "tailmox up --to-lan";
  if (text !== before) await corosync.publish(before, text, { what: "corosync's timeouts", undo });
  await Promise.allSettled(all.map(syncNode));
  const tokenMs = tokenOf(onLan ?? FOR_TAILNET.totem, text);
  const reload = async () => {
    // Derived timers need a second reload, and an interrupted run may have left corosync behind the file.
    await reloadAll(here);
    return (await Promise.all(all.map(readCorosyncState)))
      .filter(({ runtime }) => Number(runtime.get("runtime.config.totem.token")) !== tokenMs)
      .map(({ name }) => name);
  };
  return pollUntil(15_000, 3_000, reload, ({ length }) => length === 0);
}

/** The coefficient counts the nodes on link 0. */
function tokenOf({ token, token_coefficient }: Totem, text: string): number {
  const settings = totemSettings.parse({
    token: token || undefined,
    token_coefficient: token_coefficient ?? undefined,
  });
  return totemTimers(settings, linksIn(text).find(({ number }) => number === 0)?.addresses.size ?? 0).tokenMs;
}
