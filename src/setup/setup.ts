/**
 * The part of `tailmox setup` that follows the join. It looks at every stage, offers those that are missing in one list
 * and one plan, and looks again. A stage that is declined or fails does not stop the later ones.
 */

import { detailsOf, obstacleOf, reasonOf, UserError } from "../errors.ts";
import { wrap } from "../format.ts";
import { agreed, type Guide } from "../host/ui.ts";
import { alertsStage } from "./alerts.ts";
import { backupsStage } from "./backups.ts";
import { directoriesStage } from "./directories.ts";
import { disksStage } from "./disks.ts";
import { networkStage } from "./guest-network.ts";
import { shapingStage } from "./links.ts";
import { type Preview, previewStage, withConsent } from "./one-plan.ts";
import { primarySiteStage } from "./primary-site.ts";
import { qdeviceStage } from "./qdevice.ts";
import { replicationStage } from "./replication.ts";
import { restorePointsStage, scheduledTestsStage, sitesStage, startStage } from "./settings.ts";
import { asDryRun, type Facts, readFacts, type Setup, type Stage, type StageState } from "./stage.ts";
import { testStage } from "./test-failover.ts";
import { limitStage } from "./transfer-limit.ts";

/** The test comes last, so that the initial syncs can run during the other stages. */
export const STAGES: readonly Stage[] = [
  disksStage,
  sitesStage,
  qdeviceStage,
  primarySiteStage,
  startStage,
  shapingStage,
  limitStage,
  replicationStage,
  backupsStage,
  directoriesStage,
  restorePointsStage,
  networkStage,
  alertsStage,
  scheduledTestsStage,
  testStage,
];

/** One of `stages` in the result of `tailmox setup --json`. */
export interface StageReport {
  readonly id: string;
  /** "skipped" is missing, but named with --skip, or optional and not selected. "unknown" could not be looked at. */
  readonly state: StageState["state"] | "skipped" | "failed" | "unknown";
  readonly detail: string;
  /** It is waiting, and needs no further run of setup. */
  readonly endsByItself?: true;
  readonly error?: ReturnType<typeof detailsOf>;
}

/** The errors with which stages have failed, by ID. */
type Failures = Map<string, UserError>;

export async function completeCluster(setup: Setup): Promise<StageReport[]> {
  const facts = await readFacts(setup.cluster);
  const before = await inspectStages(setup, facts);
  if (!before.some(({ state }) => state === "missing")) return before;
  setup.say("", "What the cluster has, and what it lacks:", ...overviewLines(before));
  const failures: Failures = new Map();
  const { guide, options } = setup;
  const allowed = STAGES.filter((stage) => stage !== disksStage && !options.skip.includes(stage.id));
  // The disks come first and have their own question, because they decide what the other stages can offer.
  const hasOffers = before.some(({ id, state }) => id === disksStage.id && state === "missing");
  if (hasOffers) await runIfMissing(disksStage, setup, failures);
  const now = hasOffers ? await readFacts(setup.cluster) : facts;
  const chosen = guide ? await chooseStages(allowed, setup, now, guide) : allowed;
  // Replication comes first, and must not warn of the directories that a later stage protects.
  const willMirror =
    chosen.includes(directoriesStage) && (await inspect(directoriesStage, now, setup)).state === "missing";
  const planned = { ...setup, options: { ...options, willMirror } };
  if (guide) await runWithOnePlan(chosen, planned, guide, failures);
  else for (const stage of chosen) await runIfMissing(stage, planned, failures);
  return (await inspectStages(setup, undefined, true)).map((report): StageReport => {
    const { id, state } = report;
    const error = failures.get(id);
    if (error) return { id, state: "failed", detail: error.message, error: detailsOf(error) };
    // The cluster is safe without the guest network and with its disks where they are, so the recommended stages alone complete the setup.
    const isLeftOut =
      id === disksStage.id ||
      id === limitStage.id ||
      (id === networkStage.id && !chosen.includes(networkStage));
    return isLeftOut && state === "missing" ? { ...report, state: "skipped" } : report;
  });
}

async function chooseStages(
  allowed: readonly Stage[],
  setup: Setup,
  facts: Facts,
  guide: Guide,
): Promise<Stage[]> {
  const offered: Stage[] = [];
  const recommended: string[] = [];
  const implied: Stage[] = [];
  for (const stage of allowed.filter(({ offer }) => offer !== undefined)) {
    const { state, mayImprove, isImplied } = await inspect(stage, facts, setup);
    const follows = stage === testStage && state !== "not needed" && offered.includes(replicationStage);
    const isOpen = state === "missing" || follows;
    if (isImplied) implied.push(stage);
    else if (isOpen || mayImprove) offered.push(stage);
    if (isOpen && !isImplied && ((await stage.isRecommended?.(setup)) ?? true)) recommended.push(stage.id);
  }
  const labels = offered.map(({ id, offer = "" }) => [id, offer] as const);
  const ids =
    labels.length === 0
      ? []
      : await guide.pickMany(
          "Which stages do you want? The recommended ones are selected.",
          labels,
          recommended,
        );
  const isDeclined = offered.includes(replicationStage) && !ids.includes(replicationStage.id);
  return allowed.filter(
    (stage) =>
      stage.offer === undefined || ids.includes(stage.id) || (implied.includes(stage) && !isDeclined),
  );
}

