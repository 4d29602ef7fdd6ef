/* This feature migrates guests between sites. Unrelated features may use only what is listed here. */

export { planMigrations } from "./migrate.ts";
export { isMovedByTailmox } from "./older-node.ts";
export { findMigrations, type Migration, type MigrationRequest } from "./plan.ts";
