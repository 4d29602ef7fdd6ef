import { expect, test } from "bun:test";
import { findMigrations } from "../../../../src/guests/migrate/plan.ts";
import { closedGate, openHost } from "../../../../src/host/host.ts";
import { noJournal } from "../../../../src/host/log.ts";
import { openCluster } from "../../../../src/pve/cluster.ts";
import { FAILOVERS_FILE } from "../../../../src/pve/state/failovers.ts";
import { fakeHost } from "../../fake-host.ts";
import { confOf } from "../../health/cluster-of.ts";

/** Why VM 100 of pve2 cannot come to this host. */
async function whyNot(config: string, more: Readonly<Record<string, string>> = {}): Promise<string[]> {
  const files = {
    "/etc/corosync/corosync.conf": confOf(3),
    "/etc/pve/.vmlist": JSON.stringify({ version: 1, ids: { 100: { node: "pve2" } } }),
    "/etc/pve/storage.cfg": "dir: local\n\tpath /var/lib/vz\n",
    "/etc/pve/nodes/pve2/qemu-server/100.conf": config,
    ...more,
  };
  const here = openHost(fakeHost(files, { "pvesh get": "[]" }).transport, closedGate, noJournal);
  const usual = { from: undefined, limitMbit: undefined, restart: false, overcommit: false };
  const { left } = await findMigrations(openCluster(here), {
    ...usual,
    guests: "all",
    target: "pve1",
  });
  return left.map(({ why }) => why);
}

test("what would fail only once the guest is off is found before", async () => {
  expect(await whyNot("lock: backup\n")).toEqual(["it is locked (backup)"]);
  expect(await whyNot("ide2: local:iso/debian.iso,media=cdrom\n")).toEqual([
    "the ISO image in ide2 is on local storage of pve2",
  ]);
});

test("a guest does not go home over what it last wrote there", async () => {
  const takeover = {
    ...{ guest: "100", lost: "pve1", keeper: "pve2", stage: "away", mustStart: false },
    ...{ takenMs: 2, copiedMs: 1, pools: [], jobs: [], kept: [] },
  };
  const records = JSON.stringify({ schemaVersion: 1, takeovers: [takeover], rehearsals: [] });
  expect(await whyNot("", { [FAILOVERS_FILE]: records })).toEqual([
    "its unreplicated changes on pve1 have not been saved yet",
  ]);
});
