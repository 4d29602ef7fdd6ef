/** Asks nodes to apply the settings. Each runs its own tailmox, because only that knows what its release needs. */

import { type Cluster, openCluster } from "../cluster/cluster.ts";
import { reasonOf, UserError } from "../errors.ts";
import { lastLines } from "../format.ts";
import type { Host, Reader } from "../host/host.ts";
import { parseJson } from "../host/json.ts";
import { isMasked } from "../host/mask.ts";
import { newerThere, programSteps, versionThere } from "../host/program.ts";
import { PROGRAM } from "../host/programs.ts";
import { isMissing, type RunResult } from "../host/run.ts";
import { ensureStep, joinResults, type Step, type StepResult } from "../host/step.ts";
import { isActiveOrMasked } from "../host/unit.ts";
import { syncNode } from "../pve/publish-address.ts";
import { onlineNodes } from "../quorum/splits/online.ts";
import { appliedJson, type PartReport } from "../state/records/applied.ts";
import {
  describeChange,
  parseSettings,
  readSettings,
  type SettingChange,
  writeSettings,
} from "../state/settings/settings.ts";
import { VERSION } from "../version.ts";
import { holdServicePart } from "./holds.ts";
import type { Part, PartStep, RequestedPart } from "./part.ts";

export type NodeReport =
  | { readonly kind: "answered"; readonly parts: readonly PartReport[] }
  /** Its tailmox is missing, or does not know settings yet. */
  | { readonly kind: "outdated" }
  | { readonly kind: "offline" }
  | { readonly kind: "unknown"; readonly reason: string };

/**
 * Has a node run these parts now, because the owner has asked for them. Without `parts` it runs all, but gives way to
 * the commands on every node except `caller`.
 */
export async function applyOn(
  node: Host,
  parts: readonly string[] = [],
  caller = node.name,
): Promise<NodeReport> {
  const flags = [`--caller=${caller}`, ...(parts.length > 0 ? [`--parts=${parts.join(",")}`] : [])];
  const change = { what: "apply the cluster's settings", undo: "see tailmox help settings" };
  const result = await node.change(change, (writer) =>
    writer.run([PROGRAM, "config", "apply", ...flags], { timeoutMs: 600_000 }),
  );
  return reportIn(result);
}

/** Asks a node what it would do. */
export async function compareOn(node: Reader, timeoutMs: number): Promise<NodeReport> {
  return reportIn(await node.run([PROGRAM, "config", "apply", "--compare"], { timeoutMs }));
}

/** The exit status of E_USAGE. */
const UNKNOWN_COMMAND = 2;

function reportIn(result: RunResult): NodeReport {
  if (isMissing(result) || result.exitCode === UNKNOWN_COMMAND) return { kind: "outdated" };
  const report = appliedJson.safeParse(parseJson(result.stdout.trim().split("\n").at(-1) ?? "")).data;
  if (report) return { kind: "answered", parts: report.parts };
  return { kind: "unknown", reason: lastLines(result.stderr, 4) || "it did not answer in time" };
}

/** Asks every node that is online, and returns the reports of all nodes by name. */
export async function askAllNodes(
  cluster: Cluster,
  ask: (node: Host) => Promise<NodeReport>,
): Promise<Map<string, NodeReport>> {
  const own = await cluster.ownName();
  const reportOf = async (name: string): Promise<NodeReport> => {
    if (name !== own && !(await cluster.isOnline(name))) return { kind: "offline" };
    try {
      return await ask(await cluster.node(name));
    } catch (error) {
      if (!(error instanceof UserError) || error.code !== "E_MEMBER_UNREACHED") throw error;
      return { kind: "unknown", reason: reasonOf(error) };
    }
  };
  const names = [...new Set([...(await cluster.config()).members.keys(), own])];
  return new Map(await Promise.all(names.map(async (name) => [name, await reportOf(name)] as const)));
}

export async function applyOnAll(
  cluster: Cluster,
  parts: readonly string[] = [],
): Promise<Map<string, NodeReport>> {
  const caller = await cluster.ownName();
  return askAllNodes(cluster, (node) => applyOn(node, parts, caller));
}

/** Says why a node does not match the settings after it was asked to apply them. It is empty if it does. */
export function shortfallsOf(name: string, report: NodeReport): string[] {
  if (report.kind === "offline") return [`${name} is offline, and catches up when it returns`];
  if (report.kind === "outdated") return [`${name} follows once you have updated its tailmox`];
  if (report.kind === "unknown") return [`the result on ${name} is unknown: ${report.reason}`];
  const lines = report.parts.flatMap(({ title, error, waiting }) => {
    if (error) return `on ${name}, ${title} failed: ${error.what}: ${error.likely}. Fix: ${error.fix}`;
    return waiting === undefined ? [] : `${name} catches up by itself later, because ${waiting}`;
  });
  return [...new Set(lines)];
}

