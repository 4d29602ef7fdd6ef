/* This feature keeps restore points, and restores guests from them. Unrelated features may use only what is listed here. */

export { savedSpacePart } from "./saved-space.ts";
export { readLeftPoints, restorePointsPart } from "./scheduled/part.ts";
