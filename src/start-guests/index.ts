/* This feature starts and stops guests without quorum. Unrelated features may use only what is listed here. */

export { startPart } from "./part.ts";
