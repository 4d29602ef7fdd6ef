import { z } from "zod";
import { changeFlags, defineCommand } from "../cli/command.ts";
import { duration } from "../cli/flags.ts";
import { envelope } from "../cli/report-error.ts";
import { assertRoot, type CommandContext, changeHere, type Done, openReadOnlyHost } from "../cli/run.ts";
import { UserError } from "../errors.ts";
import { wrap } from "../format.ts";
import { readLocalStateFindings } from "../health/checks/state.ts";
import { formatPlannedAbsence, votesOf, whoMayFail } from "../health/checks/votes.ts";
import { ALONE, CHECKS, diagnose } from "../health/diagnose.ts";
import { type Finding, reportOf } from "../health/finding.ts";
import type { Host } from "../host/host.ts";
import { plain } from "../host/log.ts";
import { applySteps, type Step } from "../host/step.ts";
import { agreed } from "../host/ui.ts";
import { withHaDisarmed } from "../pve/ha/ha.ts";
import { type Inspection, inspectCluster, inspectHost } from "../pve/inspect.ts";
import type { ClusterFacts } from "../pve/probes.ts";
import { formatMayFail } from "../pve/quorum.ts";

export const doctorCommand = defineCommand({
  name: "doctor",
  summary: "Check all nodes, and list problems and their fixes, worst first.",
  flags: {
    fix: ["--fix", "apply the safe fixes, after showing the plan"],
    wait: ["--wait <TIME>", "how long to wait for the nodes to respond", duration("1s", "5m").prefault("8s")],
    ...changeFlags,
    logFile: [
      "--log-file <FILE>",
      "where to write a log (default: none; with --fix /var/log/tailmox.log)",
      z.string().optional(),
    ],
  },
  help: `Changes nothing unless you add --fix. It works on any Proxmox VE cluster, even
one that tailmox did not create. The exit code is 1 if something is broken or
about to break. More: tailmox help troubleshooting

Examples:
  tailmox doctor
  tailmox doctor --fix --dry-run
  tailmox doctor --fix
  tailmox doctor --wait 30s
      for slow links or very busy nodes
  tailmox doctor --json`,
  async run(flags) {
    assertRoot();
    if (!flags.fix) {
      const { findings, lines, result } = await look(openReadOnlyHost(flags), flags.wait);
      console.log(flags.json ? envelope({ ok: true, result }) : plain(lines.join("\n")));
      return findings.some(({ level }) => level !== "advice") ? 1 : 0;
    }
    const { logFile = changeFlags.logFile[2].parse(undefined) } = flags;
    return changeHere("tailmox doctor --fix", { ...flags, logFile }, (place) => fix(place, flags));
  },
});

/** What is wrong, in words and for --json, and how to get at it. */
interface Looked {
  readonly findings: readonly Finding[];
  readonly lines: readonly string[];
  readonly result: object;
  readonly shellOf: (member: string) => Host;
  /** Where HA can be disarmed while something is repaired. */
  readonly keeper: Host | undefined;
}

async function look(host: Host, withinMs: number): Promise<Looked> {
  const [seen, local] = await Promise.all([
    inspectCluster(host, { withinMs, isThorough: true }),
    readLocalStateFindings(host),
  ]);
  if (!seen) return lookAlone(host, withinMs, local);
  const findings = diagnose(seen.facts, [...CHECKS, () => local]);
  return {
    findings,
    lines: doctorLines(seen.facts, findings),
    result: resultOf(seen.facts, findings),
    shellOf: (member) => shellOf(member, seen),
    keeper: keeperOfHa(seen),
  };
}

async function lookAlone(host: Host, withinMs: number, local: readonly Finding[]): Promise<Looked> {
  const findings = diagnose(await inspectHost(host, withinMs), [...ALONE, () => local]);
  return {
    findings,
    lines: ["This host is not in a cluster. Next: tailmox up", ...findings.flatMap(findingLines)],
    result: { cluster: null, findings: findings.map(reportOf) },
    shellOf: () => host,
    keeper: undefined,
  };
}

