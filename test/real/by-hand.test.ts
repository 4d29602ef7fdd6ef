import { afterAll, beforeAll, expect, test } from "bun:test";
import { cutRole, heal } from "../../lab/fabric/relay-control.ts";
import { waitForVotes } from "../../lab/flows/cut-and-return.ts";
import { describeLab } from "../lab-only.ts";
import { replicatedVm, runningOn, succeeds } from "../scenarios/failovers.ts";
import { findingsOn } from "../scenarios/findings.ts";
import { type Fixture, startFixture } from "../scenarios/fixture.ts";
import { makePveWin, untilKept, untilReleased } from "../scenarios/holds.ts";
import { cutPower, switchOn, until, untilWritable } from "../scenarios/lan-site.ts";
import { BOTH, DATA } from "../scenarios/replicas.ts";
import { checksumOf, fillVolume } from "../scenarios/volumes.ts";

const ALL = [...BOTH, "pve3"];
const DISK = "vm-100-disk-0";
const PERIODS = "/var/lib/tailmox/periods";
const HAS_SET_ASIDE = `test -e ${PERIODS}/set-aside/index.json`;
const STOP = "systemctl stop pve-ha-lrm pve-ha-crm; systemctl stop pve-cluster corosync";
const START = "systemctl start pve-cluster corosync pve-ha-crm pve-ha-lrm";

