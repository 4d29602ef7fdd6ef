import { afterAll, beforeAll, expect, test } from "bun:test";
import { cutRole, heal } from "../../lab/fabric/relay-control.ts";
import { waitForVotes } from "../../lab/flows/cut-and-return.ts";
import { describeLab } from "../lab-only.ts";
import { makeBootable, replicatedVm, runningOn, SMALL_DISK, succeeds } from "../scenarios/failovers.ts";
import { findingsOn } from "../scenarios/findings.ts";
import { type Fixture, STARTABLE, startFixture } from "../scenarios/fixture.ts";
import { makePveWin, untilKept, untilReleased } from "../scenarios/holds.ts";
import { until, untilWritable } from "../scenarios/lan-site.ts";
import { BOTH, DATA } from "../scenarios/replicas.ts";
import { checksumOf, fillVolume } from "../scenarios/volumes.ts";
import { allowVotes, logInWitness } from "../scenarios/witness.ts";

const DISK = "vm-100-disk-0";

/** Each test continues where the previous one ended. */
describeLab("a node and its QDevice share a site that loses its internet connection", () => {
  let lab: Fixture;
  let secondGuest: string;
  const show = async (command: string) => lab.tailmox("pve2", command);

  beforeAll(async () => {
    const node = { release: "pve9", tailscale: true, zfs: true } as const;
    lab = await startFixture("split-qdevice", {
      sites: [{ name: "home", nat: true }, { name: "rented" }],
      hosts: [
        { ...node, name: "pve1", site: "home" },
        { ...node, name: "pve2", site: "rented" },
        { ...node, name: "witness", site: "home", plain: true, zfs: false },
      ],
    });
    for (const name of BOTH) expect((await lab.up(name)).exitCode).toBe(0);
    await logInWitness(lab);
    await allowVotes(lab, "tcp:5403");
    await succeeds(lab, "pve1", "qdevice add root@witness");
    await untilWritable(lab, BOTH, 3);
    await lab.sh("pve1", `pvesm add zfspool local-zfs --pool ${DATA} --content images --sparse 1`);
    await replicatedVm(lab, 100);
    await makeBootable(lab, "pve2");
    await lab.sh(
      "pve1",
      "set -e; qm start 100; pveum user add old@pve; pveum user token add root@pam leaked",
    );
    await untilReleased(lab, ...BOTH);
  });
  afterAll(() => lab.close());

  test("the failover stands although the home site's /etc/pve wins", async () => {
    await cutRole(lab.plan, "router-home");
    await waitForVotes(lab.plan, [lab.host("pve2")], { quorate: false, votes: 1 });
    await untilWritable(lab, ["pve1"], 2);
    await succeeds(lab, "pve2", "failover pve1 --accept-risk node-is-off alive");
    const pid = await lab.sh("pve2", "cat /run/qemu-server/100.pid");
    const [stale, chosen] = [await fillVolume(lab, "pve1", DISK), await fillVolume(lab, "pve2", DISK)];
    await lab.sh(
      "pve1",
      "set -e; pveum user delete old@pve; pveum user add home@pve; qm set 100 --tags home",
    );
    await lab.sh(
      "pve2",
      "set -e; pveum user token remove root@pam leaked; pveum user add far@pve; pveum user token add old@pve late",
    );
    for (const name of BOTH)
      await lab.sh(name, `qm create 101 ${STARTABLE} --scsi0 ${SMALL_DISK} && qm start 101`);
    secondGuest = await fillVolume(lab, "pve2", "vm-101-disk-0");
    // This stands in for the hours before an owner notices the outage.
    await makePveWin(lab, "pve1");

    await heal(lab.plan);

    expect(await untilKept(lab, "pve1", 100)).toEqual([stale]);
    const journal = await lab.sh("pve2", "journalctl -u tailmox-compare -u tailmox-takeover");
    console.log(journal);
    await show("doctor");
    expect(journal).toContain("put back the changes of pve2");
    expect(await lab.sh("pve2", "cat /run/qemu-server/100.pid")).toBe(pid);
    expect(await Promise.all(BOTH.map((name) => runningOn(lab, name)))).toEqual([[101], [100, 101]]);
    await lab.sh("pve2", "pvesr run --id 100-0");
    for (const name of BOTH) expect(await checksumOf(lab, name, DISK)).toBe(chosen);
  });

  test("the changes of both sides are kept, and nothing that was revoked comes back", async () => {
    const users = await lab.sh(
      "pve1",
      "pveum user list --full 1 --output-format json 2>&1; cat /etc/pve/priv/token.cfg",
    );
    expect(users.match(/\w+@p\w+/g)?.sort()).toEqual(["far@pve", "home@pve", "root@pam"]);
    expect(users).not.toMatch(/leaked|late|user config/);
    expect(await lab.sh("pve2", "qm config 100")).toContain("tags: home");
    for (const name of BOTH)
      await until(lab, name, "! ls /var/lib/tailmox/periods /etc/pve/priv | grep pve._0");
  });

  test("the second guest with one VMID gets a free one, as doctor advises", async () => {
    expect((await findingsOn(lab, "pve1")).join()).toContain("vmid-twice");
    await succeeds(lab, "pve1", "recover --renumber 101");
    expect(await runningOn(lab, "pve2")).toEqual([100, 102]);
    expect(await checksumOf(lab, "pve2", "vm-102-disk-0")).toBe(secondGuest);
    await show("status");
  });
});
