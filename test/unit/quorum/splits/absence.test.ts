import { expect, test } from "bun:test";
import {
  type Absence,
  awaitListing,
  probeMissingNodes,
  showsLife,
} from "../../../../src/quorum/splits/absence.ts";
import { listing, OFFLINE_ISLAND } from "../../../sim/programs/linux.ts";
import { type Simulator, simulate } from "../../../sim/simulator.ts";
import { errorOf } from "../../failover/on-simulator.ts";
import { clusterOf } from "../../health/cluster-of.ts";
import { confWith, partitionOf } from "./partition-of.ts";

const it = (title: string, body: (sim: Simulator) => Promise<void>) =>
  test(title, () =>
    simulate({ nodes: 2, isProtected: false }, async (sim) => {
      await sim.crash("pve2");
      await body(sim);
    }),
  );

/** Only the SSH server at this address answers, and only this often. */
function answerAt(sim: Simulator, address: string, times = Infinity): void {
  let left = times;
  sim.interceptors.push((line) =>
    line.includes("ssh-keyscan") && line.endsWith(address) && left-- > 0
      ? { stdout: `${address} ssh-ed25519 AAAA\n` }
      : undefined,
  );
}

for (const [where, address] of [
  ["its second link", "10.0.0.2"],
  ["the address that it has published", "192.168.1.12"],
] as const)
  it(`a missing node is found at ${where}`, async (sim) => {
    const conf = confWith([1, 1]).replace("100.64.0.2\n", "$& ring1_addr: 10.0.0.2\n");
    const partition = partitionOf({ conf, published: new Map([["pve2", "192.168.1.12"]]) });
    answerAt(sim, address);
    const [missing] = await sim.run("pve1", ({ here }) => probeMissingNodes(here, clusterOf(), partition));
    expect(missing?.answers).toEqual([`its SSH server responds at ${address}`]);
  });

/** Returns what remains of the listing of pve2, which counts as one node for each time since a failure. */
async function countDown(sim: Simulator, lostSeconds: readonly number[] = [0]) {
  const missing = lostSeconds.map(
    (seconds): Absence => ({
      ...{ name: "pve2", addresses: ["100.64.0.2"], lostAtMs: sim.clock.now() - 1_000 * seconds },
      ...{ answers: [], isListed: true, seenMs: undefined, silence: "pve2 does not respond" },
    }),
  );
  const beganMs = sim.clock.monotonic();
  const after = await sim.run("pve1", ({ here }, { progress }) =>
    awaitListing(here, missing, { acceptRisks: [], dryRun: false }, progress),
  );
  return { isListed: after.some(showsLife), minutes: Math.round((sim.clock.monotonic() - beganMs) / 60_000) };
}

it("the listing ends only for a node that is connected to the control server", async (sim) => {
  expect(await countDown(sim)).toEqual({ isListed: false, minutes: 0 });
  sim.node("pve1").island = OFFLINE_ISLAND;
  expect(await countDown(sim)).toEqual({ isListed: true, minutes: 5 });
});

it("a single answer ends the countdown with a refusal, also without the control server", async (sim) => {
  sim.node("pve1").island = OFFLINE_ISLAND;
  answerAt(sim, "100.64.0.2", 1);
  expect(await errorOf(countDown(sim))).toMatchObject({ code: "E_NODE_ALIVE" });
});

it("the countdown runs from the failure of the last node", async (sim) => {
  sim.node("pve2").remember(listing).isStale = true;
  expect(await countDown(sim, [3_600, 180])).toEqual({ isListed: true, minutes: 2 });
});
