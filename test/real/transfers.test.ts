import { afterAll, beforeAll, expect, test } from "bun:test";
import lvm from "../../lab/scenarios/lvm.ts";
import { loginServer } from "../../lab/tailnet/login-server.ts";
import { describeLab } from "../lab-only.ts";
import { type Fixture, startFixture } from "../scenarios/fixture.ts";

const [LARGE, SMALL] = ["100", "101"];

/** Each test continues where the one before ended. */
describeLab("two syncs at once on real LVM", () => {
  let lab: Fixture;

  const sh = (host: string, script: string) => lab.sh(host, script, 600_000);
  const tailmox = (words: string) => sh("pve1", `tailmox ${words} --yes 2>&1`);
  const until = (condition: string) => sh("pve1", `until ${condition}; do sleep 1; done`);
  const write = (id: string, mib: number) =>
    sh(
      "pve1",
      `lvchange -ay pve/vm-${id}-disk-0
      dd if=/dev/urandom of=/dev/pve/vm-${id}-disk-0 bs=1M count=${mib} iflag=fullblock conv=fsync status=none`,
    );
  const isSyncing = (id: string) => `systemctl is-active -q tailmox-sync-${id}`;
  const stateOf = async (id: string) =>
    JSON.parse(await sh("pve1", `cat /var/lib/tailmox/replication/${id}.json`)).targets.pve2;

  /** In Mbit/s, with the headers of TCP and SSH. */
  async function rateWithin(seconds: number): Promise<number> {
    const sample = "echo $(awk '/tailscale0/ { print $10 }' /proc/net/dev) $(date +%s.%N)";
    const numbers = (await sh("pve1", `${sample}; sleep ${seconds}; ${sample}`)).split(/\s+/).map(Number);
    const [before = 0, fromS = 0, after = 0, toS = 0] = numbers;
    return (after - before) / (toS - fromS) / 125_000;
  }

  async function expectEqualReplica(id: string): Promise<void> {
    const replica = (await sh("pve2", "lvs --noheadings -o name")).match(`tmx_vm-${id}-\\S+`)?.[0];
    const digest = (lv = "") => `lvchange -ay -K pve/${lv} && sha256sum </dev/pve/${lv}`;
    expect(await sh("pve2", digest(replica))).toBe(await sh("pve1", digest(`vm-${id}-disk-0`)));
  }

  beforeAll(async () => {
    lab = await startFixture("real-transfers", { sites: lvm.sites, hosts: lvm.hosts });
    const server = ["--login-server", loginServer(lab.plan)];
    expect((await lab.up("pve1", "--create", ...server)).exitCode).toBe(0);
    expect((await lab.up("pve2", ...server)).exitCode).toBe(0);
    for (const id of [LARGE, SMALL]) await sh("pve1", `qm create ${id} --scsi0 local-lvm:0.125`);
    await tailmox("config set transfer-limit 4mbit");
    // The hosts report the kernel of the lab's machine, and no job may run by itself during the test.
    const schedule = `${(new Date().getUTCHours() + 12) % 24}:00`;
    await tailmox(`replicate ${LARGE} ${SMALL} pve2 --schedule ${schedule} --accept-risk thin-kernel`);
    await until("! systemctl is-active -q tailmox-copy");
  });
  afterAll(() => lab.close());

  test("a small one passes a large one, and both keep to one limit", async () => {
    await write(LARGE, 120);
    await write(SMALL, 4);
    await tailmox(`replicate ${LARGE} pve2`);
    await until(`grep -qs '"leftBytes":1[01]' /run/tailmox/transfers/${LARGE}.*`);
    const { runs } = await stateOf(SMALL);

    await tailmox(`replicate ${SMALL} pve2`);
    await until(`ls /run/tailmox/transfers | grep -q ^${SMALL}`);
    const mbit = await rateWithin(15);
    await until(`! ${isSyncing(SMALL)}`);

    console.log(
      `together: ${mbit.toFixed(2)} Mbit/s; the small run took ${(await stateOf(SMALL)).duration} s`,
    );
    expect(mbit).toBeWithin(2.5, 4.6);
    expect(await stateOf(SMALL)).toMatchObject({ runs: runs + 1, fail_count: 0 });
    await sh("pve1", isSyncing(LARGE));
    await expectEqualReplica(SMALL);
  });

  test("the large one follows a new limit while it runs, and leaves no ticket", async () => {
    await tailmox("config set transfer-limit 12mbit");
    await sh("pve1", "sleep 12");
    const mbit = await rateWithin(5);
    await until(`! ${isSyncing(LARGE)}`);

    console.log(`with the new limit: ${mbit.toFixed(2)} Mbit/s`);
    expect(mbit).toBeWithin(6, 13.5);
    expect(await stateOf(LARGE)).toMatchObject({ fail_count: 0 });
    await expectEqualReplica(LARGE);
    for (const host of ["pve1", "pve2"])
      expect((await sh(host, "ls /run/tailmox/transfers")).trim()).toBe("");
  });
});
