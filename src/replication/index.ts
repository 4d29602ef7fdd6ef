/* This feature replicates guests. Unrelated features may use only what is listed here. */

export { replicationPart } from "./auto/part.ts";
export { type GuestRow, listReplicas, listWithSites } from "./list.ts";
export { replicateAutomatically } from "./replicate.ts";
