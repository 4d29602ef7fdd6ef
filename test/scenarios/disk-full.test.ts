import { afterAll, beforeAll, test } from "bun:test";
import { describeLab } from "../lab-only.ts";
import { cutJoin, faultAtEveryChange, startTwoMembers } from "./fault-injection.ts";
import type { Fixture } from "./fixture.ts";

describeLab("a disk that fills up", () => {
  let fixture: Fixture;

  beforeAll(async () => {
    fixture = await startTwoMembers("proof-disk-full");
  });
  afterAll(() => fixture.close());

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
