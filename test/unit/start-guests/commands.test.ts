import { expect, test } from "bun:test";
import { reasonOf } from "../../../src/errors.ts";
import { removeFromCluster } from "../../../src/membership/remove/remove.ts";
import { changeSetting } from "../../../src/settings/change.ts";
import { checkAfterUpdate } from "../../../src/start-guests/fit.ts";
import { guestLines, listGuests } from "../../../src/start-guests/list.ts";
import { type PowerAction, powerGuests } from "../../../src/start-guests/power.ts";
import { START_WITHOUT_QUORUM } from "../../../src/state/settings/keys.ts";
import { bootIsolated, setStartMode } from "../../sim/isolated-boot.ts";
import { setModuleFit } from "../../sim/programs/no-quorum.ts";
import { addRouter } from "../../sim/programs/routers.ts";
import { reboot } from "../../sim/programs/upgrade.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";

const YES = { yes: true, dryRun: false };
const SITES = { sites: [["pve1"], ["pve2"], ["pve3"]] };

/** Returns the outcome, or the reason of the error. */
function power(sim: Simulator, action: PowerAction, guests: string[], dryRun = false): Promise<string> {
  return sim
    .run("pve1", (cluster, ui) => powerGuests(cluster, { ...YES, dryRun, action, guests }, ui))
    .then(({ outcome }) => outcome, reasonOf);
}

async function choose(sim: Simulator, value: string | undefined): Promise<string> {
  const known = { setting: START_WITHOUT_QUORUM, declared: START_WITHOUT_QUORUM };
  sim.output.length = 0;
  await sim.run("pve1", (cluster, ui) => changeSetting(cluster, known, value, YES, ui));
  return sim.output.join("\n");
}

async function problemsOf(sim: Simulator): Promise<string[]> {
  const parts = (await sim.applySettings("pve1")).flatMap((applied) => applied.parts);
  return parts
    .flatMap(({ problems }) => problems.map(({ id }) => id))
    .filter((id) => id.startsWith("start-"));
}

test("the owner controls guests during an outage although the setting is off", () =>
  simulate({}, async (sim) => {
    const node = sim.node("pve1");
    await sim.addGuest("100", { config: "name: dns\n" });
    await sim.addGuest("101", { kind: "ct" });
    await bootIsolated(sim, "pve1");
    const { version } = node.db;
    expect(guestLines(await sim.run("pve1", listGuests)).join("\n")).toMatch(
      /no quorum.*dns +stopped +no: .*guest start/s,
    );
    expect([await power(sim, "start", ["dns"], true), node.running.size]).toEqual(["dry run", 0]);
    for (const [action, outcome, count] of [
      ["start", "changed", 2],
      ["start", "nothing to do", 2],
      ["reboot", "changed", 2],
      ["shutdown", "changed", 0],
      ["reboot", "changed", 2],
      ["stop", "changed", 0],
      ["start", "changed", 2],
    ] as const)
      expect([action, await power(sim, action, ["dns", "101"]), node.running.size]).toEqual([
        action,
        outcome,
        count,
      ]);
    expect(sim.logged(/guest 101 starts/)).toHaveLength(4);
    expect(node.db.version).toBe(version);
    reboot(node);
    expect(sim.logged(/uncleanly/)).toEqual([]);
  }));

test("a refusal changes nothing, so a guest that could not start again is not shut down", () =>
  simulate({}, async (sim) => {
    await sim.addGuest("100");
    await sim.addGuest("101", { disks: ["shared"] });
    await sim.addGuest("102", { on: "pve2" });
    await sim.addGuest("103", { ha: true, running: false });
    await sim.partition("pve1");
    expect(await power(sim, "reboot", ["100", "101"])).toContain("shared storage (scsi0)");
    expect(await power(sim, "start", ["102"])).toContain("belongs to pve2");
    expect(await power(sim, "start", ["103"])).toContain("HA manages");
    setModuleFit(sim.node("pve1"), false);
    expect(await power(sim, "reboot", ["100"])).toContain("does not fit");
    expect(sim.logged(/qm (start|shutdown)/)).toEqual([]);
  }));

