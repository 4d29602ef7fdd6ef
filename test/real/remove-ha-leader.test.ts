import { afterAll, beforeAll, expect, test } from "bun:test";
import { waitForVotes } from "../../lab/flows/cut-and-return.ts";
import { crashHost } from "../../lab/machines/power.ts";
import { poll } from "../../src/host/run.ts";
import { describeLab } from "../lab-only.ts";
import { type Fixture, STARTABLE, startFixture } from "../scenarios/fixture.ts";

/** HA's managers of Proxmox itself: the lab's mock keeps their files and does nothing with them. */
describeLab("tailmox remove of the host that led HA", () => {
  let fixture: Fixture;
  beforeAll(async () => {
    fixture = await startFixture("proof-ha-leader");
  });
  afterAll(() => fixture.close());

  const untilHaSays = (host: string, pattern: RegExp, seconds: number) =>
    poll(seconds * 1_000, 3_000, async () => {
      const text = await fixture.sh(host, "ha-manager status 2>&1 || true");
      return pattern.test(text) ? text : undefined;
    });

  test("its guests run elsewhere, and HA looks after new ones", async () => {
    const { sh, plan, host } = fixture;
    for (const name of ["pve1", "pve2", "pve3"]) expect((await fixture.up(name)).exitCode).toBe(0);
    // Whoever is there alone leads.
    for (const name of ["pve1", "pve2"]) await sh(name, "systemctl stop pve-ha-crm");
    await sh(
      "pve3",
      `for id in 310 312; do qm create $id ${STARTABLE}; done
       ha-manager add vm:310 --state started; ha-manager add vm:312 --state disabled`,
    );
    expect(await untilHaSays("pve3", /master pve3 \(active.*vm:310 \(pve3, started\)/s, 180)).toBeDefined();
    for (const name of ["pve1", "pve2"]) await sh(name, "systemctl start pve-ha-crm");

    await crashHost(plan, host("pve3"));
    await waitForVotes(plan, ["pve1", "pve2"].map(host), { quorate: true, votes: 2 });
    expect((await fixture.tailmox("pve1", "remove", "pve3", "--yes")).exitCode).toBe(0);
    const guests = await sh("pve1", "ls /etc/pve/nodes/*/qemu-server/ | grep conf");
    expect(guests.trim().split("\n").sort()).toEqual(["310.conf", "312.conf"]);

    await sh("pve2", `qm create 250 ${STARTABLE}; ha-manager add vm:250 --state started`);
    const both = /vm:250 \(pve2, started\).*vm:310 \(pve[12], started\)/s;
    expect(await untilHaSays("pve1", both, 180)).toBeDefined();
  });
});
