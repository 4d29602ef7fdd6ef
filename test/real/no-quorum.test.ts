import { afterAll, beforeAll, expect, test } from "bun:test";
import { basename } from "node:path/posix";
import { cutRole, heal } from "../../lab/fabric/relay-control.ts";
import { waitForVotes } from "../../lab/flows/cut-and-return.ts";
import { switchOn } from "../../lab/machines/boot.ts";
import { hostExec } from "../../lab/machines/exec.ts";
import { shutdownHost } from "../../lab/machines/power.ts";
import { ASK_DATABASE } from "../../src/host/pve-database.ts";
import { describeLab } from "../lab-only.ts";
import { runningOn, SMALL_DISK, succeeds, untilSaved } from "../scenarios/failovers.ts";
import { allFindingsOn } from "../scenarios/findings.ts";
import { type Fixture, STARTABLE, startFixture } from "../scenarios/fixture.ts";
import { eventually, placeOf, untilReaches } from "../scenarios/guest-lans.ts";
import { cutPower, until, untilWritable } from "../scenarios/lan-site.ts";
import { BOTH, DATA } from "../scenarios/replicas.ts";
import { checksumOf, fillVolume } from "../scenarios/volumes.ts";
import { CONTAINER, runInside, startLinuxGuests, TWO_HOMES, VM } from "./linux-guests.ts";

const DISK = "vm-100-disk-0";
const CONTAINER_PID = "lxc-info -pHn 101";
const VM_PID = "cat /run/qemu-server/100.pid";

