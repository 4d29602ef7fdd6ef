import { expect, test } from "bun:test";
import {
  changesOf,
  type SideFiles,
  sortChanges,
  wins,
} from "../../../../src/membership/recover/compare-sides.ts";

/** Rows as `path version writer text`; the database's own version is the highest of them, or given. */
function side(ids: readonly number[], text: string, version?: number): SideFiles {
  const entries = text
    .trim()
    .split("\n")
    .map((row) => {
      const [path = "", count, writer, digest = ""] = row.trim().split(" ");
      return { path, version: Number(count), writer: Number(writer), mtime: Number(count), type: 8, digest };
    });
  const highest = Math.max(...entries.map((entry) => entry.version));
  return {
    version: version ?? highest,
    mtime: 0,
    entries: new Map(entries.map((entry) => [entry.path, entry])),
    ids,
  };
}

/** Both had versions up to 20; pve2 was cut off then. */
const COMMON = `
  storage.cfg 10 1 a
  user.cfg 11 2 a
  nodes/pve1/qemu-server/100.conf 12 1 a
  nodes/pve2/qemu-server/200.conf 13 2 a
  nodes/pve2/qemu-server/201.conf 14 2 a
  datacenter.cfg 20 1 a`;

function changed(text: string, rows: string): string {
  const paths = rows.split("\n").map((row) => row.trim().split(" ")[0]);
  const kept = text.split("\n").filter((row) => !paths.includes(row.trim().split(" ")[0]));
  return [...kept, rows].join("\n");
}

const living = side([1], changed(COMMON, "user.cfg 21 1 b\nnodes/pve1/qemu-server/101.conf 22 1 b"));

test("the higher version wins, then the newer time, whatever side has the majority", () => {
  expect(wins(side([1], COMMON, 30), side([2, 3], COMMON, 29))).toBe(true);
  expect(wins(side([1], COMMON, 29), side([2, 3], COMMON, 30))).toBe(false);
  expect(wins({ ...side([1], COMMON), mtime: 5 }, side([2], COMMON))).toBe(true);
});

test("a side that was only unreachable has no changes", () => {
  expect(changesOf(side([2], COMMON), living, ["pve2"])).toEqual([]);
  expect(changesOf(living, side([2], COMMON), ["pve1"]).map(({ path, how }) => `${how} ${path}`)).toEqual([
    "new nodes/pve1/qemu-server/101.conf",
    "changed user.cfg",
  ]);
});

test("files that Proxmox's services write automatically do not count as changes", () => {
  const noise = "nodes/pve2/lrm_status 40 2 x\npriv/lock/a 41 2 x\nauthkey.pub 42 2 x";
  expect(changesOf(side([2], changed(COMMON, noise)), living, ["pve2"])).toEqual([]);
});

test("a file that only the discarded side changed is merged, and one that both changed stays in the backup", () => {
  const rows =
    "storage.cfg 21 2 c\nuser.cfg 22 2 c\nnodes/pve2/qemu-server/333.conf 23 2 c\nha/resources.cfg 24 2 c";
  const { merged, aside, undeleted } = sortChanges(side([2], changed(COMMON, rows)), living, ["pve2"]);
  expect(merged.map(({ path }) => path)).toEqual(["nodes/pve2/qemu-server/333.conf", "storage.cfg"]);
  expect(aside.map(({ path, why }) => [path, why])).toEqual([
    ["ha/resources.cfg", "it holds cluster-wide HA, replication, corosync or SSH settings"],
    ["user.cfg", "both sides changed it"],
  ]);
  expect(undeleted).toEqual([]);
});

test("a merge never duplicates a guest, whether its VMID is taken or it was moved", () => {
  const rows =
    "nodes/pve2/qemu-server/100.conf 21 2 c\nnodes/pve2/lxc/101.conf 22 2 c\nnodes/pve1/qemu-server/400.conf 23 2 c";
  const moved = changed(COMMON, rows)
    .split("\n")
    .filter((row) => !row.includes("pve1/qemu-server/100"))
    .join("\n");
  const { merged, aside, undeleted } = sortChanges(side([2], moved), living, ["pve2"]);
  expect(merged).toEqual([]);
  expect(aside.map(({ why }) => why)).toEqual([
    "it belongs to pve1",
    "the kept side has guest 101 on pve1",
    "the kept side has guest 100 on pve1",
  ]);
  expect(undeleted).toEqual([]);
});

test("a file that the discarded side deleted is reported as reappearing", () => {
  const rows = COMMON.split("\n").filter((row) => !row.includes("201.conf"));
  const { undeleted } = sortChanges(side([2], rows.join("\n"), 21), living, ["pve2"]);
  expect(undeleted.map(({ path }) => path)).toEqual(["nodes/pve2/qemu-server/201.conf"]);
});

test("nothing is left to merge once the discarded side has the kept side's files", () => {
  const after = side([1], changed(COMMON, "storage.cfg 25 1 c\nnodes/pve2/qemu-server/333.conf 26 1 c"));
  const before = side([2], changed(COMMON, "storage.cfg 21 2 c\nnodes/pve2/qemu-server/333.conf 23 2 c"));
  expect(changesOf(before, after, ["pve2"])).toEqual([]);
  expect(changesOf({ ...after, ids: [2] }, { ...after, version: 40 }, ["pve2"])).toEqual([]);
});

test("a guest that a node lost when it changed sides counts as a change of the side that still has it", () => {
  // pve1 and pve2 went on without pve3, which wrote more. Then pve2 met pve3, and took over its files.
  const rows = "nodes/pve1/qemu-server/120.conf 30 1 n\nuser.cfg 31 1 n\nnodes/pve2/lrm_status 32 2 n";
  const alone = side([1], changed(COMMON, rows));
  const others = side([2, 3], changed(COMMON, "nodes/pve3/notes 90 3 n"));
  expect(wins(others, alone)).toBe(true);
  expect(changesOf(alone, others, ["pve1"]).map(({ path, how }) => `${how} ${path}`)).toEqual([
    "new nodes/pve1/qemu-server/120.conf",
    "changed user.cfg",
  ]);
  const { merged } = sortChanges(alone, others, ["pve1"]);
  expect(merged.map(({ path }) => path)).toEqual(["nodes/pve1/qemu-server/120.conf", "user.cfg"]);
});

test("a guest that the other side deleted on its own node does not count as a change of this side", () => {
  const without = COMMON.split("\n").filter((row) => !row.includes("100.conf"));
  const others = side([1], changed(without.join("\n"), "user.cfg 40 1 b"));
  expect(changesOf(side([2], COMMON), others, ["pve2"])).toEqual([]);
});
