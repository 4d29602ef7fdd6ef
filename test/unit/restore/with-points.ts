import { expect, test } from "bun:test";
import { type GuestConfig, parseGuestConfig } from "../../../src/pve/guests/config.ts";
import { type RestoreOptions, type RestoreResult, restore } from "../../../src/restore/restore.ts";
import { readAllVersions } from "../../../src/versions/list.ts";
import type { Version } from "../../../src/versions/version.ts";
import { disksOn } from "../../sim/programs/guests.ts";
import { type GuestSpec, type Simulator, simulate, type Work } from "../../sim/simulator.ts";
import { disabledJobs } from "../failover/on-simulator.ts";

export function it(title: string, body: (sim: Simulator) => Promise<void>): void {
  test(title, () => simulate({}, body));
}

/** `tailmox restore 100 POINT --yes`, with other options on top. */
export function restoring(
  point: string | undefined,
  options: Partial<RestoreOptions> = {},
): Work<RestoreResult> {
  const usual = { guest: "100", point, acceptRisks: [], command: "restore", yes: true, dryRun: false };
  return (cluster, ui) => restore(cluster, { ...usual, ...options }, ui);
}

function homeOf(sim: Simulator, id: string) {
  const { node = "", path = "" } =
    sim.nodes.find(({ isQuorate, isOn }) => isOn && isQuorate)?.db.guests.get(id) ?? {};
  return { node: sim.node(node), path };
}

/** Runs qm or pct on the guest's node, as its owner would. */
export async function byHand(sim: Simulator, verb: string, id: string, ...args: string[]): Promise<void> {
  const { node, path } = homeOf(sim, id);
  const argv = [path.includes("/lxc/") ? "pct" : "qm", verb, id, ...args] as const;
  const result = await sim.run(node.name, ({ here }) =>
    here.change({ what: verb, undo: "nothing" }, (writer) => writer.run(argv, { timeoutMs: 600_000 })),
  );
  expect(result).toMatchObject({ exitCode: 0 });
  await sim.wait(61_000);
}

/** What the guest has on each of its disks. */
export function dataOf(sim: Simulator, id = "100"): (readonly string[])[] {
  return disksOn(homeOf(sim, id).node, id).map(({ data }) => data);
}

export function configOf(sim: Simulator, id = "100"): GuestConfig {
  const { node, path } = homeOf(sim, id);
  return parseGuestConfig(node.read(path) ?? "");
}

export async function pointsOf(sim: Simulator, node = "pve2"): Promise<readonly Version[]> {
  return (await sim.run(node, (cluster) => readAllVersions(cluster, ["100"]))).points;
}

export async function namesOf(sim: Simulator, node = "pve2"): Promise<string[]> {
  return (await pointsOf(sim, node)).map(({ name }) => name.replace(/-\d{4}-\d{6}/, ""));
}

/**
 * Guest 100 on pve1 has two disks, a replica on pve2, and the snapshots one, two and three with 1, 2 and 3 cores. It has 4
 * now, and has written since its last sync. Returns its data at each of these times.
 */
export async function addHistory(sim: Simulator, spec: GuestSpec = {}) {
  await sim.addGuest("100", {
    replicas: ["pve2"],
    disks: ["local-zfs", "local-zfs"],
    address: "192.168.1.50",
    ...spec,
  });
  const at = async (name: string, cores: number) => {
    sim.write("100");
    await byHand(sim, "set", "100", "--cores", String(cores));
    await byHand(sim, "snapshot", "100", name);
    return dataOf(sim);
  };
  const [one, two, three] = [await at("one", 1), await at("two", 2), await at("three", 3)];
  sim.write("100");
  await byHand(sim, "set", "100", "--cores", "4");
  for (const index of (spec.replicas ?? ["pve2"]).keys()) await sim.runJob(`100-${index}`);
  const replica = dataOf(sim);
  sim.write("100");
  return { one, two, three, replica, now: dataOf(sim) };
}

/** Expects that guest 100 runs with this data, that nothing is left half done, and that its replica follows. */
export async function expectAt(sim: Simulator, data: readonly (readonly string[])[], replica = "pve2") {
  const { node } = homeOf(sim, "100");
  expect(dataOf(sim)).toEqual([...data]);
  expect(sim.runningOn("100")).toEqual([node.name]);
  expect(node.running.get("100")?.map((disk) => disk.data)).toEqual([...data]);
  expect(configOf(sim).settings.get("lock")).toBeUndefined();
  expect(node.read("/etc/pve/tailmox-restoring.json")).toBeUndefined();
  expect(disabledJobs(sim, node.name)).toEqual([]);
  expect([...node.volumes.keys()].filter((name) => name.includes("restoring"))).toEqual([]);
  await sim.runJob("100-0");
  const own = [...node.volumes].filter(([, volume]) => node.running.get("100")?.includes(volume));
  for (const [name, volume] of own) expect(sim.node(replica).volumes.get(name)?.data).toEqual(volume.data);
}

/** Expects that each of these writes is still on some disk. */
export function expectKept(sim: Simulator, data: readonly (readonly string[])[]): void {
  expect(data.flat().filter((write) => sim.whereIs(write).length === 0)).toEqual([]);
}
