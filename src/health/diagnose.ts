import type { ClusterFacts } from "../pve/probes.ts";
import type { IsSure } from "./age.ts";
import { lineChecks } from "./checks/bandwidth.ts";
import { configurationChecks, givenUp } from "./checks/configuration.ts";
import { dataChecks, lostLogs } from "./checks/data.ts";
import { takeoverChecks } from "./checks/failovers.ts";
import { haWithoutSpareVote } from "./checks/fencing.ts";
import { houseChecks } from "./checks/lan-fallback.ts";
import { linkChecks } from "./checks/links.ts";
import { nameChecks, ownName } from "./checks/names.ts";
import { protectionChecks } from "./checks/protection.ts";
import { rebootChecks } from "./checks/reboot.ts";
import { unfinishedMigrations, unreadableFiles } from "./checks/state.ts";
import { tailnetChecks } from "./checks/tailnet.ts";
import { versionChecks } from "./checks/versions.ts";
import { serviceDown, voteChecks } from "./checks/votes.ts";
import { writtenConfChecks } from "./checks/written-conf.ts";
import type { Check, Finding } from "./finding.ts";

/** What can be wrong with a host in no cluster. */
export const STANDALONE_CHECKS: readonly Check[] = [ownName, serviceDown, givenUp, lostLogs, unreadableFiles];

export const CHECKS: readonly Check[] = [
  ...configurationChecks,
  ...writtenConfChecks,
  ...voteChecks,
  haWithoutSpareVote,
  ...houseChecks,
  ...nameChecks,
  ...linkChecks,
  ...tailnetChecks,
  ...takeoverChecks,
  ...protectionChecks,
  ...dataChecks,
  unreadableFiles,
  unfinishedMigrations,
  ...rebootChecks,
  ...lineChecks,
  ...versionChecks,
];

/** What follows from something else, which is all that has to be said then: about the same member, or about all. */
const FOLLOWS: Readonly<Record<string, readonly string[]>> = {
  // Nobody is given such a file, and nobody was removed by it.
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
  "control-server": ["on-lan", "no-quorum"],
  "lan-name": ["half-moved"],
  "pve-hangs": ["frozen", "pve-gave-up"],
  "no-quorum": ["shut-out", "frozen", "tailscale-down"],
  "no-shell": ["half-moved", "shut-out", "member-away", "blocked-port", "frozen", "big-packets", "on-lan"],
  // Others drop what has another key, and a host without tailscaled is not there at all.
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
  "hold-waiting": ["no-quorum"],
  restless: ["lossy", "blocked-port"],
  repeated: ["big-packets", "lossy", "restless"],
};

const LEVELS = ["broken", "danger", "advice"] as const;

/** Everything that is wrong, worst first, without what only follows from it. */
export function diagnose(
  facts: ClusterFacts,
  checks: readonly Check[] = CHECKS,
  isSure: IsSure = () => true,
): Finding[] {
  const all = checks.flatMap((check) => check(facts)).filter(isSure);
  return (
    all
      .filter((finding) => !all.some((cause) => follows(finding, cause)))
      // Off on purpose: status, doctor and the page say it with the votes.
      .filter(({ id, level }) => id !== "member-away" || level !== "advice")
      .sort((a, b) => LEVELS.indexOf(a.level) - LEVELS.indexOf(b.level))
  );
}

function follows(finding: Finding, cause: Finding): boolean {
  if (!FOLLOWS[finding.id]?.includes(cause.id)) return false;
  // Such a member sees nobody, and only itself sees why: the others may be well.
  const isCutOff = cause.id === "tailscale-down" || cause.id === "shut-out";
  const isAboutAll = isCutOff || finding.members.length === 0 || cause.members.length === 0;
  return isAboutAll || finding.members.some((name) => cause.members.includes(name));
}
