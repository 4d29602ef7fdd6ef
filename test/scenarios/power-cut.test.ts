import { afterAll, beforeAll, expect, test } from "bun:test";
import { cutRole, heal } from "../../lab/fabric/relay-control.ts";
import { waitForVotes } from "../../lab/flows/cut-and-return.ts";
import { switchOn } from "../../lab/machines/boot.ts";
import { waitFor } from "../../src/host/run.ts";
import { WORKING_ALONE_STATE } from "../../src/state/records/working-alone.ts";
import { describeLab } from "../lab-only.ts";
import { lateSchedule, runningOn, SMALL_DISK, succeeds, untilSaved } from "./failovers.ts";
import { type Fixture, STARTABLE, startFixture } from "./fixture.ts";
import { cutPower, until, untilWritable } from "./lan-site.ts";
import { BOTH, DATA } from "./replicas.ts";

/** Each test continues where the previous one ended. VM 100 has a replica, and VM 101 stays on pve1. */
describeLab("a power cut at the primary site needs one command", () => {
  let lab: Fixture;
  const journal = (host: string, unit: string) => lab.sh(host, `journalctl -b -u ${unit} -o short-monotonic`);
  /** It does not wait for the boot to finish, because the guests are part of that. */
  const powerOn = async (host: string) => {
    await switchOn(lab.plan, lab.host(host), () => undefined);
    await waitFor(60_000, 500, () => lab.holds(host, "true").catch(() => false));
  };

  beforeAll(async () => {
    lab = await startFixture("power-cut", {
      sites: BOTH.map((name) => ({ name: `at-${name}` })),
      hosts: BOTH.map((name) => ({ name, site: `at-${name}`, release: "pve9", tailscale: true, zfs: true })),
    });
    for (const node of BOTH) expect((await lab.up(node)).exitCode).toBe(0);
    await lab.sh("pve1", `pvesm add zfspool local-zfs --pool ${DATA} --content images --sparse 1`);
    await lab.sh("pve1", `qm create 100 ${STARTABLE} --onboot 1 --scsi0 ${SMALL_DISK}`);
    await lab.sh("pve1", `qm create 101 ${STARTABLE} --onboot 1`);
    await succeeds(lab, "pve1", "config set primary-site pve1");
    await succeeds(lab, "pve1", `replicate 100 pve2 --rate 50mbit --schedule ${lateSchedule()}`);
    await succeeds(lab, "pve1", "config apply");
    // The initial sync's snapshot has the time 0, and a failover needs one of a regular run.
    await until(lab, "pve1", "pvesr run --id 100-0");
    await until(lab, "pve2", `zfs list -H -t snapshot -r ${DATA} | grep -q '__replicate_100-0_[1-9]'`);
  });
  afterAll(() => lab.close());

  test("a dry run announces the wait for the tailnet, and the flag skips it", async () => {
    await lab.sh("pve1", "zpool sync; sync");
    await cutPower(lab, ["pve1"]);
    await waitForVotes(lab.plan, [lab.host("pve2")], { quorate: false, votes: 1 });

    expect(await succeeds(lab, "pve2", "failover pve1 100 --dry-run")).toMatch(/tailmox\s+waits\s+up\s+to/);
    await succeeds(lab, "pve2", "failover pve1 100 --accept-risk node-is-off --accept-risk alive");

    expect(await runningOn(lab, "pve2")).toEqual([100]);
  });

  test("the other node works alone again after a power failure of its own", async () => {
    await cutPower(lab, ["pve2"]);
    await powerOn("pve2");

    await until(lab, "pve2", "systemctl is-active pve-guests");

    expect(await runningOn(lab, "pve2")).toEqual([100]);
    // The service says so only after it has verified the quorum, which Proxmox does not wait for.
    await until(lab, "pve2", "journalctl -b -u tailmox-takeover | grep -q 'pve2 works alone again'");
  });

  test("the primary boots long before its router, and starts only the guest that it still has", async () => {
    await cutRole(lab.plan, "pve1");
    await powerOn("pve1");
    await until(lab, "pve1", "systemctl is-active pveproxy");
    await untilWritable(lab, ["pve1"], 2);
    await lab.sh("pve1", "sleep 15; for count in $(seq 2000); do echo $count >/etc/pve/notes; done");
    expect(await runningOn(lab, "pve1")).toEqual([]);
    console.log((await lab.tailmox("pve1", "status")).text);

    await heal(lab.plan);
    await until(lab, "pve1", "systemctl is-active pve-guests");

    const said = await journal("pve1", "tailmox-start-guests");
    console.log(said);
    expect(said).toContain("/etc/pve has the changes of pve2");
    // The mock has no list of active tasks.
    const tasks = await lab.sh("pve1", "cat /var/log/pve/tasks/index; cat /var/log/pve/tasks/active || true");
    expect(tasks).toContain("qmstart:101");
    expect(tasks).not.toContain("qmstart:100");
    expect([await runningOn(lab, "pve1"), await runningOn(lab, "pve2")]).toEqual([[101], [100]]);
    await untilSaved(lab);
    expect(await lab.holds("pve2", `test -e ${WORKING_ALONE_STATE.path}`)).toBe(false);
  });
});
