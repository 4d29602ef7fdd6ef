import { afterAll, beforeAll, expect, test } from "bun:test";
import { describeLab } from "../lab-only.ts";
import { cutJoin, FILL, faultAtEveryChange, startTwoMembers } from "./fault-injection.ts";
import { expectFirst, untilFindings } from "./findings.ts";
import type { Fixture } from "./fixture.ts";
import { untilWritable } from "./lan-house.ts";

describeLab("a disk that fills up", () => {
  let fixture: Fixture;

  beforeAll(async () => {
    fixture = await startTwoMembers("proof-disk-full");
  });
  afterAll(() => fixture.close());

  // The stand-in's pmxcfs ends instead.
  test.if(Boolean(process.env.TAILMOX_LAB_ROOTFS))("makes pmxcfs give up, which doctor names", async () => {
    await fixture.sh("pve2", FILL);
    await fixture.sh("pve1", "for one in $(seq 12); do head -c 900000 /dev/urandom > /etc/pve/big$one; done");
    await expectFirst(fixture, "pve1", "pve-gave-up pve2");
    await expectFirst(fixture, "pve2", "pve-gave-up pve2");
    await fixture.tailmox("pve1", "doctor");
    await fixture.sh("pve2", "rm /full*; systemctl restart pve-cluster");
    await untilWritable(fixture, ["pve1", "pve2"]);
    const isOver = (findings: readonly string[]) => !findings.includes("pve-gave-up pve2");
    expect(isOver(await untilFindings(fixture, "pve1", isOver))).toBe(true);
    expect(await fixture.sh("pve2", "stat -c %s /etc/pve/big12")).toBe("900000\n");
  });

  test("at every second change of a create leaves what a second run ends well", () =>
    faultAtEveryChange(fixture, {
      snapshot: "staged",
      host: "pve1",
      fault: "full disk",
      members: ["pve1"],
      step: 2,
    }));

  test("at every second change of a join, too", () =>
    faultAtEveryChange(fixture, { ...cutJoin("full disk"), step: 2 }));
});
