import { expect, test } from "bun:test";
import { fillThinPool, thinPoolOn } from "../../../../sim/thin-pools.ts";
import { MINUTE, ours, withReplica } from "./simulated.ts";

test("a program of ours that has reserved the metadata is ended, so that a deletion frees space", () =>
  withReplica({}, async (sim) => {
    const pool = thinPoolOn(sim.node("pve1"));
    pool.isReserved = true;
    sim.interceptors.push((line) => {
      if (line !== "pve1: users.pl lock /run/tailmox/thin-pve-data.lock") return undefined;
      pool.isReserved = false;
      return {};
    });
    fillThinPool(sim.node("pve1"), { data: 0.97 });
    await sim.wait(2 * MINUTE);
    expect(ours(sim, "pve1")).toEqual([]);
  }));
