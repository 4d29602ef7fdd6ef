import { expect } from "bun:test";
import { settleCards } from "../../../src/guest-network/rewire.ts";
import { moveConfig } from "../../sim/programs/guests.ts";
import type { Simulator } from "../../sim/simulator.ts";
import { before } from "../failover/on-simulator.ts";
import { migrate } from "../migrate/simulated.ts";
import { configOf, editTable, entryOf, scenario } from "./moving.ts";

/** Expects that the card's original setting is in the guest's configuration or in the table before every command. */
async function expectAlwaysKnown(sim: Simulator, work: () => Promise<unknown>): Promise<void> {
  const unknownAt: string[] = [];
  sim.interceptors.push((line) => {
    if (!`${configOf(sim)} ${entryOf(sim)?.offsite?.original}`.includes("vmbr0")) unknownAt.push(line);
    return undefined;
  });
  await work();
  expect(configOf(sim)).toContain("bridge=tmx1");
  expect(unknownAt).toEqual([]);
}

scenario(
  "a card that was moved by hand is recorded before it is rewired",
  { running: false },
  async (sim) => {
    moveConfig(sim.node("pve1"), "100", "pve2");
    await expectAlwaysKnown(sim, () =>
      sim.run("pve2", (cluster) => settleCards(cluster, cluster.here, { id: "100", tool: "qm" })),
    );
  },
);

scenario(
  "a card whose record has ended during the shutdown is recorded again first",
  { kind: "ct" },
  async (sim) => {
    before(sim, /pct shutdown/, () =>
      editTable(sim, (table) => ({
        ...table,
        cards: table.cards.map((one) => ({ ...one, offsite: undefined })),
      })),
    );
    await expectAlwaysKnown(sim, () => migrate(sim));
  },
);
