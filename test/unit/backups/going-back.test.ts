/** `tailmox restore` with an archive that only the other site has. */

import { expect, test } from "bun:test";
import { COPIES_STORAGE } from "../../../src/state/records/backup-copies.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import { errorOf, records } from "../failover/on-simulator.ts";
import { pointsOf, restoring } from "../restore/with-points.ts";
import { backUpNow, container, copiesOn, copyNow, loadPair, PAIR, switchCopies } from "./pair.ts";

async function backUpAway(sim: Simulator): Promise<string | undefined> {
  await loadPair(sim, { guests: { 100: container("100", 4) } });
  await switchCopies(sim, "on");
  await backUpNow(sim);
  await copyNow(sim);
  const home = sim.node("pve1");
  for (const name of copiesOn(sim, "pve1"))
    await sim.exec(home, home.system, ["pvesm", "free", `${COPIES_STORAGE}:backup/${name}`]);
  expect([copiesOn(sim, "pve1"), copiesOn(sim, "pve2").length]).toEqual([[], 1]);
  return (await pointsOf(sim)).find(({ kind }) => kind === "backup")?.name;
}

test("an archive that cannot replace the guest at home is refused before it is unpacked, and starts beside it", () =>
  simulate(PAIR, async (sim) => {
    const point = await backUpAway(sim);
    const refusal = await errorOf(sim.run("pve1", restoring(point)));
    expect([refusal, records(sim)]).toMatchObject([{ fix: expect.stringContaining("--as NEWID") }, []]);
    expect(await sim.run("pve1", restoring(point, { as: "900" }))).toMatchObject({ node: "pve2" });
  }));
