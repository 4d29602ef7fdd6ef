import { expect } from "bun:test";
import type { Cluster } from "../../src/cluster/cluster.ts";
import { clock } from "../../src/host/clock.ts";
import { poll } from "../../src/host/run.ts";
import type { PveNode } from "../../src/pve/nodes.ts";
import { FAILOVERS_STATE } from "../../src/state/records/failover-format.ts";
import { hasChangedData } from "../../src/storage-tools/zfs/changed.ts";
import type { Dataset } from "../../src/storage-tools/zfs/datasets.ts";

/*
 * What the simulator claims about Proxmox, corosync and ZFS, observed through `Cluster`. The same cases run on the
 * simulator, in the lab and on the real Proxmox programs, which have the last word. Each case continues where the
 * previous one ended.
 */

/** Two nodes with ZFS and tailmox's protection, and the stopped VM 100 on pve1 with one disk and no job. */
export interface Subject {
  readonly pve1: Cluster;
  readonly pve2: Cluster;
  /** Writes new data to a volume in rpool/data. */
  write(node: string, volume: string): Promise<void>;
  crash(node: string): Promise<void>;
}

const VOLUME = "vm-100-disk-0";
const DISK = `rpool/data/${VOLUME}`;
const COPY = "rpool/data/copy";
const VM = { id: "100", tool: "qm" } as const;
const CHANGE = { what: "a step of the contract", undo: "nothing" };
const NO_RECORDS = {
  records: [],
  tests: [{ node: "pve1", atMs: 1, guests: [] }],
};

async function read({ zfs, name }: PveNode, dataset = DISK): Promise<Dataset> {
  const found = (await zfs.datasets([dataset])).get(dataset);
  if (!found) throw new Error(`${name} has no ${dataset}`);
  return found;
}

const guids = ({ snapshots }: Dataset) => snapshots.map(({ guid }) => guid);

const errorOf = (work: Promise<unknown>) =>
  work.then(
    () => "no error",
    (error: { code?: string }) => error.code,
  );

async function eventually(condition: () => Promise<boolean>): Promise<void> {
  expect(await poll(120_000, 1_000, async () => (await condition()) || undefined)).toBe(true);
}

