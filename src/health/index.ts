/* This feature diagnoses a cluster. Unrelated features may use only what is listed here. */

export { needsTailnetForQuorum } from "./checks/reboot.ts";
export { diagnose } from "./diagnose.ts";
export { outageCommands } from "./figures/commands.ts";
export { figuresOf, prospectsOn } from "./figures/figures.ts";
export { verdictLines } from "./figures/lines.ts";
export type { Figures, OutagePlan } from "./figures/schema.ts";
export type { Finding } from "./finding.ts";
export { readFootprint } from "./footprint.ts";
export {
  assessProtection,
  fixesOf,
  formatVerdict,
  type GuestProtection,
  itemsOf,
  type ProtectionReport,
  protectionReport,
  survives,
} from "./guest-protection.ts";
export { readMoves } from "./movable-disks.ts";
export {
  type GuestFacts,
  type GuestFate,
  ifSitesAreLost,
  type SitesReport,
  siteLines,
  sitesReport,
} from "./site-loss.ts";
