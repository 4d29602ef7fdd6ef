import { afterAll, beforeAll, expect, test } from "bun:test";
import { waitForVotes } from "../../lab/flows/cut-and-return.ts";
import scenario from "../../lab/scenarios/qdevice.ts";
import { describeLab } from "../lab-only.ts";
import { type Fixture, STARTABLE, startFixture } from "./fixture.ts";
import { sendLargeMessages } from "./large-messages.ts";
import { allowVotes, logInWitness } from "./witness.ts";

/** Two nodes with a QDevice, and an HA resource where the programs have HA. Nobody can log in to the QDevice host. */
describeLab("the QDevice follows the number of nodes", () => {
  let fixture: Fixture;
  let since = "";

  beforeAll(async () => {
    const third = { name: "pve3", site: "rented", release: "pve9", tailscale: true } as const;
    const hosts = [...scenario.hosts, third].map((host) => ({ ...host, release: "pve9" as const }));
    fixture = await startFixture("proof-qdevice-nodes", { ...scenario, hosts });
    for (const host of ["pve1", "pve2"]) expect((await fixture.up(host)).exitCode).toBe(0);
    await logInWitness(fixture);
    await allowVotes(fixture, "tcp:5403");
    expect((await fixture.tailmox("pve1", "qdevice", "add", "root@witness", "--yes")).exitCode).toBe(0);
    await fixture.sh("witness", "rm /root/.ssh/authorized_keys");
    await fixture.sh(
      "pve1",
      `[ -e /usr/sbin/pve-ha-crm ] || exit 0
      qm create 100 ${STARTABLE} && ha-manager add vm:100
      until ha-manager status | grep -q 'vm:100 (pve1, started)'; do sleep 2; done`,
    );
  });
  afterAll(() => fixture.close());

  test("it votes again after `away` has restarted corosync on both nodes for small messages", async () => {
    const nodes = ["pve1", "pve2"] as const;
    await sendLargeMessages(fixture, nodes);
    await waitForVotes(fixture.plan, nodes.map(fixture.host), { quorate: true, votes: 3 });

    const said = await fixture.tailmox("pve1", "away", "pve2", "--yes");

    expect(said.text).toContain("restart it on pve1, pve2");
    expect(said.exitCode).toBe(0);
    since = (await fixture.sh("pve1", "date +@%s")).trim();
    for (const node of nodes) {
      expect(await fixture.sh(node, "corosync-cmapctl -g totem.netmtu")).toContain("= 1080");
      expect((await fixture.sh(node, "pvecm status")).match(/ A,V,NMW /g)).toHaveLength(2);
    }
    await expectVotes(nodes, 3);
    expect((await fixture.tailmox("pve1", "back", "pve2", "--yes")).exitCode).toBe(0);
  });

  test("it is set aside when a third node joins", async () => {
    const said = await fixture.up("pve3");
    expect(said.exitCode).toBe(0);
    expect(said.text).toContain("set aside; 3 nodes do not need it");
    await expectVotes(["pve1", "pve2", "pve3"], 3);
    expect(await fixture.holds("pve1", "systemctl is-enabled corosync-qdevice")).toBe(false);
  });

  test("it is put back when a node leaves, also on the node that joined later", async () => {
    const said = await fixture.tailmox("pve2", "leave", "--yes");
    expect(said.exitCode).toBe(0);
    expect(said.text).toContain("its vote reaches 2 nodes");
    await expectVotes(["pve1", "pve3"], 3);
    expect((await fixture.sh("pve3", "pvecm status")).match(/ A,V,NMW /g)).toHaveLength(2);
  });

  test("it is set aside when one of two nodes leaves", async () => {
    expect((await fixture.tailmox("pve3", "leave", "--yes")).exitCode).toBe(0);
    await expectVotes(["pve1"], 1);
    expect(await fixture.holds("pve3", "systemctl is-enabled corosync-qdevice")).toBe(false);
  });

  async function expectVotes(nodes: readonly string[], votes: number): Promise<void> {
    await waitForVotes(fixture.plan, nodes.map(fixture.host), { quorate: true, votes });
    expect(await fixture.sh("pve1", "corosync-quorumtool -s")).toMatch(
      RegExp(`Expected votes: +${votes}\\n`),
    );
    // A single node loses quorum within the reload that takes its QDevice out (docs/dev/facts/corosync.md#votes).
    const log = await fixture.sh("pve1", `journalctl -u corosync --since ${since}`);
    expect(log.match(/non-primary/g)?.length ?? 0).toBeLessThanOrEqual(nodes.length === 1 ? 1 : 0);
    if (!(await fixture.holds("pve1", "test -e /usr/sbin/pve-ha-crm"))) return;
    expect(await fixture.sh("pve1", "ha-manager status")).toMatch(/fencing (armed|standby)/);
    // The nodes follow the master within seconds.
    await fixture.sh("pve1", "while ha-manager status | grep -Eq 'disarm|freeze'; do sleep 2; done", 90_000);
    expect(await fixture.sh("pve1", "qm status 100")).toContain("running");
  }
});
