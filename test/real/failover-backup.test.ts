import { afterAll, beforeAll, expect, test } from "bun:test";
import { waitForVotes } from "../../lab/flows/cut-and-return.ts";
import { bootHost } from "../../lab/machines/boot.ts";
import { crashHost } from "../../lab/machines/power.ts";
import { waitFor } from "../../src/host/run.ts";
import { describeLab } from "../lab-only.ts";
import { containerRoot, succeeds, untilSaved } from "../scenarios/failovers.ts";
import { type Fixture, startFixture } from "../scenarios/fixture.ts";
import { untilQuorate } from "../scenarios/replicas.ts";

const IMAGES = "/var/lib/vz/images/120";
const OLD_ROOT = `${IMAGES}/subvol-120-disk-0.subvol`;
const FAILOVER = "failover pve1 --accept-risk node-is-off alive";
const CONFIG = `arch: amd64
hostname: files
memory: 32
mp0: local:120/subvol-120-disk-1.subvol,mp=/data,backup=1,size=0T
onboot: 1
ostype: unmanaged
protection: 1
rootfs: local:120/subvol-120-disk-0.subvol,size=0T
`;

/**
 * The container's disks are directories, because the lab has no loop devices. Its backup is copied to the storage "local"
 * of pve2, which stands for an offsite storage. Each test continues where the one before ended.
 */
