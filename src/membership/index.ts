/* This feature adds nodes to a cluster and removes them. Other features may use only what is listed here. */

export { corosyncPart } from "./steps/corosync-part.ts";
export { renewalPart, webPart } from "./up/web-part.ts";
