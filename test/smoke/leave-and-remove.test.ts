import { afterAll, beforeAll, expect, test } from "bun:test";
import { crashHost } from "../../lab/machines/power.ts";
import { describeLab } from "../lab-only.ts";
import { succeeds } from "../scenarios/failovers.ts";
import { type Fixture, STARTABLE, startFixture } from "../scenarios/fixture.ts";
import { until, untilWritable } from "../scenarios/lan-site.ts";

const GUESTS = { pve1: 100, pve2: 200, pve3: 300 };
/** What pve1 has once pve3 has been removed. */
const ON_PVE1 = ["pve1", "pve1/100.conf", "pve1/300.conf"];

/** Each test continues where the previous one ended. */
describeLab("a cluster of three nodes with one guest each shrinks to one node", () => {
  let lab: Fixture;

  beforeAll(async () => {
    lab = await startFixture("smoke-leave-remove");
    for (const [node, id] of Object.entries(GUESTS)) {
      expect((await lab.up(node)).exitCode).toBe(0);
      await lab.sh(node, `qm create ${id} --name guest${id} ${STARTABLE}`);
    }
    await untilWritable(lab, Object.keys(GUESTS));
  });
  afterAll(() => lab.close());

  test("remove takes out a failed node, and moves its diskless guest to a remaining node", async () => {
    await crashHost(lab.plan, lab.host("pve3"));
    // The vote count can drop before the membership does, and remove refuses a node that is still listed.
    await until(lab, "pve1", "corosync-quorumtool -s | grep -q '^Nodes: *2$'");
    await untilWritable(lab, ["pve1", "pve2"]);

    await succeeds(lab, "pve1", "remove pve3");

    await untilWritable(lab, ["pve1", "pve2"]);
    for (const node of ["pve1", "pve2"]) {
      await until(lab, node, "corosync-quorumtool -s | grep -q '^Expected votes: *2$'");
      expect(await nodesAndGuests(node)).toEqual([...ON_PVE1, "pve2", "pve2/200.conf"]);
      expect(await lab.sh(node, "cat /etc/corosync/corosync.conf /etc/hosts")).not.toMatch(/\bpve3\b/);
    }
  });

  test("leave makes a node standalone while its guest keeps running, and the last node keeps quorum", async () => {
    const guestPid = "pgrep -F /run/qemu-server/200.pid";
    await lab.sh("pve2", "qm start 200");
    const before = await lab.sh("pve2", guestPid);

    await succeeds(lab, "pve2", "leave");

    expect(await lab.sh("pve2", guestPid)).toBe(before);
    expect(await nodesAndGuests("pve2")).toEqual(["pve2", "pve2/200.conf"]);
    expect(await lab.sh("pve2", "ls /etc/pve /etc/corosync")).not.toContain("corosync.conf");
    await lab.sh("pve2", "qm set 200 --name standalone");
    await untilWritable(lab, ["pve1"]);
    expect(await nodesAndGuests("pve1")).toEqual(ON_PVE1);
    expect(await lab.sh("pve1", "cat /etc/pve/corosync.conf /etc/pve/priv/authorized_keys")).not.toMatch(
      /\bpve[23]\b/,
    );
  });

  /** Lists the nodes and their VM configurations as one node's /etc/pve has them. */
  async function nodesAndGuests(node: string): Promise<string[]> {
    const listed = await lab.sh(node, "cd /etc/pve/nodes && ls -d * */qemu-server/*.conf");
    return listed.replaceAll("/qemu-server", "").trim().split("\n").sort();
  }
});
