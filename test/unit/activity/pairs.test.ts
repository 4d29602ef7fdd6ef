import { expect, test } from "bun:test";
import { type Activity, activitiesOf } from "../../../src/activity/activity.ts";
import { readActivityFacts } from "../../../src/activity/read.ts";
import { mayHinder, OPERATIONS, RULES, verdictFor } from "../../../src/activity/rules.ts";
import { reasonOf, UserError } from "../../../src/errors.ts";
import { readSetup } from "../../../src/pve/guests/guest.ts";
import { readOpenSwitches, undoCommand } from "../../../src/state/records/switches.ts";
import { freezeServices, HA_RESOURCES } from "../../sim/programs/ha.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import { shortened } from "../../slice.ts";
import { failback } from "../failover/failback/simulated.ts";
import { disabledJobs, errorOf, failing, failover } from "../failover/on-simulator.ts";
import { shell } from "../replication/auto/simulated.ts";
import { until } from "../replication/simulated.ts";
import { restoring } from "../restore/with-points.ts";
import { type Past, SCENES } from "./activities.ts";
import { NEEDS, PLAYS } from "./operations.ts";
import { homeOf } from "./simulated.ts";

const KINDS = Object.keys(RULES) as Activity["kind"][];
const PAIRS = KINDS.flatMap((kind) => OPERATIONS.map((operation) => [operation, kind] as const));

/** The pairs that end differently from what the table says, because something else decides them. */
const DECIDED_ELSEWHERE: Record<string, readonly string[]> = {
  "An upgrade needs a healthy cluster.": [
    "reboot during failing over",
    "reboot during awaiting node",
    "reboot during saving",
    "reboot during preparing undo",
    "reboot during finishing",
  ],
  "A node does not leave while a failover or its saved data involves it.": [
    "leave during failing over",
    "leave during awaiting node",
    "leave during saving",
    "leave during finishing",
  ],
  "The undo finishes this very failover.": ["undo during failing over", "undo during awaiting node"],
  "No data is saved yet.": [
    "inspect during failing over",
    "inspect during awaiting node",
    "inspect during saving",
  ],
  "The saved data has become the guest's.": ["save during finishing"],
  "A guest that HA keeps stopped gets no test.": ["test during hibernated"],
  "The simulator cannot resume a VM.": ["failover during hibernated"],
};

// Every fifth pair covers each row and each column.
const played = process.env.TAILMOX_FAULTS
  ? PAIRS
  : shortened(
      PAIRS.filter((_, index) => index % 5 === 0),
      6,
    );

test.each(played)("%s during %s", (operation, kind) => {
  // A second failover needs a fifth vote.
  const others = operation === "failover" ? ["pve4", "pve5"] : ["pve4"];
  const namedSites = { home: ["pve1", "pve2", "pve3"], others };
  return simulate({ nodes: 3 + others.length, namedSites }, async (sim) => {
    const { past = NEEDS[operation], begin } = SCENES[kind];
    await addGuest(sim, past);
    const end = await begin?.(sim);
    expect(await kindsNow(sim, kind)).toContain(kind);
    const outcome = await errorOf(PLAYS[operation](sim, homeOf(sim).name));
    if (typeof outcome !== "boolean" && !(outcome instanceof UserError)) throw outcome;
    const mayBegin = !["waits", "refused"].includes(verdictFor(operation, kind));
    const isException = Object.values(DECIDED_ELSEWHERE).flat().includes(`${operation} during ${kind}`);
    expect(outcome === true, reasonOf(outcome)).toBe(mayBegin !== isException);
    for (const { name, isOn } of sim.nodes) if (!isOn) await sim.boot(name);
    if (typeof end === "function") end();
    await finishSwitch(sim);
    await until(
      () => disabledJobs(sim).length === 0 && !sim.node("pve3").read(HA_RESOURCES)?.includes("ignored"),
    );
  });
});

test.each([...OPERATIONS])("the records that %s does not read cannot hinder it", (operation) => {
  const hindersAny = (...kinds: Activity["kind"][]) => kinds.some((kind) => mayHinder(operation, kind));
  if (hindersAny("saving", "awaiting node")) expect(hindersAny("failing over")).toBe(true);
  if (hindersAny("preparing restore", "preparing undo", "restarting", "finishing", "lending a point"))
    expect(hindersAny("exchanging")).toBe(true);
});

async function addGuest(sim: Simulator, past: Past | undefined): Promise<void> {
  const [on, replica] = past ? ["pve1", "pve2"] : ["pve2", "pve1"];
  await sim.addGuest("100", { on, replicas: [replica, "pve3"], ha: true, config: "agent: 1\n" });
  for (const name of ["zero", "one"]) await shell(sim, on, `qm snapshot 100 ${name}`);
  for (const job of ["100-1", "100-0"]) await sim.wait(2_000).then(() => sim.runJob(job));
  sim.write("100");
  if (!past) return;
  freezeServices(sim.node("pve1"));
  await sim.crash("pve1");
  const repair = past === "unstarted" ? failing(sim, /qm start/) : undefined;
  await errorOf(sim.run("pve3", failover()));
  // The service gives up after three attempts.
  await sim.wait(repair ? 240_000 : 20_000);
  repair?.();
  if (past !== "saved") return;
  await sim.boot("pve1");
  await until(() => disabledJobs(sim).length === 0);
  await sim.wait(15_000);
  await sim.runJob("100-1");
}

function kindsNow(sim: Simulator, wanted: Activity["kind"]) {
  const operation = OPERATIONS.find((one) => mayHinder(one, wanted)) ?? "auto";
  return sim.run(homeOf(sim).name, async (cluster) => {
    const config = await cluster.config();
    const facts = await readActivityFacts(config, operation, ["100"]);
    return activitiesOf(facts, await readSetup(config, "100")).map(({ kind }) => kind);
  });
}

/** The owner repeats an interrupted command, unless another one has taken over. */
function finishSwitch(sim: Simulator) {
  return sim.run("pve3", async (cluster, ui) => {
    const [open] = await readOpenSwitches(await cluster.config());
    if (!open || open.stage === "planned") return;
    await (undoCommand(open).includes("--undo") ? failback({ undo: true }) : restoring("one"))(cluster, ui);
  });
}
