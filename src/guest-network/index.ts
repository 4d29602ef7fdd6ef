/**
 * This feature lets guests keep their addresses at another site (docs/dev/facts/guest-network.md).
 *
 * The table in src/state/records/network.ts is the only state that its parts share. enable.ts and the service fill the
 * table with the LANs and addresses that learn/ finds, and rewire.ts records a guest's move in it. Each node's service
 * derives a `Layout` from the table, from which kernel/ builds the bridges, gateways and proxies.
 *
 * src/membership/ may not import this folder, so `leave` and `undo` remove the service with the hidden `tailmox network
 * --uninstall`, as the package does.
 *
 * Unrelated features may use only what is listed here.
 */

export { enableNetwork } from "./enable.ts";
export { subnetsWithGuests } from "./enable-report.ts";
export {
  discoverOwnLans,
  nodeLansPart,
  readApprovedSubnets,
  recordApprovedSubnets,
} from "./node-lans.ts";
export { networkPart } from "./part.ts";
export { switchNetwork } from "./switch.ts";
export { networkServicePart } from "./unit.ts";
