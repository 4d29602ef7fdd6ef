/**
 * This feature adds nodes to a cluster and removes them.
 *
 * - up/ has `up`, `admit` and `undo`, and steps/ has their steps. up/up.ts lists the phases. remote/ is `up HOST...`.
 * - import/ brings a joining host's guests and settings along, rename/ renames a standalone host, and rollback/ reverts
 *   a join that has failed.
 * - lan/ moves a LAN cluster to the tailnet and back.
 * - leave/, remove/, recover/ and qdevice/ have the commands of those names.
 *
 * Other features may use only what is listed here.
 */

export { readPrimarySite, setPrimarySite } from "./primary-site.ts";
export { addQdevice } from "./qdevice/qdevice.ts";
export { planQdeviceTailscale, QDEVICE_TAG } from "./qdevice/tailscale.ts";
export { logInOverSsh, parseTarget } from "./remote/ssh.ts";
export { corosyncPart } from "./steps/corosync-part.ts";
export { editDevice } from "./steps/edit-device.ts";
export { renewalPart, webPart } from "./up/web-part.ts";
