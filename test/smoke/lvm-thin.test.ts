import { afterAll, beforeAll, expect, test } from "bun:test";
import { waitForVotes } from "../../lab/flows/cut-and-return.ts";
import { bootHost } from "../../lab/machines/boot.ts";
import { crashHost } from "../../lab/machines/power.ts";
import scenario from "../../lab/scenarios/lvm.ts";
import { loginServer } from "../../lab/tailnet/login-server.ts";
import { describeLab } from "../lab-only.ts";
import { runningOn, succeeds, untilSaved } from "../scenarios/failovers.ts";
import { type Fixture, startFixture } from "../scenarios/fixture.ts";
import { BOTH, untilQuorate } from "../scenarios/replicas.ts";
import { DATA_BYTES, ThinVm } from "../scenarios/thin-vm.ts";

/**
 * One node has the LVM and the thin tools of Debian 13, and the other those of Debian 12. Each test continues where the
 * previous one ended.
 */
describeLab("two default hosts with real LVM-thin survive a power cut", () => {
  let lab: Fixture;
  let vm: ThinVm;
  let replicated: string[];
  let unreplicated: string[];

  const receivedBy = async (host: string) =>
    Number(await lab.sh(host, "awk '/tailscale0/ { print $2 }' /proc/net/dev"));

  beforeAll(async () => {
    lab = await startFixture("smoke-lvm-thin", { sites: scenario.sites, hosts: scenario.hosts });
    const server = ["--login-server", loginServer(lab.plan)];
    for (const node of BOTH) expect((await lab.up(node, ...server)).exitCode).toBe(0);
    vm = new ThinVm(lab, 100);
    await vm.create("pve1");
  });
  afterAll(() => lab.close());

  test("the initial sync gives a running VM a replica that Proxmox does not see", async () => {
    await vm.replicate("pve1", "pve2");

    expect(await vm.checksumsOf("replica", "pve2")).toEqual(await vm.checksums("pve1"));
    expect(await lab.sh("pve2", "pvesm list local-lvm")).not.toContain("disk");
    expect(await lab.sh("pve1", "qm status 100")).toContain("running");
  });

  test("the next sync sends only the changes, and carries a discard at the end of the data", async () => {
    await lab.sh("pve1", `blkdiscard -f -o 8M -l 1M /dev/pve/${vm.disks[1]}`);
    replicated = await vm.write("pve1", 2, 1);
    const before = await receivedBy("pve2");

    await vm.sync("pve1", "pve2");

    expect((await receivedBy("pve2")) - before).toBeWithin(2 * 2 ** 20, DATA_BYTES / 2);
    expect(await vm.checksumsOf("replica", "pve2")).toEqual(replicated);
  });

  test("after a power cut of both nodes, the failover starts the VM with the data of that sync", async () => {
    unreplicated = await vm.write("pve1", 4, 1);
    await Promise.all(BOTH.map((node) => lab.sh(node, "sync /var/lib/pve-cluster/config.db*")));
    await Promise.all(BOTH.map((node) => crashHost(lab.plan, lab.host(node))));
    await bootHost(lab.plan, lab.host("pve2"));
    await waitForVotes(lab.plan, [lab.host("pve2")], { quorate: false, votes: 1 });

    await succeeds(lab, "pve2", "failover pve1 --accept-risk node-is-off alive");

    expect(await runningOn(lab, "pve2")).toEqual([100]);
    expect(await vm.checksums("pve2")).toEqual(replicated);
  });

  test("the returning node saves what was not replicated, and does not start the VM", async () => {
    await bootHost(lab.plan, lab.host("pve1"));
    await untilQuorate(lab);

    expect(await untilSaved(lab)).toHaveLength(1);

    expect(await vm.checksumsOf("saved data", "pve1")).toEqual(unreplicated);
    expect(await runningOn(lab, "pve1")).toEqual([]);
  });

  test("the failback sends only the changes, and the saved data stays", async () => {
    const latest = await vm.write("pve2", 10, 1);
    const before = await receivedBy("pve1");

    await succeeds(lab, "pve2", "failback");

    expect((await receivedBy("pve1")) - before).toBeLessThan(DATA_BYTES / 2);
    expect(await runningOn(lab, "pve1")).toEqual([100]);
    expect(await runningOn(lab, "pve2")).toEqual([]);
    expect(await vm.checksums("pve1")).toEqual(latest);
    expect(await vm.checksumsOf("replica", "pve2")).toEqual(latest);
    expect(await vm.checksumsOf("saved data", "pve1")).toEqual(unreplicated);
  });

  test("both pools are intact", async () => {
    const check =
      "dmsetup message pve-data-tpool 0 reserve_metadata_snap && thin_check -m /dev/mapper/pve-data_tmeta";
    for (const node of BOTH) expect(await lab.holds(node, check)).toBe(true);
  });
});
