import { expect, test } from "bun:test";
import { parseSections } from "../../../src/pve/files/section-file.ts";
import { jobsOf } from "../../../src/pve/replication/jobs.ts";
import { zfsRuns } from "../../../src/pve/replication/state.ts";
import { runScript } from "./sandbox.ts";

const IDS = ["100", "101", "102", "103"];
const JOBS = jobsOf({
  jobs: parseSections(IDS.map((id) => `local: ${id}-0\n\ttarget pve2\n\n`).join("")),
  homes: new Map(IDS.map((id) => [id, "pve1"])),
});
/** The runs of 101 and 102 were killed, and another process has got the ID of the latter. */
const STATE = JSON.stringify({
  100: { "local/pve2": { pid: 40, ptime: 700, last_try: 1_000 } },
  101: { "local/pve2": { pid: 41, ptime: 500, last_try: 900 } },
  102: { "local/pve2": { pid: 42, ptime: 600, last_try: 900 } },
  103: { "local/pve2": { last_try: 900 } },
});

const logOf = (job: string, ...lines: string[]) =>
  ["start replication job", ...lines].map((line) => `2026-01-05 12:00:00 ${job}: ${line}\n`).join("");
const statOf = (pid: number, start: number) => `${pid} (pvesr (run)) S ${"0 ".repeat(18)}${start} 0\n`;

const FILES = {
  "var/lib/pve-manager/pve-replication-state.json": STATE,
  "var/log/pve/replicate/100-0": logOf(
    "100-0",
    "total estimated size is 624B",
    "successfully imported 'local-zfs:vm-100-disk-0'",
    "send from @a to rpool/data/vm-100-disk-1@b estimated size is 512M",
    "total estimated size is 1.50G",
    "TIME        SENT   SNAPSHOT rpool/data/vm-100-disk-1@b",
    "12:00:01    100M   rpool/data/vm-100-disk-1@b",
    "12:00:02    512M   rpool/data/vm-100-disk-1@b",
    "12:00:03   2.00K   rpool/data/vm-100-disk-1@c",
  ),
  "var/log/pve/replicate/101-0": logOf("101-0"),
  "var/log/pve/replicate/103-0": logOf("103-0", "total estimated size is 1K", "end replication job"),
};

test("only a run whose process lives is under way, and its progress covers the disks that it has begun", () => {
  const files = { ...FILES, "proc/40/stat": statOf(40, 700), "proc/42/stat": statOf(42, 9) };
  const { status, stdout, stderr } = runScript("host/scripts/list-zfs-runs.pl", [], { files });
  expect([status, stderr, stdout.includes("103-0")]).toEqual([0, "", false]);
  expect(zfsRuns(STATE, stdout, JOBS, 1_060_000)).toEqual([
    {
      guest: "100",
      target: "pve2",
      totalBytes: 624 + 1.5 * 2 ** 30,
      leftBytes: 2 ** 30 - 2_048,
      ageMs: 60_000,
    },
  ]);
});

test.each([[FILES], [{}]])("a node without a run prints nothing", (files) => {
  expect(runScript("host/scripts/list-zfs-runs.pl", [], { files })).toMatchObject({
    status: 0,
    stdout: "",
    stderr: "",
  });
});
