import { counted, wrap } from "../format.ts";
import type { InspectedCluster } from "../pve/node-facts.ts";
import { formatMayFail } from "../pve/quorum.ts";
import { votesOf, whoMayFail } from "../pve/votes.ts";
import { formatPlannedAbsence } from "./checks/votes.ts";
import type { Finding } from "./finding.ts";

/** The report of `tailmox doctor`: the verdict, and then each finding with its explanation and its fix. */
export function doctorLines(facts: InspectedCluster, findings: readonly Finding[]): string[] {
  const votes = votesOf(facts);
  const count = votes ? `${votes.totalVotes} of ${votes.expectedVotes} votes` : "votes unknown";
  const more = votes?.quorate
    ? `, ${formatMayFail(whoMayFail(facts, votes))}${formatPlannedAbsence(facts)}`
    : "";
  const late = facts.members
    .filter(({ silent, isRead }) => silent === "late" || (silent === undefined && !isRead))
    .map(({ name }) => name);
  const isComplete = votes !== undefined && late.length === 0;
  const nothing = isComplete ? "nothing to fix" : "no problems found, but some checks did not finish";
  const verdict = findings.length === 0 ? nothing : counted(findings.length, "finding");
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

/** The same report for a standalone host. */
export function standaloneLines(findings: readonly Finding[]): string[] {
  return ["This host is not in a cluster. Next: tailmox up", ...findings.flatMap(findingLines)];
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
