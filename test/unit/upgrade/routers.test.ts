import { expect, test } from "bun:test";
import { WAIT_TAG } from "../../../src/state/records/no-quorum.ts";
import { setStartMode, storeSettings } from "../../sim/isolated-boot.ts";
import { UNFIT_AFTER_UPDATE } from "../../sim/programs/no-quorum.ts";
import { addRouter } from "../../sim/programs/routers.ts";
import { maskUnit } from "../../sim/programs/systemd.ts";
import { type Layout, type Simulator, simulate } from "../../sim/simulator.ts";
import {
  addGuest,
  checkpoint,
  expectUntouched,
  failure,
  on,
  once,
  prepare,
  reboots,
  running,
  upgrade,
} from "./simulated.ts";

const APART = { namedSites: { a: ["pve1"], home: ["pve2"], b: ["pve3"] } };
const SHARED = { namedSites: { a: ["pve1"], home: ["pve2", "pve3"] } };
const CONFIG = "/etc/pve/nodes/pve2/qemu-server/250.conf";

/** The router of pve2 is its guest 250. The setting is stored, but no node has applied it yet. */
function scenario(title: string, body: (sim: Simulator) => Promise<void>, layout: Layout = APART): void {
  test(title, () =>
    simulate(layout, async (sim) => {
      await prepare(sim);
      await addRouter(sim, "250", { on: "pve2" });
      storeSettings(sim.node("pve1"), { "start-without-quorum": "all" });
      await body(sim);
    }),
  );
}

const addLine = (sim: Simulator, line: string) =>
  sim.node("pve2").write(CONFIG, `${sim.node("pve2").read(CONFIG)}${line}\n`);

function expectUpgraded(sim: Simulator): void {
  expect([reboots(sim), sim.logged(/shutdown 250|uncleanly/), checkpoint(sim)]).toEqual([
    ["pve2"],
    [],
    undefined,
  ]);
  expect(running(sim)).toEqual(["200 pve2", "201 pve2", "250 pve2"]);
}

scenario("a covered router needs no risk, and only the node's shutdown stops it", async (sim) => {
  await upgrade(sim);
  expectUpgraded(sim);
});

scenario("the node with the router can upgrade itself", async (sim) => {
  expect((await upgrade(sim, {}, "pve2")).outcome).toBe("rebooting");
  await sim.wait(180_000);
  await upgrade(sim, {}, "pve2");
  expectUpgraded(sim);
});

scenario("an update that the module does not fit cancels the reboot, whatever is accepted", async (sim) => {
  await setStartMode(sim, "all");
  sim.node("pve2").write(UNFIT_AFTER_UPDATE, "a function is gone");
  expect((await failure(sim, { acceptRisks: ["router-guest"] })).likely).toContain("a function is gone");
  expect([reboots(sim), sim.logged(/qm shutdown/)]).toEqual([[], []]);
});

scenario("a unit that cannot be enabled cancels the reboot", async (sim) => {
  on(sim, /enable.*start-guests/, { exitCode: 1 });
  expect((await failure(sim)).likely).toContain("tailmox-start-guests.service is not ready");
  expectUntouched(sim);
});

scenario("a router that is excluded while the other guests shut down cancels the reboot", async (sim) => {
  once(sim, /qm shutdown 200/, () => addLine(sim, `tags: ${WAIT_TAG}`));
  expect((await failure(sim)).likely).toContain(WAIT_TAG);
  expectUntouched(sim);
});

scenario("a router that would not start again is a risk", async (sim) => {
  addLine(sim, "net1: virtio=BC:24:11:00:09:99,bridge=vmbr9");
  expect(await failure(sim)).toMatchObject({ code: "E_RISK", likely: expect.stringContaining("vmbr9") });
});

scenario(
  "a neighbour behind the router counts as offline, and can run the upgrade",
  async (sim) => {
    expect((await failure(sim)).message).toStartWith("quorum is lost on pve1, pve3 while pve2 restarts");
    expect((await failure(sim, { acceptRisks: ["router-guest"] })).fix).toContain("--accept-risk no-quorum");
    await upgrade(sim, { acceptRisks: ["no-quorum"] }, "pve3");
    expectUpgraded(sim);
  },
  SHARED,
);

scenario(
  "no flag lets HA fence that neighbour",
  async (sim) => {
    await addGuest(sim, "300", { on: "pve3", ha: true, disks: ["shared"] });
    expect((await failure(sim, { acceptRisks: ["no-quorum", "router-guest"] })).likely).toContain(
      "HA would fence",
    );
  },
  SHARED,
);

scenario(
  "a QDevice behind the router counts as offline",
  async (sim) => {
    expect((await failure(sim)).message).toStartWith("quorum is lost on pve1 while");
  },
  { nodes: 2, qdevice: true, namedSites: { a: ["pve1"], home: ["pve2", "qdevice"] } },
);

for (const unit of ["pve-guests.service", "tailmox-start-guests.service"])
  scenario(`a mask of ${unit} makes the reboot a risk`, async (sim) => {
    maskUnit(sim.node("pve2"), unit);
    expect(await failure(sim)).toMatchObject({
      code: "E_RISK",
      fix: expect.stringContaining(`unmask ${unit}`),
    });
  });

scenario("so does a disabled pve-guests", async (sim) => {
  on(sim, /pve-guests.*UnitFileState/, { stdout: "UnitFileState=disabled\n" });
  expect((await failure(sim)).fix).toContain("systemctl enable pve-guests");
});
