import { describe, expect, test } from "bun:test";
import { closedGate, openGate } from "../../../../src/host/gate.ts";
import { openHost } from "../../../../src/host/host.ts";
import { noJournal } from "../../../../src/host/log.ts";
import { checkEarlierJoin, releaseGuard } from "../../../../src/membership/up/resume.ts";
import { READY_DATABASE } from "../../../../src/pve/backups.ts";
import {
  ARMED_FILE,
  GUARD_DIR,
  JOINING_FILE,
  REPORT_FILE,
} from "../../../../src/state/records/join-guard.ts";
import { type FakeHost, fakeHost } from "../../fake-host.ts";

const armedUntil = (firesAt: string) =>
  JSON.stringify({
    ...{ node: "pve3", cluster: "tailmox", unit: "tailmox-join-1", copies: "/c", saved: [], absent: [] },
    ...{ armedAt: "2026-11-23T07:00:00Z", firesAt, boot: "5d1c" },
  });
const report = (outcome: string) =>
  JSON.stringify({
    ...{ outcome, node: "pve3", cluster: "tailmox", at: "2026-11-23T07:03:02.123Z" },
    ...{ files: 14, differing: [], copies: "/c" },
  });
const JOINING = { [JOINING_FILE]: "" };
const HALF = { "/etc/pve/.members": '{"nodename": "pve3", "version": 1}' };
const BUSY = { "systemctl show": "ActiveState=active\n", "corosync-quorumtool": "" };
const MEMBER = `{"nodename": "pve3", "version": 3,
 "cluster": { "name": "tailmox", "version": 2, "nodes": 2, "quorate": 1 }, "nodelist": {} }`;

async function notesOf(fake: FakeHost, dryRun = false): Promise<string> {
  const lines: string[] = [];
  const silent = { update: () => {}, ok: () => {}, absent: () => {}, warn: () => {}, pause: () => {} };
  const progress = {
    phase: () => silent,
    step: () => silent,
    visit: () => {},
    plan: () => {},
    note: (...more: readonly string[]) => lines.push(...more),
  };
  const host = openHost(fake.transport, dryRun ? closedGate : openGate(noJournal), noJournal);
  await checkEarlierJoin(host, { dryRun }, progress);
  await releaseGuard(host, { dryRun }, progress);
  return lines.join("\n");
}

describe("the rollback's report", () => {
  test("is shown once", async () => {
    const fake = fakeHost({ ...HALF, [REPORT_FILE]: report("restored") }, {});
    expect(await notesOf(fake)).toContain("pve3 was rolled back (2026-11-23 07:03:02 UTC)");
    expect(await notesOf(fake)).toBe("");
  });

  test("is shown every time while the rollback has failed, and a dry run keeps it", async () => {
    const failed = fakeHost({ ...HALF, [REPORT_FILE]: report("failed") }, {});
    expect(await notesOf(failed)).toContain("has not been rolled back yet");
    expect(await notesOf(failed)).toContain("has not been rolled back yet");
    const fake = fakeHost({ ...HALF, [REPORT_FILE]: report("restored") }, {});
    expect(await notesOf(fake, true)).toContain("was rolled back");
    expect(fake.changes).toEqual([]);
  });
});

describe("while a rollback is armed", () => {
  test("a host that is not a quorate node is refused, and the error says when the rollback fires", async () => {
    const soon = fakeHost({ ...HALF, ...JOINING, [ARMED_FILE]: armedUntil("2999-01-01T00:00:00Z") }, BUSY);
    await expect(notesOf(soon)).rejects.toMatchObject({
      code: "E_GUARD_ARMED",
      likely: expect.stringMatching(/at \d\d:/),
    });
    const booted = fakeHost({ ...HALF, ...JOINING, [ARMED_FILE]: armedUntil("2020-01-01T00:00:00Z") }, BUSY);
    await expect(notesOf(booted)).rejects.toMatchObject({
      likely: expect.stringContaining("120 s after boot"),
    });
    await Bun.sleep(1);
    expect([...soon.changes, ...booted.changes]).toEqual([]);
  });

  test("it is disarmed if the earlier run ended before pvecm began, and this run starts over", async () => {
    const sum = `${"a".repeat(64)}  /etc/pve/storage.cfg\n`;
    const fake = fakeHost(
      { ...HALF, ...JOINING, "/c/digests": sum, [ARMED_FILE]: armedUntil("2999-01-01T00:00:00Z") },
      { "systemctl show": "ActiveState=inactive\n", find: sum },
    );
    await notesOf(fake);
    expect(await fake.transport.text(ARMED_FILE)).toBeUndefined();
    expect(fake.changes.join("\n")).not.toMatch(/stop pve-cluster/);
  });

  const JOINED = {
    ...JOINING,
    "/etc/pve/.members": MEMBER,
    "/etc/pve/nodes/pve3/pve-ssl.pem": "PEM",
    [ARMED_FILE]: armedUntil("2999-01-01T00:00:00Z"),
  };
  const QUORATE = "Quorate: Yes\nExpected votes: 2\nTotal votes: 2\n";
  const ENDED = { "systemctl show": "ActiveState=inactive\n", "corosync-quorumtool": QUORATE };

  test("a quorate node continues, and disarms it", async () => {
    const fake = fakeHost(JOINED, ENDED);
    expect(await notesOf(fake)).toContain("backed up in /c");
    expect(await fake.transport.text(ARMED_FILE)).toBeUndefined();
    expect(fake.changes).toContain("run systemctl disable --quiet --now tailmox-guard-boot.timer");
  });

  test("a host whose join has succeeded continues, even if its cluster has no quorum now", async () => {
    const files = { ...JOINED, "/etc/pve/.members": MEMBER.replace('"quorate": 1', '"quorate": 0') };
    const fake = fakeHost(files, { ...ENDED, "corosync-quorumtool": QUORATE.replace("Yes", "No") });
    await fake.transport.remove(JOINING_FILE);
    expect(await notesOf(fake)).toContain("backed up in /c");
  });

  test("the leftovers of an interrupted disarming are removed", async () => {
    const left = fakeHost({ "/etc/pve/.members": MEMBER, [`${GUARD_DIR}/tailmox`]: "the program" }, ENDED);
    expect(await notesOf(left)).toBe("");
    expect(left.changes).toContain(`run rm -rf -- ${GUARD_DIR} ${READY_DATABASE}`);
    const none = fakeHost({ "/etc/pve/.members": MEMBER }, ENDED);
    expect(await notesOf(none)).toBe("");
  });

  test("up waits for a pvecm that has outlived tailmox, because it writes root's keys last", async () => {
    const { transport, changes } = fakeHost(JOINED, ENDED);
    const states = ["active", "active", "inactive"];
    const seen: string[] = [];
    const run: typeof transport.run = async (argv, options) => {
      const base = await transport.run(argv, options);
      if (argv[1] !== "show") return base;
      const state = states.shift() ?? "inactive";
      seen.push(`${state} ${changes.length}`);
      return { ...base, stdout: `ActiveState=${state}\n` };
    };
    expect(await notesOf({ transport: { ...transport, run }, changes })).toContain("backed up in /c");
    expect(seen.slice(0, 3)).toEqual(["active 0", "active 0", "inactive 0"]);
  });
});
