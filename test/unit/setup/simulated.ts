import { UserError } from "../../../src/errors.ts";
import type { Guide } from "../../../src/host/ui.ts";
import { completeCluster, type StageReport } from "../../../src/setup/setup.ts";
import { asDryRun, type Setup, type SetupOptions, type TailnetAdmin } from "../../../src/setup/stage.ts";
import type { Simulator, Work } from "../../sim/simulator.ts";

/** An owner who presses Enter, unless an answer's pattern matches the stage's heading and the question. */
export function owner(
  sim: Simulator,
  ...answers: readonly (readonly [RegExp, string])[]
): Guide & { asked: string[] } {
  const asked: string[] = [];
  const answerTo = (question: string) => {
    const line = `${sim.output.findLast((one) => one.startsWith("== "))?.slice(3) ?? "Setup"}: ${question}`;
    asked.push(line);
    const answer = answers.find(([pattern]) => pattern.test(line))?.[1];
    if (answer === "Ctrl-C")
      throw new UserError("E_INTERRUPTED", "stopped", { likely: "Ctrl-C", fix: "again" });
    return answer;
  };
  const unexpected = () => Promise.reject(new Error("no stage asks this kind of question"));
  return {
    asked,
    goOn: async (question) => answerTo(question) !== "no",
    typedYes: async (question) => answerTo(question) === "yes",
    password: async (question) => answerTo(question),
    async text(question, { byDefault = "", whyNot }) {
      const answer = answerTo(question) ?? byDefault;
      const objection = whyNot(answer);
      if (objection !== undefined) throw new Error(`"${answer}" is rejected: ${objection}`);
      return answer;
    },
    // An answer such as "+qdevice -alerts" changes the selection.
    async pickMany(question, labels, selected) {
      const changes = answerTo(question)?.split(" ") ?? [];
      return labels
        .map(([id]) => id)
        .filter((id) => (selected.includes(id) ? !changes.includes(`-${id}`) : changes.includes(`+${id}`)));
    },
    choose: unexpected,
    pick: unexpected,
    paste: unexpected,
  };
}

export interface Run extends Partial<Omit<SetupOptions, "dryRun">> {
  readonly dryRun?: boolean;
  /** Without one, the run has --yes. */
  readonly guide?: Guide;
  readonly tailnet?: TailnetAdmin;
}

export function setupWork(
  sim: Simulator,
  { guide, tailnet, dryRun, ...given }: Run = {},
): Work<StageReport[]> {
  const defaults = { skip: [], qdevice: undefined, webhooks: undefined, acceptRisks: [] };
  return (cluster, ui) => {
    const setup: Setup = {
      cluster,
      guide,
      options: { ...defaults, dryRun: false, yes: !guide, loginTimeoutMs: 60_000, ...given },
      ui: { ...ui, ask: guide },
      tailnet: tailnet ?? { allow: async () => true, keysFor: () => undefined },
      say: (...lines) => void sim.output.push(...lines),
      fail: ({ message, likely }) => void sim.output.push(`!! ${message}: ${likely}`),
      reach: async (name) =>
        cluster.connect({ name, address: name, key: { type: "ssh-ed25519", key: "AAAA" } }),
    };
    return completeCluster(dryRun ? { ...asDryRun(setup), tailnet: setup.tailnet } : setup);
  };
}

/** Runs the stages, and returns the state of each by its ID. */
export async function runSetup(
  sim: Simulator,
  run: Run = {},
  node = "pve2",
): Promise<Record<string, string>> {
  const reports = await sim.run(node, setupWork(sim, run));
  return Object.fromEntries(reports.map(({ id, state }) => [id, state]));
}