/** Looks, shows what can be done, does it, and looks again. */
async function fix(
  { host, journal, screen, ask }: CommandContext,
  options: { readonly dryRun: boolean; readonly yes: boolean; readonly wait: number },
): Promise<Done> {
  const before = await look(host, options.wait);
  for (const line of before.lines) screen.say(line);
  const repairs = before.findings.flatMap(({ repair }) => repair ?? []);
  if (repairs.length === 0) {
    const lines = before.findings.length === 0 ? [] : ["", "--fix cannot correct any of these problems."];
    return { outcome: "nothing to do", result: { ...before.result, fixed: [] }, lines };
  }
  const steps = repairs.map((repair): Step => {
    const work = () => repair.do(before.shellOf);
    return {
      ...{ name: repair.title, title: repair.title, usually: repair.usually, check: async () => false },
      do: (_, doing) => (before.keeper ? withHaDisarmed(before.keeper, doing, work) : work()),
    };
  });
  const plan = { command: "doctor --fix", title: "Plan", steps, losses: [] };
  if (!(await agreed(plan, options, { progress: screen, journal, ask }))) {
    const lines = ["Dry run: nothing was changed."];
    return { outcome: "dry run", result: { ...before.result, fixed: [] }, lines };
  }
  await applySteps(host, steps, screen);
  const after = await look(host, options.wait);
  return {
    outcome: "fixed",
    result: { ...after.result, fixed: repairs.map(({ title }) => title) },
    lines: ["", ...after.lines],
  };
}

/** A member that can tell HA something: one with /etc/pve. While that hangs none can, and each question to HA would. */
export function keeperOfHa({ facts, shells }: Inspection): Host | undefined {
  if (facts.members.some(({ waitsForMs, pveHangs }) => waitsForMs !== undefined || pveHangs))
    return undefined;
  const able = facts.members.filter((one) => one.quorum?.quorate && one.published && !one.hasGivenUp);
  const best = able.find(({ here }) => here) ?? able[0];
  return best && shells.get(best.name);
}

function shellOf(member: string, { shells }: Inspection): Host {
  const shell = shells.get(member);
  if (shell) return shell;
  throw new UserError("E_MEMBER_UNREACHED", `cannot log in to ${member}`, {
    likely: "it became unreachable a moment ago",
    fix: "tailmox doctor",
  });
}

/** For --json. */
function resultOf(facts: ClusterFacts, findings: readonly Finding[]) {
  const votes = votesOf(facts);
  return {
    cluster: facts.name,
    // null when no corosync answered in time.
    quorate: votes?.quorate ?? null,
    votes: votes?.totalVotes ?? null,
    expectedVotes: votes?.expectedVotes ?? null,
    members: facts.members.map(({ name, address, isRead }) => ({ name, address, answered: isRead })),
    findings: findings.map(reportOf),
  };
}

/** The verdict, then each finding: what was seen, why it matters, what to do. */
export function doctorLines(facts: ClusterFacts, findings: readonly Finding[]): string[] {
  const votes = votesOf(facts);
  const count = votes ? `${votes.totalVotes} of ${votes.expectedVotes} votes` : "votes unknown";
  const more = votes?.quorate
    ? `, ${formatMayFail(whoMayFail(facts, votes))}${formatPlannedAbsence(facts)}`
    : "";
  const late = facts.members
    .filter(({ silent, isRead }) => silent === "late" || (silent === undefined && !isRead))
    .map(({ name }) => name);
  const isWhole = votes !== undefined && late.length === 0;
  const nothing = isWhole ? "nothing to fix" : "no problems found, but some checks did not finish";
  const verdict =
    findings.length === 0 ? nothing : `${findings.length} ${findings.length === 1 ? "finding" : "findings"}`;
  return [
    ...wrap(`${facts.name}  ${verdict}  ${count}${more}`, "", "  "),
    ...(late.length === 0
      ? []
      : wrap(
          `${late.join(", ")} did not respond in time. To wait longer: tailmox doctor --wait 30s`,
          "",
          "  ",
        )),
    ...findings.flatMap(findingLines),
  ];
}

function findingLines({ what, why, fix }: Finding, index: number): string[] {
  const head = `${index + 1}. `;
  const rest = " ".repeat(head.length);
  return [
    "",
    ...wrap(`${what}.`, head, rest),
    ...wrap(why, rest, rest),
    ...wrap(`Fix: ${fix}`, rest, `${rest}     `),
  ];
}
