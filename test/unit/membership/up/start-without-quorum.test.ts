import { expect, test } from "bun:test";
import { obstacleOf, problemsOf } from "../../../../src/errors.ts";
import type { Ask } from "../../../../src/host/ui.ts";
import { unitPath } from "../../../../src/host/unit.ts";
import { leaveCluster } from "../../../../src/membership/leave/leave.ts";
import { withStartChoice } from "../../../../src/membership/remote/form-cluster.ts";
import { createController } from "../../../../src/membership/remote/hosts.ts";
import { readLocalHost } from "../../../../src/membership/up/check-host.ts";
import { undo } from "../../../../src/membership/up/undo.ts";
import { MAY_RUN_TWICE, PATCHES_PROXMOX } from "../../../../src/quorum/no-quorum/coverage.ts";
import { START_UNIT } from "../../../../src/state/records/no-quorum.ts";
import { SETTINGS_STATE } from "../../../../src/state/records/settings.ts";
import { parseSettings } from "../../../../src/state/settings/settings.ts";
import { setStartMode } from "../../../sim/isolated-boot.ts";
import { setModuleFit } from "../../../sim/programs/no-quorum.ts";
import { killAtEachChange, type Simulator, simulate } from "../../../sim/simulator.ts";
import { addKeysAndNames, addVisibleRouter, confirmsAfter, expectInOrder } from "../simulated.ts";
import { OPTIONS } from "./options.ts";
import { codeOf, expectRefusal, prepareHosts, runUp, skipForecast, upWork } from "./simulated.ts";

const LAYOUT = { nodes: 1, standalone: 1, sites: [["pve1"], ["pve2"]] };
const JOIN = { join: "pve1" };
const ALL = { ...JOIN, startWithoutQuorum: "all" } as const;
const YES = { yes: true, dryRun: false, acceptRisks: [] };

/** pve2 is standalone, and its router is its guest 200. */
async function prepare(sim: Simulator) {
  const joins = prepareHosts(sim);
  skipForecast(sim);
  await addVisibleRouter(sim, "200", "pve2");
  return joins;
}

function scenario(title: string, body: (sim: Simulator) => Promise<void>, layout = LAYOUT): void {
  test(title, () => simulate(layout, (sim) => prepare(sim).then(() => body(sim))));
}

const modeOn = (sim: Simulator, node = "pve1") =>
  parseSettings(sim.node(node).read(SETTINGS_STATE.path)).texts.get("start-without-quorum");
const hasUnit = (sim: Simulator, node: string) => sim.node(node).read(unitPath(START_UNIT)) !== undefined;
const offers = (sim: Simulator) =>
  sim.output.filter((line) => line.startsWith("After a power failure")).length;
const owner = (accepts: boolean): Ask => ({
  ...confirmsAfter(() => undefined),
  goOn: async (question) => accepts || question === "Continue?",
  typedYes: async () => false,
});

/** The timer has yet to record the router, so it starts only after the wait for internet. */
async function losePower(sim: Simulator): Promise<void> {
  await sim.crash("pve2");
  await sim.boot("pve2");
  await sim.wait(420_000);
}

scenario("--yes switches nothing on, and the old flag still accepts a router", async (sim) => {
  await expectRefusal(sim, "E_RISK", () => runUp(sim, "pve2", JOIN));
  const { risks } = await runUp(sim, "pve2", { ...JOIN, dryRun: true });
  expect(risks).toMatchObject([{ fix: expect.stringContaining("--start-without-quorum all") }]);
  await sim.run("pve2", upWork(sim, { ...JOIN, yes: true, acceptRisks: ["router-guest"] }), {
    ask: owner(true),
  });
  expect([modeOn(sim), hasUnit(sim, "pve2"), offers(sim)]).toEqual([undefined, false, 0]);
});

scenario(
  "a No is remembered until a host needs the setting, which is then in place before its join",
  async (sim) => {
    await runUp(sim, "pve1", {}, owner(false));
    await runUp(sim, "pve1", {}, owner(true));
    expect([modeOn(sim), offers(sim)]).toEqual(["off", 1]);
    expect(sim.output).toContain(MAY_RUN_TWICE);
    expect(sim.output).toContain(PATCHES_PROXMOX);
    await expectRefusal(sim, "E_RISK", () => runUp(sim, "pve2", {}, owner(false)));
    await runUp(sim, "pve2", {}, owner(true));
    expect(sim.output.join("\n")).toMatch(/^Recommended.*gateway 192.168.2.1 is guest 200/m);
    expectInOrder(sim.log, [/^pve1: .*enable.*start-guests/, /^pve2: .*enable.*start-guests/, /pvecm add/]);
    await losePower(sim);
    expect([sim.node("pve2").isStandalone, sim.node("pve2").canWrite]).toEqual([false, true]);
  },
);

