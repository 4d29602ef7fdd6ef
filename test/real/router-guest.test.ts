import { afterAll, beforeAll, expect, test } from "bun:test";
import { waitForVotes } from "../../lab/flows/cut-and-return.ts";
import { COMPARE_UNIT } from "../../src/state/records/hold-units.ts";
import { describeLab } from "../lab-only.ts";
import { newJob, runningOn, SMALL_DISK, succeeds, untilSaved } from "../scenarios/failovers.ts";
import { allFindingsOn } from "../scenarios/findings.ts";
import { type Fixture, STARTABLE, startFixture } from "../scenarios/fixture.ts";
import { cutPower, switchOn, until, untilWritable } from "../scenarios/lan-site.ts";
import { mockBootLoader, offerPackage, useOwnRepository } from "../scenarios/packages.ts";
import { BOTH, DATA } from "../scenarios/replicas.ts";
import { busyBoxRoot, TWO_HOMES } from "./linux-guests.ts";

const SUBVOL = "subvol-100-disk-0";
const MODEM = "192.168.1.1";
const GATEWAY = "192.168.1.2";

/** BusyBox has no NAT, so the router answers ARP requests for the node instead. */
const ROUTER_FILES = busyBoxRoot(
  `/${DATA}/${SUBVOL}`,
  { name: "gate" },
  `ip link set eth0 up; ip link set eth1 up; ip address add ${GATEWAY}/24 dev eth0
ip route add ${MODEM} dev eth1; ip route add default via ${MODEM}
echo 1 >/proc/sys/net/ipv4/ip_forward; echo 1 >/proc/sys/net/ipv4/conf/eth1/proxy_arp`,
);

/** From now on, only the router guest connects the node's bridge with its cable. */
const REWIRE = `cat >/etc/systemd/system/rewire.service <<END
[Unit]
Before=network.target tailscaled.service
[Service]
Type=oneshot
ExecStart=ip link add vmbr1 up type bridge
ExecStart=ip link set eno1 master vmbr1
ExecStart=ip link set vmbr1 arp off
ExecStart=ip link add spare up master vmbr0 type veth peer spare-end
ExecStart=ip link set spare-end arp off up
ExecStart=ip route replace default via ${GATEWAY}
ExecStart=ip route add ${MODEM} via ${GATEWAY}
[Install]
WantedBy=multi-user.target
END
systemctl enable --now rewire`;

/** During the next boot only, the service that gives the router back to its node does not get to work. */
const HOLD_RETURN = `touch /root/hold; install -D /dev/stdin /etc/systemd/system/${COMPARE_UNIT}.d/hold.conf <<END
[Service]
TimeoutStartSec=infinity
ExecStartPre=sh -c 'mv /root/hold /run; while test -e /run/hold; do sleep 1; done'
END`;

