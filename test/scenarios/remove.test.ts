import { afterAll, beforeAll, expect, test } from "bun:test";
import { waitForVotes } from "../../lab/flows/cut-and-return.ts";
import { bootHost } from "../../lab/machines/boot.ts";
import { crashHost } from "../../lab/machines/power.ts";
import { describeLab } from "../lab-only.ts";
import { cutEachChangeOnce } from "./fault-injection.ts";
import { expectFirst } from "./findings.ts";
import { expectOnDisk, type Fixture, type Said, STARTABLE, startFixture } from "./fixture.ts";

/** Three members, of which the third dies with guests, jobs, HA and storages that name it. */
describeLab("tailmox remove", () => {
  let fixture: Fixture;

  beforeAll(async () => {
    fixture = await startFixture("proof-remove");
    for (const host of ["pve1", "pve2", "pve3"]) expect((await fixture.up(host)).exitCode).toBe(0);
    await waitForVotes(fixture.plan, fixture.plan.hosts, { quorate: true, votes: 3 });
    await fixture.sh("pve3", LIVED_IN);
    await fixture.sh("pve1", SHARED_VOLUME);
    await fixture.keep("lived-in");
    await crashHost(fixture.plan, fixture.host("pve3"));
    await waitForVotes(fixture.plan, staying(), { quorate: true, votes: 2 });
  });
  afterAll(() => fixture.close());

  test("refuses a host that is unknown, its own, or alive, and changes nothing", async () => {
    const before = await fixture.files("pve1");
    expect(await refusal("pve9")).toContain("E_NO_SUCH_NODE, exit 4");
    expect(await refusal("pve1")).toContain("E_OWN_NODE, exit 4");
    expect(await refusal("pve2")).toContain("E_NODE_ALIVE, exit 4");
    const dry = await fixture.tailmox("pve1", "remove", "pve3", "--dry-run");
    expect(dry.exitCode).toBe(0);
    expect(dry.text).toContain("move VM 300 (web) to pve1");
    expect(dry.text).toContain("VM 301 (alone) is lost with pve3");
    expect(dry.text).toContain("no further node may fail");
    expect(await fixture.files("pve1")).toBe(before);
  });

  test("takes a dead host out, moves its guest to where its disk is, and keeps the file of the other", async () => {
    const said = await fixture.tailmox("pve1", "remove", "pve3", "--yes");
    expect(said.exitCode).toBe(0);
    await expectRemoved();
    expect(said.text).toContain("tailmox tailnet devices prune pve3");
    expect((await fixture.tailmox("pve1", "remove", "pve3", "--yes")).text).toContain("E_NO_SUCH_NODE");
  });

  test("leaves the members a disk on which new guests stay", async () => {
    await expectOnDisk(fixture, ["pve1", "pve2"], 310);
  });

  test("is not undone by the dead host's return", async () => {
    await bootHost(fixture.plan, fixture.host("pve3"));
    await waitForVotes(fixture.plan, [fixture.host("pve3")], { quorate: false, votes: 1 });
    await waitForVotes(fixture.plan, staying(), { quorate: true, votes: 2 });
    expect(await fixture.holds("pve3", "ssh -o BatchMode=yes root@pve1 true")).toBe(false);
    await expectRemoved();
    await expectFirst(fixture, "pve1", "removed pve3");
    await expectFirst(fixture, "pve3", "shut-out pve3");
    const { exitCode, text } = await fixture.tailmox(
      "pve3",
      "recover",
      "--accept-risk",
      "node-is-off",
      "--yes",
    );
    expect(exitCode).toBe(4);
    expect(text).toContain("E_NODE_ALIVE");
  });

  // test/unit/membership/remove/simulated.test.ts has a kill at every change.
  test("ends well after a power cut at every sixth change", async () => {
    await fixture.back("lived-in");
    await crashHost(fixture.plan, fixture.host("pve3"));
    await waitForVotes(fixture.plan, staying(), { quorate: true, votes: 2 });
    const cuts = await cutEachChangeOnce(fixture, {
      host: "pve1",
      argv: ["remove", "pve3", "--yes"],
      fault: "power cut",
      step: 6,
      settle: () => waitForVotes(fixture.plan, staying(), { quorate: true, votes: 2 }),
      // The last cut may have come when nothing was left to do.
      isDone: ({ exitCode, text }) => exitCode === 0 || text.includes("E_NO_SUCH_NODE"),
    });
    expect(cuts).toBeGreaterThan(1);
    await expectRemoved();
  });

  function staying() {
    return [fixture.host("pve1"), fixture.host("pve2")];
  }

  async function refusal(node: string): Promise<string> {
    const said: Said = await fixture.tailmox("pve1", "remove", node, "--yes");
    expect(said.exitCode).toBe(4);
    return said.text;
  }

  async function expectRemoved(): Promise<void> {
    expect(await fixture.sh("pve1", "ls /etc/pve/nodes")).toBe("pve1\npve2\n");
    expect(await fixture.sh("pve2", "ls /etc/pve/nodes/pve1/qemu-server")).toBe("300.conf\n");
    const named =
      "grep -rl pve3 /etc/pve --include='*.cfg' --include=authorized_keys --include=corosync.conf";
    expect(await fixture.sh("pve1", `${named} || true`)).toBe("");
    expect(await fixture.sh("pve1", "cat /etc/pve/ha/resources.cfg")).not.toContain("300");
    expect(await fixture.sh("pve1", "cat /etc/pve/storage.cfg")).toContain("nodes pve1\n");
    expect(await fixture.sh("pve1", "ha-manager status")).not.toContain("fencing disarm");
    for (const host of ["pve1", "pve2"]) {
      expect(await fixture.holds(host, "grep -q 'tailmox' /etc/hosts && ! grep -w pve3 /etc/hosts")).toBe(
        true,
      );
    }
    expect(
      await fixture.sh("pve1", "cat /var/lib/tailmox/backups/remove-pve3-*/pve3/qemu-server/301.conf"),
    ).toContain("name: alone");
  }
});

