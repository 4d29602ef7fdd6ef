import { afterAll, beforeAll, expect, test } from "bun:test";
import { waitForVotes } from "../../lab/flows/cut-and-return.ts";
import { bootHost } from "../../lab/machines/boot.ts";
import { crashHost } from "../../lab/machines/power.ts";
import scenario from "../../lab/scenarios/lvm.ts";
import { loginServer } from "../../lab/tailnet/login-server.ts";
import { describeLab } from "../lab-only.ts";
import { lateSchedule, makeBootable, runningOn, succeeds, untilSaved } from "../scenarios/failovers.ts";
import { type Fixture, STARTABLE, startFixture } from "../scenarios/fixture.ts";
import { BOTH, untilQuorate } from "../scenarios/replicas.ts";

const DISKS = ["vm-100-disk-0", "vm-100-disk-1"];
/** The random data on both disks together. */
const DATA_BYTES = 16 * 2 ** 20;
/** The hosts report the kernel of the lab's machine. */
const REPLICATE = "replicate 100 pve2 --accept-risk thin-kernel";
const RUNS = "jq '.targets[].runs // 0' /var/lib/tailmox/replication/100.json";

/**
 * One node has the LVM and the thin tools of Debian 13, and the other those of Debian 12. Each test continues where the
 * previous one ended. No scheduled sync runs meanwhile, so the checksums of every version are known.
 */
describeLab("two default hosts with real LVM-thin survive a power cut", () => {
  let lab: Fixture;
  let replicated: string[];
  let unreplicated: string[];

  const sh = (host: string, script: string) => lab.sh(host, `set -e; ${script}`, 900_000);
  const until = (host: string, condition: string) => sh(host, `until ${condition}; do sleep 2; done`);
  const receivedBy = async (host: string) =>
    Number(await sh(host, "awk '/tailscale0/ { print $2 }' /proc/net/dev"));

  async function checksums(host: string, volumes = DISKS): Promise<string[]> {
    const read = (name: string) => `dd if=/dev/pve/${name} bs=1M iflag=direct status=none | md5sum`;
    return (await sh(host, `set -o pipefail; ${volumes.map(read).join("; ")}`)).trim().split("\n");
  }

  /** Writes random data to both disks, and returns their checksums. The offset and the length are in MiB. */
  async function write(host: string, offset: number, length: number): Promise<string[]> {
    const where = `bs=1M seek=${offset} count=${length} iflag=fullblock oflag=direct conv=fsync`;
    await sh(host, DISKS.map((name) => `dd if=/dev/urandom of=/dev/pve/${name} ${where}`).join("; "));
    return checksums(host);
  }

  /** Reads the inactive volumes whose names match through snapshots of them. */
  async function checksumsOfKept(host: string, pattern: RegExp): Promise<string[]> {
    const found = [];
    for (const name of (await sh(host, "lvs --noheadings -o name")).split(/\s+/)) {
      if (!pattern.test(name)) continue;
      await sh(host, `lvcreate -s -kn -n probe pve/${name}`);
      found.push(...(await checksums(host, ["probe"])));
      await sh(host, "lvremove -y pve/probe");
    }
    return found;
  }

  beforeAll(async () => {
    lab = await startFixture("smoke-lvm-thin", { sites: scenario.sites, hosts: scenario.hosts });
    const server = ["--login-server", loginServer(lab.plan)];
    for (const node of BOTH) expect((await lab.up(node, ...server)).exitCode).toBe(0);
    const disks = "--scsi0 local-lvm:0.015625 --scsi1 local-lvm:0.015625";
    await sh("pve1", `qm create 100 ${STARTABLE} --onboot 1 ${disks}`);
    await makeBootable(lab, "pve1", `/dev/pve/${DISKS[0]}`);
    await write("pve1", 1, DATA_BYTES / 2 ** 21);
    await sh("pve1", "qm start 100");
  });
  afterAll(() => lab.close());

  test("the initial sync gives a running VM a replica that Proxmox does not see", async () => {
    await succeeds(lab, "pve1", `${REPLICATE} --rate 100mbit --schedule ${lateSchedule()}`);

    await until("pve1", "! systemctl is-active -q tailmox-copy");
    expect(await checksumsOfKept("pve2", /_sync-/)).toEqual(await checksums("pve1"));
    expect(await sh("pve2", "pvesm list local-lvm")).not.toContain("disk");
    expect(await sh("pve1", "qm status 100")).toContain("running");
  });

  test("the next sync sends only the changes, and carries a discard at the end of the data", async () => {
    await sh("pve1", `blkdiscard -f -o 8M -l 1M /dev/pve/${DISKS[1]}`);
    replicated = await write("pve1", 2, 1);
    const [before, runs] = [await receivedBy("pve2"), Number(await sh("pve1", RUNS))];

    await succeeds(lab, "pve1", REPLICATE);

    await until("pve1", `[ $(${RUNS}) -gt ${runs} ]`);
    expect((await receivedBy("pve2")) - before).toBeWithin(2 * 2 ** 20, DATA_BYTES / 2);
    expect(await checksumsOfKept("pve2", /_sync-/)).toEqual(replicated);
  });

  test("after a power cut of both nodes, the failover starts the VM with the data of that sync", async () => {
    unreplicated = await write("pve1", 4, 1);
    await Promise.all(BOTH.map((node) => sh(node, "sync /var/lib/pve-cluster/config.db*")));
    await Promise.all(BOTH.map((node) => crashHost(lab.plan, lab.host(node))));
    await bootHost(lab.plan, lab.host("pve2"));
    await waitForVotes(lab.plan, [lab.host("pve2")], { quorate: false, votes: 1 });

    await succeeds(lab, "pve2", "failover pve1 --accept-risk node-is-off alive");

    expect(await runningOn(lab, "pve2")).toEqual([100]);
    expect(await checksums("pve2")).toEqual(replicated);
  });

  test("the returning node saves what was not replicated, and does not start the VM", async () => {
    await bootHost(lab.plan, lab.host("pve1"));
    await untilQuorate(lab);

    expect(await untilSaved(lab)).toHaveLength(1);

    expect(await checksumsOfKept("pve1", /kept-100/)).toEqual(unreplicated);
    expect(await runningOn(lab, "pve1")).toEqual([]);
  });

  test("the failback sends only the changes, and the saved data stays", async () => {
    const latest = await write("pve2", 10, 1);
    const before = await receivedBy("pve1");

    await succeeds(lab, "pve2", "failback");

    expect((await receivedBy("pve1")) - before).toBeLessThan(DATA_BYTES / 2);
    expect(await runningOn(lab, "pve1")).toEqual([100]);
    expect(await runningOn(lab, "pve2")).toEqual([]);
    expect(await checksums("pve1")).toEqual(latest);
    expect(await checksumsOfKept("pve2", /_sync-/)).toEqual(latest);
    expect(await checksumsOfKept("pve1", /kept-100/)).toEqual(unreplicated);
  });

  test("both pools are intact", async () => {
    const check =
      "dmsetup message pve-data-tpool 0 reserve_metadata_snap && thin_check -m /dev/mapper/pve-data_tmeta";
    for (const node of BOTH) expect(await lab.holds(node, check)).toBe(true);
  });
});
