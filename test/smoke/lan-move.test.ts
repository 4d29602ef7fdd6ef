import { afterAll, beforeAll, expect, test } from "bun:test";
import { describeLab } from "../lab-only.ts";
import { STARTABLE } from "../scenarios/fixture.ts";
import { clusterOnLan, type House, startHouse, untilWritable } from "../scenarios/lan-house.ts";
import { succeeds } from "../scenarios/takeovers.ts";

const HOME = ["pve1", "pve2"];

/** Each needs the other for its quorum. Each test goes on where the one before ended. */
describeLab("a LAN cluster of two, which have never seen Tailscale", () => {
  let lab: House;
  let before: string;
  const unbroken = () =>
    lab.sh("pve2", "cat /run/qemu-server/100.pid; corosync-quorumtool -s | grep 'Ring ID'");

  beforeAll(async () => {
    lab = await startHouse("smoke-lan-move", HOME, { tailscale: false, far: false });
    await clusterOnLan(lab);
    await lab.sh("pve2", `qm create 100 ${STARTABLE} && qm start 100 && rm /usr/bin/tailmox`);
    before = await unbroken();
  });
  afterAll(() => lab.close());

  test("moves by one command on one of them, without a break", async () => {
    const { exitCode, text } = await lab.tailmox("pve1", "up", "--yes", ...lab.flags);
    expect(text).toContain('"office" runs over the tailnet');
    expect(exitCode).toBe(0);
    expect(await lab.sh("pve2", "cat /etc/pve/.members /etc/pve/corosync.conf")).not.toContain("192.168.");
    expect(await unbroken()).toBe(before);
  });

  test("goes back by one command on the other", async () => {
    expect(await succeeds(lab, "pve2", "up --to-lan")).toContain("runs on its LAN again");
    await untilWritable(lab, HOME);
    expect(await unbroken()).toBe(before);
  });
});
