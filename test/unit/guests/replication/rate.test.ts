import { expect, test } from "bun:test";
import type { ReplicaFacts } from "../../../../src/guests/replication/facts.ts";
import { planSyncs } from "../../../../src/guests/replication/plan.ts";
import { closedGate, openHost } from "../../../../src/host/host.ts";
import { noJournal } from "../../../../src/host/log.ts";
import { openCluster } from "../../../../src/pve/cluster.ts";
import { parseSections } from "../../../../src/pve/files/section-file.ts";
import { jobsOf } from "../../../../src/pve/replication/jobs.ts";
import { fakeHost } from "../../fake-host.ts";

/** The plan for a new rate on the existing job of guest 100. */
async function planFor(limitMbit: number) {
  const source = openCluster(
    openHost(fakeHost({}, { "zfs list": "" }).transport, closedGate, noJournal),
  ).here;
  const facts: ReplicaFacts = {
    guest: { id: "100", title: "guest 100", volumes: [], leftOut: [], snapshots: [] },
    source,
    target: { ...source, name: "pve2" },
    job: jobsOf({ jobs: parseSections("local: 100-0\n\ttarget pve2\n"), homes: new Map() })[0],
    lastSync: 1,
    disks: [],
    onSource: new Map(),
    onTarget: new Map(),
  };
  const request = { guests: ["100"], target: "pve2", limitMbit };
  const { steps, losses } = await planSyncs(
    openCluster(source),
    { planned: [], replicated: [facts] },
    request,
  );
  return { titles: steps.map(({ title }) => title), losses };
}

test("a rate below Proxmox's minimum is raised, with a warning", async () => {
  expect(await planFor(5)).toEqual({
    titles: [expect.stringContaining("pvesr update 100-0 --rate 1")],
    losses: [expect.stringMatching(/^!! .* up to 8 Mbit\/s, not 5 Mbit\/s/)],
  });
});

test("any other rate reaches the job exactly", async () => {
  expect(await planFor(12)).toEqual({
    titles: [expect.stringContaining("pvesr update 100-0 --rate 1.5")],
    losses: [],
  });
});
