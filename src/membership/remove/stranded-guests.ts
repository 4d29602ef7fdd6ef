import type { Section } from "../../pve/files/section-file.ts";
import { isAvailableOn } from "../../pve/guests/storage.ts";

// This file goes with its last importer.
export { isShared } from "../../pve/guests/storage.ts";
export { absentDisks, type StrandedGuest, strandedGuests } from "../../pve/guests/stranded.ts";

export function isFor(node: string, storage: Section): boolean {
  return isAvailableOn(storage, node);
}
