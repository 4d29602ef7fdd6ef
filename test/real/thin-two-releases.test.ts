import { afterAll, beforeAll, expect, test } from "bun:test";
import { mkdtemp, rm } from "node:fs/promises";
import { waitForVotes } from "../../lab/flows/cut-and-return.ts";
import { putFile } from "../../lab/machines/exec.ts";
import { crashHost } from "../../lab/machines/power.ts";
import lvm from "../../lab/scenarios/lvm.ts";
import { loginServer } from "../../lab/tailnet/login-server.ts";
import { describeLab } from "../lab-only.ts";
import { succeeds } from "../scenarios/failovers.ts";
import { type Fixture, startFixture } from "../scenarios/fixture.ts";
import { BOTH } from "../scenarios/replicas.ts";
import { ThinVm } from "../scenarios/thin-vm.ts";
import { buildEarlierPackage } from "./earlier-release.ts";

const EARLIER = "79839d48";

/** pve1 has the current release, and pve2 the earlier one. Each test continues where the previous one ended. */
describeLab(`the current release and ${EARLIER} replicate LVM-thin to each other`, () => {
  let lab: Fixture;
  let into: string;
  let ways: (readonly [ThinVm, string, string])[];
  let versions: string[];

  const versionsNow = () => Promise.all(BOTH.map((node) => lab.sh(node, "tailmox --version")));

  async function expectReplicas(): Promise<void> {
    for (const [vm, home, target] of ways)
      expect(await vm.checksumsOf("replica", target)).toEqual(await vm.checksums(home));
    expect(await versionsNow()).toEqual(versions);
  }

  beforeAll(async () => {
    into = await mkdtemp("/tmp/tailmox-earlier-");
    const earlier = await buildEarlierPackage(EARLIER, into);
    lab = await startFixture("real-thin-two-releases", { sites: lvm.sites, hosts: lvm.hosts });
    await putFile(lab.plan, lab.host("pve2"), earlier, "/root/old.deb");
    await lab.sh("pve2", "dpkg -i /root/old.deb");
    versions = await versionsNow();
    expect(versions[0]).not.toBe(versions[1]);
    for (const node of BOTH)
      expect((await lab.up(node, "--login-server", loginServer(lab.plan))).exitCode).toBe(0);
    ways = [
      [new ThinVm(lab, 100), "pve1", "pve2"],
      [new ThinVm(lab, 200), "pve2", "pve1"],
    ];
    for (const [vm, home] of ways) await vm.create(home);
  });
  afterAll(async () => {
    await lab?.close();
    await rm(into, { recursive: true });
  });

  test("both initial syncs arrive, with a setting that the earlier release does not know", async () => {
    await succeeds(lab, "pve1", "config set transfer-limit 50mbit");

    for (const [vm, home, target] of ways) await vm.replicate(home, target);

    await expectReplicas();
  });

  test("increments cross each other", async () => {
    for (const [vm, home] of ways) await vm.write(home, 2, 3);

    await Promise.all(ways.map(([vm, home, target]) => vm.sync(home, target)));

    await expectReplicas();
  });

  test("both find a lost base, although their checksums differ", async () => {
    for (const [vm, home] of ways) {
      await lab.sh(home, `lvremove -y --select 'name =~ ^tmx_vm-${vm.id}-' pve`);
      await vm.write(home, 9, 1);
    }

    await Promise.all(ways.map(([vm, home, target]) => vm.sync(home, target)));

    await expectReplicas();
  });

  test("the earlier release starts the replica that the current one has sent", async () => {
    const vm = new ThinVm(lab, 100);
    const data = await vm.checksums("pve1");
    await crashHost(lab.plan, lab.host("pve1"));
    await waitForVotes(lab.plan, [lab.host("pve2")], { quorate: false, votes: 1 });

    await succeeds(lab, "pve2", "failover pve1 --accept-risk node-is-off alive");

    expect(await vm.checksums("pve2")).toEqual(data);
  });
});
