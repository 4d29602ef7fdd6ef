import { describe, expect, test } from "bun:test";
import * as fc from "fast-check";
import { openGate } from "../../../../src/host/gate.ts";
import { openHost } from "../../../../src/host/host.ts";
import { noJournal } from "../../../../src/host/log.ts";
import { COPY_DATABASE, LOST_LOG } from "../../../../src/host/pve-database.ts";
import { APPLY_UNIT } from "../../../../src/host/session.ts";
import { armGuard, type GuardSpec, guardUnits } from "../../../../src/membership/rollback/arm.ts";
import { compareDigests } from "../../../../src/membership/rollback/restore.ts";
import { missingKeys, runGuard } from "../../../../src/membership/rollback/service.ts";
import {
  ARMED_FILE,
  BOOT_ID,
  formatGuard,
  GUARD_DIR,
  JOINING_FILE,
  REPORT_FILE,
  RUN_FILE,
  readArmed,
  readReport,
} from "../../../../src/state/records/join-guard.ts";
import { type Answers, fakeHost } from "../../fake-host.ts";

const SPEC: GuardSpec = {
  node: "pve3",
  cluster: "tailmox",
  unit: "tailmox-join-7",
  joinTimeoutMs: 120_000,
  program: ["/root/tailmox"],
};
const NOW = new Date("2026-11-23T07:00:00Z");
const SUM = "a".repeat(64);
const TOOLS: Answers = { [COPY_DATABASE.join(" ")]: "", diff: "", find: `${SUM}  /etc/pve/storage.cfg\n` };
const ALONE = { "/etc/pve/.members": '{"nodename": "pve3", "version": 1}', [BOOT_ID]: "5d1c\n" };
const MEMBER = `{"nodename": "pve3", "version": 3,
 "cluster": { "name": "tailmox", "version": 2, "nodes": 2, "quorate": 1 },
 "nodelist": { "pve3": { "id": 2, "online": 1, "ip": "100.64.0.3"} } }`;
const QUORATE = "Quorate:          Yes\nExpected votes:   2\nTotal votes:      2\n";

/** A host on which a join was begun, or one where pvecm has not come so far. */
async function armed(answers: Answers = {}, begun = true) {
  const copies = "/var/lib/tailmox/backups/join-2026-11-23T07-00-00-000Z";
  const fake = fakeHost(
    {
      ...ALONE,
      "/etc/corosync/uidgid.d/README": "",
      "/root/.ssh/authorized_keys": "ssh-ed25519 AAAAmine me@laptop\n",
    },
    {
      "systemctl show": "ActiveState=inactive\n",
      "corosync-quorumtool": { exitCode: 1, stderr: "Cannot initialize QUORUM service" },
      ...TOOLS,
      ...answers,
    },
  );
  await armGuard(fake.transport, SPEC, NOW);
  if (begun) await fake.transport.write("/etc/corosync/authkey", "key", 0o400);
  const earlier = fake.changes.length;
  const host = openHost(fake.transport, openGate(noJournal), noJournal);
  return { fake, host, copies, since: () => fake.changes.slice(earlier) };
}

describe("the rollback's units", () => {
  const units = guardUnits(["/var/lib/tailmox/guard/tailmox"], 120);

  test("fire 60 s after the join's timeout, and 120 s after a boot", () => {
    expect(units.get("tailmox-guard.timer")).toContain("\nOnActiveSec=180\n");
    expect(units.get("tailmox-guard-boot.timer")).toContain("\nOnBootSec=120\n");
  });

  test("need no network, and only the boot timer is enabled", () => {
    for (const text of units.values()) expect(text).not.toMatch(/network|tailscale/);
    expect([...units].filter(([, text]) => text.includes("[Install]")).map(([name]) => name)).toEqual([
      "tailmox-guard-boot.timer",
    ]);
  });
});

