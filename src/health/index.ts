/* This feature diagnoses a cluster and monitors it. Other features may use only what is listed here. */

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
export { guestsProbe, replicasOf } from "./monitor/guests.ts";
export { testHeartbeat } from "./monitor/heartbeat.ts";
export {
  isInstalled as hasMonitor,
  pageOf as dashboardUrl,
  provideProgram,
  readDashboard,
  switchOff,
} from "./monitor/install.ts";
export { mailToRoot } from "./monitor/notify.ts";
export { monitorFilesPart, monitorPart } from "./monitor/part.ts";
export { planMonitorOn } from "./monitor/switch.ts";
export { parseWebhooks, testMessage, testWebhooks } from "./monitor/webhooks.ts";
export { readMoves } from "./movable-disks.ts";
export { readOutagePlans } from "./overview.ts";
export {
  type GuestFacts,
  type GuestFate,
  ifSitesAreLost,
  type SitesReport,
  siteLines,
  sitesReport,
} from "./site-loss.ts";
