import { expect, test } from "bun:test";
import { isMinority } from "../../../src/failover/alone.ts";
import { waitFor } from "../../../src/host/run.ts";
import { editFailovers } from "../../../src/state/records/failover-file.ts";
import { type Failover, isOpen } from "../../../src/state/records/failovers.ts";
import { PROTECT_UNIT } from "../../../src/state/records/hold-units.ts";
import { WORKING_ALONE_STATE } from "../../../src/state/records/working-alone.ts";
import { cutInternet } from "../../sim/isolated-boot.ts";
import { moveConfig } from "../../sim/programs/guests.ts";
import { listing, OFFLINE_ISLAND } from "../../sim/programs/linux.ts";
import { type GuestSpec, type Layout, type Simulator, simulate } from "../../sim/simulator.ts";
import { confWith, partitionOf } from "../quorum/splits/partition-of.ts";
import { failback } from "./failback/simulated.ts";
import {
  before,
  disabledJobs,
  expectOrder,
  failing,
  failover,
  failPve1,
  killBefore,
} from "./on-simulator.ts";

const HOME: Layout = { nodes: 2, primary: "pve1" };
const ALONE = { acceptRisks: ["alone"] };
const HOUR_MS = 3_600_000;

/** pve1 has lost power, and pve2 works alone with guest 100. */
function it(title: string, body: (sim: Simulator) => Promise<void>, layout = HOME): void {
  test(title, () =>
    simulate(layout, async (sim) => {
      await failPve1(sim);
      if (layout.qdevice) sim.qdeviceIsland = undefined;
      if (layout.nodes === 3) await sim.crash("pve3");
      expect(await sim.run("pve2", failover(ALONE))).toMatchObject({ survivesReboot: true });
      await body(sim);
    }),
  );
}

async function reboot(sim: Simulator, whileOff?: () => unknown): Promise<void> {
  await sim.crash("pve2");
  await whileOff?.();
  await sim.boot("pve2");
  await sim.wait(300_000);
}

const stateOf = (sim: Simulator) => ({
  hasQuorum: sim.node("pve2").canWrite,
  runs: sim.runningOn("100").join(),
  isDecided: sim.node("pve2").files.has(WORKING_ALONE_STATE.path),
});
const WORKS = { hasQuorum: true, runs: "pve2", isDecided: true };
const ENDED = { hasQuorum: false, runs: "", isDecided: false };

/** Makes the /etc/pve of pve1 win the merge. */
function getAhead(sim: Simulator): void {
  for (let count = 0; count < 5_000; count++) sim.node("pve1").touchDatabase("/etc/pve/notes");
}

for (const layout of [
  HOME,
  { ...HOME, storage: "thin" },
  { nodes: 2 },
  { nodes: 3 },
  { nodes: 2, qdevice: true },
] as const)
  it(
    `the node works alone again after each reboot, until the failed one returns: ${JSON.stringify(layout)}`,
    async (sim) => {
      for (const _ of [1, 2]) {
        await reboot(sim);
        expect(stateOf(sim)).toEqual(WORKS);
      }
      const [write] = sim.write("100");
      await sim.boot("pve1");
      await sim.wait(300_000);
      expect(stateOf(sim)).toEqual({ ...WORKS, isDecided: false });
      expect([disabledJobs(sim), sim.whereIs(write)]).toEqual([
        [],
        expect.arrayContaining(["pve2:vm-100-disk-0"]),
      ]);
      await sim.crash("pve1");
      await reboot(sim);
      expect(stateOf(sim)).toEqual(ENDED);
    },
    layout,
  );

it("a primary that returns while the node is off is joined, and the failover stands", async (sim) => {
  await reboot(sim, async () => {
    await sim.boot("pve1");
    await sim.wait(120_000);
    expect(sim.runningOn("100")).toEqual(["pve1"]);
    getAhead(sim);
    sim.log.length = 0;
  });
  expect(sim.logged(/pvecm expected|quorumtool -e/)).toEqual([]);
  expect(stateOf(sim)).toEqual({ ...WORKS, isDecided: false });
});

