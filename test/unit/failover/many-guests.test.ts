import { describe, expect, test } from "bun:test";
import { startRound } from "../../../src/failover/unreplicated/round.ts";
import { hasCurrentFiles } from "../../../src/quorum/splits/current-files.ts";
import { readVolumes } from "../../../src/storage/zfs/volumes.ts";
import { Transfers } from "../../../src/storage-tools/pipe.ts";
import { countWrites, failOverMany, measureReturn } from "../../sim/many-guests.ts";
import { splitCorosync } from "../../sim/programs/cluster-split.ts";
import { moveConfig } from "../../sim/programs/guests.ts";
import { POOL } from "../../sim/programs/zfs.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import { addVolume, answer, booted, LAYOUT, UNCHANGED } from "./held-volumes.ts";
import { disabledJobs, errorOf, failing, records } from "./on-simulator.ts";

test("the return of a node costs as much per guest with 30 guests as with 10", async () => {
  const [few, many] = [await measureReturn(10, "pve3"), await measureReturn(30, "pve3")];
  expect(many.commandsPerGuest).toBeLessThanOrEqual(1.05 * few.commandsPerGuest);
  expect(many.bytesPerGuest).toBeLessThanOrEqual(1.05 * few.bytesPerGuest);
  expect(many.refusedConnections).toBe(0);
  const secondsPerGuest = (many.seconds - few.seconds) / 20;
  expect(few.seconds + 90 * secondsPerGuest).toBeLessThan(180);
});

test("all guests replicate to a third node again while the failed one is offline", () =>
  simulate({}, async (sim) => {
    await failOverMany(sim, 15, "pve2", ["pve3", "pve2"]);
    await sim.wait(90_000);
    expect(disabledJobs(sim)).toHaveLength(15);
  }));

test("guests that were moved by hand share the writes of their records", () =>
  simulate({}, async (sim) => {
    const ids = Array.from({ length: 12 }, (_, index) => String(100 + index));
    await Promise.all(ids.map((id) => sim.addGuest(id, { replicas: ["pve2"] })));
    for (const id of ids) sim.write(id);
    await sim.crash("pve1");
    for (const id of ids) moveConfig(sim.node("pve2"), id, "pve2");
    await sim.boot("pve1");
    await sim.wait(90_000);
    expect(records(sim).map(({ stage }) => stage)).toEqual(ids.map(() => "kept"));
    expect(sim.logged(/write .*takeovers.json/)).toHaveLength(3);
  }));

const WAITS: Record<string, (sim: Simulator) => Promise<unknown>> = {
  "a failed node": async () => undefined,
  "a node that answers, but does not join the cluster": async (sim) => {
    await sim.boot("pve1");
    splitCorosync(sim, ["pve1"], ["pve2", "pve3"]);
  },
  "an error to be corrected": (sim) => {
    failing(sim, /zfs send/);
    return sim.boot("pve1");
  },
};

test.each(Object.entries(WAITS))("no service writes to /etc/pve while it waits for %s", (_, cause) =>
  simulate({ sites: [["pve1"], ["pve2", "pve3"]] }, async (sim) => {
    await sim.addGuest("200", { replicas: ["pve2"], address: "192.168.1.50" });
    await sim.enableNetwork();
    await failOverMany(sim, 1);
    await cause(sim);
    await sim.wait(120_000);
    expect(await countWrites(sim, 3)).toBe(0);
    expect(records(sim).find(({ guest }) => guest === "100")?.stage).toMatch(/away|saving/);
  }),
);

test("/etc/pve has to accept another write after each membership change, even if the same nodes are back", () =>
  simulate(LAYOUT, (sim) =>
    sim.run("pve1", async (cluster) => {
      expect(await hasCurrentFiles(cluster)).toBe(true);
      failing(sim, /touch -c/);
      expect(await hasCurrentFiles(cluster)).toBe(true);
      await sim.partition("pve1");
      await sim.partition();
      expect([await hasCurrentFiles(cluster), await hasCurrentFiles(cluster)]).toEqual([false, false]);
    }),
  ));

describe("a round that has listed a pool", () => {
  const inRound = (body: (sim: Simulator, read: () => Promise<number[]>) => Promise<void>) =>
    booted(UNCHANGED, {}, (sim) =>
      sim.run("pve2", async (cluster) => {
        const round = startRound(cluster);
        const read = async () => {
          await round.config();
          const volumes = await readVolumes(await round.node("pve1"), { guest: "100", pools: [POOL] });
          return [...volumes.values()].map(({ written }) => Math.sign(written));
        };
        expect(await read()).toEqual([0]);
        await body(sim, read);
      }),
    );

  test("sees later writes", () =>
    inRound(async (sim, read) => {
      for (const volume of sim.node("pve1").volumes.values()) volume.data = [...volume.data, "later"];
      expect(await read()).toEqual([1]);
    }));

  test("sees the volumes that a migration has brought", () =>
    inRound(async (sim, read) => {
      addVolume(sim, "pve1", UNCHANGED, "vm-100-disk-1");
      moveConfig(sim.node("pve2"), "100", "pve1");
      expect(await read()).toHaveLength(2);
    }));

  test("does not take the pool for empty once it is no longer imported", () =>
    inRound(async (sim, read) => {
      answer(sim, /zfs list/, { exitCode: 1, stderr: `cannot open '${POOL}': dataset does not exist` });
      expect(await errorOf(read())).toMatchObject({ code: "E_TAKEOVER" });
    }));
});

test("small transfers run at once, and large ones take turns", () =>
  simulate(LAYOUT, async ({ clock }) => {
    const transfers = new Transfers();
    const secondsOfThree = async (bytes: number, transfer: () => Promise<unknown>) => {
      const startedMs = clock.monotonic();
      await Promise.all([1, 2, 3].map(() => transfers.inTurn(bytes, transfer)));
      return Math.round((clock.monotonic() - startedMs) / 1000);
    };
    expect(await secondsOfThree(1e6, () => clock.sleep(1_000))).toBe(1);
    expect(await secondsOfThree(1e9, () => clock.sleep(1_000))).toBe(3);
  }));
