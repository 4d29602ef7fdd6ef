import { failover } from "../../unit/failover/on-simulator.ts";
import {
  dashboardOn,
  GUESTS,
  homeWith,
  household,
  withoutBackup,
} from "../../unit/health/figures/stories.ts";

export type States = Awaited<ReturnType<typeof readStates>>;

/** The views that the real monitor serves for a simulated home. */
export async function readStates() {
  const lived = await household(homeWith(GUESTS), async ({ sim, passDays }) => {
    await passDays(3);
    const { view: healthy } = await dashboardOn(sim, "pve1");
    await sim.crash("pve1");
    await sim.wait(6 * 60_000);
    const { view: outage } = await dashboardOn(sim, "pve2");
    const guests = ["100", "101", "102", "103"];
    await sim.run(
      "pve2",
      failover({ node: "pve1", guests, all: false, acceptRisks: ["alone", "second-start"] }),
    );
    return { healthy, outage, failedOver: (await dashboardOn(sim, "pve2")).view };
  });
  const viewOf = (configs: readonly string[], options = {}) =>
    household(homeWith(configs), async ({ sim }) => (await dashboardOn(sim, "pve1")).view, options);
  const firstSync = await viewOf(GUESTS, { uplinkMbit: 20 });
  const many = await viewOf([
    ...Array<string>(14).fill(GUESTS[0] ?? ""),
    withoutBackup("a-guest-with-a-rather-long-name"),
  ]);
  return { ...lived, firstSync, many };
}
