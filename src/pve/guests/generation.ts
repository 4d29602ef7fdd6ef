/**
 * A new generation ID tells a VM that it has gone back in time or is a copy, so that it reseeds its random numbers, and a
 * domain controller does not reuse its update numbers (docs/dev/facts/proxmox.md#snapshots).
 */

import { randomUUID } from "node:crypto";
import { settingsIn, withSettings } from "./edit-config.ts";

/** The position of a UUID's version. Proxmox never generates version 8, which is for custom use. */
const VERSION_AT = 14;

/** Leaves the configuration as it is if the guest has no such ID, or has it turned off. */
export function withNewGeneration(text: string): string {
  if ((settingsIn(text)?.vmgenid ?? "0") === "0") return text;
  return withSettings(text, new Map([["vmgenid", [...randomUUID()].with(VERSION_AT, "8").join("")]]));
}

/** Whether an ID comes from `withNewGeneration`, and is therefore no sign of a rollback by Proxmox. */
export function isOwnGeneration(id: string | undefined): boolean {
  return id?.[VERSION_AT] === "8";
}
