/** The stage for the traffic between the sites. */

import { applyShaping, isShapingOn, measureRates, readBandwidthFacts } from "../links/index.ts";
import { crashWarnings } from "../tailnet/cli/offload.ts";
import { atOneSite, type Setup, type Stage } from "./stage.ts";

export const shapingStage: Stage = {
  id: "traffic-shaping",
  title: "Traffic shaping",
  offer: "measure links; put cluster traffic first",
  async inspect(facts, { cluster }) {
    if (await isShapingOn(cluster)) return { state: "done", detail: "corosync has priority" };
    return atOneSite(facts) ?? { state: "missing", detail: "a large transfer slows the cluster down" };
  },
  prepare: async (setup) => (await measuredFacts(setup)) && { willShape: true },
  async run(setup) {
    const { cluster, options, ui } = setup;
    const facts = await measuredFacts(setup);
    if (!facts) return;
    const acceptRisk = options.acceptRisks.filter((risk) => risk === "qdisc");
    const { outcome, notes } = await applyShaping(cluster, facts, { ...options, acceptRisk }, ui);
    if (outcome === "applied") ui.progress.note(...notes);
  },
};

/** The plan depends on the rates, so measuring belongs to the facts if somebody can be asked afterwards. */
async function measuredFacts({ cluster, options, ui }: Setup) {
  const facts = await readBandwidthFacts(cluster);
  if (facts.nodes.every(({ host }) => facts.uplinks.lines[host.name]) || options.willShape) return facts;
  // The plan of the measurement, which has this warning, is not shown here.
  const warnings = await crashWarnings(facts.nodes.map(({ host }) => host));
  if (warnings.length > 0) {
    ui.progress.note(
      ...warnings,
      "!! Traffic shaping is left out. To measure anyway: tailmox bandwidth measure",
    );
    return undefined;
  }
  const isLooking = !options.dryRun && (options.yes || ui.ask !== undefined);
  const shown = isLooking ? { ...ui, progress: { ...ui.progress, plan: () => undefined } } : ui;
  const measured = await measureRates(cluster, facts, undefined, { ...options, yes: isLooking }, shown);
  return measured && readBandwidthFacts(cluster);
}