/** Each test continues where the previous one ended. */
describeLab("the owner repairs the cluster by hand", () => {
  let lab: Fixture;
  let pid: string;
  const readPid = () => lab.sh("pve1", "cat /run/qemu-server/100.pid");
  const readUsers = () => lab.sh("pve1", "cat /etc/pve/user.cfg /etc/pve/priv/shadow.cfg");
  const untilCopied = (node: string, text: string) =>
    until(lab, node, `grep -q ${Buffer.from(text).toString("hex")} ${PERIODS}/*.last`);

  beforeAll(async () => {
    const node = { release: "pve9", tailscale: true, zfs: true } as const;
    lab = await startFixture("by-hand", {
      hosts: ALL.map((name, index) => ({ ...node, name, site: "abc"[index] ?? "" })),
    });
    for (const name of ALL) expect((await lab.up(name)).exitCode).toBe(0);
    await lab.sh("pve1", `pvesm add zfspool local-zfs --pool ${DATA} --content images --sparse 1`);
    await replicatedVm(lab, 100, "", ["pve2", "pve3"]);
    await untilReleased(lab, ...ALL);
  });
  afterAll(() => lab.close());

  async function cutOffPve3(): Promise<void> {
    await cutRole(lab.plan, "pve3");
    await waitForVotes(lab.plan, [lab.host("pve3")], { quorate: false, votes: 1 });
  }

  async function reconnect(): Promise<void> {
    await heal(lab.plan);
    await untilWritable(lab, ALL);
  }

  test("a node that is rolled back to an earlier outage brings back neither a user nor a migration", async () => {
    await cutOffPve3();
    await untilWritable(lab, BOTH);
    await lab.sh(
      "pve1",
      "qm migrate 100 pve2 && pvesh create /access/users --userid former@pve --password lab-password",
    );
    await untilCopied("pve2", "former@pve");
    // The lab's root is not on ZFS. These directories have all of the state that a rollback would bring back.
    await lab.sh(
      "pve2",
      "mkdir /root/snapshot && cp -a /var/lib/tailmox /var/lib/pve-cluster /root/snapshot",
    );
    await reconnect();
    await until(lab, "pve2", `test -z "$(ls ${PERIODS})"`);
    await lab.sh("pve2", "pveum user delete former@pve && qm migrate 100 pve1");
    await lab.sh("pve1", "qm start 100");
    pid = await readPid();

    await lab.sh(
      "pve2",
      `${STOP} tailmox-protect; rm -r /var/lib/tailmox /var/lib/pve-cluster; cp -a /root/snapshot/. /var/lib; zpool sync; sync`,
    );
    await untilCopied("pve2", "former@pve");
    await cutPower(lab, ["pve2"]);
    await switchOn(lab, ["pve2"]);
    await untilWritable(lab, ALL);
    await until(lab, "pve2", `test -z "$(ls ${PERIODS})"`);
    await untilReleased(lab, ...ALL);
    expect(await readUsers()).not.toContain("former");
    expect([await readPid(), await runningOn(lab, "pve2")]).toEqual([pid, []]);
  });

  test("config.db stays as it was restored while a node was off, even after tailmox recover", async () => {
    const moveAway = `${STOP}; mkdir -m 700 /root/aside; mv /var/lib/pve-cluster/config.db* /root/aside/`;
    await lab.sh("pve3", moveAway);
    await untilWritable(lab, BOTH);
    await lab.sh("pve2", moveAway);
    await waitForVotes(lab.plan, [lab.host("pve1")], { quorate: false, votes: 1 });
    await succeeds(lab, "pve1", "recover --accept-risk node-is-off alive");
    await lab.sh("pve1", "pveum user add mistake@pve");
    await untilCopied("pve1", "mistake@pve");

    await lab.sh(
      "pve1",
      `${moveAway}; install -m 0600 /var/lib/tailmox/backups/recover-*/config.db /var/lib/pve-cluster/config.db; ${START}`,
    );
    await lab.sh("pve2", START);
    await untilWritable(lab, BOTH);
    await lab.sh("pve3", START);
    await untilWritable(lab, ALL);
    await until(lab, "pve1", HAS_SET_ASIDE);
    expect(await findingsOn(lab, "pve2")).toContain("changes-set-aside pve1");
    expect(await succeeds(lab, "pve2", "recover --put-back --dry-run")).toContain("+user:mistake@pve");
    await succeeds(lab, "pve2", "recover --dismiss changes");
    await untilReleased(lab, ...ALL);
    expect(await readUsers()).not.toContain("mistake");
    expect((await findingsOn(lab, "pve2")).join()).not.toContain("changes-set-aside");
  });

  test("the majority's instance keeps running after HA has started a replica on a forced node", async () => {
    // HA's master and the guest stay on the majority, so that no watchdog resets pve3.
    await lab.sh("pve3", "systemctl stop pve-ha-crm");
    await lab.sh("pve1", "pvesr run --id 100-1 && ha-manager add vm:100 --state started");
    await until(lab, "pve1", "ha-manager status | grep 'vm:100 (pve1, started)'");
    await cutOffPve3();
    await lab.sh("pve3", "pvecm expected 1");
    await untilWritable(lab, ["pve3"]);
    await lab.sh("pve3", "systemctl start pve-ha-crm; pveum user add far@pve");
    await until(lab, "pve3", `grep -E '"master_node": *"pve3"' /etc/pve/ha/manager_status`);
    await until(lab, "pve3", "test -e /etc/pve/qemu-server/100.conf");
    await until(lab, "pve3", "qm status 100 | grep running");
    const [healthy, stale] = [await fillVolume(lab, "pve1", DISK), await fillVolume(lab, "pve3", DISK)];
    await makePveWin(lab, "pve1");

    await reconnect();
    await until(lab, "pve3", HAS_SET_ASIDE);
    await lab.tailmox("pve1", "doctor");
    expect(await readUsers()).not.toContain("far@pve");
    expect(await succeeds(lab, "pve1", "recover --put-back")).toContain("stays on pve1");
    expect(await untilKept(lab, "pve3", 100)).toEqual([stale]);
    expect(await readUsers()).toContain("far@pve");
    expect([await readPid(), await checksumOf(lab, "pve1", DISK)]).toEqual([pid, healthy]);
    expect(await runningOn(lab, "pve3")).toEqual([]);
    expect(await lab.sh("pve3", "journalctl -t tailmox -p warning")).toContain(
      "Stopped guest 100 on pve3, because",
    );
  });
});
