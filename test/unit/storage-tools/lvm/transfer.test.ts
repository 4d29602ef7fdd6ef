/** What `transferLv` builds on, resumes and refuses, on the simulator. A letter stands for a block. */

import { expect, test } from "bun:test";
import { thinFailure } from "../../../../src/storage-tools/lvm/programs.ts";
import { digestLv, transferLv, wasWritten } from "../../../../src/storage-tools/lvm/transfer.ts";
import { WRITE_BYTES } from "../../../sim/pool-space.ts";
import { type Simulator, simulate } from "../../../sim/simulator.ts";
import { addThinStorage, createLv, lvOn, thinPoolOn } from "../../../sim/thin-pools.ts";

const NEW = { vg: "pve", name: "new" };
const BASE = { base: { onSource: "old", onTarget: "old", identity: "old" } };
const UNFINISHED = ["tmx.copy.of=new", "tmx.copy.on=old", `tmx.copy.at=${WRITE_BYTES}`];

type Options = Partial<Parameters<typeof transferLv>[0]>;
type Change = (sim: Simulator) => unknown;

/** pve1 has "old" and "new". pve2 has "old", and perhaps the start of a copy. */
function withVolumes(tags: readonly string[] | undefined, body: (sim: Simulator) => Promise<void>) {
  return simulate({ storage: "thin" }, async (sim) => {
    const seal = (node: string, name: string, blocks: string) =>
      createLv(sim.node(node), `pve/${name}`, { data: [...blocks], tags: [name], isReadOnly: true });
    seal("pve1", "old", "wxyz");
    seal("pve2", "old", "wxyz");
    seal("pve1", "new", "abcd");
    if (tags) createLv(sim.node("pve2"), "pve/copy", { data: [..."axyz"], tags: [...tags] });
    await body(sim);
  });
}

/** Returns the block from which the stream began and what it built on, or the error. */
function copy(sim: Simulator, options: Options = BASE): Promise<string> {
  return sim
    .run("pve1", async (cluster) => {
      const ends = { from: cluster.here, to: await cluster.node("pve2") };
      const source = { ...NEW, identity: "new" };
      await transferLv({
        ...ends,
        source,
        pool: { vg: "pve", name: "data" },
        name: "copy",
        limitPercent: 90,
        ...options,
      });
      const { data, lv } = on(sim, "pve2", "copy");
      expect([data.join(""), lv.isReadOnly, lv.pool]).toEqual(["abcd", true, "pve/data"]);
      const [, offset, basis] = /send \S+ \S+ (\d+) (\S+)/.exec(sim.logged(/volumes.pl send/).join()) ?? [];
      return `${Number(offset) / WRITE_BYTES} ${basis}`;
    })
    .catch(String);
}

const on = (sim: Simulator, node: string, name: string) => lvOn(sim.node(node), `pve/${name}`);
const resize = (node: string, name: string, factor: number) => (sim: Simulator) => {
  on(sim, node, name).size *= factor;
};
const changeLv = (node: string, name: string, change: object) => (sim: Simulator) =>
  Object.assign(on(sim, node, name).lv, change);
const toOtherPool = (node: string, name: string) => (sim: Simulator) => {
  addThinStorage(sim, { id: "other", pool: "other" });
  changeLv(node, name, { pool: "pve/other" })(sim);
};

test.each<[string, Change, string]>([
  ["is used", () => undefined, "0 old"],
  ["that is larger on the target is not used", resize("pve2", "old", 2), "0 empty"],
  ["in another pool of the target is not used", toOtherPool("pve2", "old"), "0 empty"],
  ["in another pool of the source is compared", toOtherPool("pve1", "old"), "0 unknown"],
  ["whose sizes differ is compared", resize("pve2", "old", 0.5), "0 unknown"],
  [
    "that is writable on the target is refused",
    changeLv("pve2", "old", { isReadOnly: false }),
    "not the expected",
  ],
  [
    "that the target has replaced is refused",
    changeLv("pve2", "old", { tags: ["other"] }),
    "not the expected",
  ],
])("a base %s", (_, change, expected) =>
  withVolumes(undefined, async (sim) => {
    change(sim);
    expect(await copy(sim)).toContain(expected);
  }),
);

const tagged = (...tags: string[]) => changeLv("pve2", "copy", { tags });

test.each<[string, Change, string]>([
  ["resumes", () => undefined, "1 old"],
  ["of another version begins again", tagged("tmx.copy.of=other", ...UNFINISHED.slice(1)), "0 old"],
  ["of another size begins again", resize("pve2", "copy", 2), "0 old"],
  ["in another pool begins again", toOtherPool("pve2", "copy"), "0 old"],
  ["on another base is compared", tagged(...UNFINISHED.with(1, "tmx.copy.on=empty")), "1 unknown"],
  [
    "without zeroing is compared",
    (sim) => Object.assign(thinPoolOn(sim.node("pve2")), { zeroes: false }),
    "1 unknown",
  ],
  [
    "that is a complete one of another version is replaced",
    changeLv("pve2", "copy", { tags: ["tmx.copy.of=other"], isReadOnly: true }),
    "0 old",
  ],
  ["that is none of ours is left alone", tagged(), "already exists"],
])("an earlier copy %s", (_, change, expected) =>
  withVolumes(UNFINISHED, async (sim) => {
    change(sim);
    expect(await copy(sim)).toContain(expected);
  }),
);

test("an earlier copy of another version is compared from its start", () =>
  withVolumes(UNFINISHED.with(0, "tmx.copy.of=other"), async (sim) => {
    expect(await copy(sim, {})).toBe("0 unknown");
  }));

test("a copy keeps its tags while an earlier receiver writes to it", () =>
  withVolumes(UNFINISHED.with(0, "tmx.copy.of=other"), async (sim) => {
    const { lv } = on(sim, "pve2", "copy");
    lv.isActive = true;
    lv.users.add(sim.node("pve2").system);
    expect(await copy(sim, {})).toContain("failed");
    expect(lv.tags).toContain("tmx.copy.of=other");
  }));

test("a copy of a copy does not inherit its checkpoint", () =>
  withVolumes(undefined, async (sim) => {
    await copy(sim, { tags: ["kept", "tmx.copy.of=other"] });
    expect(on(sim, "pve2", "copy").lv.tags.filter((tag) => /kept|other/.test(tag))).toEqual(["kept"]);
  }));

test("an answer that is missing or not understood means neither equal nor unwritten", () =>
  withVolumes(undefined, async (sim) => {
    sim.interceptors.push((line) => ({ exitCode: 0, stdout: line.includes("written") ? "maybe\n" : "" }));
    await expect(sim.run("pve1", ({ here }) => digestLv(here, NEW))).rejects.toThrow("failed");
    expect(await sim.run("pve1", ({ here }) => wasWritten(here, NEW, NEW))).toBe(true);
  }));

test.each([
  [255, "", "E_MEMBER_UNREACHED"],
  [28, "", "E_COPY_ROOM"],
  [1, "Cannot create new thin volume, free space in thin pool pve/data reached threshold.", "E_COPY_ROOM"],
  [1, "", "E_COPY_FAILED"],
])("the status %d with the message %p is %s", (exitCode, stderr, code) => {
  expect(thinFailure("pve1", "it", { exitCode, stderr })).toMatchObject({ code });
});
