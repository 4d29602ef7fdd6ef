import { afterAll, beforeAll, expect, test } from "bun:test";
import { REJOIN_MS } from "../../src/pve/pmxcfs.ts";
import { describeLab } from "../lab-only.ts";
import { FILL } from "../scenarios/fault-injection.ts";
import { expectFirst, untilFindings } from "../scenarios/findings.ts";
import { type Fixture, startFixture } from "../scenarios/fixture.ts";
import { untilWritable } from "../scenarios/lan-site.ts";

/** On a full disk the mock's pmxcfs ends; the real one stays, and takes no changes. */
describeLab("pmxcfs", () => {
  let fixture: Fixture;

  beforeAll(async () => {
    fixture = await startFixture("proof-pmxcfs-gives-up");
    for (const host of ["pve1", "pve2"]) expect((await fixture.up(host)).exitCode).toBe(0);
  });
  afterAll(() => fixture.close());

  test("that is well comes back to its group in the time that tailmox gives it", async () => {
    const isIn = "corosync-cpgtool | sed -n '/^pve_dcdb/,/^pve_kv/p' | grep -qw $(pidof pmxcfs)";
    const msUntilIn = `systemctl reset-failed corosync; systemctl restart corosync; since=$(date +%s%3N)
      for look in $(seq 200); do ${isIn} && break; sleep 0.1; done; echo $(($(date +%s%3N) - since))`;
    for (const host of ["pve1", "pve1", "pve2", "pve2"]) {
      const ms = Number(await fixture.sh(host, msUntilIn));
      console.log(`== ${host} is back after ${ms} ms`);
      expect(ms).toBeLessThan(REJOIN_MS);
    }
    await untilWritable(fixture, ["pve1", "pve2"]);
  });

  test("gives up on a full disk, which doctor names on each member", async () => {
    await fixture.sh("pve2", FILL);
    await fixture.sh("pve1", "for one in $(seq 12); do head -c 900000 /dev/urandom > /etc/pve/big$one; done");
    await expectFirst(fixture, "pve1", "pve-gave-up pve2");
    await expectFirst(fixture, "pve2", "pve-gave-up pve2");
  });

  test("stops up when there is room again, even with nothing in the journal", async () => {
    await fixture.sh("pve2", "rm /full*; journalctl --rotate; sleep 2; journalctl --vacuum-time=1s");
    expect(await fixture.sh("pve2", "journalctl -b -u pve-cluster")).not.toContain("[database] crit");
    const { exitCode, text } = await fixture.up("pve2");
    expect(text).toContain("/etc/pve no longer accepts changes on pve2");
    expect(exitCode).toBe(4);
    await expectFirst(fixture, "pve1", "pve-gave-up pve2");
  });

  test("has all that it missed after a restart", async () => {
    await fixture.sh("pve2", "systemctl restart pve-cluster");
    await untilWritable(fixture, ["pve1", "pve2"]);
    const isOver = (findings: readonly string[]) => !findings.includes("pve-gave-up pve2");
    expect(isOver(await untilFindings(fixture, "pve1", isOver))).toBe(true);
    expect(await fixture.sh("pve2", "stat -c %s /etc/pve/big12")).toBe("900000\n");
    expect((await fixture.up("pve2")).exitCode).toBe(0);
  });
});
