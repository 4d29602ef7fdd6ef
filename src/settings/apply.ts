/**
 * The one step that makes a node match the cluster's settings and the installed release. Each part goes through these
 * states, and a part that fails or waits does not hold up the others:
 *
 *   plan    It only reads. Without steps the part is done, so a node that matches writes nothing.
 *   prove   /etc/pve may be outdated after a boot or a split. That takes a write to find out, and then a new plan.
 *   apply   Before each step, the run gives way to any command. A change of the membership ends the part.
 *   verify  The next plan must have no steps.
 */

import { type Cluster, openCluster } from "../cluster/cluster.ts";
import { messageOf, UserError } from "../errors.ts";
import { clock } from "../host/clock.ts";
import type { Host } from "../host/host.ts";
import { redact } from "../host/log.ts";
import { maskedAmong } from "../host/mask.ts";
import type { RunResult } from "../host/run.ts";
import { usableState } from "../host/state-file.ts";
import { resultText } from "../host/step.ts";
import type { Part, PartPlan, PartStep } from "../parts/part.ts";
import type { ClusterConfig } from "../pve/nodes.ts";
import { hasCurrentFiles, untilMembershipChanges } from "../quorum/splits/current-files.ts";
import { replaceState } from "../state/records/access.ts";
import { APPLIED_STATE, type Applied, type PartReport } from "../state/records/applied.ts";
import { nextText } from "../state/records/unknown-fields.ts";
import { parseSettings, readSettings, type Settings } from "../state/settings/settings.ts";
import { followsSettings, whyBusy, whyNoQuorum } from "./apply-conditions.ts";
import { PARTS } from "./parts.ts";

export interface ApplyOptions {
  /** The IDs of the parts that a command has asked for. They do not give way to commands. By default all parts run. */
  readonly parts?: readonly string[] | undefined;
  /** The node whose command has asked for this run. */
  readonly caller?: string | undefined;
  /** Only finds the difference. */
  readonly compare?: boolean;
}

/** The caller ensures that only one run at a time changes a node. */
export async function applySettings(
  cluster: Cluster,
  options: ApplyOptions = {},
  all: readonly Part[] = PARTS,
): Promise<Applied> {
  const chosen = options.parts && (await withSettled(cluster.here, options.parts, all));
  const isChosen = ({ id }: { readonly id: string }) => chosen?.includes(id) ?? true;
  const run: Run = { cluster, node: await cluster.ownName(), options };
  const parts: PartReport[] = [];
  let follows = options.parts !== undefined;
  for (const part of all.filter(isChosen)) {
    // A local part may just have installed the timer.
    if (!part.isLocal) follows ||= await followsSettings(cluster.here);
    if (part.isLocal || follows) parts.push(await runPart(run, part));
  }
  if (!options.compare) await record(cluster.here, parts, isChosen);
  return { parts };
}

/** Adds the parts whose problems may end with this run. `status` would otherwise show those until the timer's next one. */
async function withSettled(here: Host, ids: readonly string[], all: readonly Part[]): Promise<string[]> {
  const settled = all.filter(({ settledBy }) => settledBy?.some((id) => ids.includes(id)));
  const text = settled.length > 0 ? await here.text(APPLIED_STATE.path) : undefined;
  const reported = (usableState(APPLIED_STATE, text)?.parts ?? []).map(({ id }) => id);
  return [...ids, ...settled.map(({ id }) => id).filter((id) => reported.includes(id))];
}

interface Run {
  readonly cluster: Cluster;
  readonly node: string;
  readonly options: ApplyOptions;
  /** It is remembered, because each attempt to read a hanging /etc/pve takes long. */
  noQuorum?: string | undefined;
  /** The parts share these for their first plan, until one of them has something to do. */
  settings?: Settings | undefined;
  shared?: Cluster;
}

/** A part may need one pass to adopt what is installed, one to install, and one to record that. */
const MOST_PASSES = 3;

async function runPart(run: Run, part: Part): Promise<PartReport> {
  const { node, options } = run;
  const done: string[] = [];
  let plan: PartPlan = { steps: [] };
  const report = (more: Pick<PartReport, "waiting" | "error"> = {}): PartReport => ({
    id: part.id,
    title: part.title,
    pending: plan.isBookkeeping ? [] : plan.steps.map(({ title }) => title),
    done,
    problems: plan.problems ?? [],
    ...more,
  });
  const busy = async () => (options.parts ? undefined : whyBusy(run.cluster, options.caller));
  try {
    if (!part.isLocal && !run.settings) {
      run.noQuorum ??= await whyNoQuorum(run.cluster.here, node);
      if (run.noQuorum !== undefined) return report({ waiting: run.noQuorum });
      run.settings = await readSettings(run.cluster.here);
      run.shared = readingOnce(run.cluster);
    }
    let { cluster } = run;
    plan = await planOf(part, (!part.isLocal && run.shared) || cluster, run);
    if (options.compare || plan.steps.length === 0) return report();
    run.settings = undefined;
    if (!part.isLocal) {
      const waiting = (await busy()) ?? ((await hasCurrentFiles(cluster)) ? undefined : NOT_CURRENT);
      if (waiting !== undefined) return report({ waiting });
      cluster = untilMembershipChanges(cluster);
      plan = await planOf(part, cluster, run);
    }
    for (let pass = 1; pass <= MOST_PASSES && plan.steps.length > 0; pass++) {
      const errors = new Map<string, unknown>();
      for (const step of plan.steps) {
        if (errors.has(step.optional ?? "")) continue;
        const waiting = await busy();
        if (waiting !== undefined) return report({ waiting });
        try {
          done.push(resultText((await step.do(cluster.here, () => undefined)) ?? `done: ${step.title}`));
        } catch (error) {
          if (step.optional === undefined) throw error;
          errors.set(step.optional, error);
        }
      }
      plan = await planOf(part, cluster, run);
      for (const error of errors.values()) throw error;
    }
    const [left] = plan.steps;
    if (left) throw hasNoEffect(left, node);
    return report();
  } catch (error) {
    return report({ error: describe(error) });
  }
}