it("a primary that runs without internet meanwhile loses neither its writes nor the merge", async (sim) => {
  await cutInternet(sim, "pve1");
  await reboot(sim, () => sim.boot("pve1"));
  await sim.wait(120_000);
  expect(stateOf(sim)).toEqual({ ...WORKS, runs: "pve1,pve2" });
  const [atHome, offsite] = sim.write("100");
  sim.node("pve2").write("/etc/pve/after-the-reboot", "kept");
  getAhead(sim);
  await sim.wait(10_000);
  await cutInternet(sim);
  await sim.wait(600_000);
  expect(stateOf(sim)).toEqual({ ...WORKS, isDecided: false });
  expect(sim.node("pve1").read("/etc/pve/after-the-reboot")).toBe("kept");
  expect(sim.whereIs(offsite)).toContain("pve2:vm-100-disk-0");
  expect(sim.whereIs(atHome).join()).toContain("kept-");
});

it("a node without internet does not force quorum until it has been connected for a minute", async (sim) => {
  await rebootOffline(sim);
  await sim.wait(HOUR_MS);
  expect(stateOf(sim)).toEqual({ ...ENDED, isDecided: true });
  await expectNewMinute(sim);
});

/** The node has booted without internet, and waits for it. */
const rebootOffline = (sim: Simulator) => reboot(sim, () => cutInternet(sim, "pve2"));

async function untilSaid(sim: Simulator, words: string): Promise<void> {
  const isSaid = async () => sim.log.some((line) => line.includes(words));
  expect(await waitFor(300_000, 500, isSaid)).toBe(true);
}

/** Connects the node, which must then wait for a whole minute. */
async function expectNewMinute(sim: Simulator): Promise<void> {
  await cutInternet(sim);
  await sim.wait(45_000);
  expect(sim.node("pve2").canWrite).toBe(false);
  await sim.wait(120_000);
  expect(stateOf(sim)).toEqual(WORKS);
}

it("the minute begins again after a loss of the tailnet", async (sim) => {
  await rebootOffline(sim);
  await cutInternet(sim);
  await sim.wait(30_000);
  await cutInternet(sim, "pve2");
  await expectNewMinute(sim);
});

it("the minute begins again if the tailnet is lost just as it ends", async (sim) => {
  await rebootOffline(sim);
  await cutInternet(sim);
  before(sim, /^pve2: gather\.pl/, () => Object.assign(sim.node("pve2"), { island: OFFLINE_ISLAND }));
  await untilSaid(sim, "it has lost the tailnet");
  // The service does not look while it pauses after this failure.
  await sim.wait(30_000);
  await expectNewMinute(sim);
});

it("it waits while corosync is not running", async (sim) => {
  await rebootOffline(sim);
  sim.node("pve2").stopService("corosync");
  await cutInternet(sim);
  await sim.wait(120_000);
  expect(stateOf(sim)).toEqual({ ...ENDED, isDecided: true });
});

it(
  "it ends, also on the disk, as soon as corosync sees any other node",
  async (sim) => {
    sim.log.length = 0;
    await sim.boot("pve3");
    await untilSaid(sim, "no longer restores its quorum");
    const removal = sim.log.findIndex((line) => line.endsWith(`remove ${WORKING_ALONE_STATE.path}`));
    sim.log.splice(0, removal);
    expectOrder(sim, /: remove .*working-alone/, /^pve2: sync/, /no longer restores/);
  },
  { nodes: 3 },
);

it("it ends if the failed node accepts a login, although the probes get no answer", async (sim) => {
  failing(sim, /^pve2: (?:ping|ssh-keyscan|tailscale ping) /);
  await reboot(sim, async () => {
    await sim.boot("pve1");
    sim.node("pve1").stopService("corosync");
  });
  expect(stateOf(sim)).toMatchObject({ hasQuorum: false, isDecided: false });
});

