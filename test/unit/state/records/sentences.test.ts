import { expect, test } from "bun:test";
import { parseState } from "../../../../src/host/state-file.ts";
import { HOLDS_STATE } from "../../../../src/state/records/holds.ts";
import { NEEDED_STATE } from "../../../../src/state/records/no-quorum.ts";
import { TESTS_STATE } from "../../../../src/state/records/scheduled-tests.ts";

test.each([
  ["the DNS server 192.168.1.53 is guest 100 (pihole) on the host itself", "192.168.1.53"],
  ["the control server 2001:db8::7 is guest 100", "2001:db8::7"],
  ["guest 100 is named headscale", undefined],
])("an earlier release's need %j has the address %j", (reason, address) => {
  const neededGuests = [{ guest: "100", node: "pve1", reason, isRouter: false }];
  const [need] = parseState(NEEDED_STATE, JSON.stringify({ neededGuests }))?.neededGuests ?? [];
  expect([need?.guest, need?.usedAt]).toEqual(["100", address]);
});

test("an earlier release's hold that awaits the owner is recognized", () => {
  const guests = [
    "changes to /etc/pve that affect the guest wait for your decision",
    "two guests have this VMID",
  ].map((reason) => ({ guest: "100", isOwn: false, state: "waiting", reason }));
  const state = parseState(HOLDS_STATE, JSON.stringify({ schemaVersion: 1, guests }));
  expect(state?.guests.map(({ awaitsOwner }) => awaitsOwner)).toEqual([true, undefined]);
});

test("an earlier release's test that has found damage is recognized, unless its field says otherwise", () => {
  const failed = { guest: "100", outcome: "failed", atMs: 1 };
  const message = "its replica on pve2 differed from its source";
  const testResults = [
    { ...failed, message },
    { ...failed, message, isDamaged: false },
    { ...failed, message: "it did not boot" },
  ];
  const stored = { nextTests: { schedule: "monthly", afterMs: 1 }, testQueue: [], testResults };
  const state = parseState(TESTS_STATE, JSON.stringify(stored));
  expect(state?.testResults.map(({ isDamaged }) => isDamaged)).toEqual([true, false, undefined]);
});