scenario("the cluster's setting covers a joining router, if it has the tag and Proxmox fits", async (sim) => {
  await setStartMode(sim, "tagged");
  expect((await obstacleOf(() => runUp(sim, "pve2", JOIN)))?.fix).toStartWith("qm set 200 --tags");
  await setStartMode(sim, "all");
  setModuleFit(sim.node("pve2"), false);
  await expectRefusal(sim, "E_RISK", () => runUp(sim, "pve2", JOIN));
  setModuleFit(sim.node("pve2"), true);
  expect([(await runUp(sim, "pve2", JOIN)).outcome, hasUnit(sim, "pve2")]).toEqual(["joined", true]);
});

scenario(
  "the first node has the setting and the unit before it creates the cluster",
  async (sim) => {
    await runUp(sim, "pve2", { ...ALL, join: undefined, create: true });
    expectInOrder(sim.log, [/enable.*start-guests/, /pvecm create/]);
    expect(modeOn(sim, "pve2")).toBe("all");
  },
  { ...LAYOUT, nodes: 0, standalone: 2 },
);

scenario("a choice of off is stored after the join", async (sim) => {
  await runUp(sim, "pve2", { ...JOIN, startWithoutQuorum: "off", acceptRisks: ["router-guest"] });
  expect([modeOn(sim), hasUnit(sim, "pve2")]).toEqual(["off", false]);
});

scenario("nobody is told to shut down a router for the import", async (sim) => {
  await sim.addGuest("200");
  const append = (node: string, path: string, text: string) =>
    sim.node(node).write(path, `${sim.node(node).read(path)}${text}`);
  for (const node of ["pve1", "pve2"])
    append(node, "/etc/pve/storage.cfg", `\ndir: vms\n\tpath /${node}\n\tsnapshot-as-volume-chain 1\n`);
  const disk = "scsi1: vms:200/vm-200-disk-0.qcow2\n";
  append("pve2", "/etc/pve/nodes/pve2/qemu-server/200.conf", `${disk}\n[one]\n${disk}`);
  const error = await obstacleOf(() => runUp(sim, "pve2", { ...ALL, renumber: true }));
  const fixes = (error ? problemsOf(error) : []).map(({ fix }) => fix).join("\n");
  expect(fixes).toMatch(/while you are on site.*do not stop 200/s);
  expect(fixes).not.toContain("qm shutdown");
});

scenario("the controller asks for all hosts, and passes the answer on", async (sim) => {
  const flagsFor = (yes: boolean) =>
    sim.run(
      "pve2",
      async ({ here }, ui) => {
        const options = { ...OPTIONS, yes, dryRun: false, targets: [], flags: [], upMs: 0 };
        const hosts = [{ host: here, ...(await readLocalHost(here, ui.progress)) }];
        const controller = createController(options, { ...ui, together: () => [] });
        return (await withStartChoice(controller, hosts, undefined)).options.flags;
      },
      { ask: owner(true) },
    );
  expect([await flagsFor(true), await flagsFor(false)]).toEqual([[], ["--start-without-quorum=all"]]);
});

test.each([
  ["join", false],
  ["rollback", true],
])("a power failure during the %s does not strand the host", async (_, isBlocked) => {
  const kills = await killAtEachChange(
    LAYOUT,
    async (sim, interrupted) => {
      (await prepare(sim)).isCorosyncBlocked = isBlocked;
      const work = upWork(sim, { ...ALL, yes: true, joinTimeoutMs: isBlocked ? 10_000 : 30_000 });
      await interrupted("pve2", (cluster, ui) => codeOf(work(cluster, ui)));
      await losePower(sim);
      expect([sim.runningOn("200"), sim.node("pve2").canWrite]).toEqual([["pve2"], true]);
    },
    process.env.TAILMOX_FAULTS ? 1 : 29,
  );
  expect(kills).toBeGreaterThan(2);
});

test("undo removes the unit of a failed join", () =>
  simulate(LAYOUT, async (sim) => {
    (await prepare(sim)).isCorosyncBlocked = true;
    await codeOf(runUp(sim, "pve2", { ...ALL, joinTimeoutMs: 10_000 }));
    expect(hasUnit(sim, "pve2")).toBe(true);
    sim.interceptors.push((line) => (line.endsWith("serve status --json") ? { stdout: "{}" } : undefined));
    await sim.run("pve2", (_, ui) => undo(ui.host, { ...YES, tailscale: false }, ui));
    expect(hasUnit(sim, "pve2")).toBe(false);
  }));

test("leave removes the unit only when the host is standalone", () =>
  simulate({}, async (sim) => {
    addKeysAndNames(sim);
    await setStartMode(sim, "all");
    await sim.run("pve3", (cluster, ui) => leaveCluster(cluster, YES, ui));
    expectInOrder(sim.log, [/pvecm delnode/, /disable.*start-guests/]);
    expect([hasUnit(sim, "pve1"), hasUnit(sim, "pve3")]).toEqual([true, false]);
  }));
