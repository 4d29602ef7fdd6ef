/* This feature gathers what `status` shows. Unrelated features may use only what is listed here. */

export { readOutagePlans } from "./overview.ts";