describeLab("a container without a replica fails over from its backup", () => {
  let lab: Fixture;
  const isRunning = (host: string) => lab.holds(host, "lxc-info -sHn 120 | grep RUNNING");
  const inside = (host: string, script: string) => lab.sh(host, `pct exec 120 -- bash -c '${script}'`);
  const leftovers = () =>
    lab.sh(
      "pve2",
      "find /etc/pve /var/lib/vz/images -name '*-999998*' -o -name '999998*.*'; systemctl list-units --all --no-legend 'tailmox-restore-*'",
    );

  beforeAll(async () => {
    lab = await startFixture("failover-backup", {
      sites: [{ name: "a" }, { name: "b" }],
      hosts: [
        { name: "pve1", site: "a", release: "pve9", tailscale: true },
        { name: "pve2", site: "b", release: "pve9", tailscale: true },
      ],
    });
    await lab.sh("pve1", "tailmox up --yes --password-file /root/passwords --create");
    await lab.sh("pve2", "tailmox up --yes --password-file /root/passwords");
    await lab.sh(
      "pve1",
      `${containerRoot(OLD_ROOT)}
      mkdir ${IMAGES}/subvol-120-disk-1.subvol; echo saved >${IMAGES}/subvol-120-disk-1.subvol/file
      pvesm set local --content backup,rootdir,images
      printf %s '${CONFIG}' >/etc/pve/lxc/120.conf
      mkdir -p /etc/pve/firewall; printf '[RULES]\\nIN ACCEPT -dport 22 -p tcp\\n' >/etc/pve/firewall/120.fw
      sleep 2; vzdump 120 --storage local --compress zstd --mode stop
      printf '[RULES]\\nIN DROP -dport 22 -p tcp\\n' >/etc/pve/firewall/120.fw
      pct set 120 --memory 48; pct start 120`,
    );
    const name = (await lab.sh("pve1", "ls /var/lib/vz/dump/*.zst")).trim();
    await lab.sh(
      "pve2",
      `mkdir -p /var/lib/vz/dump
      ssh -o HostKeyAlias=pve1 -o UserKnownHostsFile=/etc/pve/nodes/pve1/ssh_known_hosts pve1 cat ${name} >${name}`,
    );
  });
  afterAll(() => lab.close());

  test("the list and the test failover say that it starts, and the test leaves nothing", async () => {
    expect((await lab.tailmox("pve1", "replicate")).text).toMatch(/120.*backup/);
    // A first test is killed while its restore is slowly extracting, so the second has to stop and delete that.
    await lab.sh(
      "pve2",
      `pvesh set /cluster/options --bwlimit restore=1
      tailmox failover pve1 --test --yes >/root/killed.log 2>&1 &
      until journalctl -q -t tailmox-restore-999998000 | grep extracting; do kill -0 $! || exit; sleep 1; done
      kill -9 $!; pvesh set /cluster/options --delete bwlimit`,
    );
    const text = (await succeeds(lab, "pve1", "failover pve1 --test")).replace(/\s+/g, " ");
    expect(text).toContain("not measured");
    expect(text).toContain("1 of 1 guest started");
    expect(await leftovers()).toBe("");
    expect(await isRunning("pve1")).toBe(true);
  });

  test("a damaged backup leaves the container with its node", async () => {
    await inside("pve1", "echo unsaved >/data/late");
    await lab.sh("pve1", "sync");
    await crashHost(lab.plan, lab.host("pve1"));
    await waitForVotes(lab.plan, [lab.host("pve2")], { quorate: false, votes: 1 });
    await lab.sh("pve2", "cd /var/lib/vz/dump; cp *.zst /root/; truncate -s -100K *.zst");
    const { exitCode, text } = await lab.tailmox("pve2", ...FAILOVER.split(" "), "--yes");
    expect([exitCode, text]).toEqual([5, expect.stringContaining("could not be restored")]);
    expect(await lab.sh("pve2", "cat /etc/pve/nodes/pve1/lxc/120.conf")).toContain("subvol-120-disk-0");
    expect(await leftovers()).toBe("");
    await lab.sh("pve2", "mv /root/*.zst /var/lib/vz/dump/");
  });

  test("a failover that is killed during the restore resumes, and keeps the present settings", async () => {
    await lab.sh(
      "pve2",
      `tailmox ${FAILOVER} --yes >/root/killed.log 2>&1 &
      until systemctl is-active tailmox-restore-999998000 | grep -x 'activ.*'; do kill -0 $! || exit; sleep 0.2; done
      kill -9 $!`,
    );
    const text = await succeeds(lab, "pve2", FAILOVER);
    expect(text.replace(/\s+/g, " ")).toContain("judging by its last restore");
    expect(await inside("pve2", "echo new >/data/new; cd /data; echo *")).toBe("file new\n");
    expect(await lab.sh("pve2", "cat /etc/pve/lxc/120.conf")).toMatch(/memory: 48\n.*protection: 1/s);
    expect(await lab.sh("pve2", "cat /etc/pve/firewall/120.fw")).toContain("DROP");
    // The two test failovers, the damaged backup and this failover.
    expect(await lab.sh("pve2", "find /var/log/pve/tasks -name '*:vzrestore:*' | wc -l")).toBe("4\n");
    expect(await leftovers()).toBe("");
  });

  test("the old disks are kept and reported, also after the failback", async () => {
    await bootHost(lab.plan, lab.host("pve1"));
    await untilQuorate(lab);
    expect((await untilSaved(lab)).map(({ guest }) => guest)).toEqual(["120"]);
    expect(await isRunning("pve1")).toBe(false);
    expect((await lab.tailmox("pve2", "failover")).text).toMatch(/120.*disk/s);
    await lab.sh("pve2", "pct migrate 120 pve1 --restart --timeout 30");
    expect(await waitFor(60_000, 1_000, () => isRunning("pve1"))).toBe(true);
    expect(await inside("pve1", "cd /data; echo *")).toBe("file new\n");
    expect(await lab.sh("pve1", `cat ${IMAGES}/subvol-120-disk-1.subvol/late`)).toBe("unsaved\n");
  });

  test("deleting them leaves the container's present disks", async () => {
    await succeeds(lab, "pve1", "failover --unreplicated 120 --delete --accept-risk whole-disk");
    expect(await lab.sh("pve1", `ls ${IMAGES}`)).toBe("subvol-120-disk-2.subvol\nsubvol-120-disk-3.subvol\n");
  });
});
