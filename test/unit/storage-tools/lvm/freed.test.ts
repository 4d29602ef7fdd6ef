import { afterAll, expect, test } from "bun:test";
import { run } from "../../../../src/host/run.ts";
import { freedBy } from "../../../../src/storage-tools/lvm/freed.ts";
import { listThin } from "../../../../src/storage-tools/lvm/list.ts";
import { MEASURE_FREED } from "../../../../src/storage-tools/lvm/programs.ts";
import { simulate } from "../../../sim/simulator.ts";
import { createLv, snapshotLv } from "../../../sim/thin-pools.ts";
import { WRITE_BYTES } from "../../../sim/world.ts";
import { CHUNK, FilePool } from "./file-pool.ts";

/** Each shape gives the contents of a chunk, where 0 is a hole. */
const SHAPES: readonly ((at: number) => number)[] = [
  () => 0,
  () => 1,
  (at) => (at === 37 ? 2 : 1),
  (at) => (at === 37 || at > 60 ? 2 : 1),
  (at) => at % 3,
  (at) => (at < 3 ? 3 : 0),
  (at) => (at % 29 === 28 ? 2 : 0),
];
const VOLUMES = SHAPES.map((shape) =>
  Array.from({ length: 80 }, (_, at) => shape(at) && 100 * shape(at) + at),
);

const pool = new FilePool();
afterAll(() => pool[Symbol.dispose]());
for (const [index, chunks] of VOLUMES.entries()) {
  const data = Buffer.alloc(chunks.length * CHUNK);
  for (const [at, content] of chunks.entries()) data.writeUInt32LE(content, at * CHUNK);
  pool.add(`v${index}`, data);
  pool.write(`lv/v${index}`, `  uuid-${index}|data|${index + 1}\n`);
}

function measure(sets: readonly (readonly number[])[], window = 2048) {
  const [env, ...args] = pool.argv(MEASURE_FREED, "pve/data");
  const input = sets.map((set) => `${set.map((index) => `uuid-${index}`).join(" ")}\n`).join("");
  return run([env, ...args.map((arg) => arg.replace("$WINDOW = 2048", `$WINDOW = ${window}`))], { input });
}

function expected(set: readonly number[]): string {
  const kept = new Set(VOLUMES.filter((_, index) => !set.includes(index)).flat());
  const freed = new Set(VOLUMES.flat().filter((chunk) => chunk && !kept.has(chunk)));
  return `${freed.size * CHUNK}\n`;
}

test.each([1, 7, 2048])("a set frees what no other volume has, with windows of %d chunks", async (window) => {
  const all = Array.from({ length: 2 ** VOLUMES.length }, (_, bits) =>
    [...VOLUMES.keys()].filter((index) => bits & (1 << index)),
  );
  for (const sets of [all, all.filter((set) => set.length === 2), [[5]]])
    expect(await measure(sets, window)).toMatchObject({
      stdout: sets.map(expected).join(""),
      stderr: "",
    });
  expect(String(pool.read("held"))).toBe("-\n");
});

test("a volume that LVM does not list keeps its chunks, and nothing is activated", async () => {
  pool.write("lv/v2", "  uuid-2|other|3\n");
  expect((await measure([[1, 2, 3, 4]])).stdout).toBe(expected([1, 3, 4]));
  expect(String(pool.read("log"))).not.toContain("lvchange");
});

test("another program's reservation is left alone, and gives no sizes", async () => {
  pool.write("held", "5\n");
  expect(await measure([[1]])).toMatchObject({ exitCode: 1, stdout: "" });
  expect(String(pool.read("held"))).toBe("5\n");
});

test("a reader may measure, and gets a size for each set", () =>
  simulate({ nodes: 2, storage: "thin" }, async (sim) => {
    createLv(sim.node("pve1"), "pve/a", { data: ["one", "two"] });
    snapshotLv(sim.node("pve1"), "pve/a", "pve/b");
    await sim.run("pve1", async ({ here }) => {
      const { lvs } = await listThin(here);
      const sizes = await freedBy(here, { vg: "pve", name: "data" }, [[], lvs.slice(1), lvs]);
      expect(sizes).toEqual([0, 0, 2 * WRITE_BYTES]);
    });
  }));
