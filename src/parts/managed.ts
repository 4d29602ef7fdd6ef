/** Decides whether tailmox maintains a host. The package alone is no reason, and `undo` removes every reason. */

import { readBlock } from "../cluster/hosts-file.ts";
import type { Reader } from "../host/host.ts";
import { unitPath } from "../host/unit.ts";
import { isTailnetAddress } from "../ip.ts";
import { linkAddress } from "../pve/corosync/conf.ts";
import { readNodeList } from "../pve/corosync/files.ts";
import { sameName } from "../pve/types.ts";
import { addressOfLink, readLanState } from "../state/records/lan-move.ts";
import { SETTINGS_STATE } from "../state/records/settings.ts";
import { PERMANENT_UNITS } from "../state/registry/units.ts";

export const DROP_IN_PATH = unitPath("corosync.service.d/tailmox.conf");

/** Whether tailmox has installed something on this host, or should. A mask, which is empty, is the owner's. */
export async function isManaged(here: Reader, node: string): Promise<boolean> {
  for (const path of [DROP_IN_PATH, ...PERMANENT_UNITS.flatMap(({ names }) => names.map(unitPath))])
    if (await here.text(path)) return true;
  return isManagedTailnetNode(here, node);
}

/**
 * Whether this node's corosync uses the tailnet, in a cluster that tailmox manages. Such a node should have everything
 * that `up` installs. `undo` refuses to run on it, so nothing that the owner has undone comes back.
 */
export async function isManagedTailnetNode(here: Reader, node: string): Promise<boolean> {
  const own = (await readNodeList(here)).find(({ name }) => sameName(name, node));
  if (!own || own.links.size === 0) return false;
  if (!isTailnetAddress(await addressOfLink(here, linkAddress(own)))) return false;
  const isOurs =
    (await here.text(DROP_IN_PATH)) !== undefined ||
    readBlock((await here.text("/etc/hosts")) ?? "") !== undefined ||
    (await here.text(SETTINGS_STATE.path)) !== undefined;
  // A LAN may use the same range, and an unfinished move may end on either side.
  return isOurs && (await readLanState(here, node)) === undefined;
}