/** Each test continues where the previous one ended. VM 102 is excluded by its tag. */
describeLab("a node starts its guests without quorum", () => {
  let lab: Fixture;
  let ordinaryS = 0;
  let database = "";

  beforeAll(async () => {
    lab = await startFixture("real-no-quorum", TWO_HOMES);
    for (const node of BOTH) expect((await lab.up(node)).exitCode).toBe(0);
    await startLinuxGuests(lab);
    await lab.sh(
      "pve1",
      `qm create 102 ${STARTABLE} --onboot 1 --startup down=1 --tags tailmox-wait-for-quorum`,
    );
  });
  afterAll(() => lab.close());

  test("the setting states its price, and an ordinary boot is left to Proxmox", async () => {
    expect(await succeeds(lab, "pve2", "config set start-without-quorum all")).toContain(
      "runs at both sites",
    );
    // The simulator plays the wait for internet, which takes five minutes.
    await succeeds(lab, "pve1", "config set wait-for-internet off");
    await failPower();

    ordinaryS = await boot();

    await until(lab, "pve1", "systemctl is-active pve-guests");
    expect(await lab.sh("pve1", "journalctl -b -u tailmox-start-guests")).not.toMatch(/ start 10|Failed/);
    expect(await runningOn(lab, "pve1")).toEqual([100, 102]);
  });

  test("an isolated boot starts the chosen guests at most a minute later, and writes nothing", async () => {
    await lab.sh(
      "pve1",
      `set -e; qm set 100 --sata1 ${SMALL_DISK},replicate=0; qm stop 100; qm start 100
      qm set 100 --delete sata1 --force 1; pct set 101 --tty 1; pct set 101 --lock backup`,
    );
    await isolate();
    database = await readDatabase();
    await failPower();

    const isolatedS = await boot();

    console.log(
      `Both guests ran ${ordinaryS} s after an ordinary boot, and ${isolatedS} s after an isolated one.`,
    );
    expect(isolatedS - ordinaryS).toBeLessThanOrEqual(60);
    expect(await runningOn(lab, "pve1")).toEqual([100]);
    expect((await lab.tailmox("pve1", "guest")).text).toMatch(/no quorum.*102 +stopped +no: it has the tag/);
    expect(await readDatabase()).toBe(database);
  });

  test("the owner starts, reboots and stops guests, and a container reboots itself", async () => {
    expect(await lab.holds("pve1", "qm start 102")).toBe(false);
    await succeeds(lab, "pve1", "guest start 102");
    expect(await runningOn(lab, "pve1")).toEqual([100, 102]);
    await succeeds(lab, "pve1", "guest stop 102");
    expect(await runningOn(lab, "pve1")).toEqual([100]);

    await expectRestart(VM_PID, () => succeeds(lab, "pve1", "guest reboot vm container"));
    await expectRestart(CONTAINER_PID, () => runInside(placeOf(lab, "printer"), CONTAINER, "reboot"));
  });

  test("the guests shut down cleanly with the node, and the pending deletion stays pending", async () => {
    const since = (await lab.sh("pve1", "wc -l </var/log/pve/tasks/index")).trim();

    await shutdownHost(lab.plan, lab.host("pve1"), 180_000);
    await boot();

    const tasks = await lab.sh("pve1", `tail -n +$((${since} + 1)) /var/log/pve/tasks/index`);
    for (const task of ["qmshutdown:100", "vzshutdown:101"])
      expect(tasks).toMatch(new RegExp(`${task}:.* OK`));
    expect(await lab.holds("pve1", `zfs list ${DATA}/vm-100-disk-1`)).toBe(true);
    expect(await readDatabase()).toBe(database);
  });

  test("when quorum returns, the guests keep running and Proxmox starts the others", async () => {
    const processes = () => lab.sh("pve1", `${VM_PID}; ${CONTAINER_PID}`);
    const before = await processes();

    await heal(lab.plan);

    await until(lab, "pve1", "systemctl is-active pve-guests");
    expect(await runningOn(lab, "pve1")).toEqual([100, 102]);
    expect(await processes()).toBe(before);
    expect(await lab.sh("pve1", "qm pending 100; pct pending 101")).toMatch(/del sata1.*new tty/s);
    await expectRestart(VM_PID, () => lab.sh("pve1", "qm reboot 100"));
    expect(await lab.sh("pve1", "qm config 100 --current")).not.toContain("sata1");
  });

  test("an update that changes one of the functions becomes a finding", async () => {
    const edit = (script: string) =>
      lab.sh("pve1", `sed -i '${script}' /usr/share/perl5/PVE/QemuConfig.pm; touch /var/lib/dpkg/status`);
    const isReported = async () => {
      await lab.sh("pve1", "systemctl start tailmox-config");
      return (await allFindingsOn(lab, "pve2")).some(({ id }) => id === "start-without-quorum-unfit");
    };

    await edit("1a sub load_config { PVE::Cluster::cfs_read_file($_[0]->cfs_config_path($_[1], $_[2])) }");
    await eventually(isReported, true);
    expect(await lab.sh("pve1", "cat /run/tailmox-no-quorum/guests")).toBe("");

    await edit("2d");
    await eventually(isReported, false);
  });

  test("a guest keeps the ability to reboot when an outage begins after an ordinary start", async () => {
    await lab.sh("pve1", "pct reboot 101; pvesr run --id 100-0; pvesr run --id 101-0");
    await isolate();

    await expectRestart(VM_PID, () => lab.sh("pve1", "qm reboot 100"));
    await expectRestart(CONTAINER_PID, () => runInside(placeOf(lab, "printer"), CONTAINER, "reboot"));
  });

  test("guests that were failed over and also started at home end up running once, with both histories", async () => {
    const note = (dataset: string) => `/${dataset}/note`;
    const subvolume = `${DATA}/subvol-101-disk-0`;
    await failPower();
    expect(await succeeds(lab, "pve2", "failover pve1 100 101 --accept-risk node-is-off alive")).toContain(
      "without quorum",
    );
    await boot();
    const [atHome, away] = await Promise.all([fillVolume(lab, "pve1", DISK), fillVolume(lab, "pve2", DISK)]);
    for (const node of BOTH) await lab.sh(node, `zfs-exec sh -c 'echo ${node} >${note(subvolume)}; sync'`);

    await heal(lab.plan);
    await untilWritable(lab, BOTH);
    const saved = (await untilSaved(lab)).flatMap(({ kept }) => kept);

    await until(lab, "pve1", "systemctl is-active pve-guests");
    expect(await Promise.all(BOTH.map((node) => runningOn(lab, node)))).toEqual([[102], [100]]);
    const containers = BOTH.map(async (node) => (await lab.sh(node, "lxc-ls --running")).trim());
    expect(await Promise.all(containers)).toEqual(["", "101"]);
    expect(await checksumOf(lab, "pve2", DISK)).toBe(away);
    expect(await lab.sh("pve2", `zfs-exec cat ${note(subvolume)}`)).toBe("pve2\n");
    const contents = saved.map(({ node, dataset }) =>
      dataset.endsWith(DISK)
        ? checksumOf(lab, node, basename(dataset))
        : lab.sh(
            node,
            `zfs-exec sh -c 'mkdir -p /saved; mount -t zfs -o ro,zfsutil ${dataset} /saved; cat /saved/note'`,
          ),
    );
    expect(new Set(await Promise.all(contents))).toEqual(new Set([atHome, "pve1\n"]));
  });

  async function isolate(): Promise<void> {
    await cutRole(lab.plan, "router-home");
    await waitForVotes(lab.plan, BOTH.map(lab.host), { quorate: false, votes: 1 });
  }

  async function failPower(): Promise<void> {
    await lab.sh("pve1", "zpool sync; sync");
    await cutPower(lab, ["pve1"]);
  }

  /** Boots pve1, waits until its LAN reaches both guests, and returns after how many seconds both had started. */
  async function boot(): Promise<number> {
    const sinceMs = Date.now();
    await switchOn(lab.plan, lab.host("pve1"), () => undefined);
    await untilReached();
    const startedS = await lab.sh(
      "pve1",
      `for pid in $(${VM_PID}; ${CONTAINER_PID}); do date +%s -d "$(ps -o lstart= $pid)"; done`,
    );
    return Math.round(Math.max(...startedS.trim().split("\n").map(Number)) - sinceMs / 1_000);
  }

  async function untilReached(): Promise<void> {
    for (const { address, name } of [VM, CONTAINER])
      await untilReaches(placeOf(lab, "printer"), address, name, 300_000);
  }

  async function expectRestart(readPid: string, restart: () => Promise<unknown>): Promise<void> {
    await untilReached();
    const before = (await lab.sh("pve1", readPid)).trim();
    await restart();
    await until(lab, "pve1", `${readPid} | grep -vx ${before}`);
    await untilReached();
  }

  /** The digest of every row, including the database's version. */
  async function readDatabase(): Promise<string> {
    const query = "SELECT name, version, mtime, hex(data) FROM tree ORDER BY inode";
    const { stdout } = await hostExec(lab.plan, lab.host("pve1"), [...ASK_DATABASE, query], {
      timeoutMs: 60_000,
    });
    expect(stdout).toContain("__version__");
    return Bun.SHA256.hash(stdout, "hex");
  }
});