test("a start by hand asks the other nodes, and is not believed without a running guest", () =>
  simulate({}, async (sim) => {
    for (const id of ["100", "101"]) await sim.addGuest(id);
    await bootIsolated(sim, "pve1");
    sim.node("pve2").write("/etc/pve/nodes/pve1/qemu-server/100.conf", undefined);
    sim.node("pve1").stillConnects = "out";
    expect(await power(sim, "start", ["100"])).toContain("knows that it was deleted");
    sim.interceptors.push((line) => (line.includes("qm start") ? { exitCode: 0 } : undefined));
    expect(await power(sim, "start", ["101"])).toContain("did not start");
  }));

test("a router's reboot does not rely on the quorum that it costs, and its shutdown warns", () =>
  simulate(SITES, async (sim) => {
    await addRouter(sim, "100");
    await sim.applySettings();
    expect(await power(sim, "reboot", ["100"])).toBe("changed");
    expect(sim.logged(/NoQuorum qm start 100/)).toHaveLength(1);
    await power(sim, "shutdown", ["100"], true);
    expect(sim.output.join("\n")).toContain("only from its LAN");
  }));

test("the plan of the setting names the price, the guests that are left out and a stranded node", () =>
  simulate(SITES, async (sim) => {
    const hasUnit = () =>
      sim.nodes.map((node) => !!node.read("/etc/systemd/system/tailmox-start-guests.service"));
    await addRouter(sim, "100");
    await sim.addGuest("101", { disks: ["shared"], config: "tags: tailmox-start-without-quorum\n" });
    await sim.applySettings();
    expect(hasUnit()).toEqual([false, false, false]);
    expect(await choose(sim, "all")).toMatch(
      /Proxmox's functions.*covers: 100\..*101 still waits.*shared storage.*both sites/s,
    );
    expect(hasUnit()).toEqual([true, true, true]);
    expect(await problemsOf(sim)).toEqual(["start-without-quorum-tag"]);
    expect(await choose(sim, undefined)).toContain("will not come back from a reboot");
    expect(hasUnit()).toEqual([false, false, false]);
  }));

test.each(["all", "off"] as const)("remove says whether the node would start its guests again: %s", (mode) =>
  simulate({}, async (sim) => {
    await setStartMode(sim, mode);
    await sim.crash("pve1");
    const options = { ...YES, dryRun: true, node: "pve1", acceptRisks: [], plane: undefined };
    await sim.run("pve2", (cluster, ui) => removeFromCluster(cluster, options, ui));
    expect(sim.output.join().includes("starts its guests without quorum")).toBe(mode === "all");
  }),
);

test("the functions are checked only after an update, and a change ends the module's use", () =>
  simulate({}, async (sim) => {
    const allowed = () => sim.node("pve1").read("/run/tailmox-no-quorum/guests");
    await sim.addGuest("100");
    await setStartMode(sim, "all");
    let checks = 0;
    sim.interceptors.push((line) => {
      checks += Number(line === "pve1: no-quorum.pl");
      return undefined;
    });
    expect([await problemsOf(sim), allowed(), checks]).toEqual([[], "100\n", 0]);
    setModuleFit(sim.node("pve1"), false);
    expect([await problemsOf(sim), allowed()]).toEqual([["start-without-quorum-unfit"], ""]);
    expect((await sim.run("pve1", listGuests)).guests).toMatchObject([{ starts: "no" }]);
    setModuleFit(sim.node("pve1"), true);
    expect([await problemsOf(sim), allowed()]).toEqual([[], "100\n"]);
    setModuleFit(sim.node("pve1"), false);
    expect(await sim.run("pve1", checkAfterUpdate).catch(reasonOf)).toContain("does not fit");
    expect(allowed()).toBe("");
  }));
