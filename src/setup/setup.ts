/**
 * The part of `tailmox setup` that follows the join. It looks at every stage, offers those that are missing in one list
 * and one plan, and looks again. A stage that is declined or fails does not stop the later ones.
 */

import { detailsOf, obstacleOf, reasonOf, UserError } from "../errors.ts";
import { wrap } from "../format.ts";
import { briefOf, isNote, linesOf } from "../host/plan.ts";
import { agreed, type Guide } from "../host/ui.ts";
import { alertsStage } from "./alerts.ts";
import { backupsStage } from "./backups.ts";
import { isInFull, stageProgress } from "./brief.ts";
import { directoriesStage } from "./directories.ts";
import { disksStage, movableGuests } from "./disks.ts";
import { networkStage } from "./guest-network.ts";
import { shapingStage } from "./links.ts";
import { commonPlan, type Preview, previewStage, withConsent } from "./one-plan.ts";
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

/** What has become of the stages in this run, by ID. */
interface Results {
  readonly failures: Map<string, UserError>;
  /** What the line of each stage has said when it ended. */
  readonly shown: Map<string, StageReport>;
}

/** `shown` collects the reports that are printed as the stages end. */
export async function completeCluster(
  setup: Setup,
  shown: Results["shown"] = new Map(),
): Promise<StageReport[]> {
  let facts = await readFacts(setup.cluster);
  const before = await inspectStages(setup, facts);
  const missing = before.flatMap(({ id, state }) => (state === "missing" ? id : []));
  if (missing.length === 0) return before;
  const { guide, options } = setup;
  // On a terminal, the list of stages says this.
  if (!guide) setup.say("", ...wrap(`The cluster lacks these stages: ${missing.join(", ")}.`, "", ""));
  const results: Results = { failures: new Map(), shown };
  const allowed = STAGES.filter((stage) => stage !== disksStage && !options.skip.includes(stage.id));
  // The disks come first and have their own question, because they decide what the other stages can offer.
  if (missing.includes(disksStage.id)) facts = await runIfMissing(disksStage, setup, facts, results);
  const hasDeclined =
    guide !== undefined &&
    missing.includes(disksStage.id) &&
    !results.failures.has(disksStage.id) &&
    (await inspect(disksStage, facts, setup)).state === "missing";
  const declinedMoves = hasDeclined ? await movableGuests(setup.cluster, facts) : [];
  const chosen = guide ? await chooseStages(allowed, setup, facts, guide) : allowed;
  // Replication comes first, and must not warn of the directories that a later stage protects.
  const willMirror =
    chosen.includes(directoriesStage) && (await inspect(directoriesStage, facts, setup)).state === "missing";
  const planned = { ...setup, options: { ...options, willMirror, declinedMoves } };
  if (guide) await runWithOnePlan(chosen, planned, guide, results);
  else for (const stage of chosen) facts = await runIfMissing(stage, planned, facts, results);
  return (await inspectStages(setup, undefined, true)).map((report): StageReport => {
    const { id, state } = report;
    const error = results.failures.get(id);
    if (error) return { id, state: "failed", detail: error.message, error: detailsOf(error) };
    // The cluster is safe without the guest network and with its disks where they are, so the recommended stages alone complete the setup.
    const isLeftOut =
      id === disksStage.id ||
      id === limitStage.id ||
      // A script that gives no webhook has chosen to rely on mail.
      (id === alertsStage.id && !guide && !options.dryRun) ||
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
      ids.includes(stage.id) ||
      (runsUnasked(stage) && !offered.includes(stage)) ||
      (implied.includes(stage) && !isDeclined),
  );
}

function runsUnasked({ offer, joinsPlan }: Stage): boolean {
  return offer === undefined || joinsPlan !== undefined;
}

async function runWithOnePlan(
  chosen: readonly Stage[],
  given: Setup,
  guide: Guide,
  results: Results,
): Promise<void> {
  const { cluster, ui } = given;
  // The sites decide where replicas go, so they are settled before the others are planned.
  if (chosen.includes(sitesStage))
    await attempt(sitesStage, given, results, async () => sitesStage.run(given, await readFacts(cluster)));
  let facts = await readFacts(cluster);
  let { options } = given;
  const previews = new Map<Stage, Preview>();
  for (const stage of chosen.filter((one) => one !== sitesStage)) {
    if (stage === primarySiteStage && options.qdevice) continue;
    const replicas = previews.get(replicationStage);
    const plannedSyncs = replicas?.losses.filter(isNote).filter(({ code }) => code === "initial-sync") ?? [];
    const outlook = { ...options, willReplicate: replicas !== undefined, plannedSyncs };
    const setup = forStage(stage, { ...given, options: outlook });
    await attempt(stage, setup, results, async () => {
      if (!((await stage.joinsPlan?.(asDryRun(setup), facts)) ?? stage.offer)) return;
      const answers = stage.prepare ? await stage.prepare(setup, facts, guide) : {};
      if (!answers) return;
      previews.set(
        stage,
        await previewStage(stage, { ...setup, options: { ...outlook, ...answers } }, facts),
      );
      options = { ...options, ...answers };
    });
  }
  if (previews.size > 0 && (await obstacleOf(() => agreed(commonPlan([...previews.values()]), options, ui))))
    return;
  facts = await readFacts(cluster);
  for (const stage of chosen) {
    const preview = previews.get(stage);
    if (preview || (runsUnasked(stage) && !results.failures.has(stage.id)))
      facts = await runIfMissing(stage, { ...given, options }, facts, results, preview);
  }
}

/** Returns the facts that hold afterwards. `consent` is what the owner has agreed to in the common plan. */
async function runIfMissing(
  stage: Stage,
  given: Setup,
  before: Facts,
  results: Results,
  consent?: Preview,
): Promise<Facts> {
  if ((await inspect(stage, before, given)).state !== "missing") return before;
  const titled = withHeading(stage, forStage(stage, given));
  const setup = consent ? { ...titled, ui: withConsent(stage, consent, titled.ui) } : titled;
  if (!consent) setup.ui.progress.note(...(isInFull(given.options) ? linesOf : briefOf)(stage.notes ?? []));
  await attempt(stage, setup, results, () => stage.run(setup, before));
  if (given.options.dryRun) return before;
  const facts = await readFacts(given.cluster);
  const report = await reportOf(stage, facts, given, true);
  // What has failed, is waiting or is still missing is listed at the end.
  if (["done", "not needed"].includes(report.state) && !results.failures.has(stage.id)) {
    given.say(...overviewLines([report]));
    results.shown.set(stage.id, report);
  }
  return facts;
}

function forStage({ id }: Stage, setup: Setup): Setup {
  const { ui } = setup;
  return isInFull(setup.options)
    ? setup
    : { ...setup, ui: { ...ui, progress: stageProgress(ui.progress, id) } };
}

/** A stage gets a heading only if it has more to say than its result. */
function withHeading({ title }: Stage, setup: Setup): Setup {
  const { progress } = setup.ui;
  let hasHeading = false;
  const headed =
    <Shown extends readonly unknown[]>(show: (...shown: Shown) => void) =>
    (...shown: Shown) => {
      if (shown.length === 0) return;
      if (!hasHeading) setup.say("", `== ${title}`);
      hasHeading = true;
      show(...shown);
    };
  return {
    ...setup,
    say: headed(setup.say),
    fail: headed(setup.fail),
    ui: { ...setup.ui, progress: { ...progress, note: headed(progress.note), plan: headed(progress.plan) } },
  };
}

/** Says what is done and what is missing, and changes nothing. */
export async function inspectStages(setup: Setup, known?: Facts, isLast = false): Promise<StageReport[]> {
  const facts = known ?? (await readFacts(setup.cluster));
  return Promise.all(STAGES.map((stage) => reportOf(stage, facts, setup, isLast)));
}

async function reportOf(stage: Stage, facts: Facts, setup: Setup, hasRun: boolean): Promise<StageReport> {
  const { state, detail, endsByItself, isEnough } = await inspect(stage, facts, setup);
  if (hasRun && isEnough) return { id: stage.id, state: "done", detail };
  const isSkipped = state === "missing" && setup.options.skip.includes(stage.id);
  return {
    id: stage.id,
    state: isSkipped ? "skipped" : state,
    detail,
    ...(endsByItself && { endsByItself }),
  };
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
  { failures }: Results,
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
  const width = Math.max(...STAGES.map(({ id }) => id.length));
  return reports.flatMap(({ id, state, detail }) => {
    const shown = ["missing", "failed", "unknown"].includes(state) ? state.toUpperCase() : state;
    const head = `  ${id.padEnd(width)}  ${shown.padEnd("not needed".length)}  `;
    return wrap(detail, head, " ".repeat(head.length));
  });
}
