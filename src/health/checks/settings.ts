/** Reports where a node does not match the cluster's settings or its release (src/settings/apply.ts). */

import type { Inspection } from "../../cluster/inspection/inspect.ts";
import type { InspectedCluster, InspectedNode } from "../../cluster/inspection/inspected.ts";
import { SHUT_OUT } from "../../cluster/removed-node.ts";
import { versionThere } from "../../host/program.ts";
import { maskProblem } from "../../parts/masks.ts";
import { applyOn, compareOn, resultOfReports } from "../../parts/steps.ts";
import { CONFIG_TIMER, CONFIG_UNIT, type PartReport } from "../../state/records/applied.ts";
import { PROTECT_UNIT } from "../../state/records/hold-units.ts";
import { OLDEST_PEER, VERSION } from "../../version.ts";
import type { Finding } from "../finding.ts";

/** A single failure is usually an outage that has just begun. After this time the timer has tried at least twice. */
const FAILING_MS = 12 * 60_000;
/** A command such as `upgrade` or `migrate` may well take hours. */
const WAITING_MS = 12 * 3_600_000;

/** Uses what each node's last run has recorded, so it is cheap enough for `status` and the monitor. */
export function recordedSettingFindings(facts: InspectedCluster): Finding[] {
  return distinct(facts.members.flatMap(recordedOn), facts);
}

function recordedOn({ name, applied, units }: InspectedNode): Finding[] {
  const isLasting = ({ stuckSinceMs = Infinity, error }: PartReport) =>
    (applied?.nowMs ?? 0) - stuckSinceMs >= (error ? FAILING_MS : WAITING_MS);
  const parts = applied?.parts ?? [];
  return [
    ...unitFindings(name, units),
    ...parts.flatMap(({ problems }) => problems),
    ...parts.filter(isLasting).map((part) => stuck(name, part)),
  ];
}

/** For `doctor`: asks each node for the difference as it is now. A node that is late is judged by its last run. */
export async function readSettingFindings(
  { facts, shells }: Inspection,
  withinMs: number,
): Promise<Finding[]> {
  const own = facts.members.find(({ here }) => here);
  const found = facts.members.map(async (member) => {
    const { name, units, pveHangs, quorum } = member;
    const shell = pveHangs || !quorum?.quorate ? undefined : shells.get(name);
    const [report, version] = shell
      ? await Promise.all([compareOn(shell, withinMs), versionThere(shell, withinMs)])
      : [];
    if (version && version !== VERSION && Bun.semver.order(version, OLDEST_PEER) < 0)
      return [tooOld(name, version)];
    if (report?.kind === "outdated") return own?.units.get(CONFIG_TIMER) === "active" ? [outdated(name)] : [];
    if (report?.kind !== "answered") return recordedOn(member);
    const pending = report.parts.flatMap((part) => part.pending);
    // A comparison runs no step, so only the last run knows that one fails.
    const failing = report.parts.flatMap((part) => {
      const last = member.applied?.parts.find(({ id, error }) => id === part.id && error);
      return part.error ? part : last && part.pending.length > 0 ? last : [];
    });
    return [
      ...unitFindings(name, units),
      ...report.parts.flatMap(({ problems }) => problems),
      ...failing.map((part) => stuck(name, part)),
      ...(pending.length > 0 ? [differs(name, pending, own?.name)] : []),
    ];
  });
  return distinct((await Promise.all(found)).flat(), facts);
}

/** Every node may report the same problem of the cluster. */
function distinct(all: readonly Finding[], facts: InspectedCluster): Finding[] {
  // An inspection that has tried the logins itself knows better.
  const isTried = facts.members.some(({ here, silent }) => !here && (silent ?? "shut out") === "shut out");
  const findings = all.filter(({ id }) => id !== SHUT_OUT || !isTried);
  return [...new Map(findings.map((one) => [`${one.id} ${one.what}`, one])).values()];
}

/** These masks cannot wait for the timer's next run, which reports all of them. */
function unitFindings(name: string, units: ReadonlyMap<string, string>): Finding[] {
  const stateOf = (unit: string) => units.get(unit.replace(/\.service$/, "")) ?? "";
  const masked = [CONFIG_TIMER, CONFIG_UNIT, PROTECT_UNIT].filter((unit) => stateOf(unit) === "masked");
  const isDown = ["inactive", "failed"].includes(stateOf(CONFIG_TIMER)) || stateOf(CONFIG_UNIT) === "failed";
  return [
    ...masked.map((unit) => maskProblem(name, unit)),
    ...(isDown && !masked.includes(CONFIG_UNIT) ? [timerDown(name)] : []),
  ];
}

function timerDown(name: string): Finding {
  return {
    id: "settings-timer",
    level: "danger",
    members: [name],
    what: `${name} does not apply the cluster's settings`,
    why: `${CONFIG_TIMER} is stopped, or its last run has failed. New guests and changed settings are not noticed there.`,
    fix: `on ${name}: journalctl -u ${CONFIG_UNIT} -n 30; systemctl start ${CONFIG_TIMER} ${CONFIG_UNIT}`,
  };
}

function stuck(name: string, { title, error, waiting }: PartReport): Finding {
  return {
    id: "settings-failing",
    level: "danger",
    members: [name],
    what: `${name} cannot keep ${title} up to date`,
    why: error
      ? `The last error was: ${error.what}: ${error.likely}`
      : `It has been waiting for hours, because ${waiting}.`,
    fix: error?.fix ?? "finish or cancel that operation, then run: tailmox config apply",
  };
}

function differs(name: string, pending: readonly string[], caller: string | undefined): Finding {
  return {
    id: "settings-pending",
    level: "advice",
    members: [name],
    what: `${name} does not match the cluster's settings or its release yet`,
    why: `Its next run of ${CONFIG_UNIT} will ${pending.join("; ")}.`,
    fix: "tailmox doctor --fix",
    repair: {
      title: `on ${name}: ${pending.join("; ")}`,
      usually: "usually 5-30 s",
      keepsHaArmed: true,
      do: async (shellOf) => resultOfReports(new Map([[name, await applyOn(shellOf(name), [], caller)]])),
    },
  };
}

function tooOld(name: string, version: string): Finding {
  return {
    id: "release-too-old",
    level: "danger",
    members: [name],
    what: `${name} has tailmox ${version}, which is too old to run beside this release`,
    why: `A version before ${OLDEST_PEER} can drop parts of the cluster's records, such as those of a failover.`,
    fix: "tailmox upgrade --tailmox-only",
  };
}

function outdated(name: string): Finding {
  return {
    id: "settings-unsupported",
    level: "advice",
    members: [name],
    what: `${name} has no tailmox that applies the cluster's settings`,
    why: "What is installed there keeps working, but changed settings and automatic replication do not reach it.",
    fix: `install this release of tailmox on ${name}; see tailmox help install`,
  };
}