/** The result of a step that has asked these nodes. */
export function resultOfReports(reports: ReadonlyMap<string, NodeReport>): StepResult {
  const all = [...reports].map(([name, report]) => ({ name, shortfalls: shortfallsOf(name, report) }));
  const applied = all.filter(({ shortfalls }) => shortfalls.length === 0).map(({ name }) => name);
  const problems = [...reports.values()]
    .flatMap((report) => (report.kind === "answered" ? report.parts : []))
    .flatMap((part) => part.problems.filter(({ level }) => level !== "advice").map(({ what }) => what));
  return joinResults(
    ...(applied.length > 0 ? [`applied on ${applied.join(", ")}`] : []),
    ...all.flatMap(({ shortfalls }) => shortfalls.map((warning) => ({ warning }))),
    ...(problems.length > 0
      ? [{ warning: `${[...new Set(problems)].join("; ")} (see tailmox doctor)` }]
      : []),
  );
}

/**
 * The steps of a command that changes settings: store those that differ, and have every online node run the parts with
 * these IDs. Throws E_STATE_FILE if the settings cannot be read.
 */
export async function settingSteps(
  cluster: Cluster,
  changes: readonly SettingChange[],
  parts: readonly string[],
): Promise<Step[]> {
  const { here } = cluster;
  const { texts, error } = await readSettings(here);
  if (error) throw error;
  const differing = changes.filter(([{ key }, value]) => texts.get(key) !== value);
  const store: Step = {
    name: "settings",
    code: "store-settings",
    title: differing.map(describeChange).join("; "),
    usually: "usually 1 s",
    async do() {
      await writeSettings(here, differing);
      // pmxcfs does not flush its database, so a power failure could undo what is reported as stored. That holds for each
      // node, because one that boots alone with quorum may keep its database when the nodes meet.
      const others = (await onlineNodes(cluster)).filter((node) => node !== here);
      await Promise.all([here, ...others].map(syncNode));
      return "stored for the cluster";
    },
  };
  const apply: Step = {
    name: "nodes",
    isSupporting: true,
    title: "apply the settings on every node",
    usually: "usually 5-30 s",
    do: async () => resultOfReports(await applyOnAll(cluster, parts)),
  };
  const stored = differing.length > 0 ? [store] : [];
  return parts.length === 0
    ? stored
    : [...(await partSteps(holdServicePart, [here], [here])), ...stored, apply];
}

/**
 * Returns a step for each of these nodes that lacks this release of tailmox or of the part. If a step fails, the command
 * warns and goes on, unless the node is `required`: there it needs tailmox itself.
 */
export async function partSteps(
  part: RequestedPart,
  nodes: readonly Host[],
  required: readonly Host[] = [],
): Promise<Step[]> {
  const steps = [...new Map(nodes.map((node) => [node.name, node])).values()].map(async (node) => {
    const [version = "0.0.0", pending] = await Promise.all([versionThere(node), stepsOn(part, node)]);
    const isNewer = Bun.semver.order(version, VERSION) > 0;
    if (isNewer ? await isActiveOrMasked(node, part.unit) : version === VERSION && pending.length === 0)
      return [];
    const title = partTitle(part, node.name);
    return {
      name: part.stepName,
      isSupporting: part === holdServicePart,
      title,
      why: part.why,
      usually: "usually 3 s",
      optional: required.some(({ name }) => name === node.name) ? undefined : title,
      do: () => requestPart(part, node),
    };
  });
  return (await Promise.all(steps)).flat();
}

export function partTitle({ unit }: RequestedPart, node: string): string {
  return `install ${unit} and ${PROGRAM} on ${node}`;
}

/**
 * A newer node runs its own part. Any other gets this release, so this process can run the part for it. That takes no lock,
 * because a run of the timer that hangs must not leave a failover unprotected.
 */
export async function requestPart(part: RequestedPart, node: Host): Promise<StepResult> {
  if (await newerThere(node, VERSION)) {
    const report = await applyOn(node, [part.id]);
    if (await isActiveOrMasked(node, part.unit)) return resultOfReports(new Map([[node.name, report]]));
    throw new UserError("E_COMMAND_FAILED", `${part.unit} is not running on ${node.name}`, {
      likely: shortfallsOf(node.name, report).join("; ") || "it has stopped again",
      fix: `on ${node.name}: journalctl -u ${part.unit}`,
    });
  }
  for (const step of await programSteps(node)) await ensureStep(step, node);
  for (const step of await stepsOn(part, node))
    if (!(await step.check?.(node))) await step.do(node, () => undefined);
  return `${part.unit} ${(await isMasked(node, part.unit)) ? "stays masked" : "is running"} on ${node.name}`;
}

async function stepsOn(part: Part, host: Host): Promise<readonly PartStep[]> {
  const context = { cluster: openCluster(host), node: host.name, settings: parseSettings(undefined) };
  return (await part.plan({ ...context, isRequested: true })).steps;
}
