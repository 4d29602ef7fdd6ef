import { afterAll, beforeAll, expect, test } from "bun:test";
import { describeLab } from "../lab-only.ts";
import { succeeds } from "./failovers.ts";
import { STARTABLE } from "./fixture.ts";
import { clusterOnLan, type LanSite, startLanSite, until } from "./lan-site.ts";
import { allowSsh } from "./witness.ts";

const HOME = ["pve1", "pve2"];
const second = (name: string) => `10.10.10.${name.at(-1)}`;

/** Each test goes on where the one before ended. */
describeLab("a LAN cluster of two nodes with a QDevice, two links and HA", () => {
  let lab: LanSite;
  let before: { links: string; running: string };
  const up = (host: string) => succeeds(lab, host, ["up", ...lab.flags].join(" "));
  const links = () =>
    lab.sh("pve2", "grep -E 'ring._addr|linknumber|priority| host:' /etc/corosync/corosync.conf");
  /** This stays the same as long as no node, guest or QDevice daemon restarts, and the membership does not change. */
  const running = () =>
    lab.sh(
      "pve2",
      "cat /proc/sys/kernel/random/boot_id /run/qemu-server/100.pid; pidof corosync-qdevice; corosync-quorumtool -s | grep 'Ring ID'",
    );
  /** The numbers of votes that pve2 has seen, five times a second. */
  const votesSeen = async () => (await lab.sh("pve2", "awk '{ print $3 }' /root/votes | sort -u")).trim();

  beforeAll(async () => {
    lab = await startLanSite("proof-lan-common", HOME, { mixed: false, witness: true, tailnet: "hosted" });
    for (const name of HOME) {
      const device = `$(ip -o address show to ${lab.host(name).lan.address} | awk '{ print $2 }')`;
      await lab.sh(name, `ip address add ${second(name)}/24 dev ${device}`);
    }
    await clusterOnLan(
      lab,
      (name) => `--link0 ${lab.host(name).lan.address},priority=10 --link1 ${second(name)},priority=20`,
    );
    const { address } = lab.host("witness").lan;
    await allowSsh(lab, address);
    await succeeds(lab, "pve1", `qdevice add root@witness --address ${address}`);
    await lab.sh("pve2", `qm create 100 ${STARTABLE} && qm start 100`);
    if (await lab.holds("pve1", "test -e /usr/sbin/pve-ha-crm")) {
      await lab.sh("pve1", "ha-manager add vm:100");
      await until(lab, "pve1", "ha-manager status | grep -q 'vm:100.*started'");
    }
    const watch = 'while sleep 0.2; do corosync-quorumtool -s | grep "Total votes" >> /root/votes; done';
    await lab.sh("pve2", `systemd-run --unit watch-votes sh -c '${watch}'`);
    before = { links: await links(), running: await running() };
  });
  afterAll(() => lab.close());

  test("moves in one run, keeps all three votes, and serves the web interface on each node", async () => {
    const text = await up("pve1");
    expect(text).toMatch(
      /in three edits.*The QDevice keeps voting.*corosync has 2 links.*runs over the tailnet/,
    );
    expect((await links()).match(/ring._addr: \d+/g)?.join()).toBe("ring0_addr: 100,ring0_addr: 100");
    expect([await running(), await votesSeen()]).toEqual([before.running, "3"]);
    for (const name of HOME) {
      const at = `${name}.lab.ts.net`;
      expect(text).toContain(`https://${at}`);
      await lab.sh(name, `curl -sS --max-time 20 --resolve ${at}:443:$(tailscale ip -4) https://${at}/`);
    }
  });

  test("gets both links back, with their priorities", async () => {
    const text = await succeeds(lab, "pve2", "up --to-lan");
    expect(text).toContain("links 0 and 1 are restored");
    expect([await links(), await running(), await votesSeen()]).toEqual([before.links, before.running, "3"]);
  });

  test("takes a host from another site after the move", async () => {
    await up("pve2");
    const text = await up("far");
    expect(text).toContain('far has joined the cluster "office"');
    await until(lab, "far", "corosync-quorumtool -s | grep -q '^Nodes: *3$'");
  });
});
