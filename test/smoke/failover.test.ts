import { afterAll, beforeAll, expect, test } from "bun:test";
import { basename, join } from "node:path/posix";
import { z } from "zod";
import { cutRole, heal } from "../../lab/fabric/relay-control.ts";
import { waitForVotes } from "../../lab/flows/cut-and-return.ts";
import { switchOn } from "../../lab/machines/boot.ts";
import { putFile } from "../../lab/machines/exec.ts";
import { crashHost } from "../../lab/machines/power.ts";
import { projectDir } from "../../lab/paths.ts";
import scenario from "../../lab/scenarios/qdevice.ts";
import { poll } from "../../src/host/run.ts";
import { describeLab } from "../lab-only.ts";
import {
  lateSchedule,
  obeyShutdown,
  runningOn,
  SMALL_DISK,
  succeeds,
  untilSaved,
} from "../scenarios/failovers.ts";
import { type Fixture, STARTABLE, startFixture } from "../scenarios/fixture.ts";
import { until, untilWritable } from "../scenarios/lan-site.ts";
import { BOTH, DATA } from "../scenarios/replicas.ts";
import { expectPromptStops } from "../scenarios/stopping.ts";
import { checksumOf, fillVolume } from "../scenarios/volumes.ts";
import { allowVotes, logInWitness } from "../scenarios/witness.ts";

const DISK = "vm-100-disk-0";
/** It reads a copy, because nothing may open the database beside pmxcfs (docs/dev/facts/proxmox.md#the-database). */
const LAST_WRITE = `cd "$(mktemp -d)" && cp /var/lib/pve-cluster/config.db* . &&
  sqlite3 config.db 'select max(mtime) from tree'`;

/**
 * The QDevice, the failover and the start without quorum share a lab, because one power failure proves them all. Each
 * test continues where the previous one ended. No scheduled replication runs meanwhile, so the checksum of every version
 * of the disk is known.
 */
