/**
 * The part of `tailmox setup` that follows the join. It looks at every stage, offers those that are missing one after the
 * other, and looks again. A stage that is declined or fails does not stop the later ones.
 */

import { detailsOf, obstacleOf, problemsOf, reasonOf, UserError } from "../errors.ts";
import { wrap } from "../format.ts";
import type { Ask } from "../host/ui.ts";
import { alertsStage } from "./alerts.ts";
import { backupsStage } from "./backups.ts";
import { networkStage, shapingStage } from "./links.ts";
import { qdeviceStage } from "./qdevice.ts";
import { replicationStage } from "./replication.ts";
import { restorePointsStage, scheduledTestsStage, sitesStage, startStage } from "./settings.ts";
import { type Facts, readFacts, type Setup, type Stage, type StageState } from "./stage.ts";
import { testStage } from "./test-failover.ts";

/** The test comes last, so that the initial syncs can run during the other stages. */
export const STAGES: readonly Stage[] = [
  sitesStage,
  qdeviceStage,
  startStage,
  shapingStage,
  replicationStage,
  backupsStage,
  restorePointsStage,
  networkStage,
  alertsStage,
  scheduledTestsStage,
  testStage,
];

/** One of `stages` in the result of `tailmox setup --json`. */
export interface StageReport {
  readonly id: string;
  /** "skipped" is missing, but named with --skip. "unknown" could not be looked at. */
  readonly state: StageState["state"] | "skipped" | "failed" | "unknown";
  readonly detail: string;
  readonly error?: ReturnType<typeof detailsOf>;
}

export async function completeCluster(setup: Setup): Promise<StageReport[]> {
  const { cluster, options } = setup;
  let facts = await readFacts(cluster);
  const before = await inspectStages(setup, facts);
  if (!before.some(({ state }) => state === "missing")) return before;
  setup.say("", "What the cluster has, and what it lacks:", ...overviewLines(before));
  const errors = new Map<string, UserError>();
  for (const stage of STAGES.filter(({ id }) => !options.skip.includes(id))) {
    const { state, mayImprove } = await inspect(stage, facts, setup);
    if (state !== "missing" && !(mayImprove && setup.guide)) continue;
    setup.say("", `== ${stage.title}`, ...wrap(stage.purpose, "", ""));
    const error = await runStage(stage, setup, facts);
    if (error) errors.set(stage.id, error);
    facts = await readFacts(cluster);
  }
  return (await inspectStages(setup, facts)).map((report) => {
    const error = errors.get(report.id);
    return error
      ? { id: report.id, state: "failed", detail: error.message, error: detailsOf(error) }
      : report;
  });
}

/** Says what is done and what is missing, and changes nothing. */
export async function inspectStages(setup: Setup, known?: Facts): Promise<StageReport[]> {
  const facts = known ?? (await readFacts(setup.cluster));
  return Promise.all(
    STAGES.map(async (stage) => {
      const { state, detail } = await inspect(stage, facts, setup);
      const isSkipped = state === "missing" && setup.options.skip.includes(stage.id);
      return { id: stage.id, state: isSkipped ? "skipped" : state, detail };
    }),
  );
}

async function inspect(
  stage: Stage,
  facts: Facts,
  setup: Setup,
): Promise<Omit<StageReport, "id"> & Pick<StageState, "mayImprove">> {
  try {
    return await stage.inspect(facts, setup);
  } catch (error) {
    if (!(error instanceof UserError) || error.code === "E_INTERRUPTED") throw error;
    return { state: "unknown", detail: reasonOf(error) };
  }
}

/** Returns the error with which the stage has failed. */
async function runStage(stage: Stage, setup: Setup, facts: Facts): Promise<UserError | undefined> {
  const { ui } = setup;
  const error = await obstacleOf(() =>
    stage.run({ ...setup, ui: { ...ui, ask: ui.ask && skipping(ui.ask) } }, facts),
  );
  if (!error) return undefined;
  if (error.code === "E_NOT_AGREED") {
    // Without a terminal, nobody has declined anything.
    if (!ui.ask) throw error;
    ui.progress.note("Skipped.");
    return undefined;
  }
  const own = forSetup(error);
  ui.journal.write({ event: "line", stage: stage.id, code: own.code, error: reasonOf(own) });
  setup.fail(own);
  return own;
}

function skipping(ask: Ask): Ask {
  return {
    ...ask,
    goOn: (question) => ask.goOn(question === "Continue?" ? "Continue? No skips this stage." : question),
  };
}

/** The steps advise running their own command again, whereas the owner has typed `setup`, which takes the same flags. */
export function forSetup(error: UserError): UserError {
  const [first = error, ...others] = problemsOf(error).map(({ code, message, likely, fix, cause }) => {
    const own = fix.replace(
      /(?<= to )tailmox up$|tailmox up(?= again| on \S+ first| --(?:create|join|yes|dry-run)\b)/g,
      "tailmox setup",
    );
    return new UserError(code, message, { likely, fix: own, cause });
  });
  return new UserError(first.code, first.message, {
    likely: first.likely,
    fix: first.fix,
    cause: first.cause,
    others,
  });
}

export function overviewLines(reports: readonly StageReport[]): string[] {
  const width = Math.max(...reports.map(({ id }) => id.length));
  return reports.flatMap(({ id, state, detail }) => {
    const shown = ["missing", "failed", "unknown"].includes(state) ? state.toUpperCase() : state;
    const head = `  ${id.padEnd(width)}  ${shown.padEnd("not needed".length)}  `;
    return wrap(detail, head, " ".repeat(head.length));
  });
}
