import { expect, test } from "bun:test";
import { parseSections } from "../../../../src/pve/files/section-file.ts";
import { findJob, jobsOf } from "../../../../src/pve/replication/jobs.ts";
import { updateArgs } from "../../../../src/pve/replication/replication.ts";

const jobs = parseSections(`local: 100-0
\ttarget pve2
\tsource pve1
\trate 1.5

local: 100-1
\ttarget pve3
\tsource pve1
\tdisable
\tschedule 2:30

local: 1000-0
\ttarget pve2
\tremove_job full
`);
const withGuestOn = (node: string) => ({ jobs, homes: new Map([["100", node]]) });

test("a job's settings are parsed, and its source is the node that has the guest", () => {
  expect(jobsOf(withGuestOn("pve1"))).toMatchObject([
    { id: "100-0", source: "pve1", target: "pve2", isEnabled: true, schedule: "*/15", limitMbit: 12 },
    { id: "100-1", target: "pve3", isEnabled: false, schedule: "2:30", limitMbit: undefined },
    { guest: "1000", source: undefined, isBeingRemoved: true },
  ]);
});

test("a job whose guest has arrived on its target leads back to its old source", () => {
  const config = withGuestOn("pve2");
  expect(jobsOf(config, "100")).toMatchObject([
    { source: "pve2", target: "pve1", awaitsReversal: true },
    { source: "pve2", target: "pve3", awaitsReversal: false },
  ]);
  expect(findJob(config, { guest: "100", target: "pve1" })?.id).toBe("100-0");
  expect(findJob(config, { guest: "100", target: "pve2" })).toBeUndefined();
});

test("a rate is converted to MB/s, and raised to Proxmox's minimum", () => {
  expect([5, 12].map((limitMbit) => updateArgs({ limitMbit }))).toEqual([
    ["--rate", "1"],
    ["--rate", "1.5"],
  ]);
});
