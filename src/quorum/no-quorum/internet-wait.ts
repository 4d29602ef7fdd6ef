/** Decides which nodes hold their guests back at boot until they have contact (src/start-guests/internet.ts). */

import { isSameSite } from "../../cluster/sites/sites.ts";
import { timeSpan } from "../../format.ts";
import { detail, type Loss } from "../../host/plan.ts";
import { inTailnetRange } from "../../ip.ts";
import { linkAddress, parseCorosyncConf } from "../../pve/corosync/conf.ts";
import { majorityOf, sumVotes } from "../../pve/quorum.ts";
import {
  DEFAULT_INTERNET_WAIT_MS,
  START_WITHOUT_QUORUM,
  WAIT_FOR_INTERNET,
} from "../../state/settings/keys.ts";
import type { Settings } from "../../state/settings/settings.ts";

export interface InternetWait {
  readonly waitMs: number;
  /** Any of these nodes can tell of a failover: those at other sites, or all others if there is only one site. */
  readonly peers: readonly { readonly name: string; readonly address: string }[];
}

/**
 * A node waits if it could start guests without meeting any of those peers: because of the setting start-without-quorum,
 * or because its own site, a second vote or the QDevice gives it quorum. Any other node waits for quorum anyway.
 */
export function internetWaitOf(node: string, confText: string, settings: Settings): InternetWait | undefined {
  const waitMs = internetWaitMs(settings);
  const conf = parseCorosyncConf(confText);
  if (waitMs === 0 || !conf) return undefined;
  const others = conf.nodes.filter(({ name }) => name !== node);
  const remote = others.filter(({ name }) => isSameSite(settings, node, name) !== true);
  const peers = (remote.length > 0 ? remote : others).filter((one) => inTailnetRange(linkAddress(one)));
  const votes = sumVotes(conf.nodes) + Number(conf.qdevice);
  const startsAlone =
    (settings.peek(START_WITHOUT_QUORUM) ?? "off") !== "off" || votes - sumVotes(peers) >= majorityOf(votes);
  if (peers.length === 0 || !startsAlone) return undefined;
  return { waitMs, peers: peers.map((one) => ({ name: one.name, address: linkAddress(one) })) };
}

function internetWaitMs(settings: Settings): number {
  return settings.peek(WAIT_FOR_INTERNET) ?? DEFAULT_INTERNET_WAIT_MS;
}

/** The price of the setting wait-for-internet, for a plan. */
export function describeInternetWait(settings: Settings, node = "a node"): Loss {
  const waitMs = internetWaitMs(settings);
  if (waitMs === 0)
    return `If ${node} boots without internet, it starts its guests after about a minute, also those that were failed over.`;
  return detail(
    `If ${node} boots without internet, its guests stay off for up to ${timeSpan(waitMs)}, except its router and DNS. ` +
      `The setting ${WAIT_FOR_INTERNET.key} changes that time.`,
    `After a boot without internet, most guests stay off for up to ${timeSpan(waitMs)}.`,
  );
}
