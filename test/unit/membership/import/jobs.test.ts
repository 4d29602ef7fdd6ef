import { describe, expect, test } from "bun:test";
import { mergeJobs, oldJobs, type Side } from "../../../../src/membership/import/jobs.ts";
import { parseSections, putSections, setting } from "../../../../src/pve/files/section-file.ts";

/** pve3 joins; its "nas" becomes "nas-pve3", and the cluster's own "nas" stays with the members. */
const joiner = {
  ...{
    node: "pve3",
    members: ["pve1", "pve2"],
    users: "pool:both::100,300::\n",
    pools: new Map([["shop", "shop-pve3"]]),
  },
  storages: { text: "", ids: new Map([["nas", "nas-pve3"]]), here: new Set(["local", "nas-pve3"]) },
};
const SIDE = { storages: [], defaults: "", common: new Set<string>() };
const merge = (own: string, cluster: string, mine: Partial<Side> = {}, theirs = {}) => {
  const merged = mergeJobs(
    { ...SIDE, jobs: own, guests: ["300"], ...mine },
    { ...SIDE, jobs: cluster, cron: "", guests: ["100"], ...theirs },
    joiner,
  );
  const nodes = parseSections(merged.text).map((job) => [job.id, setting(job, "node")] as const);
  return { ...merged, nodes: Object.fromEntries(nodes) };
};

describe("a backup job of the cluster for all guests", () => {
  const job = "vzdump: nightly\n\tall 1\n\tschedule 02:00\n\tstorage local\n";

  test("stays as it is for a host without guests, where it goes on after a failover", () => {
    expect(merge("", job, { guests: [] })).toMatchObject({ text: job, holds: [] });
  });

  test.each(["", "\tenabled 0\n"])(
    "stays away from the joining host's guests, and the plan says so",
    (more) => {
      const { nodes, holds } = merge("", job + more);
      expect(nodes).toEqual({ nightly: "pve1", "nightly-pve2": "pve2" });
      expect(holds.join()).toContain(`"nightly" does not include this host's guests, because it could prune`);
    },
  );

  test("stays one job if the host has the same, and excludes what the host's has excluded", () => {
    expect(merge(`${job}\texclude 300\n`, job).text).toBe(`${job}\texclude 300\n`);
  });

  // Without a guest there, too: Proxmox looks for the storage first.
  for (const [what, settings] of [
    ["backups", "all 1\n\tstorage nas"],
    ["backups of all but one guest", "exclude 100\n\tstorage nas"],
    ["images of fleecing", "all 1\n\tfleecing enabled=1,storage=nas\n\tstorage local"],
  ] as const) {
    test(`goes on for each member alone where the joiner has no storage for its ${what}`, () => {
      const { nodes, holds } = merge("", `vzdump: nightly\n\t${settings}\n`, { guests: [] });
      expect(nodes).toEqual({ nightly: "pve1", "nightly-pve2": "pve2" });
      expect(holds.join()).toMatch(
        /"nightly" does not include this host's guests, because its storage "nas" is not available here/,
      );
    });
  }

  test("stays as it is where it is for some guests, or for one node", () => {
    const jobs = "vzdump: a\n\tvmid 100\n\tstorage nas\n\nvzdump: b\n\tall 1\n\tnode pve2\n\tstorage nas\n";
    expect(merge("", jobs)).toMatchObject({ text: jobs, holds: [] });
  });
});

test("the joining host's jobs cover only its guests, and use the cluster's names", () => {
  const own =
    "vzdump: a\n\tall 1\n\tfleecing 1,storage=nas\n\tstorage nas\n\nvzdump: b\n\tpool shop\n\nrealm-sync: c\n";
  const { text, added, left } = merge(own, "vzdump: b\n\tvmid 200\n");
  expect(text).toContain(
    "vzdump: a\n\tall 1\n\tfleecing 1,storage=nas-pve3\n\tstorage nas-pve3\n\tnode pve3\n",
  );
  expect(text).toContain("vzdump: b-pve3\n\tpool shop-pve3\n\tnode pve3\n");
  expect([added, left]).toEqual([2, ['job "c" (realm-sync)']]);
});