describe("arming", () => {
  test("makes the backup, then writes the state file, then starts the timer", async () => {
    const { fake, copies } = await armed();
    const at = (words: string) => fake.changes.findIndex((change) => change.includes(words));
    const places = [
      `write ${copies}/digests`,
      `write ${ARMED_FILE}`,
      "enable --quiet tailmox-guard-boot.timer",
      "restart tailmox-guard.timer",
    ].map(at);
    expect(places).not.toContain(-1);
    expect(places).toEqual([...places].sort((a, b) => a - b));
    expect(await fake.transport.text(`${copies}/authorized_keys`)).toContain("me@laptop");
    expect(await readArmed(fake.transport)).toMatchObject({ firesAt: "2026-11-23T07:03:00.000Z" });
  });

  test("arms nothing if the database's backup is damaged", async () => {
    const damaged = { exitCode: 1, stderr: "the copy of the database is no good: *** in database main ***" };
    const fake = fakeHost(ALONE, { ...TOOLS, [COPY_DATABASE.join(" ")]: damaged });
    await expect(armGuard(fake.transport, SPEC, NOW)).rejects.toMatchObject({ code: "E_GUARD" });
    await Bun.sleep(0);
    expect(await fake.transport.list(GUARD_DIR)).toEqual([]);
    expect(fake.changes.join("\n")).not.toContain("systemctl");
  });
});

test("arms nothing if the backup would be outdated, until pve-cluster is restarted", async () => {
  const lost = { exitCode: LOST_LOG, stderr: "pmxcfs writes into a log that was deleted" };
  const fake = fakeHost(ALONE, { ...TOOLS, [COPY_DATABASE.join(" ")]: lost });
  const refused = await armGuard(fake.transport, SPEC, NOW).catch((error: unknown) => error);
  expect(refused).toMatchObject({ code: "E_GUARD", fix: expect.stringContaining("tailmox doctor --fix") });
});

