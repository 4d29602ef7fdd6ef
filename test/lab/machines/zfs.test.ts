import { afterAll, beforeAll, expect, test } from "bun:test";
import { takeDown } from "../../../lab/down.ts";
import { bootHost } from "../../../lab/machines/boot.ts";
import { crashHost, shutdownHost } from "../../../lab/machines/power.ts";
import { restoreLab } from "../../../lab/machines/snapshot.ts";
import { planLab } from "../../../lab/plan.ts";
import { loadScenario } from "../../../lab/scenarios/load.ts";
import { labUp } from "../../../lab/up.ts";
import { describeLab } from "../../lab-only.ts";
import { type Fixture, fixtureOf } from "../../scenarios/fixture.ts";
import { checksumOf, fillVolume } from "../../scenarios/volumes.ts";

describeLab("a host with ZFS", () => {
  let fixture: Fixture;
  const sh = (script: string) => fixture.sh("pve1", `set -e; ${script}`);

  beforeAll(async () => {
    const scenario = await loadScenario("zfs");
    await takeDown(planLab("test-zfs", scenario));
    fixture = fixtureOf(await labUp("test-zfs", scenario));
    await sh("zfs create -V 32M rpool/data/disk");
  });
  afterAll(() => fixture.close());

  test("has a pool of its own", async () => {
    expect(await sh("zfs list -Ho name")).toBe("rpool\nrpool/data\nrpool/data/disk\n");
    expect(await fixture.sh("pve2", "zfs list -Ho name")).toBe("rpool\nrpool/data\n");
  });

  test("has a block device for each volume, by its present name", async () => {
    await sh("zfs create -V 1M rpool/old; zfs rename rpool/old rpool/new");
    expect(await sh("find /dev/zvol -type b | sort")).toBe(
      "/dev/zvol/rpool/data/disk\n/dev/zvol/rpool/new\n",
    );
  });

  test("hears why a command failed, also with input left to send", async () => {
    const said = await sh("zfs recv rpool/nonsense </dev/zero 2>&1 >/dev/null || echo exit $?");
    expect(said).toBe("cannot receive: invalid stream (bad magic number)\nexit 1\n");
  });

  test("keeps the input that a command does not read", async () => {
    expect(await sh("echo stream | { zfs list >/dev/null; cat; }")).toBe("stream\n");
  });

  test("ends a command whose caller is killed", async () => {
    await sh("sleep 2 | timeout -s KILL 1 zfs-exec sleep 600 || true");
    expect(await sh("zfs-exec ps")).not.toContain("sleep 600");
  });

  test("keeps synced writes through a power cut, and resumes a stream that broke off", async () => {
    const sent = await fillVolume(fixture, "pve1", "disk", 32);
    await sh("zfs snapshot rpool/data/disk@one");
    await sh("zfs send rpool/data/disk@one | head -c 20M | zfs recv -s rpool/data/copy || true");
    const written = await fillVolume(fixture, "pve1", "disk");
    await crashHost(fixture.plan, fixture.host("pve1"));
    await bootHost(fixture.plan, fixture.host("pve1"));
    expect(await checksumOf(fixture, "pve1", "disk")).toBe(written);
    await sh('zfs send -t "$(zfs get -Ho value receive_resume_token rpool/data/copy)" > rest');
    expect(Number(await sh("stat -c %s rest"))).toBeLessThan(14 * 2 ** 20);
    await sh("zfs recv -s rpool/data/copy < rest");
    expect(await checksumOf(fixture, "pve1", "copy")).toBe(sent);
  });

  test("keeps unsynced writes through a shutdown", async () => {
    await sh("echo kept | zfs-exec tee /rpool/file");
    await shutdownHost(fixture.plan, fixture.host("pve1"), 30_000);
    await bootHost(fixture.plan, fixture.host("pve1"));
    expect(await sh("zfs-exec cat /rpool/file")).toBe("kept\n");
  });

  test("goes back with a snapshot of the lab", async () => {
    const before = await fillVolume(fixture, "pve1", "disk");
    await fixture.keep("before");
    expect(await fillVolume(fixture, "pve1", "disk")).not.toBe(before);
    await restoreLab(fixture.plan, "before");
    expect(await checksumOf(fixture, "pve1", "disk")).toBe(before);
  });
});
