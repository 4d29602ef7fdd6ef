import { afterAll, beforeAll, expect, test } from "bun:test";
import { cutRole, heal } from "../../lab/fabric/relay-control.ts";
import { bootHost } from "../../lab/machines/boot.ts";
import { crashHost } from "../../lab/machines/power.ts";
import { describeLab } from "../lab-only.ts";
import type { Fixture } from "./fixture.ts";
import {
  breakStream,
  copy,
  DATA,
  expectReplicated,
  makeVm,
  sentBytes,
  twoSites,
  untilQueue,
  untilQuorate,
  untilSent,
} from "./replicas.ts";
import { fillVolume } from "./volumes.ts";

describeLab("an initial sync completes", () => {
  let lab: Fixture;
  beforeAll(async () => {
    lab = await twoSites("proof-replicate-faults");
  });
  afterAll(() => lab.close());

  async function begin(id: number, rate = "30mbit"): Promise<void> {
    await copy(lab, `${id} pve2 --rate ${rate} --schedule 3:07`);
    await untilSent(lab, 8e6);
  }

  /** How often a stream of this VM began at its start. */
  async function starts(id: number): Promise<number> {
    return Number(
      await lab.sh("pve1", `journalctl -u tailmox-copy | grep -c 'receive ${DATA}/vm-${id}-' || true`),
    );
  }

  test("when its connection dies twenty times", async () => {
    await makeVm(lab, 200, 128);
    const before = await sentBytes(lab);
    await begin(200);
    for (let cut = 0; cut < 20; cut++) {
      await breakStream(lab);
      await untilSent(lab, 3e6);
    }
    await expectReplicated(lab, "vm-200-disk-0");
    expect(await starts(200)).toBe(1);
    expect((await sentBytes(lab)) - before).toBeLessThan(170e6);
  });

  test("when the link is down, Tailscale restarts, and each host loses its power", async () => {
    await makeVm(lab, 201, 160);
    await begin(201);
    await cutRole(lab.plan, "pve2");
    await untilQueue(lab, ([first]) => first?.trouble);
    expect(await copy(lab, "")).toMatch(/stalled for 1 min: pve2 is unreachable/);
    await heal(lab.plan);
    await untilSent(lab, 8e6);
    await lab.sh("pve1", "systemctl restart tailscaled");
    for (const name of ["pve2", "pve1"]) {
      await untilSent(lab, 8e6);
      await lab.sh("pve1", "journalctl --sync");
      await crashHost(lab.plan, lab.host(name));
      await bootHost(lab.plan, lab.host(name));
    }
    await untilQuorate(lab);
    await expectReplicated(lab, "vm-201-disk-0");
    expect(await starts(201)).toBe(1);
  });

  test("when somebody deletes its snapshots", async () => {
    await makeVm(lab, 202, 16);
    await lab.sh("pve1", "qm snapshot 202 old");
    await fillVolume(lab, "pve1", "vm-202-disk-0", 16);
    await copy(lab, "202 pve2 --rate 20mbit --schedule 3:07");
    await untilSent(lab, 21e6);
    await lab.sh("pve1", "systemctl stop tailmox-copy");
    const ours = (await lab.sh("pve1", "zfs list -Ho name -t snapshot | grep vm-202.*tailmox")).trim();
    // The one that has arrived, and then the one on its way.
    await lab.sh("pve1", "qm delsnapshot 202 old && systemctl start tailmox-copy");
    await untilSent(lab, 4e6);
    await lab.sh("pve1", `systemctl stop tailmox-copy; zfs destroy ${ours}`);
    await lab.sh("pve1", "systemctl start tailmox-copy");
    await expectReplicated(lab, "vm-202-disk-0");
  });

  test("when the pool fills up, once there is room again; doctor says so meanwhile", async () => {
    await makeVm(lab, 203, 64);
    await begin(203);
    const free = "$(zfs get -Hpo value available rpool)";
    const fill = `zpool sync; zfs create -o reservation=$((${free} - 20000000)) rpool/filler`;
    // While data arrives, ZFS may refuse to reserve the space that it has just reported as available.
    await lab.sh("pve1", "systemctl freeze tailmox-copy");
    await lab.sh("pve2", `until ${fill}; do sleep 1; done`);
    await lab.sh("pve1", "systemctl thaw tailmox-copy");
    await untilQueue(lab, ([first]) => first?.trouble?.fix?.includes("free up space"));
    expect((await lab.tailmox("pve2", "doctor")).text).toContain(
      "initial sync of guest 203 from pve1 to pve2 has stalled",
    );
    await lab.sh("pve2", "zfs destroy rpool/filler");
    await expectReplicated(lab, "vm-203-disk-0");
    expect(await starts(203)).toBe(1);
  });

  test("when it is asked for again, a job is made by hand, and the guest writes and gets a disk", async () => {
    await makeVm(lab, 204, 128);
    // The first stream has to outlast all of the following changes, even on a busy machine.
    await begin(204, "5mbit");
    await copy(lab, "204 pve2 --rate 5mbit", "pve2");
    await lab.sh("pve1", "pvesr create-local-job 204-7 pve2 --schedule 4:11");
    expect(await lab.holds("pve1", "pvesr run --id 204-7")).toBe(false);
    await lab.sh("pve1", "qm set 204 --scsi1 local-zfs:0.01");
    await fillVolume(lab, "pve1", "vm-204-disk-1");
    await fillVolume(lab, "pve1", "vm-204-disk-0", 32);
    expect(await starts(204)).toBe(1);
    await copy(lab, "204 pve2 --rate 30mbit");
    await expectReplicated(lab, "vm-204-disk-0", "vm-204-disk-1");
    // Both disks, and what was written meanwhile.
    expect(await starts(204)).toBe(3);
    expect(await lab.sh("pve1", "pvesr list | grep ^204")).toMatch(/^204-7 .* 4:11 .* yes\n$/);
  });

  test("or, when its guest is gone, says so and deletes what it has sent", async () => {
    await makeVm(lab, 205, 32);
    await begin(205);
    await lab.sh("pve1", "rm /etc/pve/qemu-server/205.conf");
    await untilQueue(lab, (syncs) => syncs.length === 0);
    expect(await lab.sh("pve1", "journalctl -o cat -u tailmox-copy | grep 'guest 205'")).toContain(
      "initial sync cancelled, because the guest is no longer on pve1",
    );
    expect(await lab.sh("pve2", "zfs list")).not.toContain("vm-205");
    expect(await lab.sh("pve1", "zfs list -Ho name -t all | grep vm-205")).toBe(`${DATA}/vm-205-disk-0\n`);
  });
});