/** The router is an unprivileged container. Each test continues where the previous one ended. */
describeLab("a node behind its own router guest", () => {
  let lab: Fixture;

  beforeAll(async () => {
    lab = await startFixture("real-router-guest", TWO_HOMES);
    const storage = `pvesm add zfspool local-zfs --pool ${DATA} --content images,rootdir`;
    const prepare = `set -e; ${storage}\n${ROUTER_FILES}\nchown -R 100000:100000 /${DATA}/${SUBVOL}`;
    await Promise.all(BOTH.map((node) => lab.sh(node, prepare)));
    await lab.sh(
      "pve1",
      `set -e; ${REWIRE}
      zfs create -o refquota=16M ${DATA}/${SUBVOL}
      printf '%s\\n' 'arch: amd64' 'memory: 64' 'ostype: unmanaged' 'rootfs: local-zfs:${SUBVOL},size=16M' \\
        'unprivileged: 1' 'lxc.signal.halt: SIGUSR2' >/etc/pve/lxc/100.conf
      pct set 100 --hostname gate --onboot 1 --startup order=1 --net0 name=eth0,bridge=vmbr0 --net1 name=eth1,bridge=vmbr1
      qm create 101 ${STARTABLE} --onboot 1 --startup down=1 --scsi0 ${SMALL_DISK}
      pct start 100; qm start 101`,
    );
    await until(lab, "pve1", "tailscale ping -c 1 pve2");
    expect((await lab.up("pve2", "--create")).exitCode).toBe(0);
  });
  afterAll(() => lab.close());

  test("joins once the setting is chosen, and doctor accepts the router", async () => {
    const refusal = await lab.up("pve1");
    expect(refusal).toMatchObject({
      exitCode: 3,
      text: expect.stringContaining("--start-without-quorum all"),
    });

    expect((await lab.up("pve1", "--start-without-quorum", "all")).exitCode).toBe(0);

    expect((await lab.tailmox("pve1", "guest")).text).toMatch(/100 +gate +running +at once/);
    expect((await allFindingsOn(lab, "pve2")).filter(({ id }) => id === "router-guest")).toEqual([]);
  });

  test("survives a power failure", survivePowerFailure);

  test("can reboot its router", async () => {
    await succeeds(lab, "pve1", "guest reboot gate");

    await untilWritable(lab, BOTH);
  });

  test("survives upgrade", async () => {
    for (const node of BOTH) await useOwnRepository(lab, node);
    await mockBootLoader(lab, "pve1");
    await offerPackage(lab, "pve1", "proxmox-kernel-9.9", "1");
    await lab.sh("pve1", "dpkg -i /srv/apt/*.deb");
    await offerPackage(lab, "pve1", "proxmox-kernel-9.9", "2", "touch /boot/vmlinuz-9.9");

    expect(await succeeds(lab, "pve2", "upgrade --accept-risk no-quorum")).toContain(
      "pve1: updated, rebooted",
    );

    expect(await lab.sh("pve1", "uname -r")).toBe("9.9\n");
    expect(await runningOn(lab, "pve1")).toEqual([101]);
  });

  test("its router fails over only when it is named", async () => {
    await lab.sh("pve2", "ip link add vmbr1 up type bridge");
    await lab.sh("pve1", `${newJob("100-0", "pve2")} && ${newJob("101-0", "pve2")} && zpool sync && sync`);
    await cutPower(lab, ["pve1"]);
    await waitForVotes(lab.plan, [lab.host("pve2")], { quorate: false, votes: 1 });

    expect(await succeeds(lab, "pve2", "failover pve1 --accept-risk node-is-off alive")).toContain(
      "router of pve1",
    );
    expect([await runningOn(lab, "pve2"), await routerOn("pve2")]).toEqual([[101], ""]);

    await succeeds(lab, "pve2", "failover pve1 100 --accept-risk node-is-off alive");
    expect(await routerOn("pve2")).not.toBe("");
  });

  test("the router that runs at home is never stopped, and the other instance is saved", async () => {
    await lab.sh("pve2", `zfs-exec sh -c 'echo away >/${DATA}/${SUBVOL}/note; sync'`);

    await switchOn(lab, ["pve1"]);
    await untilWritable(lab, BOTH);

    await until(lab, "pve2", "test -e /etc/pve/nodes/pve1/lxc/100.conf && ! lxc-ls --running | grep 100");
    await untilSaved(lab);
    expect(await untilSaved(lab, "pve1")).toContainEqual(
      expect.objectContaining({ guest: "100", lost: "pve2", kept: [expect.anything()] }),
    );
    expect((await lab.sh("pve1", "journalctl -b -u pve-container@100")).match(/Started /g)).toHaveLength(1);
    expect(await Promise.all(BOTH.map((node) => runningOn(lab, node)))).toEqual([[], [101]]);
    await lab.sh("pve1", "pvesr run --id 100-0");
  });

  test("survives the next power failure too", survivePowerFailure);

  test("a failed-over router starts at home, and returns, after a power failure just as the sites meet", async () => {
    await lab.sh("pve1", `${HOLD_RETURN}\npvesr run --id 100-0 && zpool sync && sync`);
    await cutPower(lab, ["pve1"]);
    await waitForVotes(lab.plan, [lab.host("pve2")], { quorate: false, votes: 1 });
    await succeeds(lab, "pve2", "failover pve1 100 --accept-risk node-is-off alive");
    await switchOn(lab, ["pve1"]);
    await untilWritable(lab, BOTH);
    await until(lab, "pve1", "test -e /run/hold && test -e /etc/pve/nodes/pve2/lxc/100.conf && sync");

    await cutPower(lab, ["pve1"]);
    await switchOn(lab, ["pve1"]);

    await untilWritable(lab, BOTH);
    await until(lab, "pve2", "test -e /etc/pve/nodes/pve1/lxc/100.conf && ! lxc-ls --running | grep 100");
    expect(await lab.sh("pve1", "journalctl -b -u tailmox-start-guests")).toContain("without its router");
    expect((await lab.sh("pve1", "journalctl -b -u pve-container@100")).match(/Started /g)).toHaveLength(1);
    await untilSaved(lab);
    await untilSaved(lab, "pve1");
    await lab.sh("pve1", "pvesr run --id 100-0");
  });

  async function routerOn(node: string): Promise<string> {
    return (await lab.sh(node, "lxc-ls --running")).trim();
  }

  async function survivePowerFailure(): Promise<void> {
    await cutPower(lab, ["pve1"]);
    const sinceMs = Date.now();

    await switchOn(lab, ["pve1"]);

    await untilWritable(lab, BOTH);
    console.log(`pve1 had booted and had quorum after ${Math.round((Date.now() - sinceMs) / 1_000)} s.`);
    await until(lab, "pve1", "systemctl is-active pve-guests");
    const journal = await lab.sh("pve1", "journalctl -b -u tailmox-start-guests");
    expect(journal).toContain("pct start 100");
  }
});
