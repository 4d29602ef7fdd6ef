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
import { buildCurrentPackage, buildEarlierPackage } from "./earlier-release.ts";

const EARLIER = "79839d48";

/** The earlier release sets up the replication, and then only pve1 is updated. Each test continues where the previous one ended. */
describeLab(`the current release and ${EARLIER} replicate LVM-thin to each other`, () => {
  let lab: Fixture;
  let into: string;
  let ways: (readonly [ThinVm, string, string])[];
  let versions: string[];

  const versionsNow = () => Promise.all(BOTH.map((node) => lab.sh(node, "tailmox --version")));

  /** `replicate` would also bring pve2 up to date. */
  const syncBoth = () =>
    Promise.all(ways.map(([{ id }, home]) => lab.sh(home, `tailmox copy --now ${id}-thin0`)));

  async function expectReplicas(): Promise<void> {
    for (const [vm, home, target] of ways)
      expect(await vm.checksumsOf("replica", target)).toEqual(await vm.checksums(home));
    expect(await versionsNow()).toEqual(versions);
  }

  beforeAll(async () => {
    into = await mkdtemp("/tmp/tailmox-earlier-");
    const earlier = await buildEarlierPackage(EARLIER, into);
    lab = await startFixture("real-thin-two-releases", { sites: lvm.sites, hosts: lvm.hosts });
    for (const node of BOTH) {
      await putFile(lab.plan, lab.host(node), earlier, "/root/old.deb");
      await lab.sh(node, "dpkg -i /root/old.deb");
    }
    for (const node of BOTH)
      expect((await lab.up(node, "--login-server", loginServer(lab.plan))).exitCode).toBe(0);
    ways = [
      [new ThinVm(lab, 100), "pve1", "pve2"],
      [new ThinVm(lab, 200), "pve2", "pve1"],
    ];
    for (const [vm, home, target] of ways) {
      await vm.create(home);
      await vm.replicate(home, target);
    }
    await putFile(lab.plan, lab.host("pve1"), await buildCurrentPackage(into), "/root/new.deb");
    await lab.sh("pve1", "dpkg -i /root/new.deb");
    versions = await versionsNow();
    expect(versions[0]).not.toBe(versions[1]);
  });
  afterAll(async () => {
    await lab?.close();
    await rm(into, { recursive: true });
  });

  test("increments cross each other, with a setting that the earlier release does not know", async () => {
    await succeeds(lab, "pve1", "config set transfer-limit 50mbit");
    for (const [vm, home] of ways) await vm.write(home, 2, 3);

    await syncBoth();

    await expectReplicas();
  });

  test("both find a lost base, although their checksums differ", async () => {
    for (const [vm, home] of ways) {
      await lab.sh(home, `lvremove -y --select 'name =~ ^tmx_vm-${vm.id}-' pve`);
      await vm.write(home, 9, 1);
    }

    await syncBoth();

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