async function runWithOnePlan(
  chosen: readonly Stage[],
  given: Setup,
  guide: Guide,
  failures: Failures,
): Promise<void> {
  const { cluster, ui } = given;
  // The sites decide where replicas go, so they are settled before the others are planned.
  if (chosen.includes(sitesStage))
    await attempt(sitesStage, given, failures, async () => sitesStage.run(given, await readFacts(cluster)));
  const facts = await readFacts(cluster);
  let setup = given;
  const previews = new Map<Stage, Preview>();
  for (const stage of chosen.filter((one) => one !== sitesStage)) {
    if (stage === primarySiteStage && setup.options.qdevice) continue;
    await attempt(stage, setup, failures, async () => {
      const isInPlan = stage.offer ?? (await stage.joinsPlan?.(asDryRun(setup), facts, [...previews.keys()]));
      if (!isInPlan) return;
      const answers = stage.prepare ? await stage.prepare(setup, facts, guide) : {};
      if (!answers) return;
      const answered = { ...setup, options: { ...setup.options, ...answers } };
      previews.set(stage, await previewStage(stage, answered, facts));
      setup = answered;
    });
  }
  const steps = [...previews.values()].flatMap((one) => one.steps);
  const losses = [...previews].flatMap(([{ title }, preview]) =>
    preview.losses.length > 0 ? ["", `${title}:`, ...preview.losses] : [],
  );
  if (previews.size > 0) {
    const plan = { command: "setup", title: "Plan for the cluster", steps, losses };
    if (await obstacleOf(() => agreed(plan, setup.options, ui))) return;
  }
  for (const stage of chosen) {
    const preview = previews.get(stage);
    if (preview) await runIfMissing(stage, { ...setup, ui: withConsent(stage, preview, ui) }, failures);
    else if (stage.offer === undefined) await runIfMissing(stage, setup, failures);
  }
}

async function runIfMissing(stage: Stage, setup: Setup, failures: Failures): Promise<void> {
  const facts = await readFacts(setup.cluster);
  if ((await inspect(stage, facts, setup)).state !== "missing") return;
  setup.say("", `== ${stage.title}`);
  setup.ui.progress.note(...(stage.notes ?? []));
  await attempt(stage, setup, failures, () => stage.run(setup, facts));
}

/** Says what is done and what is missing, and changes nothing. */
export async function inspectStages(setup: Setup, known?: Facts, isLast = false): Promise<StageReport[]> {
  const facts = known ?? (await readFacts(setup.cluster));
  return Promise.all(
    STAGES.map(async (stage) => {
      const { state, detail, endsByItself, isEnough } = await inspect(stage, facts, setup);
      if (isLast && isEnough) return { id: stage.id, state: "done", detail };
      const isSkipped = state === "missing" && setup.options.skip.includes(stage.id);
      return {
        id: stage.id,
        state: isSkipped ? "skipped" : state,
        detail,
        ...(endsByItself && { endsByItself }),
      };
    }),
  );
}

async function inspect(
  stage: Stage,
  facts: Facts,
  setup: Setup,
): Promise<Omit<StageReport, "id"> & Pick<StageState, "mayImprove" | "isImplied" | "isEnough">> {
  try {
    return await stage.inspect(facts, setup);
  } catch (error) {
    if (!(error instanceof UserError) || error.code === "E_INTERRUPTED") throw error;
    return { state: "unknown", detail: reasonOf(error) };
  }
}

async function attempt(
  stage: Stage,
  setup: Setup,
  failures: Failures,
  work: () => Promise<void>,
): Promise<void> {
  const { ui } = setup;
  const error = await obstacleOf(work);
  if (!error) return;
  if (error.code === "E_NOT_AGREED") {
    // Without a terminal, nobody has declined anything.
    if (!ui.ask) throw error;
    return ui.progress.note("Skipped.");
  }
  ui.journal.write({ event: "line", stage: stage.id, code: error.code, error: reasonOf(error) });
  setup.fail(error);
  failures.set(stage.id, error);
}

export function overviewLines(reports: readonly StageReport[]): string[] {
  const width = Math.max(...reports.map(({ id }) => id.length));
  return reports.flatMap(({ id, state, detail }) => {
    const shown = ["missing", "failed", "unknown"].includes(state) ? state.toUpperCase() : state;
    const head = `  ${id.padEnd(width)}  ${shown.padEnd("not needed".length)}  `;
    return wrap(detail, head, " ".repeat(head.length));
  });
}
