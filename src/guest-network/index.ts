/* This feature lets guests keep their addresses at another site. Unrelated features may use only what is listed here. */

export { enableNetwork } from "./enable.ts";
export {
  discoverOwnLans,
  nodeLansPart,
  readApprovedSubnets,
  recordApprovedSubnets,
} from "./node-lans.ts";
export { networkPart } from "./part.ts";
export { switchNetwork } from "./switch.ts";
export { networkServicePart } from "./unit.ts";