/** Many parts read the same configurations and addresses. No step runs on these, because its part plans again first. */
function readingOnce({ here }: Cluster): Cluster {
  const texts = new Map<string, Promise<string | undefined>>();
  const text = (path: string) => {
    const read = texts.get(path) ?? here.text(path);
    if (/^\/etc\/pve\/(?:nodes\/.*\d\.conf|\.vmlist|.*\.cfg)$/.test(path)) texts.set(path, read);
    return read;
  };
  const answers = new Map<string, Promise<RunResult>>();
  const run: Host["run"] = (argv, options) => {
    // A ping adds a neighbour.
    if (argv[0] === "ping") answers.clear();
    const line = argv.join(" ");
    const answer = answers.get(line) ?? here.run(argv, options);
    if (line.startsWith("ip -json ")) answers.set(line, answer);
    return answer;
  };
  const cluster = openCluster({ ...here, text, run });
  let config: ClusterConfig | undefined;
  return { ...cluster, config: async () => (config ??= await cluster.config()) };
}

const NOT_CURRENT = "its /etc/pve is still being synchronised";

async function planOf(part: Part, cluster: Cluster, run: Run): Promise<PartPlan> {
  const { node, cluster: unguarded } = run;
  const settings = part.isLocal
    ? parseSettings(undefined)
    : (run.settings ?? (await readSettings(cluster.here)));
  const isRequested = run.options.parts !== undefined;
  const plan = await part.plan({ cluster, unguarded, node, settings, isRequested });
  const units = plan.steps.length > 0 && !isRequested ? (part.units ?? []) : [];
  if ((await maskedAmong(cluster.here, units)).length > 0) return { ...plan, steps: [] };
  const isDone = await Promise.all(plan.steps.map((step) => step.check?.(cluster.here)));
  return { ...plan, steps: plan.steps.filter((_, index) => !isDone[index]) };
}

function hasNoEffect({ title }: PartStep, node: string): UserError {
  return new UserError("E_COMMAND_FAILED", `this step is still needed after it ran: ${title}`, {
    likely: "a service stops again at once, or another program reverts the change",
    fix: `on ${node}: journalctl -u 'tailmox-*' -n 50`,
  });
}

function describe(error: unknown): PartReport["error"] {
  const { likely, fix } =
    error instanceof UserError
      ? error
      : { likely: "a full disk, or a bug in tailmox", fix: "check df -h, or else please report this bug" };
  return { what: redact(messageOf(error)), likely: redact(likely), fix: redact(fix) };
}

/** Keeps what remains for `status` and the monitor. It writes only if that has changed. */
async function record(
  here: Host,
  reports: readonly PartReport[],
  wasChosen: (part: PartReport) => boolean,
): Promise<void> {
  const text = await here.text(APPLIED_STATE.path);
  const before = usableState(APPLIED_STATE, text)?.parts ?? [];
  const now = reports.map((report): PartReport => {
    const earlier = before.find(({ id }) => id === report.id);
    const isStuck = report.error !== undefined || report.pending.length > 0;
    const isUnknown = (report.error ?? report.waiting) !== undefined && report.problems.length === 0;
    return {
      ...report,
      done: [],
      // A problem does not end because it could not be looked for.
      problems: isUnknown ? (earlier?.problems ?? []) : report.problems,
      stuckSinceMs: isStuck ? Math.min(earlier?.stuckSinceMs ?? Infinity, clock.now()) : undefined,
    };
  });
  const parts = [...before.filter((part) => !wasChosen(part)), ...now]
    .filter(({ stuckSinceMs, problems }) => stuckSinceMs !== undefined || problems.length > 0)
    .sort((a, b) => a.id.localeCompare(b.id));
  const next = parts.length > 0 ? APPLIED_STATE.schema.parse({ parts }) : undefined;
  if ((next && nextText(APPLIED_STATE, next, text)) === text) return;
  await replaceState(here, APPLIED_STATE, next);
}
