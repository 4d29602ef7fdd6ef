import { describe, expect, test } from "bun:test";
import { UserError } from "../../../../src/errors.ts";
import { openGate, openHost } from "../../../../src/host/host.ts";
import { noJournal } from "../../../../src/host/log.ts";
import { publishConf, untilConfUnlocked } from "../../../../src/links/tune/publish.ts";
import { fakeHost } from "../../fake-host.ts";

const conf = { "/etc/pve/corosync.conf": "old", "/etc/corosync/corosync.conf": "old" };
const words = { what: "a test", undo: "nothing" };

function made(files: Record<string, string>, react?: Parameters<typeof fakeHost>[2]) {
  const fake = fakeHost(files, {}, react);
  return { changes: fake.changes, host: openHost(fake.transport, openGate(noJournal), noJournal) };
}

async function codeOf(act: Promise<unknown>): Promise<string> {
  const error = await act.then(
    () => undefined,
    (thrown: unknown) => thrown,
  );
  return error instanceof UserError ? error.code : "no error";
}

describe("replacing the cluster's corosync.conf", () => {
  test("is done under Proxmox's lock, with a new file and a rename", async () => {
    const { host, changes } = made(conf);
    await publishConf(host, "old", "new", words);
    expect(await host.text("/etc/pve/corosync.conf")).toBe("new");
    expect(changes).toEqual([
      "run mkdir -p /etc/pve/priv/lock",
      "run mkdir /etc/pve/priv/lock/file-corosync_conf",
      "run dd of=/etc/pve/corosync.conf.tailmox status=none",
      "run mv -f -T /etc/pve/corosync.conf.tailmox /etc/pve/corosync.conf",
      "run rmdir /etc/pve/priv/lock/file-corosync_conf",
    ]);
  });

  test("is refused when somebody else has changed the file, and the lock is released", async () => {
    const { host, changes } = made({ ...conf, "/etc/pve/corosync.conf": "theirs" });
    expect(await codeOf(publishConf(host, "old", "new", words))).toBe("E_TUNE_CHANGED");
    expect(await host.text("/etc/pve/corosync.conf")).toBe("theirs");
    expect(changes.at(-1)).toBe("run rmdir /etc/pve/priv/lock/file-corosync_conf");
  });

  test("without quorum nothing is written", async () => {
    const { host } = made(conf, (line) =>
      line.startsWith("mkdir") ? { exitCode: 1, stderr: "mkdir: Permission denied" } : undefined,
    );
    expect(await codeOf(publishConf(host, "old", "new", words))).toBe("E_PVE_WRITE");
    expect(await host.text("/etc/pve/corosync.conf")).toBe("old");
  });
});

describe("waiting for the lock of corosync.conf", () => {
  const LOCK = "/etc/pve/priv/lock/file-corosync_conf";

  test("changes and says nothing where there is none", async () => {
    const { host, changes } = made(conf);
    const said: string[] = [];
    await untilConfUnlocked(host, (words) => said.push(words));
    expect([changes, said]).toEqual([[], []]);
  });

  test("asks pmxcfs to drop one that was left behind, and leaves none", async () => {
    let asked = false;
    const { host, changes } = made({ ...conf, [LOCK]: "" }, (line) => {
      if (line === `touch -d @0 ${LOCK}`) asked = true;
      return line === `mkdir ${LOCK}` && !asked ? { exitCode: 1, stderr: "mkdir: File exists" } : undefined;
    });
    const said: string[] = [];
    await untilConfUnlocked(host, (words) => said.push(words));
    expect(changes.slice(-3)).toEqual([`run touch -d @0 ${LOCK}`, `run mkdir ${LOCK}`, `run rmdir ${LOCK}`]);
    expect(said).toEqual(["waiting for the lock on corosync.conf; a stale lock expires after 2 min"]);
  });
});
