import { expect, test } from "bun:test";
import { planRemoval } from "../../../../src/guests/replication/remove.ts";
import { closedGate, openHost } from "../../../../src/host/host.ts";
import { noJournal } from "../../../../src/host/log.ts";
import { openCluster } from "../../../../src/pve/cluster.ts";
import { parseSections } from "../../../../src/pve/files/section-file.ts";
import { QUEUE_FILE } from "../../../../src/pve/state/initial-syncs.ts";
import { fakeHost } from "../../fake-host.ts";

/** Guest 100 has a job to pve2; 101 has a first copy to pve2 under way, and 102 one to pve3. */
async function stopped(guests: readonly string[] | "all"): Promise<string[]> {
  const begun = {
    askedMs: 0,
    stage: "sending",
    datasets: [],
    sent: [],
    totalBytes: 2,
    leftBytes: 1,
    mbit: 1,
  };
  const copies = [
    { ...begun, guest: "101", target: "pve2" },
    { ...begun, guest: "102", target: "pve3" },
  ];
  const files = {
    [QUEUE_FILE]: JSON.stringify({ schemaVersion: 1, writtenMs: 0, copies }),
    ...Object.fromEntries(
      GUESTS.map((id) => [`/etc/pve/nodes/pve1/qemu-server/${id}.conf`, `scsi0: tank:vm-${id}-disk-0\n`]),
    ),
  };
  const cluster = openCluster(openHost(fakeHost(files, {}).transport, closedGate, noJournal));
  const config = async () => ({
    here: cluster.here,
    members: new Map(Object.entries({ pve1: "100.64.0.1", pve2: "100.64.0.2" })),
    homes: new Map(GUESTS.map((id) => [id, "pve1"])),
    storages: parseSections("zfspool: tank\n\tpool tank\n"),
    jobs: parseSections("local: 100-0\n\ttarget pve2\n"),
  });
  const { steps } = await planRemoval({ ...cluster, config }, { guests, target: "pve2", keep: true });
  return steps.map(({ title }) => title);
}

const GUESTS = ["100", "101", "102"];

test("all copies to a member are its jobs and its first copies, and none to another member", async () => {
  expect(await stopped("all")).toEqual([
    "stop replicating guest 100 to pve2 (job 100-0)",
    "stop replicating guest 101 to pve2",
  ]);
});

test("of guests that are named, only theirs", async () => {
  expect(await stopped(["101", "102"])).toEqual(["stop replicating guest 101 to pve2"]);
});
