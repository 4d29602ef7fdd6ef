/* This feature finds other hosts, measures the links to them, and tunes corosync for those links. Other features may use only what is listed here. */

export { unshape } from "./bandwidth/apply.ts";
export { readBandwidthFacts } from "./bandwidth/nodes.ts";
export { shapingPart } from "./bandwidth/part.ts";
export { applyShaping } from "./bandwidth/plan.ts";
export { measureRates } from "./bandwidth/rates.ts";
export { isShaped } from "./bandwidth/shaper.ts";
export { isShapingOn, switchShaping } from "./bandwidth/switch.ts";
export { PAUSE_TRANSFERS, readRouteWarnings } from "./check/checks.ts";
export { preflight, type Reach } from "./check/probe.ts";
export { formatFinding, outcomeOf, preflightError, showOutcome } from "./check/report.ts";
export { type AskedPeer, askingFrom, askPeers, claimOf } from "./discovery/ask.ts";
export { type Beacon, startBeacon } from "./discovery/beacon.ts";
export type { BeaconAnswer } from "./discovery/beacon-client.ts";
export {
  completeMemberships,
  formatGuestCount,
  formatMembership,
  isConfirmed,
  votesOf,
} from "./discovery/claims.ts";
export { type Asking, type Contact, contactPeer, openFellowMembers, openShell } from "./discovery/contact.ts";
export { awaitPeers, type VisiblePeer, visiblePeers } from "./discovery/find.ts";
export { formatOutsider, isOfflineOutsider, outsidersAmong } from "./discovery/outsiders.ts";
export type { Passwords } from "./discovery/passwords.ts";
export { workedRotationMs } from "./forecast/delays.ts";
export { type JoinForecast, joinForecast } from "./forecast/forecast.ts";
export { type LatencyMatrix, type Link, parseLatencyMatrix } from "./forecast/matrix.ts";
export { fullMesh, type Mesh } from "./forecast/mesh.ts";
export { FIRST_ID, idAtTheEnd, ringOrder, ringPosition } from "./forecast/ring.ts";
export {
  FOUNDERS_SETTINGS,
  OUTAGE_LIMIT_MS,
  parseSettingsFile,
  settingsEdit,
  type TotemSettings,
  totemSettings,
  totemTimers,
  tuneTexts,
  WATCHDOG_MS,
} from "./forecast/timers.ts";
export { GREEN_BELOW, perTime, roughChanges } from "./forecast/verdict.ts";
export { matrixFile } from "./latency/matrix-file.ts";
export { type MeasuredLink, measuredLink } from "./latency/measure.ts";
export { gentlePace, type HostProbe, probeFrom } from "./latency/probe-host.ts";