export const CONTRACT: readonly (readonly [title: string, run: (subject: Subject) => Promise<void>])[] = [
  [
    "both views show two online nodes with quorum",
    async ({ pve1 }) => {
      const members = [
        { name: "pve1", online: true },
        { name: "pve2", online: true },
      ];
      const status = await pve1.status();
      expect(status).toMatchObject({ quorate: true, expectedVotes: 2, presentVotes: 2 });
      expect(status.members.toSorted((a, b) => a.name.localeCompare(b.name))).toMatchObject(members);
      const inspection = await pve1.inspect({ withinMs: 45_000 });
      expect(inspection?.facts.members.map(({ quorum }) => quorum?.totalVotes)).toEqual([2, 2]);
    },
  ],
  [
    "a state file that one node writes or deletes is the same on the other",
    async ({ pve1, pve2 }) => {
      await pve1.state(FAILOVERS_STATE).update(CHANGE, () => NO_RECORDS);
      await eventually(async () => (await pve2.state(FAILOVERS_STATE).read())?.tests.length === 1);
      await pve2.state(FAILOVERS_STATE).update(CHANGE, () => undefined);
      await eventually(async () => (await pve1.state(FAILOVERS_STATE).read()) === undefined);
    },
  ],
  [
    "only one node at a time gets the cluster lock",
    async ({ pve1, pve2 }) => {
      const second = () => pve2.withLock("is second", async () => undefined, { waitMs: 1 });
      expect(await pve1.withLock("is first", () => errorOf(second()))).toBe("E_JOIN_LOCKED");
      expect(await errorOf(second())).toBe("no error");
    },
  ],
  [
    "a destroyed snapshot stays until its hold is released",
    async ({ pve1: { here }, write }) => {
      await here.zfs.snapshotAndHold([`${DISK}@held`]);
      expect((await read(here)).written).toBe(0);
      await write("pve1", VOLUME);
      await here.zfs.destroySnapshots(DISK, ["held"]);
      expect((await read(here)).written).toBeGreaterThan(0);
      expect((await read(here)).snapshots).toMatchObject([{ name: "held", isHeld: true }]);
      await here.zfs.release([`${DISK}@held`]);
      await eventually(async () => (await read(here)).snapshots.length === 0);
    },
  ],
  [
    "a rollback changes no data, and a write does",
    async ({ pve1: { here }, write }) => {
      const isChangedAt = async (name: string) => {
        await here.zfs.snapshot(`${DISK}@${name}`);
        const volume = await read(here);
        // With this size, only the streams can tell.
        const snapshots = volume.snapshots.map((one) => ({ ...one, written: 8_192 }));
        return hasChangedData(here.zfs, { ...volume, snapshots }, snapshots[0]);
      };
      await here.zfs.snapshot(`${DISK}@base`);
      await write("pve1", VOLUME);
      await here.zfs.rollback(`${DISK}@base`);
      expect(await isChangedAt("idle")).toBe(false);
      await write("pve1", VOLUME);
      expect(await isChangedAt("written")).toBe(true);
      await here.zfs.destroySnapshots(DISK, ["base", "idle", "written"]);
    },
  ],
  [
    "a stream keeps the guid but not the hold, and does not overwrite a changed volume",
    async ({ pve1, write }) => {
      const [source, target] = [pve1.here, await pve1.node("pve2")];
      const copy = (...args: string[]) => target.zfs.receive(COPY, source.zfs.send({ args }), CHANGE);
      await source.zfs.snapshotAndHold([`${DISK}@one`]);
      await copy(`${DISK}@one`);
      expect((await read(target, COPY)).snapshots).toMatchObject([
        { guid: guids(await read(source))[0], isHeld: false },
      ]);

      await write("pve1", VOLUME);
      await source.zfs.snapshotAndHold([`${DISK}@two`]);
      await write("pve2", "copy");
      expect(await errorOf(copy("-i", `${DISK}@one`, `${DISK}@two`))).toBe("E_COPY_FAILED");
      await target.zfs.rollback(`${COPY}@one`);
      await copy("-i", `${DISK}@one`, `${DISK}@two`);
      expect(guids(await read(target, COPY))).toEqual(guids(await read(source)));

      await source.zfs.destroySnapshots(DISK, ["one", "two"]);
      await source.zfs.release([`${DISK}@one`, `${DISK}@two`]);
    },
  ],
  [
    "each run of a job leaves one common snapshot, and rolls back what was written on the target",
    async ({ pve1, pve2, write }) => {
      const replica = { guest: "100", target: "pve2" };
      // The scheduler must not run the job while the contract does.
      const schedule = `${(new Date(clock.now()).getUTCHours() + 12) % 24}:07`;
      await pve1.replication.create(pve1.here, replica);
      expect(await pve1.replication.jobs("100")).toMatchObject([
        { id: "100-0", target: "pve2", isEnabled: false },
      ]);
      expect(await errorOf(pve1.replication.run(pve1.here, "100-0"))).toBe("E_COPY_FAILED");
      await pve1.replication.update(pve1.here, "100-0", { schedule });
      await pve1.replication.setEnabled(["100-0"], true);
      await pve1.replication.run(pve1.here, "100-0");
      const first = guids(await read(pve2.here));
      await write("pve2", VOLUME);
      await pve1.replication.run(pve1.here, "100-0");

      const copy = await read(pve2.here);
      const lastSync = (await pve1.replication.state(pve1.here, replica))?.last_sync;
      expect(copy).toMatchObject({ written: 0, snapshots: [{ name: `__replicate_100-0_${lastSync}__` }] });
      expect(guids(copy)).toEqual(guids(await read(pve1.here)));
      expect(guids(copy)).not.toEqual(first);
    },
  ],
  [
    "a run sends the snapshot of another program, and deletes it once the source has",
    async ({ pve1: { here, replication }, pve2 }) => {
      const afterRun = async () => {
        await replication.run(here, "100-0");
        return (await read(pve2.here)).snapshots.map(({ name }) => name);
      };
      await here.change(CHANGE, (writer) => writer.run(["zfs", "snapshot", `${DISK}@autosnap`]));
      expect(await afterRun()).toContain("autosnap");
      await here.zfs.destroySnapshots(DISK, ["autosnap"]);
      expect(await afterRun()).not.toContain("autosnap");
    },
  ],
  [
    "a run fails at a newer snapshot with a hold, and renames it",
    async ({ pve1, pve2: { here: target }, write }) => {
      await write("pve2", VOLUME);
      await target.zfs.snapshotAndHold([`${DISK}@mine`]);
      const guid = guids(await read(target)).at(-1);
      expect(await errorOf(pve1.replication.run(pve1.here, "100-0"))).toBe("E_COPY_FAILED");

      const survivor = (await read(target)).snapshots.find((snapshot) => snapshot.guid === guid);
      expect(survivor?.name).toStartWith("recv-");
      expect(survivor?.isHeld).toBe(true);
      await target.zfs.release([`${DISK}@${survivor?.name}`]);
      await eventually(async () => !guids(await read(target)).includes(guid ?? ""));
      await pve1.replication.run(pve1.here, "100-0");
    },
  ],
  [
    "a running guest refuses an offline migration",
    async ({ pve1: { guests, here } }) => {
      await guests.start(here, VM);
      expect(await guests.isRunning(here, VM)).toBe(true);
      expect(await errorOf(guests.migrate(here, VM, "pve2"))).toBe("E_GUEST_FAILED");
      await guests.stop(here, VM);
      expect(await guests.isRunning(here, VM)).toBe(false);
    },
  ],
  [
    "a migration runs a disabled job, and reverses it",
    async ({ pve1, pve2, write }) => {
      await write("pve1", VOLUME);
      await pve1.replication.setEnabled(["100-0"], false);
      await pve1.guests.migrate(pve1.here, VM, "pve2");
      expect(await pve2.guests.hasArrived("100", "pve2")).toBe(true);
      expect(await pve2.replication.jobs("100")).toMatchObject([
        { source: "pve2", target: "pve1", isEnabled: false },
      ]);
      expect(await read(pve1.here)).toMatchObject({ written: 0 });
      expect(guids(await read(pve1.here))).toContain(guids(await read(pve2.here)).at(-1) ?? "");
    },
  ],
  [
    "one of two nodes has no quorum, cannot write, and holds its replica",
    async ({ pve1, crash }) => {
      await crash("pve2");
      await eventually(async () => !(await pve1.isOnline("pve2")) && !(await pve1.status()).quorate);
      expect(await errorOf(pve1.node("pve2"))).toBe("E_MEMBER_UNREACHED");
      expect(await errorOf(pve1.state(FAILOVERS_STATE).update(CHANGE, () => NO_RECORDS))).toBe("E_PVE_WRITE");
      await eventually(async () =>
        (await read(pve1.here)).snapshots.some(
          ({ name, isHeld }) => isHeld && name.startsWith("tailmox-lost-"),
        ),
      );
    },
  ],
  [
    "with one expected vote, it can take over the guest and start it",
    async ({ pve1: { here, guests } }) => {
      await here.change(CHANGE, (writer) => writer.run(["pvecm", "expected", "1"]));
      await eventually(
        async () =>
          (await here.run(["stat", "--dereference", "--format=%a", "/etc/pve/nodes"])).stdout === "755\n",
      );
      for (const guest of await guests.list("pve2")) await guests.reassign(here, guest);
      expect(await guests.hasArrived("100", "pve1")).toBe(true);
      await guests.start(here, VM);
      expect(await guests.isRunning(here, VM)).toBe(true);
    },
  ],
  [
    "the owner's hold keeps the volume, but does not stop the deletion of its guest",
    async ({ pve1: { here, guests } }) => {
      await guests.stop(here, VM);
      await here.zfs.snapshot(`${DISK}@last`);
      await here.change(CHANGE, (writer) => writer.run(["zfs", "hold", "owner", `${DISK}@last`]));
      const before = guids(await read(here)).at(-1) ?? "";
      const { exitCode } = await here.change(CHANGE, (writer) =>
        writer.run(["qm", "destroy", "100", "--purge"]),
      );
      expect(exitCode).toBe(0);
      expect(await here.text("/etc/pve/nodes/pve1/qemu-server/100.conf")).toBeUndefined();
      expect(guids(await read(here))).toContain(before);
    },
  ],
];
