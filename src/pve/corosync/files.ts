import type { Reader } from "../../host/host.ts";
import { type ConfNode, parseCorosyncConf } from "./conf.ts";

/** The cluster's corosync.conf. When it changes, pmxcfs copies it to LOCAL_CONF on every node. */
export const MASTER_CONF = "/etc/pve/corosync.conf";
/** The file that corosync reads. It is on the node's own disk, so it can be read while /etc/pve hangs or is down. */
export const LOCAL_CONF = "/etc/corosync/corosync.conf";
/** The key with which the nodes authenticate corosync's traffic. */
export const AUTHKEY = "/etc/corosync/authkey";

/** Returns the nodes of LOCAL_CONF in the order of the file, or none on a standalone host. */
export async function readNodeList(reader: Pick<Reader, "text">): Promise<readonly ConfNode[]> {
  return parseCorosyncConf((await reader.text(LOCAL_CONF)) ?? "")?.nodes ?? [];
}
