import { afterAll, beforeAll, beforeEach, expect, test } from "bun:test";
import { describeLab } from "../lab-only.ts";
import { succeeds } from "../scenarios/failovers.ts";
import { STARTABLE } from "../scenarios/fixture.ts";
import { clusterOnLan, type LanSite, startLanSite, untilWritable } from "../scenarios/lan-site.ts";

const HOME = ["pve1", "pve2"];

/** Each needs the other for its quorum. Each test goes on where the one before ended. */
describeLab("a LAN cluster of two, which have never seen Tailscale", () => {
  let lab: LanSite;
  let before: string;
  let onLan: string[];
  const settings = () =>
    Promise.all(
      HOME.map((name) =>
        lab.sh(
          name,
          "cat /etc/corosync/corosync.conf; corosync-cmapctl runtime.config.totem. | grep -v interface.1",
        ),
      ),
    );
  const unbroken = () =>
    lab.sh("pve2", "cat /run/qemu-server/100.pid; corosync-quorumtool -s | grep 'Ring ID'");

  /** The lab is gone after a failure, and only these logs tell a stalled machine from a lost link or path. */
  async function expectUnbroken(): Promise<void> {
    const events = "Token|membership|not scheduled|pause|is down|Config reload|now using|Rebind|handshake";
    const script = `journalctl -o short-precise -t corosync -t tailscaled | grep -E '${events}' | tail -n 10`;
    const logs = await Promise.all(HOME.map((name) => lab.sh(name, script)));
    expect(await unbroken(), logs.join("")).toBe(before);
  }

  beforeAll(async () => {
    lab = await startLanSite("smoke-lan-move", HOME, { tailscale: false, far: false });
    await clusterOnLan(lab);
    await lab.sh("pve2", `qm create 100 ${STARTABLE} && qm start 100 && rm /usr/bin/tailmox`);
    onLan = await settings();
  });
  beforeEach(async () => {
    before = await unbroken();
  });
  afterAll(() => lab.close());

  test("moves by one command on one of them, without a break", async () => {
    const { exitCode, text } = await lab.tailmox("pve1", "up", "--yes", ...lab.flags);
    expect(text).toContain('"office" runs over the tailnet');
    expect(exitCode).toBe(0);
    expect(await lab.sh("pve2", "cat /etc/pve/.members /etc/pve/corosync.conf")).not.toContain("192.168.");
    await expectUnbroken();
  });

  test("survives a pause of tailscaled that exceeds the LAN's token timeout", async () => {
    const signal = (name: string) => `systemctl kill --signal=${name} tailscaled`;
    await lab.sh("pve2", `${signal("STOP")}; sleep 4; ${signal("CONT")}`);
    await untilWritable(lab, HOME);
    await expectUnbroken();
  });

  test("goes back by one command on the other", async () => {
    expect(await succeeds(lab, "pve2", "up --to-lan")).toContain("runs on its LAN again");
    await untilWritable(lab, HOME);
    expect(await settings()).toEqual(onLan);
    await expectUnbroken();
  });
});