describeLab("two nodes with real ZFS and a QDevice survive the loss of one node", () => {
  let lab: Fixture;
  let replicated: string;
  let unreplicated: string;
  let crashedAtS: number;

  beforeAll(async () => {
    const hosts = scenario.hosts.map((host) => ({ ...host, zfs: host.name !== "witness" }));
    lab = await startFixture("smoke-failover", { ...scenario, hosts });
    for (const node of BOTH) expect((await lab.up(node)).exitCode).toBe(0);
    await logInWitness(lab);
    await allowVotes(lab, "tcp:5403");
    await lab.sh("pve1", `pvesm add zfspool local-zfs --pool ${DATA} --content images --sparse 1`);
    await lab.sh("pve1", `qm create 100 ${STARTABLE} --onboot 1 --scsi0 ${SMALL_DISK}`);
  });
  afterAll(() => lab.close());

  test("qdevice add gives the cluster a third vote", async () => {
    await succeeds(lab, "pve1", "qdevice add root@witness");

    await untilWritable(lab, BOTH, 3);
  });

  test("replicate sends a guest to the other node", async () => {
    replicated = await fillVolume(lab, "pve1", DISK);

    await succeeds(lab, "pve1", `replicate 100 pve2 --rate 50mbit --schedule ${lateSchedule()}`);

    await untilReplicated("pve1", "pve2");
    expect(await checksumOf(lab, "pve2", DISK)).toBe(replicated);
  });

  test("the QDevice keeps the remaining node quorate after a power failure", async () => {
    await succeeds(lab, "pve1", "config set start-without-quorum all");
    // The simulator plays the wait for internet, which takes five minutes.
    await succeeds(lab, "pve1", "config set wait-for-internet off");
    // An ordinary start would write this pending change to /etc/pve.
    await lab.sh("pve1", "qm start 100 && qm set 100 --memory 48 && sync /var/lib/pve-cluster/config.db*");
    unreplicated = await fillVolume(lab, "pve1", DISK);

    await crashHost(lab.plan, lab.host("pve1"));
    crashedAtS = Date.now() / 1_000;
    // The power returns before the internet. pve1 waits for quorum during the failover, so its wait costs little time.
    await cutRole(lab.plan, lab.host("pve1").wan ? "pve1" : "router-home");
    await switchOn(lab.plan, lab.host("pve1"), console.log);

    // There are two votes also while pve1 is still listed and the QDevice withholds its own.
    await until(lab, "pve2", "grep -q 'pve1.*online.: 0' /etc/pve/.members");
    await untilWritable(lab, ["pve2"], 2);
  });

  test("failover starts the guest from its replica", async () => {
    // The tailnet reports a node as online for minutes after its power has failed.
    await succeeds(lab, "pve2", "failover pve1 --accept-risk alive");

    expect(await runningOn(lab, "pve2")).toEqual([100]);
    expect(await checksumOf(lab, "pve2", DISK)).toBe(replicated);
  });

  test("the services that wait for the failed node stop promptly", () =>
    expectPromptStops(lab, "pve2", ["tailmox-takeover", "tailmox-protect"]));

  test("the isolated node starts the guest too, and writes nothing to its database", async () => {
    await until(lab, "pve1", "systemctl is-active tailmox-start-guests | grep -xE 'active|failed'");

    const journal = await lab.sh("pve1", "journalctl -b -u tailmox-start-guests");
    expect(await runningOn(lab, "pve1"), journal).toEqual([100]);
    expect(await lab.sh("pve1", "! qm start 100 2>&1")).toContain("no quorum");
    expect(await lab.sh("pve1", "cat /etc/pve/qemu-server/100.conf")).toContain("[PENDING]");
    expect(Number(await lab.sh("pve1", LAST_WRITE))).toBeWithin(crashedAtS - 600, crashedAtS);
    expect(await checksumOf(lab, "pve1", DISK)).toBe(unreplicated);
    // This leaves half of what was written before the power failure, so one checksum covers both.
    unreplicated = await fillVolume(lab, "pve1", DISK, 2);
  });

  test("when the sites meet, the guest runs once, both histories are kept and replication is reversed", async () => {
    const afterFailover = await fillVolume(lab, "pve2", DISK);

    await heal(lab.plan);
    await untilWritable(lab, BOTH, 3);
    await until(lab, "pve1", "systemctl is-active pve-guests");
    await untilSaved(lab);

    expect(await savedChecksums()).toEqual([unreplicated]);
    expect(await runningOn(lab, "pve1")).toEqual([]);
    expect(await runningOn(lab, "pve2")).toEqual([100]);
    await lab.sh("pve2", "pvesr run --id 100-0");
    await untilReplicated("pve2", "pve1");
    for (const node of BOTH) expect(await checksumOf(lab, node, DISK)).toBe(afterFailover);
  });

  test("failback returns the guest with its latest writes, and the saved data stays", async () => {
    const latest = await fillVolume(lab, "pve2", DISK);
    await obeyShutdown(lab, "pve2", 100);

    await succeeds(lab, "pve1", "failback --restart");

    expect(await runningOn(lab, "pve1")).toEqual([100]);
    expect(await runningOn(lab, "pve2")).toEqual([]);
    expect(await checksumOf(lab, "pve1", DISK)).toBe(latest);
    await untilReplicated("pve1", "pve2");
    expect(await savedChecksums()).toEqual([unreplicated]);
  });

  test("the package's removal names the command that releases the holds of the saved data", async () => {
    await putFile(lab.plan, lab.host("pve1"), join(projectDir, "packaging/prerm"), "/root/prerm");
    const refusal = await lab.sh("pve1", "! sh /root/prerm remove 2>&1");
    const command = /tailmox failover --unreplicated \S+ --delete/;
    expect(refusal).toMatch(command);

    await lab.sh("pve1", `${command.exec(refusal)?.[0]} --yes`);

    await until(lab, "pve1", "tailmox doctor --space | grep 'keeps no data and no holds'");
  });

  test("qdevice remove leaves a quorate cluster with two votes", async () => {
    await succeeds(lab, "pve1", "qdevice remove");

    await waitForVotes(lab.plan, BOTH.map(lab.host), { quorate: true, votes: 2 });
    for (const node of BOTH) {
      expect(await lab.sh(node, "cat /etc/corosync/corosync.conf")).not.toContain("device");
      expect(await lab.holds(node, "systemctl is-active corosync-qdevice")).toBe(false);
    }
  });

  /** Waits until `tailmox replicate` lists the guest with a finished initial sync and one working replication job. */
  async function untilReplicated(node: string, target: string): Promise<void> {
    const replicas = [{ place: target, time: expect.any(Number), failed: false, enabled: true }];
    const wanted = { result: { guests: [{ guest: "100", node, firstCopies: [], replicas }] } };
    const check = async () =>
      expect(JSON.parse(await lab.sh(node, "tailmox replicate --json"))).toMatchObject(wanted);
    const passes = () =>
      check().then(
        () => true,
        () => undefined,
      );
    // After a timeout, one more check fails with the difference.
    if (!(await poll(180_000, 1_000, passes))) await check();
  }

  /** Reads every volume that `tailmox failover` lists as saved. */
  async function savedChecksums(): Promise<string[]> {
    const { failovers } = failoverList.parse(
      JSON.parse(await lab.sh("pve2", "tailmox failover --json")),
    ).result;
    const volumes = failovers.flatMap(({ savedDisks }) => savedDisks);
    return Promise.all(volumes.map(({ node, volume }) => checksumOf(lab, node, basename(volume))));
  }
});

const savedVolume = z.object({ node: z.string(), volume: z.string() });
const failoverList = z.object({
  result: z.object({ failovers: z.array(z.object({ savedDisks: z.array(savedVolume) })) }),
});