it("it ends if the failed node answers, although corosync does not see it", async (sim) => {
  await reboot(sim, async () => {
    await sim.boot("pve1");
    sim.node("pve1").stopService("corosync");
  });
  expect(stateOf(sim)).toMatchObject({ hasQuorum: false, isDecided: false });
});

it("it ends if the failed node answers only a ping", async (sim) => {
  const stdout = "64 bytes from 100.64.0.1: icmp_seq=2 ttl=64 time=2.0 ms\n";
  sim.interceptors.push((line) => (/^pve2: ping .*100\.64\.0\.1$/.test(line) ? { stdout } : undefined));
  await reboot(sim);
  expect(stateOf(sim)).toEqual(ENDED);
});

for (const [when, afterMs, expected] of [
  ["from before its failure", 0, WORKS],
  ["long after the failover", HOUR_MS, ENDED],
] as const)
  for (const how of ["isStale", "lastSeenMs"])
    it(`the tailnet's listing (${how}) ${when}`, async (sim) => {
      await sim.wait(afterMs);
      Object.assign(sim.node("pve1").remember(listing), { [how]: how === "isStale" || sim.clock.now() });
      await reboot(sim);
      expect(stateOf(sim)).toEqual(expected);
    });

it("a clock that has been set back does not make the tailnet's listing look old", async (sim) => {
  sim.node("pve1").remember(listing).isStale = true;
  sim.node("pve2").clockErrorMs = -24 * HOUR_MS;
  await reboot(sim);
  expect(stateOf(sim)).toEqual(ENDED);
});

const NOT_AWAITING: Partial<Failover>[] = [
  { takenMs: 1e12 },
  { serviceNode: "pve1" },
  { stage: "saved" },
  { cause: "detected" },
  { isBeingUndone: true },
];

for (const change of NOT_AWAITING)
  it(`it ends if the only failover has ${JSON.stringify(change)}`, async (sim) => {
    await sim.run("pve2", ({ here }) =>
      editFailovers(here, "change it", (all) => all.filter(isOpen).map((one) => ({ ...one, ...change }))),
    );
    await sim.wait(10_000);
    expect(stateOf(sim).isDecided).toBe(false);
  });

it("it ends if the guest has been given back by hand", async (sim) => {
  moveConfig(sim.node("pve2"), "100", "pve1");
  await sim.wait(10_000);
  expect(stateOf(sim).isDecided).toBe(false);
});

it("it ends when the failover is undone", async (sim) => {
  await sim.run("pve2", failback({ guests: ["100"], undo: true }));
  await sim.wait(10_000);
  expect(stateOf(sim).isDecided).toBe(false);
  await reboot(sim);
  expect(stateOf(sim)).toEqual(ENDED);
});

it("a quorum that the owner ends without a reboot stays ended", async (sim) => {
  await rebootOffline(sim);
  await cutInternet(sim);
  await untilSaid(sim, "works alone again, as");
  sim.node("pve2").expectedVotes = undefined;
  await sim.wait(300_000);
  expect(sim.node("pve2").canWrite).toBe(false);
});

it("a quorum that the owner has forced and ended since the boot stays ended", async (sim) => {
  await rebootOffline(sim);
  sim.node("pve2").expectedVotes = 1;
  await sim.wait(10_000);
  sim.node("pve2").expectedVotes = undefined;
  await cutInternet(sim);
  await sim.wait(300_000);
  expect(sim.node("pve2").canWrite).toBe(false);
});

it("a damaged file allows nothing, and does not keep the changes from being saved", async (sim) => {
  sim.node("pve2").write(WORKING_ALONE_STATE.path, "{");
  await reboot(sim);
  expect(sim.node("pve2").canWrite).toBe(false);
  await sim.boot("pve1");
  await sim.wait(300_000);
  expect([sim.runningOn("100"), disabledJobs(sim)]).toEqual([["pve2"], []]);
});

