import { afterAll, beforeAll, test } from "bun:test";
import { describeLab } from "../lab-only.ts";
import { cutJoin, faultAtEveryChange, startTwoMembers } from "./fault-injection.ts";
import type { Fixture } from "./fixture.ts";

describeLab("the guard or a second run ends well after a join that was cut, at every change, by", () => {
  let fixture: Fixture;

  beforeAll(async () => {
    fixture = await startTwoMembers("proof-power-join");
  });
  afterAll(() => fixture.close());

  test("a power cut of this host", () => faultAtEveryChange(fixture, cutJoin("power cut of this host")));
});
