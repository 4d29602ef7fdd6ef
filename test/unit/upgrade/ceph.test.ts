import { expect } from "bun:test";
import type { Simulator } from "../../sim/simulator.ts";
import {
  APT,
  checkpoint,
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

// These are answers of Ceph 16.2.15 (docs/dev/facts/hosts.md#ceph).
const NO_STANDBY = {
  exitCode: 16,
  stderr: "Error EBUSY: insufficent standby MDS daemons to stop active gids 4109 and/or standby gids \n",
};
const NO_QUORUM = {
  exitCode: 16,
  stderr: "Error EBUSY: not enough monitors would be available () after stopping mons [pve2]\n",
};

/** Of the nodes that have an MDS in ceph.conf, only pve2 runs it. */
function addCephFs(sim: Simulator, ...configured: string[]): void {
  addCeph(sim);
  const sections = configured.map(
    (name) => `[mds.${name}]\n\thost = ${name}\n\tmds_standby_for_name = pve\n`,
  );
  sim.node("pve2").write("/etc/pve/ceph.conf", ["[global]\n", ...sections].join("\n"));
  on(sim, /ceph node ls/, {
    stdout: '\n{"mon":{"pve1":["pve1"]},"osd":{"pve2":[0]},"mds":{"pve2":["pve2"]}}',
  });
}

async function expectRefusedAtOnce(sim: Simulator, fix: string): Promise<void> {
  const startMs = sim.clock.monotonic();
  for (const dryRun of [true, false])
    expect(await failure(sim, { dryRun })).toMatchObject({ exitCode: 4, fix: expect.stringContaining(fix) });
  expect(sim.clock.monotonic() - startMs).toBeLessThan(30_000);
  expect([sim.logged(APT), checkpoint(sim)]).toEqual([[], undefined]);
}

scenario("a CephFS without a standby is refused at once, also while the OSDs are busy", async (sim) => {
  addCephFs(sim, "pve2");
  on(sim, /ceph osd ok-to-stop/, BUSY);
  on(sim, /ceph mds ok-to-stop/, NO_STANDBY);
  await expectRefusedAtOnce(sim, "pveceph mds create");
  on(sim, /ceph .* ok-to-stop/, {});
  expect((await upgrade(sim)).outcome).toBe("upgraded");
});

scenario("a standby that is stopped has to be started, and not created", async (sim) => {
  addCephFs(sim, "pve2", "pve3");
  on(sim, /ceph mds ok-to-stop/, NO_STANDBY);
  await expectRefusedAtOnce(sim, "on pve3: systemctl restart ceph-mds@pve3");
});

scenario("a standby that restarts during the upgrade is waited for", async (sim) => {
  addCephFs(sim, "pve2", "pve3");
  on(sim, /ceph mds ok-to-stop/, () =>
    checkpoint(sim) && sim.clock.monotonic() < 400_000 ? NO_STANDBY : undefined,
  );
  expect((await upgrade(sim)).outcome).toBe("upgraded");
});

scenario("a standby that is destroyed after the plan is not waited for", async (sim) => {
  addCephFs(sim, "pve2");
  on(sim, /ceph mds ok-to-stop/, () => (checkpoint(sim) ? NO_STANDBY : undefined));
  const startMs = sim.clock.monotonic();
  expect((await failure(sim)).fix).toContain("pveceph mds create");
  expect(sim.clock.monotonic() - startMs).toBeLessThan(30_000);
  expectUntouched(sim);
});

scenario("two monitors are refused at once, but a third that is down is waited for", async (sim) => {
  const monitors = (...names: string[]) => ({
    stdout: JSON.stringify({ mons: names.map((name) => ({ name })) }),
  });
  addCeph(sim);
  on(sim, /ceph mon ok-to-stop/, () => (sim.clock.monotonic() < 400_000 ? NO_QUORUM : undefined));
  on(sim, /ceph mon dump/, monitors("pve1", "pve2"));
  await expectRefusedAtOnce(sim, "pveceph mon create");
  on(sim, /ceph mon dump/, monitors("pve1", "pve2", "pve3"));
  expect((await upgrade(sim)).outcome).toBe("upgraded");
});
