import { diagnoseCluster } from "../../../src/health/doctor.ts";
import { fillOfPool, overwrite, poolRecordOf, setPoolSize } from "../churn.ts";
import type { Simulator } from "../simulator.ts";
import type { SimNode } from "../world.ts";
import { hasWaitingJob, runJobs } from "./by-hand.ts";
import { parseAdvice } from "./commands.ts";
import { type Churn, type Event, type History, pick } from "./history.ts";
import { operate } from "./operator.ts";
import type { Setup } from "./setup.ts";
import { runStep } from "./timer.ts";

/*
 * Histories with guests of real sizes, which overwrite their data. All guests fit into each pool together, and none grows.
 * So a pool that fills up was filled by tailmox, which is excused only if it has asked in time to delete saved data there.
 */

const POOL_BYTES = 140e9;
/** What the guests write between two runs of the timer, as a share of the pool. That is about 10 MB a second. */
const STEP = 0.02;
/** Running `doctor` is slow, and nothing has to be asked about an emptier pool. */
const ASKED_ABOVE = 0.75;
const ASKS_TO_DELETE = /tailmox (?:failover --unreplicated \S+|restore \d+ (?!scheduled)\S+) --delete/;

export function sizePools({ nodes }: Simulator): void {
  for (const node of nodes) setPoolSize(node, POOL_BYTES);
}

/** Each guest has twice as much data as the next. */
export function bytesOfGuest({ churn, guests }: History, index: number): number | undefined {
  const parts = 2 ** guests.length - 1;
  return churn && (churn.fill * POOL_BYTES * 2 ** (guests.length - 1 - index)) / parts;
}

/** On ZFS, saved data also keeps the snapshot on which it is based on the guest's other nodes. */
const hasSavedData = (node: SimNode) =>
  node.world.nodes.some((one) =>
    [...one.volumes].some(
      ([name, { origin, lv }]) => name.includes("kept-") && (one === node || (origin && !lv)),
    ),
  );

export class SpaceInvariants {
  /** The nodes about whose saved data the owner has been asked. */
  private readonly asked = new Set<SimNode>();

  constructor(private readonly sim: Simulator) {}

  check(): void {
    for (const node of this.sim.nodes) {
      const record = poolRecordOf(node);
      const isFull = record.peak === 1 || fillOfPool(this.sim, node.name) === 1;
      if (isFull && !this.asked.has(node)) {
        const what =
          record.failedWrites > 0 ? "a guest's write has failed in a full pool" : "a pool was filled";
        throw new Error(`${what}${hasSavedData(node) ? " with saved data" : ""}: on ${node.name}`);
      }
      Object.assign(record, { peak: 0, failedWrites: 0 });
      if (!isFull && !hasSavedData(node)) this.asked.delete(node);
    }
  }

  /** The owner reads the alerts of each node whose saved data takes much space. */
  async readAlerts(setup: Setup): Promise<void> {
    const { sim } = this;
    for (const here of sim.nodes) {
      if (!here.isOn || this.asked.has(here) || !hasSavedData(here)) continue;
      if (fillOfPool(sim, here.name) < ASKED_ABOVE) continue;
      const { findings } = await sim.run(here.name, (cluster) => diagnoseCluster(cluster, 8_000));
      const alerts = findings.filter(({ level }) => level !== "advice");
      const fix = alerts.map((one) => ASKS_TO_DELETE.exec(one.fix)?.[0]).find(Boolean);
      if (fix === undefined) continue;
      sim.log.push(`-- an alert on ${here.name} advises: ${fix}`);
      this.asked.add(here);
      const invocation = parseAdvice(setup, fix, { command: "follow doctor", here, node: here, guest: "" });
      if (setup.history.churn?.heeds && invocation) await operate(setup, invocation, "wait");
    }
  }
}

export async function doChurn(setup: Setup, kind: Churn, { guest, node, other }: Event): Promise<void> {
  const { sim, ids, history } = setup;
  const { fill = 0, daily = 0 } = history.churn ?? {};
  if (kind === "days pass") {
    for (let days = pick([2, 5, 9, 14], other) ?? 0; days > 0; days--) {
      sim.log.push("-- a day passes");
      for (const id of ids) overwrite(sim, id, daily);
      // As in `passAnHour`, only the clocks move.
      for (const half of [0, 1]) {
        for (const one of sim.nodes) one.clockErrorMs += 43_200_000;
        // A postponement would end after a day without the timer.
        if (half === 0 && hasWaitingJob(sim)) await letServicesAct(setup);
      }
      await runJobs(sim);
      await letServicesAct(setup);
    }
    return;
  }
  const writers = node % 2 === 0 ? ids : [pick(ids, guest) ?? ""];
  const share = pick([0.28, 0.1, 0.6, 1], other) ?? 0;
  sim.log.push(`-- ${writers.join(" and ")} rewrite ${Math.round(100 * share)} % of their data`);
  const steps = Math.ceil((share * fill) / STEP);
  for (let step = 1; step <= steps; step++) {
    const [from, within] = [(share * (step - 1)) / steps, (share * step) / steps];
    for (const id of writers) overwrite(sim, id, within - from, { from, within });
    await letServicesAct(setup);
  }
}

async function letServicesAct(setup: Setup): Promise<void> {
  const { sim, space, invariants } = setup;
  invariants.write();
  await Promise.all(sim.nodes.filter(({ isOn }) => isOn).map((node) => runStep(sim, node)));
  await sim.wait(60_000);
  const fills = sim.nodes.map(({ name }) => `${Math.floor(100 * fillOfPool(sim, name))} %`);
  sim.log.push(`(pools) ${fills.join(", ")}`);
  space?.check();
  await space?.readAlerts(setup);
}
