import { afterAll, beforeAll, expect, test } from "bun:test";
import { waitForVotes } from "../../lab/flows/cut-and-return.ts";
import { tailnetAddress } from "../../lab/flows/latency-matrix.ts";
import { describeLab } from "../lab-only.ts";
import { type Fixture, startFixture } from "./fixture.ts";

/** All tests on one lab: two clusters of one tag become one, and every member knows all names. */
describeLab("two clusters that were founded at once", () => {
  let fixture: Fixture;

  beforeAll(async () => {
    fixture = await startFixture("e2e-one-cluster", {
      sites: [{ name: "a" }, { name: "b" }],
      hosts: [
        { name: "PVE1", site: "a", release: "pve9", tailscale: true },
        { name: "pve2", site: "b", release: "pve8", tailscale: true },
      ],
      defaultLink: { rttMs: 20 },
    });
    expect((await fixture.up("PVE1", "--create")).exitCode).toBe(0);
    // Nobody sees the other one's cluster: the first host has left the tailnet for a moment.
    await fixture.sh("PVE1", "tailscale down");
  });

  afterAll(() => fixture.close());

  test("a create ignores a peer of which nothing is known when it is named, and says so", async () => {
    const { exitCode, text } = await fixture.up("pve2", "--without", "pve1");
    expect(text).toContain("Without pve1");
    expect(exitCode).toBe(0);
    await fixture.sh("PVE1", "tailscale up");
  });

  test("the one with the lower address stays as it is", async () => {
    const { exitCode, text } = await fixture.up("PVE1");
    expect(text).toContain("Nothing to do");
    expect(exitCode).toBe(0);
  });

  test("no host joins without a shell on the member, and nothing is dissolved for it", async () => {
    const barred = "/etc/ssh/sshd_config.d/00-test.conf";
    await fixture.sh("PVE1", `echo PasswordAuthentication no > ${barred}; systemctl reload ssh`);
    const { exitCode, text } = await fixture.up("pve2");
    expect(text).toContain("E_PASSWORD, exit 4");
    expect(exitCode).toBe(4);
    expect(await fixture.sh("pve2", "cat /etc/pve/.members")).toContain('"nodes": 1');
    await fixture.sh("PVE1", `rm ${barred}; systemctl reload ssh`);
  });

  test("the other one is dissolved, with its /etc/pve as it was, and joins", async () => {
    const { exitCode, text } = await fixture.up("pve2");
    expect(text).toMatch(/dissolve: standalone, \d+ files in \/etc\/pve unchanged\s+([\d.]+ s\s+)?ok/);
    expect(exitCode).toBe(0);
    await waitForVotes(fixture.plan, fixture.plan.hosts, { quorate: true, votes: 2 });
    const members = await fixture.sh("PVE1", "cat /etc/pve/.members");
    expect(members).toContain('"PVE1"');
    expect(members).toContain('"pve2"');
  });

  test.each(["PVE1", "pve2"])("names that a member has lost are fixed by up on %s", async (mender) => {
    await expectNames();
    const pids = await fixture.sh("PVE1", "systemctl show pve-cluster --property=MainPID");
    await fixture.sh("PVE1", "sed -i /pve2/d /etc/hosts");
    expect((await fixture.up(mender)).exitCode).toBe(0);
    await expectNames();
    expect(await fixture.sh("PVE1", "systemctl show pve-cluster --property=MainPID")).toBe(pids);
    for (const host of fixture.plan.hosts)
      expect((await fixture.up(host.name)).text).toContain("Nothing to do");
  });

  async function expectNames(): Promise<void> {
    for (const host of fixture.plan.hosts) {
      for (const other of fixture.plan.hosts) {
        const [address] = (await fixture.sh(host.name, `getent ahostsv4 ${other.name}`)).split(/\s/);
        expect(address).toBe((await tailnetAddress(fixture.plan, other)) ?? "");
      }
    }
  }
});