/**
 * On pve3: a guest with a disk on shared storage, and one whose disk is nowhere else. HA leaves the first where it is: what it
 * takes over itself is a matter of test/real/.
 */
const LIVED_IN = `set -e
printf '\\ndir: tank\\n\\tpath /srv/tank\\n\\tcontent images\\n\\tshared 1\\n\\tnodes pve1,pve3\\n\\ndir: own3\\n\\tpath /srv/own3\\n\\tcontent images\\n\\tnodes pve3\\n\\n' >> /etc/pve/storage.cfg
qm create 300 --name web ${STARTABLE} --scsi0 tank:1
qm create 301 --name alone ${STARTABLE} --scsi0 own3:1
qm create 302 --name sink ${STARTABLE}
mv /etc/pve/nodes/pve3/qemu-server/302.conf /etc/pve/nodes/pve2/qemu-server/
printf 'local: 300-0\\n\\ttarget pve1\\n\\tsource pve3\\n\\nlocal: 302-0\\n\\ttarget pve3\\n\\tsource pve2\\n\\n' > /etc/pve/replication.cfg
printf 'vzdump: backup-of3\\n\\tschedule 02:00\\n\\tall 1\\n\\tnode pve3\\n\\nvzdump: backup-web\\n\\tschedule 03:00\\n\\tvmid 300,301\\n\\tnode pve3\\n\\n' > /etc/pve/jobs.cfg
mkdir -p /etc/pve/ha
printf 'vm: 300\\n\\tstate ignored\\n\\nvm: 302\\n\\tstate started\\n\\n' > /etc/pve/ha/resources.cfg
printf 'node-affinity: near\\n\\tnodes pve2:2,pve3\\n\\tresources vm:300,vm:302\\n\\n' > /etc/pve/ha/rules.cfg
sync`;

/** On pve1: the volume that a really shared storage would show there too, and the record that the mock keeps of it. */
const SHARED_VOLUME = `set -e -o pipefail
ssh -o BatchMode=yes -o HostKeyAlias=pve3 -o UserKnownHostsFile=/etc/pve/nodes/pve3/ssh_known_hosts root@pve3 \\
  'tar -cSC / srv/tank $(cd /; ls -d var/lib/lab-pve/volumes/tank 2>/dev/null)' | tar -xSC /
sync`;
