import { afterAll, beforeAll, test } from "bun:test";
import { describeLab } from "../lab-only.ts";
import { cutJoin, faultAtEveryChange, startTwoMembers } from "./fault-injection.ts";
import type { Fixture } from "./fixture.ts";

describeLab("the guard or a second run ends well after a join that was cut, at every change, by", () => {
  let fixture: Fixture;

  beforeAll(async () => {
    fixture = await startTwoMembers("proof-faults-join");
  });
  afterAll(() => fixture.close());

  test("a SIGKILL of tailmox", () => faultAtEveryChange(fixture, cutJoin("SIGKILL of tailmox")));
});
