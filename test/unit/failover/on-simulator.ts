import { expect } from "bun:test";
import type { Cluster } from "../../../src/cluster/cluster.ts";
import { type FailoverOptions, failOver } from "../../../src/failover/failover.ts";
import type { Ask, Ui } from "../../../src/host/ui.ts";
import { FAILOVERS_FILE } from "../../../src/state/records/failover-format.ts";
import { splitCorosync } from "../../sim/programs/cluster-split.ts";
import { freezeServices } from "../../sim/programs/ha.ts";
import type { GuestSpec, Simulator } from "../../sim/simulator.ts";
import { storedFailovers } from "../../sim/stored-failovers.ts";

export const OPTIONS: FailoverOptions = {
  ...{ node: "pve1", guests: [], all: false, acceptRisks: [] },
  ...{ command: "failover pve1", yes: true, dryRun: false },
};

/** `tailmox failover pve1 --yes`, with other options on top. */
export function failover(options: Partial<FailoverOptions> = {}) {
  return (cluster: Cluster, ui: Ui) => failOver(cluster, { ...OPTIONS, ...options }, ui);
}

/** A user who agrees to every plan, and answers as given when asked to type "yes". */
export function user(typesYes: boolean): Ask {
  const none = async () => undefined;
  return { goOn: async () => true, typedYes: async () => typesYes, choose: none, password: none };
}

export function records(sim: Simulator, node = "pve2") {
  return storedFailovers(sim.node(node).read(FAILOVERS_FILE));
}

export function disabledJobs(sim: Simulator, node = "pve2"): string[] {
  const sections = (sim.node(node).read("/etc/pve/replication.cfg") ?? "").split("local: ");
  return sections.filter((section) => section.includes("disable")).map((section) => section.slice(0, 5));
}

/** Calls `action` just before tailmox first runs a matching command. */
export function before(sim: Simulator, command: RegExp, action: () => void): void {
  let isDone = false;
  sim.interceptors.push((line) => {
    if (isDone || !command.test(line)) return undefined;
    isDone = true;
    action();
    return undefined;
  });
}

/** Makes matching commands fail until the returned function is called. */
export function failing(sim: Simulator, command: RegExp, exitCode = 1): () => void {
  let isBroken = true;
  sim.interceptors.push((line) =>
    isBroken && command.test(line) ? { exitCode, stderr: "it broke" } : undefined,
  );
  return () => {
    isBroken = false;
  };
}

/** Leaves a node running without quorum, and makes it reject root's key, as it does after removing the other node. */
export function rejectLogins(sim: Simulator, name: string): void {
  splitCorosync(sim, ...sim.nodes.map((node) => [node.name]));
  for (const node of sim.nodes) node.expectedVotes = undefined;
  const denied = { exitCode: 255, stderr: "Permission denied (publickey)." };
  sim.interceptors.push((line) => (line.startsWith(`${name}:`) ? denied : undefined));
}

/** Expects that the first match of each pattern in the log comes after that of the previous one. */
export function expectOrder(sim: Simulator, ...patterns: readonly RegExp[]): void {
  const first = (pattern: RegExp) => sim.log.findIndex((line) => pattern.test(line));
  expect(patterns.filter((one) => first(one) >= 0).sort((a, b) => first(a) - first(b))).toEqual([
    ...patterns,
  ]);
}

/** Expects that a command on a node is refused with this code, and changes nothing. */
export async function expectRefusal(
  sim: Simulator,
  code: string,
  ...[node, work, options]: Parameters<Simulator["run"]>
): Promise<void> {
  const watched: typeof work = (cluster, ui) =>
    work(cluster, ui).finally(() => expect(ui.gate.passed).toBe(0));
  expect(await errorOf(sim.run(node, watched, options))).toMatchObject({ code });
}

export function errorOf(running: Promise<unknown>): Promise<unknown> {
  return running.catch((error: unknown) => error);
}

/** VM 100 replicates from pve1 to pve2, and writes once more before pve1 fails. Returns that write. */
export async function failPve1(sim: Simulator, spec: GuestSpec = {}): Promise<string | undefined> {
  await sim.addGuest("100", { replicas: ["pve2"], ...spec });
  const [write] = sim.write("100");
  if (spec.ha) freezeServices(sim.node("pve1"));
  await sim.crash("pve1");
  sim.log.length = 0;
  return write;
}

/** Ends a failover on pve2 as it is about to run a matching command. */
export function killBefore(
  sim: Simulator,
  command: RegExp,
  options: Partial<FailoverOptions> = {},
  ask?: Ask,
) {
  return sim.runUntilKilled("pve2", Number.POSITIVE_INFINITY, (cluster, ui) => {
    const process = [...sim.node("pve2").processes].at(-1) ?? { isAlive: false };
    before(sim, command, () => {
      process.isAlive = false;
    });
    return failover(options)(cluster, { ...ui, ask: ask ?? ui.ask });
  });
}
