import { expect } from "bun:test";
import { resolveIn } from "../../../../src/cluster/hosts-file.ts";
import { readMembership } from "../../../../src/cluster/membership.ts";
import { UserError } from "../../../../src/errors.ts";
import type { Ask } from "../../../../src/host/ui.ts";
import { BEACON_PORTS } from "../../../../src/links/discovery/beacon-protocol.ts";
import type { Beacon, BeaconAnswer } from "../../../../src/links/index.ts";
import type { UpOptions } from "../../../../src/membership/up/types.ts";
import { type UpResult, up } from "../../../../src/membership/up/up.ts";
import { IMPORT_RECORD } from "../../../../src/state/records/imports.ts";
import { GUARD_DIR } from "../../../../src/state/records/join-guard.ts";
import { authorize, hostState, type Joins, simulateJoins } from "../../../sim/programs/join.ts";
import type { Simulator, Work } from "../../../sim/simulator.ts";
import { hostOf } from "../../../sim/transport.ts";
import type { SimNode } from "../../../sim/world.ts";
import { OPTIONS } from "./options.ts";

/** Prepares the hosts for `up`. Every standalone host may log in to all others, as after ssh-copy-id. */
export function prepareHosts(sim: Simulator): Joins {
  const joins = simulateJoins(sim);
  for (const host of sim.nodes.filter(({ isStandalone }) => isStandalone))
    for (const node of sim.nodes) authorize(node, host);
  for (const node of sim.nodes) node.sync();
  return joins;
}

export function upWork(sim: Simulator, more: Partial<UpOptions> = {}): Work<UpResult> {
  const options = {
    ...OPTIONS,
    create: false,
    dryRun: false,
    waitMs: 300_000,
    joinTimeoutMs: 120_000,
    ...more,
  };
  return ({ here }, ui) =>
    up(ui.host, options, { ...ui, startBeacon: async () => beaconOn(sim.node(here.name)) });
}

/** Runs `tailmox up --yes`. With `ask`, it runs without --yes. */
export function runUp(
  sim: Simulator,
  name: string,
  more: Partial<UpOptions> = {},
  ask?: Ask,
): Promise<UpResult> {
  return sim.run(name, upWork(sim, { yes: !ask, ...more }), ask && { ask });
}

/** Calls `action` once, just before tailmox runs the first command that matches. */
export function before(sim: Simulator, command: RegExp, action: () => unknown): void {
  let isDone = false;
  sim.interceptors.push((line) => {
    if (isDone || !command.test(line)) return undefined;
    isDone = true;
    action();
    return undefined;
  });
}

/** Makes every command that matches fail. */
export function fail(sim: Simulator, command: RegExp): void {
  sim.interceptors.push((line) => (command.test(line) ? { exitCode: 1, stderr: "it failed" } : undefined));
}

/** Expects one quorate cluster of exactly these nodes, in which `up` has left no unfinished work. */
export function expectCluster(sim: Simulator, ...names: string[]): void {
  for (const node of names.map((name) => sim.node(name))) {
    expect(node.db.nodeNames.toSorted()).toEqual(names);
    expect(node.ring.map(({ name }) => name)).toEqual(names);
    expect(node.canWrite).toBe(true);
    for (const other of node.ring)
      expect(resolveIn(node.read("/etc/hosts") ?? "", other.name)[0]).toBe(other.address);
    expect(node.read(IMPORT_RECORD)).toBeUndefined();
    expectDisarmed(node);
  }
}

export function expectDisarmed(node: SimNode): void {
  expect(node.list(GUARD_DIR)).toEqual([]);
  expect(node.find("/etc/systemd/system").filter((path) => path.includes("tailmox-guard"))).toEqual([]);
  expect([...node.remember(hostState).frozen]).toEqual([]);
}

/** Leaves the links unmeasured, because the forecast takes ten times as long as the rest of a simulated join. */
export function skipForecast(sim: Simulator): void {
  sim.interceptors.push((line) => (line.includes(": xargs") ? { exitCode: 127 } : undefined));
}

const news = () => ({ elects: undefined as string | undefined });

/** A beacon without sockets. Every host that is reachable answers, as if tailmox were running there. */
export function beaconOn(node: SimNode): Beacon {
  const { world } = node;
  const ask = async (address: string): Promise<BeaconAnswer> => {
    const peer = world.nodeAt(address);
    const echoes = (echo: "echoed" | "silent") => new Map(BEACON_PORTS.map((port) => [port, echo]));
    await world.clock.sleep(50);
    if (!peer || !node.reaches(peer)) return { echoes: echoes("silent") };
    const place = await readMembership(hostOf({ node: peer, process: peer.system })).catch(() => undefined);
    const { elects } = peer.remember(news);
    const facts = { node: peer.name, tailmox: OPTIONS.version, pve: "9.2.11" };
    return {
      echoes: echoes("echoed"),
      answers: true,
      facts: { ...facts, ...(place && { place }), ...(elects && { elects }) },
    };
  };
  const ignore = () => undefined;
  return {
    answering: { ports: [], channel: ignore, release: ignore, close: ignore },
    ask,
    askFacts: ask,
    announce: (more) => void Object.assign(node.remember(news), more),
    releasePort: async () => void world.log.push(`${node.name}: (the beacon releases corosync's port)`),
    close: () => void Object.assign(node.remember(news), news()),
  };
}

/** The code of the error with which a run ends, or undefined if it succeeds. */
export function codeOf(run: Promise<unknown>): Promise<string | undefined> {
  return run.then(
    () => undefined,
    (error: unknown) => (error instanceof UserError ? error.code : String(error)),
  );
}

/** Expects an error, and that nothing was changed on any host. */
export async function expectRefusal(
  sim: Simulator,
  code: string,
  run: () => Promise<unknown>,
): Promise<void> {
  sim.log.length = 0;
  expect(await codeOf(run())).toBe(code);
  // The protection of the cluster's nodes keeps working in the background.
  expect(sim.logged(/^(?!.*(?:holds.json|touch -c))/)).toEqual([]);
}
