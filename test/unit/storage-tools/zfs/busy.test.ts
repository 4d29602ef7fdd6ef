import { expect, test } from "bun:test";
import { clock } from "../../../../src/host/clock.ts";
import type { Zfs } from "../../../../src/storage-tools/zfs/zfs.ts";
import { simulate } from "../../../sim/simulator.ts";

const DISK = "rpool/data/vm-100-disk-0";

/** Runs `work` while every change fails as busy for `busyMs`. The disk has the snapshot "one". */
function attempt(busyMs: number, name: string, work: (zfs: Zfs) => Promise<void>) {
  return simulate({ nodes: 2 }, async (sim) => {
    await sim.addGuest("100", { running: false });
    return sim.run("pve1", async ({ here: { zfs } }) => {
      await zfs.snapshotAndHold([`${DISK}@one`]);
      await zfs.release([`${DISK}@one`]);
      const start = clock.now();
      const busy = { exitCode: 1, stderr: `cannot destroy '${name}': dataset is busy` };
      sim.interceptors.push((line) =>
        /zfs (destroy|rename|rollback)/.test(line) && clock.now() - start < busyMs ? busy : undefined,
      );
      const error = await work(zfs).catch(JSON.stringify);
      return { error, ms: clock.now() - start };
    });
  });
}

test.each<[string, string, (zfs: Zfs) => Promise<void>]>([
  ["destroying a volume", DISK, (zfs) => zfs.destroy(DISK)],
  ["destroying a snapshot", `${DISK}@one`, (zfs) => zfs.destroySnapshots(DISK, ["one"])],
  ["a rename", DISK, (zfs) => zfs.rename(DISK, `${DISK}-new`)],
  ["a rollback", DISK, (zfs) => zfs.rollback(`${DISK}@one`)],
])("%s succeeds as soon as udev has closed the device", async (_, name, work) => {
  const { error, ms } = await attempt(2_000, name, work);
  expect(error).toBeUndefined();
  expect(ms).toBeLessThan(3_000);
});

test("a volume that stays open is reported in the words of ZFS", async () => {
  const { error, ms } = await attempt(3_600_000, DISK, (zfs) => zfs.destroy(DISK));
  expect(error).toContain("dataset is busy");
  expect(ms).toBeLessThan(12_000);
});

test("a hold is reported at once", async () => {
  const { error, ms } = await attempt(0, DISK, (zfs) =>
    zfs.hold([`${DISK}@one`]).then(() => zfs.destroy(DISK)),
  );
  expect(error).toContain("@one");
  expect(ms).toBeLessThan(500);
});

test("a hold is also reported at once where ZFS calls it busy", async () => {
  const { error, ms } = await attempt(3_600_000, `${DISK}@two`, async (zfs) => {
    await zfs.snapshotAndHold([`${DISK}@two`]);
    await zfs.rollback(`${DISK}@one`, { destroyNewer: true });
  });
  expect(error).toContain("@two");
  expect(ms).toBeLessThan(500);
});
