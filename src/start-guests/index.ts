/**
 * This feature starts and stops guests without quorum, at boot and for `tailmox guest`. src/services/start-guests.ts
 * gives the order of a boot, and src/quorum/no-quorum/ has the module that is loaded into Proxmox's programs.
 *
 * Unrelated features may use only what is listed here.
 */

export { startPart } from "./part.ts";
