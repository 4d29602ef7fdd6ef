import { afterAll, beforeAll, expect, test } from "bun:test";
import { waitForVotes } from "../../lab/flows/cut-and-return.ts";
import { bootHost } from "../../lab/machines/boot.ts";
import { crashHost } from "../../lab/machines/power.ts";
import { describeLab } from "../lab-only.ts";
import { succeeds } from "./failovers.ts";
import { type Fixture, startFixture } from "./fixture.ts";

const NAMES = ["pve1", "pve2", "pve3", "pve4", "pve5"];

/** pve3 runs only now and then. Each test goes on where the one before ended. */
describeLab("a member that is off on purpose", () => {
  let lab: Fixture;
  const votes = (count: number) =>
    waitForVotes(lab.plan, [lab.host("pve1")], { quorate: true, votes: count });

  beforeAll(async () => {
    lab = await startFixture("proof-away", {
      sites: NAMES.map((name) => ({ name: `at-${name}` })),
      hosts: NAMES.map((name) => ({
        name,
        site: `at-${name}`,
        release: name === "pve3" ? "pve8" : "pve9",
        tailscale: true,
      })),
    });
    for (const name of NAMES.slice(0, 3)) expect((await lab.up(name)).exitCode).toBe(0);
    await crashHost(lab.plan, lab.host("pve3"));
    await votes(2);
  });
  afterAll(() => lab.close());

  test("is one quiet line in status and doctor, and no fault for up", async () => {
    expect(await succeeds(lab, "pve2", "away pve3")).toContain(
      "Joins, tune and remove will be refused while pve3 is offline",
    );
    for (const command of ["status", "doctor"]) {
      const { exitCode, text } = await lab.tailmox("pve1", command);
      expect(text).toContain("pve3 is offline on purpose");
      expect(text).toMatch(/(none|no further node) may fail/);
      expect(exitCode).toBe(0);
    }
    expect(await succeeds(lab, "pve2", "up")).toContain("Nothing to do");
  });

  test("stops tune until it was seen to catch up at boot", async () => {
    const { exitCode, text } = await lab.tailmox("pve1", "tune", "--yes", "--to", "pve-9");
    expect(text).toContain("not confirmed that it fetches the latest corosync.conf");
    expect(exitCode).toBe(4);
    await bootHost(lab.plan, lab.host("pve3"));
    await votes(3);
    expect(await succeeds(lab, "pve2", "away pve3")).not.toContain("will be refused");
    await crashHost(lab.plan, lab.host("pve3"));
    await votes(2);
    const tuned = await succeeds(lab, "pve1", "tune --to pve-9 --accept-risk worse");
    expect(tuned).toMatch(
      /pve3 is marked as away, and will fetch this change.*All nodes have the new settings/,
    );
  });

  test("stops a join that would cost the quorum, and comes back with the new timers", async () => {
    const { exitCode, text } = await lab.up("pve4");
    expect(text).toMatch(/3 votes are needed as soon as the join begins.*Nothing was changed/);
    expect(exitCode).toBe(4);
    await comesBack(3);
    expect((await lab.up("pve4")).exitCode).toBe(0);
  });

  test("lets a host join where the others have votes enough", async () => {
    await crashHost(lab.plan, lab.host("pve3"));
    await votes(3);
    const { exitCode, text } = await lab.up("pve5");
    expect(text).toMatch(/pve3 is marked as away, and will fetch this change.*4 of 5 votes/);
    expect(text).not.toContain("cannot form a cluster");
    expect(exitCode).toBe(0);
  });

  test("lets a dead host be removed, and comes back to the members of today", async () => {
    await crashHost(lab.plan, lab.host("pve4"));
    await votes(3);
    // The count of votes can be ahead of the list of members.
    await lab.sh("pve1", "until corosync-quorumtool -s | grep -q '^Nodes: *3$'; do sleep 0.2; done", 60_000);
    expect(await succeeds(lab, "pve1", "remove pve4")).toContain(
      "pve3 is marked as away, and will fetch this change",
    );
    await comesBack(4);
    await lab.sh("pve5", "timeout 20 touch /etc/pve/written");
    await lab.sh("pve3", "timeout 20 rm /etc/pve/written");
    expect((await lab.tailmox("pve3", "doctor")).exitCode).toBe(0);
    await succeeds(lab, "pve3", "up");
    expect(await lab.sh("pve3", "cat /etc/hosts")).toMatch(/^(?!.*pve4).*pve5/s);
  });

  async function comesBack(count: number): Promise<void> {
    await bootHost(lab.plan, lab.host("pve3"));
    await votes(count);
    expect(await lab.sh("pve3", "journalctl -b -o cat -u corosync")).toMatch(/took version \d+ from pve/);
  }
});