describe("the automatic rollback", () => {
  test("does nothing if it is not armed", async () => {
    const fake = fakeHost(ALONE, {});
    expect(await runGuard(openHost(fake.transport, openGate(noJournal), noJournal))).toBeUndefined();
    expect(fake.changes).toEqual([]);
  });

  test("restores a host that is not a quorate node: it stops the run and pvecm, then corosync, then changes files", async () => {
    const { fake, host, since } = await armed();
    expect(await runGuard(host)).toMatchObject({ outcome: "restored", files: 1, differing: [] });
    const at = (words: string) => since().findIndex((change) => change.includes(words));
    const order = [
      `systemctl stop ${APPLY_UNIT} tailmox-join-7`,
      "systemctl stop pve-cluster corosync",
      "mv -f -T -- /var/lib/pve-cluster/config.db.tailmox /var/lib/pve-cluster/config.db",
      "systemctl start pve-cluster",
      `remove ${ARMED_FILE}`,
      "disable --quiet --now tailmox-guard-boot.timer",
      `write ${REPORT_FILE}`,
    ].map(at);
    expect(order).not.toContain(-1);
    expect(order).toEqual([...order].sort((a, b) => a - b));
    expect(await readReport(fake.transport)).toMatchObject({ outcome: "restored", node: "pve3" });
  });

  test("does not stop a run that started it: that run has to report the result", async () => {
    const { fake, host, since } = await armed();
    await fake.transport.remove(RUN_FILE);
    expect(await runGuard(host)).toMatchObject({ outcome: "restored" });
    expect(since().join("\n")).not.toContain(APPLY_UNIT);
  });

  test("does not restore a host that pvecm has not changed, so later edits are kept", async () => {
    const { fake, host, since } = await armed({ find: `${SUM}  /etc/pve/storage.cfg\n` }, false);
    expect(await runGuard(host)).toMatchObject({ outcome: "untouched" });
    expect(since().join("\n")).not.toMatch(/stop pve-cluster|mv -f/);
    expect(await fake.transport.text(ARMED_FILE)).toBeUndefined();
  });

  test("restores a host whose files are gone, although it looks unchanged after a power cut", async () => {
    const { fake, host, copies } = await armed({}, false);
    await fake.transport.write(`${copies}/digests`, `${SUM}  /etc/pve/user.cfg\n`, 0o600);
    expect(await runGuard(host)).toMatchObject({ outcome: "restored" });
  });

  test("of release 0.1 covers an unfinished join, and deletes no file that it has backed up", async () => {
    const { fake, host, copies, since } = await armed();
    await fake.transport.remove(JOINING_FILE);
    await fake.transport.write(`${copies}/files/etc/ssh/sshd_config`, "Port 22\n", 0o644);
    // As that release wrote it on Debian 12, where cp says "No such file" of files that it copies.
    const old = {
      ...{ node: "pve3", cluster: "tailmox", unit: "tailmox-join-7", applyUnit: APPLY_UNIT, copies },
      saved: ["/root/.ssh/authorized_keys"],
      absent: ["/etc/ssh/sshd_config", "/etc/ssh/ssh_known_hosts"],
      armedAt: "2026-11-23T07:00:00.000Z",
      firesAt: "2026-11-23T07:03:00.000Z",
    };
    await fake.transport.write(ARMED_FILE, `${JSON.stringify(old, null, 1)}\n`, 0o600);
    expect(await formatGuard(fake.transport)).toContain("has not finished");
    expect(await runGuard(host)).toMatchObject({ outcome: "restored" });
    const deleted = since().filter((change) => change.startsWith("run rm -rf -- /etc"));
    expect(deleted).toContain("run rm -rf -- /etc/ssh/ssh_known_hosts");
    expect(deleted.join("\n")).not.toMatch(/sshd_config(?!\.tailmox)/);
  });

  test("reports files that differ from the backup", async () => {
    const { host, fake } = await armed();
    await fake.transport.write(
      "/var/lib/tailmox/backups/join-2026-11-23T07-00-00-000Z/digests",
      `${SUM}  /etc/pve/storage.cfg\n${SUM}  /etc/pve/user.cfg\n`,
      0o600,
    );
    expect(await runGuard(host)).toMatchObject({ files: 1, differing: ["/etc/pve/user.cfg"] });
  });

  test("leaves a quorate node as it is, adds root's keys to the cluster, and removes itself", async () => {
    const { fake, host, since } = await armed({ "corosync-quorumtool": QUORATE });
    await fake.transport.write("/etc/pve/.members", MEMBER, 0o400);
    await fake.transport.write("/etc/pve/nodes/pve3/pve-ssl.pem", "PEM", 0o640);
    await fake.transport.write("/etc/pve/priv/authorized_keys", "ssh-rsa AAAAother root@pve1", 0o600);
    await fake.transport.remove(JOINING_FILE);
    expect(await runGuard(host)).toMatchObject({ outcome: "kept" });
    expect(since().join("\n")).not.toMatch(/stop pve-cluster|updatecerts|mv -f/);
    // It may still be looking whether all holds.
    expect(since().join("\n")).not.toContain(APPLY_UNIT);
    expect(await fake.transport.text("/etc/pve/priv/authorized_keys")).toBe(
      "ssh-rsa AAAAother root@pve1\nssh-ed25519 AAAAmine me@laptop\n",
    );
    expect(await fake.transport.text(ARMED_FILE)).toBeUndefined();
  });

  test("never restores a host whose join has succeeded, even if its cluster has no quorum now", async () => {
    const { fake, host, since } = await armed();
    await fake.transport.write("/etc/pve/.members", MEMBER.replace('"quorate": 1', '"quorate": 0'), 0o400);
    await fake.transport.write("/etc/pve/nodes/pve3/pve-ssl.pem", "PEM", 0o640);
    await fake.transport.remove(JOINING_FILE);
    expect(await runGuard(host)).toMatchObject({ outcome: "kept" });
    expect(since().join("\n")).not.toMatch(/stop pve-cluster|updatecerts|mv -f/);
    expect(await fake.transport.text(ARMED_FILE)).toBeUndefined();
  });

  test("waits for a pvecm that is only making certificates", async () => {
    const { fake, since } = await armed({ "corosync-quorumtool": QUORATE });
    await fake.transport.write("/etc/pve/.members", MEMBER, 0o400);
    const states = ["active", "active"];
    const run: typeof fake.transport.run = async (argv, options) => {
      const base = await fake.transport.run(argv, options);
      if (argv[1] !== "show") return base;
      if (states.length > 0) expect(since().join("\n")).not.toContain("systemctl stop");
      const state = states.shift();
      // It ends as it should, and systemd notes that.
      if (state === undefined) await fake.transport.remove(JOINING_FILE);
      return state === undefined ? base : { ...base, stdout: `ActiveState=${state}\n` };
    };
    await fake.transport.write("/etc/pve/nodes/pve3/pve-ssl.pem", "PEM", 0o640);
    const host = openHost({ ...fake.transport, run }, openGate(noJournal), noJournal);
    expect(await runGuard(host)).toMatchObject({ outcome: "kept" });
    expect(states).toEqual([]);
    expect(since().join("\n")).not.toContain("updatecerts");
  });

  test("creates the missing certificate of a node whose join was interrupted after quorum", async () => {
    const { fake, host, since } = await armed({ "corosync-quorumtool": QUORATE });
    await fake.transport.write("/etc/pve/.members", MEMBER, 0o400);
    expect(await runGuard(host)).toMatchObject({ outcome: "kept" });
    expect(since()).toContain("run pvecm updatecerts --force");
  });

  test("changes nothing and stays armed while a process of the join does not stop", async () => {
    const { fake, host, since } = await armed({ "systemctl show corosync": "ActiveState=active\n" });
    // The first answer that fits counts.
    const stuck = fakeHost(
      { ...ALONE, [JOINING_FILE]: "", [ARMED_FILE]: (await fake.transport.text(ARMED_FILE)) ?? "" },
      {
        "systemctl show corosync": "ActiveState=deactivating\n",
        "systemctl show": "ActiveState=inactive\n",
        "corosync-quorumtool": "",
        ...TOOLS,
      },
    );
    const error: unknown = await runGuard(openHost(stuck.transport, openGate(noJournal), noJournal)).catch(
      (thrown: unknown) => thrown,
    );
    expect(error).toMatchObject({ code: "E_GUARD" });
    expect(stuck.changes.join("\n")).not.toMatch(/run rm|mv -f/);
    expect(await stuck.transport.text(ARMED_FILE)).toBeDefined();
    expect(await readReport(stuck.transport)).toMatchObject({ outcome: "failed" });
    expect([host.name, since()]).toEqual(["pve1", []]);
  }, 300_000);
});

