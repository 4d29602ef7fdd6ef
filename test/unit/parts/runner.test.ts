import { expect, test } from "bun:test";
import { clock } from "../../../src/host/clock.ts";
import { attempt, readAttempts } from "../../../src/parts/runner.ts";
import { POINT_RETRIES } from "../../../src/restore/scheduled/troubles.ts";
import { ATTEMPTS_STATE } from "../../../src/state/records/attempts.ts";
import { simulate } from "../../sim/simulator.ts";

test("the pause that 4a6c74f8 has recorded goes on, and grows with the next failure", () =>
  simulate({ isProtected: false }, async (sim) => {
    const shaping = { count: 1, atMs: clock.now(), error: "first" };
    sim.node("pve1").write(ATTEMPTS_STATE.path, JSON.stringify({ attempts: { shaping } }));
    const read = () => sim.run("pve1", ({ here }) => readAttempts(here, "shaping"));
    expect((await read()).isDue).toBe(false);
    await sim.wait(600_000);
    expect((await read()).isDue).toBe(true);
    await sim.run("pve1", ({ here }) => attempt(here, "shaping", () => Promise.reject(new Error("second"))));
    await sim.wait(600_000);
    expect(await read()).toEqual({ count: 2, error: "first", isDue: false });
  }));

test("a failed restore point stays failed while it waits, in the format of 4a6c74f8", () =>
  simulate({ isProtected: false }, async (sim) => {
    const { path } = POINT_RETRIES.file;
    const trouble = {
      subject: "100",
      task: "take",
      cause: "failed",
      reason: "first",
      sinceMs: 1,
      triedMs: 2,
    };
    const stored = { schemaVersion: 1, startedMs: 1, troubles: [trouble] };
    sim.node("pve1").write(path, JSON.stringify(stored));
    await sim.run("pve1", ({ here }) =>
      attempt(here, "take 100", async () => ({ cause: "waiting", warning: "busy" }), POINT_RETRIES),
    );
    expect(JSON.parse(sim.node("pve1").read(path) ?? "")).toEqual({
      ...stored,
      troubles: [{ ...trouble, triedMs: expect.closeTo(clock.now(), -4) }],
    });
  }));
