import { afterAll, beforeAll, expect, test } from "bun:test";
import { basename } from "node:path/posix";
import { crashHost } from "../../lab/machines/power.ts";
import scenario from "../../lab/scenarios/qdevice.ts";
import { describeLab } from "../lab-only.ts";
import { lateSchedule, SMALL_DISK, succeeds } from "./failovers.ts";
import { type Fixture, STARTABLE, startFixture } from "./fixture.ts";
import { until, untilWritable } from "./lan-site.ts";
import { BOTH, DATA } from "./replicas.ts";
import { checksumOf, fillVolume } from "./volumes.ts";
import { allowVotes, logInWitness } from "./witness.ts";

const DISKS = ["vm-100-disk-0", "vm-100-disk-1"];

describeLab("a failover after a sync that has reached only one of two disks", () => {
  let lab: Fixture;

  beforeAll(async () => {
    const hosts = scenario.hosts.map((host) => ({ ...host, zfs: host.name !== "witness" }));
    lab = await startFixture("partial-sync", { ...scenario, hosts });
    for (const node of BOTH) expect((await lab.up(node)).exitCode).toBe(0);
    await logInWitness(lab);
    await allowVotes(lab, "tcp:5403");
    await lab.sh("pve1", `pvesm add zfspool local-zfs --pool ${DATA} --content images --sparse 1`);
    await lab.sh("pve1", `qm create 100 ${STARTABLE} --onboot 1 --scsi0 ${SMALL_DISK} --scsi1 ${SMALL_DISK}`);
  });
  afterAll(() => lab.close());

  test("starts both disks from the sync before it, and saves the later data", async () => {
    await succeeds(lab, "pve1", "qdevice add root@witness");
    await untilWritable(lab, BOTH, 3);
    const complete = await Promise.all(DISKS.map((disk) => fillVolume(lab, "pve1", disk)));
    await succeeds(lab, "pve1", `replicate 100 pve2 --rate 50mbit --schedule ${lateSchedule()}`);
    const syncOf = (disk = "") => `zfs list -Ho name -t snapshot ${DATA}/${disk} | grep '_100-0_[1-9]'`;
    await until(lab, "pve2", DISKS.map(syncOf).join(" && "));
    await crashHost(lab.plan, lab.host("pve1"));
    await until(lab, "pve2", "grep -q 'pve1.*online.: 0' /etc/pve/.members");
    await untilWritable(lab, ["pve2"], 2);
    // The first disk has the next sync, and `pvesm import` has rolled the second one back.
    const [later] = await Promise.all(DISKS.map((disk) => fillVolume(lab, "pve2", disk)));
    await lab.sh("pve2", `zfs snapshot ${DATA}/${DISKS[0]}@__replicate_100-0_$(date +%s)__`);
    await lab.sh("pve2", `zfs rollback "$(${syncOf(DISKS[1])} | tail -n 1)"`);

    await succeeds(lab, "pve2", "failover pve1 --accept-risk alive");

    expect(await Promise.all(DISKS.map((disk) => checksumOf(lab, "pve2", disk)))).toEqual(complete);
    const saved = await lab.sh("pve2", "zfs list -Ho name | grep 'kept-100-.*disk-0'");
    expect(await checksumOf(lab, "pve2", basename(saved.trim()))).toBe(later ?? "");
  });
});