describe("comparing digests", () => {
  const names = fc.uniqueArray(fc.stringMatching(/^[a-z]{1,8}$/), { maxLength: 8 });
  const list = (files: readonly string[], sum: string) =>
    files.map((name) => `${sum}  /etc/pve/${name}\n`).join("");

  test("finds no difference between equal lists, and reports every file whose sum differs", async () => {
    await fc.assert(
      fc.property(names, (files) => {
        expect(compareDigests(list(files, SUM), list([...files].reverse(), SUM))).toEqual({
          files: files.length,
          differing: [],
        });
        expect(compareDigests(list(files, SUM), list(files, "b".repeat(64))).differing).toHaveLength(
          files.length,
        );
        expect(compareDigests(list(files, SUM), "").differing).toHaveLength(files.length);
      }),
    );
  });
});

test("keys are compared without options and comments, and only keys are added", () => {
  const before =
    '# mine\nssh-ed25519 AAAA1 a@b\n\nfrom="10.0.0.0/8" ssh-rsa AAAA2 c\nssh-ed25519 AAAA1 a@b\n';
  expect(missingKeys(before, "ssh-ed25519 AAAA1 another name\n")).toEqual([
    'from="10.0.0.0/8" ssh-rsa AAAA2 c',
  ]);
  expect(missingKeys(before, before)).toEqual([]);
});
