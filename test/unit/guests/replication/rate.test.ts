import { expect, test } from "bun:test";
import type { CopyFacts } from "../../../../src/guests/replication/facts.ts";
import { planCopies } from "../../../../src/guests/replication/plan.ts";
import { closedGate, openHost } from "../../../../src/host/host.ts";
import { noJournal } from "../../../../src/host/log.ts";
import { parseSections } from "../../../../src/pve/files/section-file.ts";
import { openZfs } from "../../../../src/pve/zfs/zfs.ts";
import { fakeHost } from "../../fake-host.ts";

/** The plan for a new rate on the existing job of guest 100. */
async function planFor(limitMbit: number) {
  const source = openHost(fakeHost({}, { "zfs list": "" }).transport, closedGate, noJournal);
  const facts: CopyFacts = {
    guest: { id: "100", title: "guest 100", volumes: [], leftOut: [], snapshots: [] },
    source,
    target: { ...source, name: "pve2", zfs: openZfs(source) },
    job: parseSections("local: 100-0\n\ttarget pve2\n")[0],
    lastSync: 1,
    disks: [],
    onSource: new Map(),
    onTarget: new Map(),
  };
  const request = { guests: ["100"], target: "pve2", limitMbit };
  const { steps, losses } = await planCopies({ planned: [], whole: [facts], skipped: [] }, request);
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
