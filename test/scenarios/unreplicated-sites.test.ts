import { afterAll, beforeAll, expect, test } from "bun:test";
import { cutRole, heal } from "../../lab/fabric/relay-control.ts";
import { waitForVotes } from "../../lab/flows/cut-and-return.ts";
import { describeLab } from "../lab-only.ts";
import { deleteKept, obeyShutdown, replicatedVm, runningOn, succeeds, untilSaved } from "./failovers.ts";
import { findingsOn } from "./findings.ts";
import { STARTABLE } from "./fixture.ts";
import { makePveWin, untilKept, untilReleased } from "./holds.ts";
import { cutPower, type LanSite, startLanSite, switchOn, until, untilWritable } from "./lan-site.ts";
import { DATA } from "./replicas.ts";
import { checksumOf, fillVolume } from "./volumes.ts";

const HOME = ["pve1", "pve2"];
const ALL = [...HOME, "far"];
const DISK = "vm-100-disk-0";
const FAIL_OVER = "failover pve1 --accept-risk node-is-off alive";

/** Two nodes share a LAN, and the third is at another site. Each test continues where the previous one ended. */
describeLab("three nodes at two sites keep unreplicated data", () => {
  let lab: LanSite;

  beforeAll(async () => {
    lab = await startLanSite("proof-unreplicated-sites", HOME, { zfs: true });
    for (const name of ALL) {
      const create = name === "pve1" ? ["--create"] : [];
      expect((await lab.tailmox(name, "up", "--yes", ...lab.flags, ...create)).exitCode).toBe(0);
    }
    await lab.sh("pve1", `pvesm add zfspool local-zfs --pool ${DATA} --content images --sparse 1`);
    await replicatedVm(lab, 100, "", ["pve2", "far"]);
    await succeeds(lab, "pve1", "monitor on --after 10s");
    await untilReleased(lab, ...ALL);
  });
  afterAll(() => lab.close());

  async function loseHomeSite(): Promise<void> {
    for (const name of ALL) await lab.sh(name, "zpool sync; sync");
    await cutPower(lab, HOME);
    await waitForVotes(lab.plan, [lab.host("far")], { quorate: false, votes: 1 });
  }

  test("a site without internet starts a guest a second time: the failover stands, and both histories survive", async () => {
    await loseHomeSite();
    await succeeds(lab, "far", FAIL_OVER);
    const atFar = await fillVolume(lab, "far", DISK);
    const pid = await lab.sh("far", "cat /run/qemu-server/100.pid");
    await lab.sh("far", `qm create 200 ${STARTABLE} && qm start 200`);
    await lab.sh("far", "echo 'user:anna@pve:1:0::::::' >>/etc/pve/user.cfg");
    await cutRole(lab.plan, "router-home");
    await switchOn(lab, HOME);
    await untilWritable(lab, HOME);
    await until(lab, "pve1", "qm status 100 | grep -q running");
    const atHome = await fillVolume(lab, "pve1", DISK);
    // This side knows nothing of the failover, so its record is lost.
    await makePveWin(lab, "pve1");

    await heal(lab.plan);
    await untilWritable(lab, ALL);

    expect(await untilKept(lab, "pve1", 100)).toEqual([atHome]);
    expect(await checksumOf(lab, "far", DISK)).toBe(atFar);
    expect(await Promise.all(ALL.map((name) => runningOn(lab, name)))).toEqual([[], [], [100, 200]]);
    expect(await lab.sh("far", "cat /run/qemu-server/100.pid")).toBe(pid);
    await lab.sh("pve2", "grep anna /etc/pve/user.cfg && test -e /etc/pve/nodes/far/qemu-server/200.conf");
    expect(await findingsOn(lab, "pve1")).toContain("ran-twice pve1");
    await lab.sh("far", "journalctl -u tailmox-compare | grep 'put back the changes of far'");
    await until(lab, "pve1", "grep -rq 'ran on two nodes at once' /var/lib/tailmox-monitor/");
    await untilReleased(lab, ...ALL);
    await deleteKept(lab);
    await obeyShutdown(lab, "far", 100);
    await succeeds(lab, "far", "failback --restart");
    expect(await checksumOf(lab, "pve1", DISK)).toBe(atFar);
  });

  test("a replica that is newer than the one a guest started from is listed, and saved before it is overwritten", async () => {
    await lab.sh("pve1", "pvesr run --id 100-1");
    const newer = await fillVolume(lab, "pve1", DISK);
    await lab.sh("pve1", "sleep 1; pvesr run --id 100-0");
    await loseHomeSite();
    await succeeds(lab, "far", FAIL_OVER);
    const live = await fillVolume(lab, "far", DISK);

    await switchOn(lab, ["pve2"]);
    await untilWritable(lab, ["pve2", "far"]);

    expect(await succeeds(lab, "far", "replicate")).toMatch(/pve2 +\d+ min ago/);
    await succeeds(lab, "far", "remove pve1 --accept-risk alive");
    expect(await untilKept(lab, "pve2", 100)).toEqual([newer]);
    await untilSaved(lab, "far");
    await untilReleased(lab, "pve2", "far");
    await lab.sh("far", "pvesr run --id 100-0");
    expect(await checksumOf(lab, "pve2", DISK)).toBe(live);
    expect(await untilKept(lab, "pve2", 100)).toEqual([newer]);
  });
});
