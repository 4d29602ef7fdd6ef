import { test } from "bun:test";
import type { Cluster } from "../../../src/cluster/cluster.ts";
import { resultText } from "../../../src/host/step.ts";
import { planMigrations } from "../../../src/migrate/migrate.ts";
import { findMigrations, type MigrationRequest } from "../../../src/migrate/plan.ts";
import { MIGRATIONS_DIR } from "../../../src/state/records/migration.ts";
import { type GuestSpec, type Simulator, simulate } from "../../sim/simulator.ts";

export const RECORD = `${MIGRATIONS_DIR}/100.json`;
const HOOK = "/var/lib/vz/snippets/hook";

/** Adds guest 100 to pve1, with a replica on pve2. */
export async function prepare(sim: Simulator, spec: GuestSpec = {}): Promise<void> {
  cannotStartOn(sim);
  await sim.addGuest("100", {
    replicas: ["pve2"],
    ...spec,
    config: `hookscript: local:snippets/hook\n${spec.config ?? ""}`,
  });
  sim.log.length = 0;
}

export function scenario(title: string, spec: GuestSpec, body: (sim: Simulator) => Promise<void>): void {
  test(title, () => simulate({}, (sim) => prepare(sim, spec).then(() => body(sim))));
}

/** Makes the guest's hookscript fail on these nodes, and succeed on all others. */
export function cannotStartOn(sim: Simulator, ...names: readonly string[]): void {
  for (const node of sim.nodes) node.write(HOOK, names.includes(node.name) ? "exit 1" : "");
}

/** The guest powers off this long after the first request, and Proxmox's task gives up before. */
export function shutsDownSlowly(sim: Simulator, ms: number): void {
  const node = sim.node("pve1");
  let isShuttingDown = false;
  sim.interceptors.push((line) => {
    if (!/^pve1: \w+ shutdown/.test(line) || !node.running.has("100")) return undefined;
    if (!isShuttingDown)
      sim.clock.after(ms, () => {
        node.running.delete("100");
        isShuttingDown = false;
      });
    isShuttingDown = true;
    return { exitCode: 255, stderr: "VM quit/powerdown failed - got timeout" };
  });
}

export function requestOf(given: Partial<MigrationRequest>): MigrationRequest {
  return {
    guests: ["100"],
    target: "pve2",
    from: undefined,
    limitMbit: undefined,
    restart: false,
    overcommit: false,
    restore: true,
    ...given,
  };
}

/** What `tailmox migrate 100 pve2` does. It returns the result of each step. */
export async function migration(cluster: Cluster, given: Partial<MigrationRequest> = {}): Promise<string[]> {
  const request = requestOf(given);
  const { migrations } = await findMigrations(cluster, request);
  const results: string[] = [];
  for (const step of (await planMigrations(cluster, migrations, request)).steps)
    if (!(await step.check?.(cluster.here)))
      results.push(resultText(await step.do(cluster.here, () => undefined)));
  return results;
}

/** Runs that on pve3. */
export function migrate(sim: Simulator, request: Partial<MigrationRequest> = {}): Promise<string[]> {
  return sim.run("pve3", (cluster) => migration(cluster, request));
}

/** Such as "running on pve1", or "off on pve2, recorded" while there is a migration record. */
export function stateOf(sim: Simulator): string {
  const pve3 = sim.node("pve3");
  const running = sim.runningOn("100");
  const where = running.length > 0 ? `running on ${running}` : `off on ${pve3.db.guests.get("100")?.node}`;
  return pve3.read(RECORD) === undefined ? where : `${where}, recorded`;
}

export function editConfig(sim: Simulator, edit: (text: string) => string): void {
  const pve3 = sim.node("pve3");
  const path = pve3.db.guests.get("100")?.path ?? "";
  pve3.write(path, edit(pve3.read(path) ?? ""));
}

/** The records of a failover of the guest from `lost`. By default its unreplicated changes there are not saved yet. */
export function failoverFrom(lost: string, more: object = {}): string {
  const takeover = {
    ...{ guest: "100", lost, keeper: "pve3", stage: "away", mustStart: false },
    ...{ takenMs: 2, copiedMs: 1, pools: [], jobs: [], kept: [], ...more },
  };
  return JSON.stringify({ schemaVersion: 1, takeovers: [takeover], rehearsals: [] });
}
