import { describe, expect, test } from "bun:test";
import { openGate } from "../../../../src/host/gate.ts";
import { openHost } from "../../../../src/host/host.ts";
import { noJournal } from "../../../../src/host/log.ts";
import { LOCAL_CONF, MASTER_CONF } from "../../../../src/pve/corosync/files.ts";
import { openCorosyncConfig } from "../../../../src/pve/corosync/publish.ts";
import { fakeHost } from "../../fake-host.ts";

const CHANGE = { what: "a test", undo: "nothing" };
const LOCK = "/etc/pve/priv/lock/file-corosync_conf";

/** `failures` are what change-pve.pl reports in its first runs. */
function open(files: Record<string, string> = {}, failures: string[] = []) {
  const { transport, changes } = fakeHost({ [MASTER_CONF]: "old", [LOCAL_CONF]: "old", ...files }, {});
  const run: typeof transport.run = async (argv, options) => {
    const reason = failures.shift();
    if (reason === undefined) return transport.run(argv, options);
    return {
      argv,
      exitCode: 1,
      stdout: `corosync.conf: ${reason}\n`,
      stderr: "",
      timedOut: false,
      durationMs: 1,
    };
  };
  const host = openHost({ ...transport, run }, openGate(noJournal), noJournal);
  return { corosync: openCorosyncConfig(host), changes };
}

describe("publishing corosync.conf", () => {
  test("replaces the expected text", async () => {
    const { corosync } = open();
    await corosync.publish("old", "new", CHANGE);
    expect(await corosync.read()).toBe("new");
  });

  test("is refused if the file has changed since it was read", async () => {
    const { corosync } = open({ [MASTER_CONF]: "theirs" });
    await expect(corosync.assertUnchanged("old")).rejects.toMatchObject({ code: "E_TUNE_CHANGED" });
    await expect(corosync.publish("old", "new", CHANGE)).rejects.toMatchObject({ code: "E_TUNE_CHANGED" });
    expect(await corosync.read()).toBe("theirs");
  });

  test.each([
    ["LOCKED", "E_TUNE_UNDERWAY"],
    ["Permission denied", "E_PVE_WRITE"],
    ["no response within 40 s", "E_TUNE_WRITE"],
  ])("reports %p as %s, and does not try again", async (reason, code) => {
    const { corosync } = open({}, [reason]);
    await expect(corosync.publish("old", "new", CHANGE)).rejects.toMatchObject({ code });
    expect(await corosync.read()).toBe("old");
  });
});

describe("waiting for the lock on corosync.conf", () => {
  test("changes and reports nothing if the file is not locked", async () => {
    const { corosync, changes } = open();
    const messages: string[] = [];
    await corosync.untilUnlocked((message) => messages.push(message));
    expect([changes, messages]).toEqual([[], []]);
  });

  test("tries again until a stale lock has expired", async () => {
    const failures = ["LOCKED", "LOCKED"];
    const { corosync } = open({ [LOCK]: "" }, failures);
    const messages: string[] = [];
    await corosync.untilUnlocked((message) => messages.push(message));
    expect(failures).toEqual([]);
    expect(messages).toEqual(["waiting for the lock on corosync.conf; a stale lock expires after 2 min"]);
  });
});