it("it waits while no copies of /etc/pve are kept", async (sim) => {
  const repair = failing(sim, new RegExp(`^pve2: systemctl is-active ${PROTECT_UNIT}`), 3);
  await reboot(sim);
  expect(stateOf(sim)).toEqual({ ...ENDED, isDecided: true });
  repair();
  await sim.wait(180_000);
  expect(stateOf(sim)).toEqual(WORKS);
});

it(
  "a QDevice that votes for the other node ends it",
  async (sim) => {
    await reboot(sim, async () => {
      await sim.partition("pve1");
      sim.qdeviceIsland = 1;
      await sim.boot("pve1");
      sim.interceptors.push((line) => (/^pve2: .* 5403$/s.test(line) ? { stdout: "" } : undefined));
    });
    expect(stateOf(sim)).toEqual({ hasQuorum: false, runs: "pve1", isDecided: false });
  },
  { nodes: 2, qdevice: true },
);

const NEVER_TWICE: GuestSpec[] = [
  { disks: ["shared"] },
  { replicas: ["pve2"], config: "tags: tailmox-wait-for-quorum\n" },
  { disks: ["shared"], ha: true },
];

for (const spec of NEVER_TWICE) {
  it(`it ends if the node has got a guest that must never run twice: ${JSON.stringify(spec)}`, async (sim) => {
    await sim.addGuest("200", { ...spec, on: "pve2", replicas: [] });
    sim.node("pve2").sync();
    await reboot(sim);
    expect([stateOf(sim), sim.runningOn("200")]).toEqual([ENDED, []]);
  });

  test(`the plan says that quorum does not return: ${JSON.stringify(spec)}`, () =>
    simulate(HOME, async (sim) => {
      await sim.addGuest("200", spec);
      await failPve1(sim);
      const result = await sim.run(
        "pve2",
        failover({ all: true, acceptRisks: ["alone", "second-start"], dryRun: true }),
      );
      expect(result.survivesReboot).toBe(false);
      expect(sim.output.join()).toContain("Quorum does not return by itself");
    }));
}

it("a template on shared storage does not end it", async (sim) => {
  await sim.addGuest("200", { on: "pve2", disks: ["shared"], running: false, config: "template: 1\n" });
  sim.node("pve2").sync();
  await reboot(sim);
  expect(stateOf(sim)).toEqual(WORKS);
});

test("the QDevice's vote counts when a quorum is told from a forced one", () => {
  const isForced = (qdeviceVotes: number) =>
    isMinority({ ...partitionOf({ conf: confWith([1, 1, 1], qdeviceVotes) }), votes: 2, quorate: true });
  expect([isForced(0), isForced(1)]).toEqual([false, true]);
});

test("two remaining nodes get no quorum by themselves", () =>
  simulate({ nodes: 4 }, async (sim) => {
    await failPve1(sim);
    await sim.crash("pve4");
    expect(await sim.run("pve2", failover(ALONE))).toMatchObject({ survivesReboot: false });
    await Promise.all([sim.crash("pve3").then(() => sim.boot("pve3")), reboot(sim)]);
    expect(stateOf(sim)).toEqual(ENDED);
  }));

test("a failover with a real quorum decides nothing about working alone", () =>
  simulate({ nodes: 3 }, async (sim) => {
    await failPve1(sim);
    expect(await sim.run("pve2", failover())).not.toHaveProperty("survivesReboot");
    await sim.crash("pve3");
    await reboot(sim);
    expect(stateOf(sim)).toEqual(ENDED);
  }));

test("a failover after quorum was forced by hand lasts too", () =>
  simulate(HOME, async (sim) => {
    await failPve1(sim);
    sim.node("pve2").expectedVotes = 1;
    await sim.run("pve2", failover());
    await reboot(sim);
    expect(stateOf(sim)).toEqual(WORKS);
  }));

test("a failover that a power failure interrupts is finished after the boot", () =>
  simulate(HOME, async (sim) => {
    await failPve1(sim);
    await killBefore(sim, /: mv .*100\.conf/, ALONE);
    await reboot(sim);
    expect(stateOf(sim)).toEqual(WORKS);
  }));
