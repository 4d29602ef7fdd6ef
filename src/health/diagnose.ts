import type { InspectedCluster } from "../cluster/inspection/inspected.ts";
import { worstFirst } from "../state/problem.ts";
import type { IsSure } from "./age.ts";
import { bandwidthChecks } from "./checks/bandwidth.ts";
import { certificates } from "./checks/certificates.ts";
import { clockChecks } from "./checks/clocks.ts";
import { configurationChecks, givenUp, hangs } from "./checks/configuration.ts";
import { mergeConflicts } from "./checks/conflicts.ts";
import { cutOffChecks, lostCards } from "./checks/cut-off.ts";
import { dataChecks, lostLogs } from "./checks/data.ts";
import { failoverChecks } from "./checks/failovers.ts";
import { haWithoutSpareVote } from "./checks/fencing.ts";
import { lanLockedOut, tailnetFiltered } from "./checks/firewall.ts";
import { holdChecks } from "./checks/holds.ts";
import { fillingFileSystems, hostChecks } from "./checks/host.ts";
import { instanceChecks } from "./checks/instances.ts";
import { lanFallbackChecks } from "./checks/lan-fallback.ts";
import { linkChecks } from "./checks/links.ts";
import { movedChecks } from "./checks/moved.ts";
import { nameChecks, ownName } from "./checks/names.ts";
import { rebootChecks } from "./checks/reboot.ts";
import { savedSpaceFindings } from "./checks/saved-space.ts";
import { renamedInTailnet } from "./checks/served-names.ts";
import { recordedSettingFindings } from "./checks/settings.ts";
import { spaceChecks } from "./checks/space.ts";
import { unreadableFiles } from "./checks/state.ts";
import { tailnetChecks } from "./checks/tailnet.ts";
import { thinPoolFindings } from "./checks/thin-pools.ts";
import { versionChecks } from "./checks/versions.ts";
import { serviceDown, voteChecks } from "./checks/votes.ts";
import { writtenConfChecks } from "./checks/written-conf.ts";
import type { Check, Finding } from "./finding.ts";
import { testFailoverFindings } from "./test-failovers.ts";

/** The checks that also apply to a standalone host. */
export const STANDALONE_CHECKS: readonly Check[] = [
  ownName,
  lostCards,
  serviceDown,
  hangs,
  givenUp,
  lostLogs,
  fillingFileSystems,
  unreadableFiles,
];

export const CHECKS: readonly Check[] = [
  ...configurationChecks,
  ...writtenConfChecks,
  ...voteChecks,
  haWithoutSpareVote,
  ...lanFallbackChecks,
  ...nameChecks,
  ...linkChecks,
  ...cutOffChecks,
  ...tailnetChecks,
  renamedInTailnet,
  ...movedChecks,
  lanLockedOut,
  tailnetFiltered,
  ...spaceChecks,
  thinPoolFindings,
  ...instanceChecks,
  ...failoverChecks,
  savedSpaceFindings,
  testFailoverFindings,
  mergeConflicts,
  ...holdChecks,
  ...dataChecks,
  unreadableFiles,
  recordedSettingFindings,
  ...rebootChecks,
  ...bandwidthChecks,
  ...clockChecks,
  certificates,
  ...hostChecks,
  ...versionChecks,
];

/**
 * For each finding, the findings that can cause it. It is hidden if such a cause concerns the same node or all nodes.
 */
const FOLLOWS: Readonly<Record<string, readonly string[]>> = {
  // No node loads a file with duplicate IDs, so it has not removed anybody.
  removed: ["same-nodeid"],
  "migration-address": ["tailscale-down", "moved-address"],
  "old-conf": ["frozen", "split", "same-nodeid"],
  "other-conf": ["same-nodeid", "on-lan"],
  "not-in-tailnet": ["on-lan"],
  "big-packets": ["half-moved", "on-lan"],
  "member-away": [
    "on-lan",
    "shut-out",
    "not-in-tailnet",
    "blocked-port",
    "removed",
    "frozen",
    "old-conf",
    "other-conf",
    "other-key",
    "corosync-down",
    "tailscale-down",
    "moved-address",
  ],
  "corosync-down": [
    "removed",
    "frozen",
    "old-conf",
    "other-conf",
    "other-key",
    "tailscale-down",
    "same-nodeid",
  ],
  "control-server": ["on-lan", "no-quorum", "tailscale-down"],
  "no-internet": ["on-lan"],
  "vote-silent": ["tailscale-down"],
  "lan-name": ["half-moved"],
  "pve-hangs": ["frozen", "pve-gave-up"],
  "no-quorum": ["shut-out", "frozen", "tailscale-down"],
  "no-shell": [
    "host-key",
    "tailscale-down",
    "half-moved",
    "shut-out",
    "member-away",
    "blocked-port",
    "frozen",
    "big-packets",
    "on-lan",
  ],
  // corosync drops packets with another key, and a node without tailscaled cannot be reached at all.
  "blocked-port": [
    "half-moved",
    "on-lan",
    "frozen",
    "old-conf",
    "other-conf",
    "other-key",
    "removed",
    "tailscale-down",
    "moved-address",
    "big-packets",
  ],
  "tailscale-apart": ["old-tailscale"],
  "link-down": [
    "half-moved",
    "on-lan",
    "blocked-port",
    "frozen",
    "member-away",
    "corosync-down",
    "old-conf",
    "tailscale-down",
    "moved-address",
  ],
  "network-service-error": ["no-quorum", "tailscale-down", "frozen"],
  "settings-failing": ["state-file", "no-quorum", "pve-hangs"],
  "login-unchecked": ["state-unchecked"],
  "hold-waiting": ["no-quorum"],
  "guest-stranded": ["no-quorum", "guest-diskless", "guest-stray"],
  restless: ["lossy", "blocked-port"],
  repeated: ["big-packets", "lossy", "restless"],
};

/** Returns the findings with the worst first, and without those that are only consequences of another. */
export function diagnose(
  facts: InspectedCluster,
  checks: readonly Check[] = CHECKS,
  isSure: IsSure = () => true,
): Finding[] {
  const all = checks.flatMap((check) => check(facts)).filter(isSure);
  return (
    all
      .filter((finding) => !all.some((cause) => follows(finding, cause)))
      // A planned absence is shown beside the votes, and not as a finding.
      .filter(({ id, level }) => id !== "member-away" || level !== "advice")
      .sort(worstFirst)
  );
}

/** The finding that says why corosync does not see a node. */
export function causeOf(node: string, findings: readonly Finding[]): Finding | undefined {
  const away = { id: "member-away", members: [node] };
  return (
    findings.find(({ id, members }) => id === away.id && members.includes(node)) ??
    findings.find((one) => one.level === "broken" && follows(away, one))
  );
}

export function follows(finding: Pick<Finding, "id" | "members">, cause: Finding): boolean {
  // Whatever follows from a stopped Tailscale also follows from a missing internet connection.
  const id = cause.id === "no-internet" ? "tailscale-down" : cause.id;
  if (!FOLLOWS[finding.id]?.includes(id)) return false;
  // A node that is cut off cannot see any other node, although they may all be healthy.
  const isCutOff = id === "tailscale-down" || id === "shut-out";
  const isAboutAll = isCutOff || finding.members.length === 0 || cause.members.length === 0;
  return isAboutAll || finding.members.some((name) => cause.members.includes(name));
}
