import { expect, test } from "bun:test";
import { diagnoseCluster } from "../../../../src/health/doctor.ts";
import { covers } from "../../../../src/placement/backup-gaps.ts";
import { parseBackupJobs } from "../../../../src/pve/guests/backup-jobs.ts";
import { addBackupStorage } from "../../../sim/programs/backups.ts";
import { type Simulator, simulate } from "../../../sim/simulator.ts";
import { LAYOUT, said } from "../../failover/backed-up.ts";
import { failover } from "../../failover/on-simulator.ts";
import { clusterOf } from "../../placement/assessed.ts";

const JOBS = "/etc/pve/jobs.cfg";
const jobWith = (options: string, id = "nightly") =>
  `vzdump: ${id}\n\t${options.replaceAll("; ", "\n\t")}\n\n`;

test.each([
  ["all 1", "100a 100b 101a 101b"],
  ["all 1; enabled 0", ""],
  ["all 0", ""],
  ["exclude 101; node a", "100a"],
  ["vmid 101,1000; storage only-a", "101a"],
  ["pool web; exclude 100", "100a 100b"],
  ["pool gone", ""],
  ["all 1; storage gone", ""],
  ["0 3 * * 6   root vzdump 100 101 --quiet 1 --node b --notes-template 'a --node a'", "100b 101b"],
  ["0 3 * * *   root vzdump --all --exclude=100 -storage only-a", "101a"],
  ["0 3 * * *   root #vzdump --all 1", ""],
])("the job %p covers these guests on these nodes: %p", (text, expected) => {
  const cluster = clusterOf({ storages: "pbs: only-a\n\tnodes a\n" });
  const jobs = parseBackupJobs(text.includes("root") ? "" : jobWith(text), text, "pool:web:note:100,102::\n");
  const pairs = ["100a", "100b", "101a", "101b"];
  const covered = pairs.filter((pair) =>
    jobs.some((job) => covers(cluster, job, pair.slice(0, 3), pair.slice(3))),
  );
  expect(covered.join(" ")).toBe(expected);
});

async function findings(sim: Simulator) {
  await sim.applySettings();
  const report = await sim.run("pve2", (cluster) => diagnoseCluster(cluster, 8_000));
  return report.findings.filter(({ id }) => id === "backup-job-lost");
}

/** Does to jobs.cfg what the advised command would do. */
function follow(jobs: string, fix = ""): string {
  if (fix.includes("pvesh set /cluster/backup/nightly --delete node")) return jobs.replace(/\tnode .*\n/, "");
  const options = /pvesh create \/cluster\/backup --(.*)/.exec(fix)?.[1] ?? "";
  expect(options).toContain("--schedule 03:00 --prune-backups keep-last=9");
  return jobs + jobWith(options.replaceAll(" --", "; "), "new");
}

test.each([
  ["all 1; node pve1", "runs only on pve1", true],
  ["vmid 100; node pve1", "runs only on pve1", false],
  ["all 1; storage vault", "whose server does not answer pve2", true],
])("a failover takes a guest out of the job %p until the advice is followed", (options, why, isRecorded) =>
  simulate(LAYOUT, async (sim) => {
    addBackupStorage(sim);
    const [node, storages] = [sim.node("pve2"), "/etc/pve/storage.cfg"];
    node.write(storages, `${node.read(storages)}\ndir: usb\n\tpath /usb\n\tcontent backup\n`);
    const jobs = jobWith(`${options}; schedule 03:00; prune-backups keep-last=9`);
    node.write(JOBS, jobs);
    await sim.addGuest("100", { replicas: ["pve2"] });
    await sim.addGuest("200", { on: "pve2" });
    if (isRecorded) expect(await findings(sim)).toEqual([]);
    await sim.crash("pve1");
    await sim.run("pve2", failover());
    expect(said(sim)).toContain("it is not backed up on pve2");
    const found = await findings(sim);
    expect(found).toMatchObject([
      { what: "no backup job covers guest 100 since the move to pve2", why: expect.stringContaining(why) },
    ]);
    expect(node.read(JOBS)).toBe(jobs);
    node.write(JOBS, jobWith(`${options}; enabled 0`));
    expect(await findings(sim)).toEqual([]);
    node.write(JOBS, follow(jobs, found[0]?.fix));
    expect(await findings(sim)).toEqual([]);
  }),
);