test("jobs of a host that was installed before Proxmox VE 7.1 are read from the lines for cron", () => {
  const { jobs, left } = oldJobs(`# cluster wide vzdump cron schedule
# Automatically generated file - do not edit

PATH="/usr/sbin:/usr/bin:/sbin:/bin"

30 2 * * sat,sun     root vzdump 100 101 --mailto 'a@example.org b@example.org' --quiet 1 --storage nas
5 14 * * *           root #vzdump --all 1 --exclude=300 --mode stop
@daily root vzdump 100
`);
  expect(putSections("", jobs)).toBe(`vzdump: old-backup-1
	schedule sat,sun 02:30
	enabled 1
	mailto a@example.org b@example.org
	storage nas
	vmid 100,101

vzdump: old-backup-2
	schedule 14:05
	enabled 0
	all 1
	exclude 300
	mode stop
`);
  expect(left).toEqual(['"@daily root vzdump 100" in vzdump.cron']);
});

test.each([
  ["--all --storage nas", "all 1; storage nas"],
  ["--all  --storage=nas ", "all 1; storage nas"],
  ["100 --quiet --mode stop >/var/log/my-backup.log", "mode stop; vmid 100"],
  ["'100' --vmid 101 --notes-template '- 102'", "notes-template - 102; vmid 100,101"],
  ["--exclude-path /a --exclude-path /b --all", "exclude-path /a; exclude-path /b; all 1"],
])("the cron job vzdump %s is imported as %s", (args, expected) => {
  const [job] = oldJobs(`0 3 * * 6 root vzdump ${args}\n`).jobs;
  expect(job?.settings.map((pair) => pair.join(" ")).join("; ")).toBe(
    `schedule sat 03:00; enabled 1; ${expected}`,
  );
});

test("a cron job with a range of weekdays is reported instead of being imported", () => {
  const line = "0 3 * * 1-5 root vzdump 100";
  expect(oldJobs(line)).toEqual({ jobs: [], left: [`"${line}" in vzdump.cron`] });
});

test.each(["vmid 100,300", "pool both"])(
  "a job with %s stays away from the host's guest 300",
  (selection) => {
    expect(merge("", `vzdump: a\n\t${selection}\n`).nodes).toEqual({ a: "pve1", "a-pve2": "pve2" });
  },
);

test("a job for a VMID that the host is about to give up stays as it is", () => {
  expect(merge("", "vzdump: a\n\tvmid 100\n", { guests: ["100"] }).holds).toEqual([]);
});

test("jobs that prune the same folder exclude each other's guests, which may move", () => {
  const job = (id: string) => `vzdump: ${id}\n\tall 1\n\tmaxfiles 2\n\tstorage nas\n\tnode pve1\n`;
  const common = { common: new Set(["nas"]) };
  const excluded = (text: string) => parseSections(text).map((one) => setting(one, "exclude"));
  expect(excluded(merge(job("own"), job("theirs"), common, common).text)).toEqual(["300", "100"]);
  expect(excluded(merge(job("own"), job("theirs")).text)).toEqual([undefined, undefined]);
});

test.each([
  ["0 3 * * 1-5 root vzdump --all 1 --quiet 1", "0 3 * * 1-5 root vzdump --node NODE --all 1 --quiet 1"],
  [
    "@daily root /usr/bin/vzdump 100 300 >/dev/null",
    "@daily root /usr/bin/vzdump 100 300 --node NODE >/dev/null",
  ],
  ["0 3 * * * root #vzdump --exclude 100", "0 3 * * * root #vzdump --node NODE --exclude 100"],
])("the cluster's line %s in vzdump.cron stays away from the host's guests", (line, expected) => {
  const others = 'PATH="/usr/bin"\n# 0 3 * * * root vzdump --all\n0 4 * * * root vzdump 100\n';
  const lines = joiner.members.map((node) => `${expected.replace("NODE", node)}\n`);
  expect(merge("", "", {}, { cron: `${others}${line}\n` }).cron).toBe(others + lines.join(""));
});
