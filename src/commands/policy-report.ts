/** The output of `tailmox tailnet policy check`. */

import { counted, wrap } from "../format.ts";
import { type Features, formatNeed, sourcesOf } from "../tailnet/policy/needs.ts";
import { formatMissing, type NeedReport, type PolicyReport } from "../tailnet/policy/report.ts";
import type { Problem } from "../tailnet/policy/text.ts";

/** Formats the verdict, then each need with the line that allows it, then the excess access. */
export function policyReportLines(report: PolicyReport, features: Features, name: string): string[] {
  const { needs, excess, problems } = report;
  const { tag, service, qdevice, guests } = features;
  const admins = sourcesOf("admins", features);
  const problemsOf = (kind: Problem["severity"]) =>
    problems.flatMap(({ line, words, severity }) => (severity === kind ? [{ line, text: words }] : []));
  const sides: readonly (readonly [string, NeedReport["need"]["from"], NeedReport["need"]["to"], string?])[] =
    [
      [`Between nodes (${tag} -> ${tag}, both directions)`, "members", "members"],
      [`From administrators (${admins.join(", ")} -> ${tag})`, "admins", "members"],
      [`To the Service (${admins.join(", ")} -> ${service ?? ""})`, "admins", "service"],
      [`To the QDevice (${tag} -> ${qdevice ?? ""})`, "members", "qdevice"],
      [`From administrators (${admins.join(", ")} -> ${qdevice ?? ""})`, "admins", "qdevice"],
      ...(guests?.subnets ?? []).flatMap((subnet) => [
        [`To offsite guests (${guests?.users.join(", ")} -> ${subnet})`, "users", "guests", subnet] as const,
        [`From nodes to offsite guests (${tag} -> ${subnet})`, "members", "guests", subnet] as const,
      ]),
    ];
  return [
    ...wrap(`${name}: ${formatVerdict(report)}`, "", "  "),
    ...sides.flatMap(([title, from, to, subnet]) => {
      const of = needs.filter(({ need }) => need.from === from && need.to === to && need.subnet === subnet);
      return of.length === 0 ? [] : ["", `  ${title}`, ...of.flatMap(needLines)];
    }),
    ...section("The control server would reject", problemsOf("refused")),
    ...section("Not recognized by tailmox", problemsOf("note")),
    ...section(
      "More access than a cluster needs",
      excess.filter(({ level }) => level !== "spare").map(excessRow),
    ),
    ...section(
      "More access between nodes than they need",
      excess.filter(({ level }) => level === "spare").map(excessRow),
    ),
    ...(report.serviceApproved === false
      ? [
          "",
          ...wrap(
            `autoApprovers.services does not cover ${service}, so an administrator must approve each node that advertises it.`,
            "  ",
            "  ",
          ),
        ]
      : []),
    ...(report.unapprovedSubnets ?? []).flatMap((subnet) => [
      "",
      ...wrap(
        `autoApprovers.routes does not cover ${subnet} for ${tag}, so a guest at another site is unreachable until an administrator approves its route.`,
        "  ",
        "  ",
      ),
    ]),
    "",
    ...nextLines(report),
  ];
}

/** tailmox never removes a rule, so excess access is left to the user. */
function nextLines({ verdict, needs, problems }: PolicyReport): string[] {
  if (problems.some(({ severity }) => severity === "refused"))
    return ["Next: correct or remove the lines that the control server would reject."];
  if (needs.some(({ catchAll }) => catchAll))
    return [...wrap(describeCatchAll(needs), "!! ", "   "), ADD_RULES];
  if (verdict === "works") {
    const lacksMonitor = needs.some(({ need, answer }) => need.optional && answer === "no");
    return [lacksMonitor ? "To allow the monitor's ports: tailmox tailnet policy apply" : "Nothing to fix."];
  }
  if (verdict === "too open")
    return [
      "Next: if others should not have access, restrict these rules manually.",
      ...(needs.some(({ need }) => need.to === "qdevice")
        ? []
        : ["If the cluster has a QDevice, check its rules first with --qdevice HOST."]),
    ];
  return [ADD_RULES];
}

const ADD_RULES = "Next: tailmox tailnet policy apply, or tailmox tailnet policy print FILE";

function describeCatchAll(needs: readonly NeedReport[]): string {
  const lines = [...new Set(needs.flatMap(({ catchAll = [] }) => catchAll))].sort((a, b) => a - b);
  if (lines.length === 0)
    return "The cluster depends on this policy having no rules. The first rule that you add would cut it off.";
  const isCluster = needs.some(({ need, catchAll }) => catchAll && need.from === "members");
  return `${isCluster ? "The cluster" : "Access to the cluster"} depends on the catch-all rule in ${formatLineNumbers(lines)}. Give it rules of its own before you remove or restrict that one.`;
}

function formatVerdict({ verdict, needs, problems, unapprovedSubnets = [] }: PolicyReport): string {
  const missing = needs.filter(({ need, answer }) => !need.optional && answer !== "yes").length;
  const refused = problems.filter(({ severity }) => severity === "refused").length;
  const unmet = `${missing} of ${needs.length} requirements ${missing === 1 ? "is" : "are"} not met`;
  switch (verdict) {
    case "works":
      return "a cluster works with this policy, and nobody else has access.";
    case "too open":
      return "a cluster works with this policy, but others have access as well.";
    case "incomplete":
      return `a cluster works with this policy, but ${missing === 0 && unapprovedSubnets.length > 0 ? "the guests' routes are not approved" : unmet}.`;
    case "unsure":
      return `the policy alone does not show whether a cluster works (${missing} of ${needs.length} requirements unconfirmed).`;
    case "broken":
      return refused > 0
        ? `the control server would reject this policy (${counted(refused, "error")}).`
        : `a cluster cannot work: ${unmet}.`;
  }
}

function needLines(report: NeedReport): string[] {
  const { need, answer, lines, why, catchAll } = report;
  const no = need.optional ? "--" : "!!";
  const head = `      ${formatNeed(need).padEnd(16)}${{ yes: "ok", maybe: "??", no }[answer]}  `;
  const indent = " ".repeat(head.length);
  if (answer === "yes")
    return wrap(
      lines.length === 0
        ? "allowed, because the policy has no rules"
        : `${formatLineNumbers(lines)}${catchAll ? " (catch-all)" : ""}`,
      head,
      indent,
    );
  const ports = formatMissing(report);
  const whose = need.optional ? "only tailmox monitor needs it; " : "";
  return wrap(`${ports === "" ? "" : `missing ${ports}: `}${whose}${why}`, head, indent);
}

function formatLineNumbers(lines: readonly number[]): string {
  const shown = lines.slice(0, 8).join(", ");
  return `line ${shown}${lines.length > 8 ? `, and ${lines.length - 8} more` : ""}`;
}

function excessRow({ line, who, to, what, level }: PolicyReport["excess"][number]) {
  const login = level === "web" ? " (the web interface requires a login)" : "";
  return { line, text: `"${who}" -> "${to}": ${what}${login}` };
}

/** Lists the first 20 rows under a title. */
function section(title: string, rows: readonly { line: number; text: string }[]): string[] {
  if (rows.length === 0) return [];
  const lines = rows.slice(0, 20).flatMap(({ line, text }) => wrap(text, `      line ${line}  `, "        "));
  return ["", `  ${title}`, ...lines, ...(rows.length > 20 ? [`      and ${rows.length - 20} more`] : [])];
}
