import { diagnoseCluster } from "../../../../../src/health/doctor.ts";
import { type GuestSpec, type Layout, type Simulator, simulate } from "../../../../sim/simulator.ts";
import { lvsOn } from "../../../../sim/thin-pools.ts";

export const MINUTE = 60_000;
export const PAIR: Layout = {
  nodes: 2,
  qdevice: true,
  storage: "thin",
  namedSites: { home: ["pve1"], parents: ["pve2"], rented: ["qdevice"] },
};

/** Guest 100 runs on pve1, and has a replica on pve2. */
export function withReplica(
  spec: GuestSpec,
  body: (sim: Simulator) => Promise<void>,
  layout = PAIR,
): Promise<void> {
  return simulate(layout, (sim) =>
    sim.addGuest("100", { replicas: ["pve2"], ...spec }).then(() => body(sim)),
  );
}

export const ours = (sim: Simulator, node: string) =>
  lvsOn(sim.node(node)).filter((name) => name.includes("/tmx"));

export const hasReached = (sim: Simulator, write: string | undefined, node = "pve2") =>
  sim.whereIs(write).some((place) => place.startsWith(`${node}:tmx_`));

export const jobsIn = async (sim: Simulator) =>
  (await sim.run("pve1", ({ replication }) => replication.jobs())).map(
    ({ id, source, target }) => `${id} ${source} ${target}`,
  );

export async function findings(sim: Simulator, ids: RegExp) {
  return (await sim.run("pve1", (cluster) => diagnoseCluster(cluster, 20_000))).findings.filter(({ id }) =>
    ids.test(id),
  );
}
