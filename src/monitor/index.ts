/* This feature watches the cluster, sends alerts and serves the dashboard. Unrelated features may use only what is listed here. */

export { channelWarnings } from "./channel-test.ts";
export { guestsProbe, replicasOf } from "./guests.ts";
export { testHeartbeat } from "./heartbeat.ts";
export {
  isInstalled as hasMonitor,
  pageOf as dashboardUrl,
  provideProgram,
  readDashboard,
  switchOff,
} from "./install.ts";
export { DEFAULT_AFTER_S, readInstalled } from "./installed.ts";
export { notesPart } from "./notes.ts";
export { monitorFilesPart, monitorPart } from "./part.ts";
export { planMonitorOn } from "./switch.ts";
export { formatDelay } from "./wanted.ts";
export { CONFIRM_MAIL, newNtfyTopic, parseWebhooks, testMail, testWebhooks } from "./webhooks.ts";
