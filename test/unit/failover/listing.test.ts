import { expect, test } from "bun:test";
import { listing } from "../../sim/programs/linux.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import { expectRefusal, failover, failPve1, killBefore, user } from "./on-simulator.ts";

/** pve1 loses power, and the control server notices that after this time. */
function it(title: string, nodes: number, noticedMs: number, body: (sim: Simulator) => Promise<void>): void {
  test(title, () =>
    simulate({ nodes }, async (sim) => {
      await failPve1(sim);
      const state = Object.assign(sim.node("pve1").remember(listing), { isStale: true });
      sim.clock.after(noticedMs, () => Object.assign(state, { isStale: false }));
      await body(sim);
    }),
  );
}

async function secondsOf(sim: Simulator, work: () => Promise<unknown>): Promise<number> {
  const beganMs = sim.clock.monotonic();
  await work();
  return (sim.clock.monotonic() - beganMs) / 1_000;
}

const NEVER = 3_600_000;

it("a failover counts down until the tailnet lists the node as offline", 3, 120_000, async (sim) => {
  const shown: string[] = [];
  const seconds = await secondsOf(sim, () =>
    sim.run("pve2", (cluster, ui) => {
      const phase: typeof ui.progress.phase = (...line) => ({
        ...ui.progress.phase(...line),
        update: (message) => void shown.push(...(/\d:\d0/.exec(message) ?? [])),
      });
      return failover()(cluster, { ...ui, progress: { ...ui.progress, phase } });
    }),
  );
  expect(sim.runningOn("100")).toEqual(["pve2"]);
  expect([seconds > 120, seconds < 220]).toEqual([true, true]);
  expect(shown.length).toBeGreaterThan(5);
  expect(shown).toEqual(shown.toSorted().toReversed());
});

it("the end of the listing does not confirm that the node is off", 2, 120_000, (sim) =>
  expectRefusal(sim, "E_RISK", "pve2", failover()),
);

it("a script is refused when the wait runs out, and its advice works at once", 2, NEVER, async (sim) => {
  const script = failover({ acceptRisks: ["alone"] });
  const seconds = await secondsOf(sim, () => expectRefusal(sim, "E_NODE_ALIVE", "pve2", script));
  expect([seconds > 200, seconds < 400]).toEqual([true, true]);
  const advised = failover({ acceptRisks: ["alone", "alive"] });
  expect(await secondsOf(sim, () => sim.run("pve2", advised))).toBeLessThan(100);
  expect(sim.runningOn("100")).toEqual(["pve2"]);
});

for (const nodes of [2, 3])
  it(`when the wait runs out on ${nodes} nodes, one typed yes decides`, nodes, NEVER, async (sim) => {
    await expectRefusal(sim, "E_NODE_ALIVE", "pve2", failover({ yes: false }), { ask: user(false) });
    const asked: string[] = [];
    const ask = { ...user(true), typedYes: async (question: string) => asked.push(question) > 0 };
    await sim.run("pve2", failover({ yes: false }), { ask });
    expect([asked.length, sim.runningOn("100")]).toEqual([1, ["pve2"]]);
  });

it("a dry run announces the wait, and does not wait", 3, NEVER, async (sim) => {
  expect(await secondsOf(sim, () => sim.run("pve2", failover({ dryRun: true })))).toBeLessThan(60);
  expect(sim.output.join()).toContain("Without --dry-run, tailmox waits up to");
});

for (const [how, program, stdout] of [
  ["ping", "ping", "64 bytes from 100.64.0.1: icmp_seq=2 ttl=64 time=2.0 ms\n"],
  ["tailscale ping", "tailscale ping", "pong from pve1 (100.64.0.1) via DERP(fra) in 40ms\n"],
] as const)
  it(
    `a node that answers ${how} during the wait is refused, even with a typed yes`,
    3,
    NEVER,
    async (sim) => {
      const fromMs = sim.clock.monotonic() + 90_000;
      sim.interceptors.push((line) =>
        line.startsWith(`pve2: ${program} `) && line.endsWith("100.64.0.1") && sim.clock.monotonic() > fromMs
          ? { stdout }
          : undefined,
      );
      const refused = () =>
        expectRefusal(sim, "E_NODE_ALIVE", "pve2", failover({ yes: false }), { ask: user(true) });
      expect(await secondsOf(sim, refused)).toBeLessThan(150);
    },
  );

it(
  "the service finishes a failover that the owner has confirmed against the listing",
  3,
  NEVER,
  async (sim) => {
    await killBefore(sim, /: mv .*100\.conf/, { yes: false }, user(true));
    expect(sim.runningOn("100")).toEqual([]);
    await sim.wait(120_000);
    expect(sim.runningOn("100")).toEqual(["pve2"]);
  },
);
