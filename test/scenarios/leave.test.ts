import { afterAll, beforeAll, expect, test } from "bun:test";
import { waitForVotes } from "../../lab/flows/cut-and-return.ts";
import { bootHost } from "../../lab/machines/boot.ts";
import { crashHost } from "../../lab/machines/power.ts";
import { poll } from "../../src/host/run.ts";
import { describeLab } from "../lab-only.ts";
import { cutEachChangeOnce } from "./fault-injection.ts";
import { type Fixture, STARTABLE, startFixture } from "./fixture.ts";

/** Three members with guests, jobs and HA, of which the third leaves. */
describeLab("tailmox leave", () => {
  let fixture: Fixture;

  beforeAll(async () => {
    fixture = await startFixture("proof-leave");
    for (const host of ["pve1", "pve2", "pve3"]) expect((await fixture.up(host)).exitCode).toBe(0);
    await waitForVotes(fixture.plan, fixture.plan.hosts, { quorate: true, votes: 3 });
    for (const [host, id] of [
      ["pve1", 100],
      ["pve2", 200],
      ["pve3", 300],
    ] as const) {
      await fixture.sh(host, `qm create ${id} --name guest${id} ${STARTABLE}`);
    }
    await fixture.sh("pve3", LIVED_IN);
    for (const host of ["pve1", "pve2", "pve3"]) await fixture.sh(host, "sync");
    await fixture.keep("lived-in");
  });
  afterAll(() => fixture.close());

  test("shows its plan, and changes nothing in a dry run", async () => {
    const before = await fixture.files("pve3");
    const dry = await fixture.tailmox("pve3", "leave", "--dry-run");
    expect(dry.exitCode).toBe(0);
    expect(dry.text).toContain("make pve3 standalone; its guest 300 will not be interrupted");
    expect(await fixture.files("pve3")).toBe(before);
  });

  test("makes the host standalone with its own guests, the others forget it, and it can join again", async () => {
    const said = await fixture.tailmox("pve3", "leave", "--yes");
    expect(said.exitCode).toBe(0);
    await expectLeft();
    expect((await fixture.up("pve3")).text).toContain("imported guest 300");
    await waitForVotes(fixture.plan, fixture.plan.hosts, { quorate: true, votes: 3 });
  });

  test("refuses where the others would lose their quorum, and leaves a cluster of two to the other", async () => {
    await fixture.back("lived-in");
    await crashHost(fixture.plan, fixture.host("pve2"));
    await waitForVotes(fixture.plan, [fixture.host("pve1"), fixture.host("pve3")], {
      quorate: true,
      votes: 2,
    });
    const refused = await fixture.tailmox("pve3", "leave", "--yes");
    expect(refused.text).toContain("E_RISK, exit 3");
    expect(refused.text).toContain("no quorum without this node");
    expect((await fixture.tailmox("pve1", "remove", "pve2", "--yes")).exitCode).toBe(0);
    expect((await fixture.tailmox("pve3", "leave", "--yes")).exitCode).toBe(0);
    await waitForVotes(fixture.plan, [fixture.host("pve1")], { quorate: true, votes: 1 });
    expect(await fixture.sh("pve1", "touch /etc/pve/writable && ls /etc/pve/nodes")).toBe("pve1\n");
    // The last member, cut while a key is made.
    await Promise.all([fixture.tailmox("pve1", "leave", "--yes"), fixture.sh("pve1", CUT_IN_KEYS)]);
    expect((await fixture.tailmox("pve1", "leave", "--yes")).exitCode).toBe(0);
    await fixture.sh("pve1", VERIFY_CERTIFICATE);
    expect(await fixture.sh("pve1", "ls /etc/pve/nodes; ls /etc/corosync")).not.toContain("corosync.conf");
    // A host that was removed while it was off, with its pveproxy still waiting for quorum.
    await bootHost(fixture.plan, fixture.host("pve2"));
    const removed = await fixture.tailmox("pve2", "leave", "--yes");
    expect(removed.text).toContain("E_RISK, exit 3");
    expect((await fixture.tailmox("pve2", "leave", "--yes", "--accept-risk", "no-contact")).exitCode).toBe(0);
    expect(await fixture.sh("pve2", "ls /etc/pve/nodes; ls /etc/pve/qemu-server")).toBe("pve2\n200.conf\n");
    await fixture.sh("pve2", VERIFY_CERTIFICATE);
  });

  // test/unit/membership/leave/standalone.test.ts has a kill at every change.
  test("ends well after a power cut at every twelfth change", async () => {
    await fixture.back("lived-in");
    await waitForVotes(fixture.plan, fixture.plan.hosts, { quorate: true, votes: 3 });
    const cuts = await cutEachChangeOnce(fixture, {
      host: "pve3",
      argv: ["leave", "--yes"],
      fault: "power cut",
      step: 12,
      settle: untilSettled,
      // The last cut may have come when nothing was left to do.
      isDone: ({ exitCode, text }) => exitCode === 0 || text.includes("E_NO_CLUSTER"),
    });
    expect(cuts).toBeGreaterThan(0);
    await expectLeft();
  });

  /** It is a member again, or standalone, and sees the others: then somebody runs it again. */
  async function untilSettled(): Promise<void> {
    const member = "corosync-quorumtool -s | grep -q '^Quorate: *Yes'";
    const standalone = "test -e /etc/pve/.members && test ! -e /etc/pve/corosync.conf";
    const sees = "tailscale ping -c 5 pve1 >/dev/null";
    const settled = await poll(120_000, 1_000, async () =>
      (await fixture.holds("pve3", `{ ${member} || { ${standalone}; }; } && ${sees}`)) ? true : undefined,
    );
    expect(settled).toBe(true);
  }

  async function expectLeft(): Promise<void> {
    await waitForVotes(fixture.plan, [fixture.host("pve1"), fixture.host("pve2")], {
      quorate: true,
      votes: 2,
    });
    const all = "cd /etc/pve && find nodes -name '*.conf' | sort; ls nodes";
    expect(await fixture.sh("pve3", all)).toBe("nodes/pve3/qemu-server/300.conf\npve3\n");
    expect(await fixture.sh("pve1", all)).toBe(
      "nodes/pve1/qemu-server/100.conf\nnodes/pve2/qemu-server/200.conf\npve1\npve2\n",
    );
    const named =
      "grep -rlw pve3 /etc/pve --include='*.cfg' --include=authorized_keys --include=corosync.conf";
    expect(await fixture.sh("pve1", `${named} || true`)).toBe("");
    expect(await fixture.sh("pve3", "cat /etc/pve/storage.cfg")).toContain("lvm: own3\n");
    expect(await fixture.sh("pve1", "cat /etc/pve/storage.cfg")).not.toContain("own3");
    expect(await fixture.sh("pve3", "ls /etc/pve/ha /etc/corosync 2>&1 || true")).not.toMatch(
      /resources|authkey|corosync.conf/,
    );
    expect(await fixture.sh("pve1", "ha-manager status")).not.toContain("fencing disarm");
    for (const [from, to] of [
      ["pve3", "pve1"],
      ["pve1", "pve3"],
    ]) {
      const address = await fixture.sh(String(to), "tailscale ip -4");
      const ssh = `ssh -o BatchMode=yes -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null root@${address.trim()} true`;
      expect([from, await fixture.holds(String(from), ssh)]).toEqual([from, false]);
    }
    const web = "curl -ks https://127.0.0.1:8006/ -o /dev/null -w '%{http_code}'";
    expect(await fixture.sh("pve3", web)).toMatch(/^(200|50\d|401)$/);
  }
});

const VERIFY_CERTIFICATE = "openssl verify -CAfile /etc/pve/pve-root-ca.pem /etc/pve/local/pve-ssl.pem";

const CUT_IN_KEYS = `until grep -q 'make certificates for pve1' /var/log/tailmox.log; do sleep 0.02; done
pkill -KILL -x 'tailmox|pvecm|openssl'
rm -f /etc/pve/pve-root-ca.pem; : > /etc/pve/priv/pve-root-ca.key`;

/** On pve3: HA, replication both ways, and a storage of its own. */
const LIVED_IN = `set -e
printf '\\nlvm: own3\\n\\tvgname own3\\n\\tcontent images\\n\\tnodes pve3\\n\\n' >> /etc/pve/storage.cfg
printf 'local: 300-0\\n\\ttarget pve1\\n\\tsource pve3\\n\\nlocal: 200-0\\n\\ttarget pve3\\n\\tsource pve2\\n\\n' > /etc/pve/replication.cfg
mkdir -p /etc/pve/ha
printf 'vm: 300\\n\\tstate started\\n\\nvm: 100\\n\\tstate started\\n\\n' > /etc/pve/ha/resources.cfg
sync`;
