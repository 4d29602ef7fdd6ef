import { expect, test } from "bun:test";
import { readReplicaList } from "../../../src/replication/list.ts";
import { listLines } from "../../../src/replication/list-lines.ts";
import { replicateAutomatically } from "../../../src/replication/replicate.ts";
import { addLivedInGuest, fillOfPool, grow, livedInPair, overwrite, passDays } from "../../sim/churn.ts";
import type { Simulator } from "../../sim/simulator.ts";
import { owner, runSetup } from "../setup/simulated.ts";

async function list(sim: Simulator, node = "pve1") {
  const { guests } = await sim.run(node, readReplicaList);
  return { history: guests[0]?.history, text: listLines(guests, sim.clock.now()).join("\n") };
}

const pair = (storage: "thin" | "zfs", poolBytes: number | readonly [number, number] = 100e9) =>
  ({ storage, poolBytes, guests: [76e9], syncMinutes: 720 }) as const;
/** This is the 2 % a day that setup assumes. */
const churn = (sim: Simulator) => overwrite(sim, "100", 0.01);
const outlook = (sim: Simulator) => sim.output.filter((line) => / will be \d+ % full/.test(line));

test.each([
  ["thin", "the thin pool of local-lvm"],
  ["zfs", "the ZFS pool rpool"],
] as const)(
  "on %s, the pools get as full as setup has said, and hold about that much history",
  (storage, title) =>
    livedInPair(pair(storage), async (sim) => {
      expect(outlook(sim)).toEqual(
        ["pve1", "pve2"].map(
          (node) =>
            `   ${title} on ${node} (100 GB) will be 76 % full, with room for up to about 5 days of history`,
        ),
      );
      expect(sim.output.join("\n")).toContain("assumes that the guests overwrite 2 % of their data each day");
      for (const node of ["pve1", "pve2"]) expect(fillOfPool(sim, node)).toBeCloseTo(0.76, 2);
      let most = 0;
      for (let day = 0; day < 8; day++) {
        await passDays(sim, 1, () => churn(sim));
        if (fillOfPool(sim, "pve1") <= 0.85) most = Math.max(most, (await list(sim)).history?.days ?? 0);
      }
      expect(most).toBeWithin(4, 7);
    }),
);

test.each(["thin", "zfs"] as const)(
  "on %s, the list has the age of each guest's oldest point, also while its node is down",
  (storage) =>
    livedInPair(pair(storage, 200e9), async (sim) => {
      await passDays(sim, 3, () => churn(sim));
      const { history, text } = await list(sim);
      expect(text).toMatch(/last sync +history +if its node fails\n100 .* ago +3 days +starts on pve2$/m);
      const known = { points: 4, days: 3, oldest: history?.nodes[0]?.oldest ?? 0 };
      expect(history).toEqual({ days: 3, nodes: ["pve1", "pve2"].map((node) => ({ node, ...known })) });
      expect(Math.floor((sim.clock.now() / 1000 - known.oldest) / 86_400)).toBe(3);
      await addLivedInGuest(sim, "101", 1e9);
      expect((await list(sim)).text).toMatch(/^101 .* none +NOT PROTECTED$/m);
      await sim.crash("pve1");
      const after = await list(sim, "pve2");
      expect(after.history?.nodes).toEqual([
        { node: "pve1", points: null, days: null, oldest: null },
        { node: "pve2", ...known },
      ]);
      expect(after.text).toMatch(/^100 .* 3 days .*\n(?:.*\n)*101 .* unknown /m);
    }),
);

test("the list says so if a small pool has left a replica less history than its guest has", () =>
  livedInPair(pair("thin", [200e9, 97e9]), async (sim) => {
    await passDays(sim, 6, () => churn(sim));
    expect((await list(sim)).text).toMatch(
      / 6 days +starts on pve2\n +pve2 has only [1-4] days? of its history\n/,
    );
  }));

test("without restore points, there is neither an estimate nor a column", () =>
  livedInPair({ ...pair("zfs"), settings: { "restore-points": "off" } }, async (sim) => {
    expect(outlook(sim)).toEqual(
      ["pve1", "pve2"].map((node) => `   the ZFS pool rpool on ${node} (100 GB) will be 76 % full`),
    );
    const { history, text } = await list(sim);
    expect(history).toMatchObject({ days: null, nodes: [{ points: 0 }, { points: 0 }] });
    expect(text).not.toContain("history");
  }));

test("a pool that is too full for history is named, also in --json", () =>
  livedInPair(
    {
      ...pair("thin", [88e9, 200e9]),
      async beforeSetup(sim) {
        const options = { command: "replicate", yes: true, dryRun: true, limitMbit: 100 };
        const { details } = await sim.run("pve1", (cluster, ui) =>
          replicateAutomatically(cluster, options, ui),
        );
        const pool = "lvmthin:local-lvm";
        expect(details).toMatchObject({
          pools: [
            { node: "pve1", pool, totalBytes: 88e9, historyDays: 0 },
            { node: "pve2", pool, totalBytes: 200e9, historyDays: 61 },
          ],
        });
      },
    },
    async (sim) =>
      expect(outlook(sim)[0]).toEndWith(
        "will be 86 % full, which raises an alert, with room for hardly any history",
      ),
  ));

test("setup does not ask again because a guest has grown since its plan", async () => {
  let asked: string[] = [];
  const beforeSetup = async (sim: Simulator) => {
    const guide = owner(sim);
    asked = guide.asked;
    const goOn = (question: string) => {
      if (outlook(sim).length > 0 && asked.every((one) => !one.endsWith("Continue?"))) grow(sim, "100", 2e9);
      return guide.goOn(question);
    };
    await runSetup(sim, { guide: { ...guide, goOn }, skip: ["qdevice", "test"] });
  };
  await livedInPair({ ...pair("zfs"), beforeSetup }, async (sim) => {
    expect(fillOfPool(sim, "pve2")).toBeCloseTo(0.78, 2);
    expect(asked.filter((one) => one.startsWith("Replication"))).toEqual([]);
  });
});
