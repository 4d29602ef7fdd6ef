import { expect } from "bun:test";
import type { Simulator } from "../../sim/simulator.ts";
import {
  APT,
  expectUntouched,
  failure,
  on,
  once,
  REBOOT_ORDER,
  running,
  scenario,
  upgrade,
} from "./simulated.ts";

const BUSY = { exitCode: 16, stderr: "Error EBUSY: unsafe to stop osd(s) at this time" };

function addCeph(sim: Simulator): void {
  sim.node("pve2").write("/etc/pve/ceph.conf", "[global]\n");
  sim.node("pve2").write("/var/lib/ceph/osd/ceph-2/fsid", "");
  on(sim, /ceph .* ok-to-stop/, {});
  on(sim, /ceph node ls/, { stdout: '{"mon": {"pve2": ["pve2"]}, "osd": {"pve1": [0], "pve2": [2, 3]}}' });
}

scenario("Ceph is waited for until all OSDs of the node can be stopped together", async (sim) => {
  addCeph(sim);
  on(sim, /ceph osd ok-to-stop 2 3 /, () => (sim.clock.monotonic() < 400_000 ? BUSY : undefined));
  let rebootMs = 0;
  once(sim, REBOOT_ORDER, () => (rebootMs = sim.clock.monotonic()));
  await upgrade(sim);
  expect(rebootMs).toBeGreaterThanOrEqual(400_000);
  expect(sim.output.join()).toContain("pve2 waits until Ceph allows it to stop");
});

scenario("Ceph is asked again when the guests are off", async (sim) => {
  addCeph(sim);
  on(sim, /ceph osd ok-to-stop/, () => (running(sim).length === 0 ? BUSY : undefined));
  expect((await failure(sim)).likely).toContain("EBUSY");
  expectUntouched(sim);
});

for (const command of [/ceph osd ok-to-stop/, /ceph mon ok-to-stop pve2/, /ceph node ls/]) {
  scenario(`nothing is installed while ${command.source} fails`, async (sim) => {
    addCeph(sim);
    on(sim, command, BUSY);
    expect((await failure(sim, { waitMs: 60_000 })).message).toBe("Ceph does not allow pve2 to be stopped");
    expect(sim.logged(APT)).toEqual([]);
    expectUntouched(sim);
  });
}
