import { afterAll, beforeEach, describe, expect, setDefaultTimeout, test } from "bun:test";
import { chmod, copyFile, mkdir, mkdtemp, readlink, rm, symlink, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { openGate } from "../../../../src/host/gate.ts";
import { type Argv, openHost, type Writer } from "../../../../src/host/host.ts";
import { localTransport } from "../../../../src/host/local.ts";
import { noJournal } from "../../../../src/host/log.ts";
import { COPY_DATABASE, DATABASE } from "../../../../src/host/pve-database.ts";
import { armGuard } from "../../../../src/membership/rollback/arm.ts";
import { restoreOutside } from "../../../../src/membership/rollback/restore.ts";
import { runGuard } from "../../../../src/membership/rollback/service.ts";
import { makeBackups, READY_DATABASE } from "../../../../src/pve/backups.ts";
import { ARMED_FILE, readReport } from "../../../../src/state/records/join-guard.ts";

/** Real files below a folder, changed by the real cp, diff, mv and so on; systemd, sshd and the copy of the database are played. */
const root = await mkdtemp(join(tmpdir(), "tailmox-guard-"));
afterAll(() => rm(root, { recursive: true }));

const SSHD = "/etc/ssh/sshd_config";
const ALONE = '{"nodename": "pve3", "version": 1}';
// Some fifty small programs in each test.
setDefaultTimeout(300_000);
let sshdRefuses = false;
let isFull = false;
let ran: string[] = [];

const local = localTransport("pve3", root);
const writer: Writer = {
  ...local,
  run: async (argv, options) => {
    ran.push(argv.join(" "));
    const base = { argv, exitCode: 0, stdout: "", stderr: "", timedOut: false, durationMs: 1 };
    const [program, ...words] = argv;
    if (program === "systemctl") {
      if (words[0] === "start" && words[1] === "pve-cluster") await put("/etc/pve/.members", ALONE);
      return { ...base, stdout: words[0] === "show" ? "ActiveState=inactive\n" : "" };
    }
    if (program === "/usr/sbin/sshd")
      return { ...base, exitCode: sshdRefuses ? 255 : 0, stderr: "bad line 7" };
    if (/(^corosync-quorumtool|\/tailmox|sync)$/.test(program)) return base;
    if (words[1] === COPY_DATABASE[2]) {
      await copyFile(join(root, DATABASE), join(root, words.at(-1) ?? ""));
      return base;
    }
    if (isFull && program === "install") return { ...base, exitCode: 1, stderr: "No space left on device" };
    const below = words.map((word) => word.replace(/^(--file=)?\/(?!dev\/null)/, `$1${root}/`));
    const result = await local.run([program, ...below] as Argv, options);
    return { ...result, stdout: result.stdout.replaceAll(root, "") };
  },
  write: async (path, content, mode) => {
    if (isFull) throw new Error("ENOSPC: no space left on device");
    await local.write(path, content, mode);
  },
};
const host = openHost(writer, openGate(noJournal), noJournal);
const spec = {
  ...{ node: "pve3", cluster: "tailmox", unit: "tailmox-join-7", joinTimeoutMs: 120_000 },
  program: ["/usr/bin/true"] as const,
};

async function put(path: string, text: string): Promise<void> {
  await mkdir(dirname(join(root, path)), { recursive: true });
  await writeFile(join(root, path), text);
}

beforeEach(async () => {
  await rm(root, { recursive: true });
  [sshdRefuses, isFull, ran] = [false, false, []];
  await put("/usr/bin/true", "");
  await put(SSHD, "PermitRootLogin prohibit-password\n");
  await put("/etc/corosync/uidgid.d/README", "x");
  await put("/etc/pve/.members", ALONE);
  await put("/etc/pve/storage.cfg", "nfs: nas\n");
  await put("/etc/pve/priv/authorized_keys", "ssh-ed25519 AAAAmine me@laptop\n");
  await put("/root/.ssh/known_hosts", "nas ssh-rsa X\n");
  await symlink("/etc/pve/priv/authorized_keys", join(root, "/root/.ssh/authorized_keys"));
  await put("/var/lib/corosync/.keep", "");
  await put(DATABASE, "own database");
});

/** What pvecm does until it waits for the quorum; a power cut leaves corosync's files empty. */
async function joinHalf(): Promise<void> {
  await put(SSHD, "PermitRootLogin yes\n");
  await put("/root/.ssh/config", "Ciphers aes128-ctr\n");
  await put("/etc/corosync/corosync.conf", "");
  await put("/etc/corosync/authkey", "");
  await put("/var/lib/corosync/ringid_2", "x");
  await put(DATABASE, "the cluster's database");
  await put(`${DATABASE}-wal`, "more of it");
}

async function expectOwnFiles(): Promise<void> {
  expect(await local.text(SSHD)).toBe("PermitRootLogin prohibit-password\n");
  expect(await local.list("/etc/ssh")).toEqual(["sshd_config"]);
  expect(await local.list("/etc/corosync")).toEqual(["uidgid.d"]);
  expect(await local.list("/var/lib/corosync")).toEqual([".keep"]);
  expect(await local.list("/root/.ssh")).toEqual(["authorized_keys", "known_hosts"]);
  expect(await readlink(join(root, "/root/.ssh/authorized_keys"))).toBe("/etc/pve/priv/authorized_keys");
}

describe("rolling back a join", () => {
  test("restores each file outside /etc/pve, and removes new ones", async () => {
    await armGuard(writer, spec);
    await joinHalf();
    expect(await runGuard(host)).toMatchObject({ outcome: "restored", differing: [] });
    await expectOwnFiles();
    expect(await local.text(DATABASE)).toBe("own database");
    expect(await local.list("/var/lib/pve-cluster")).toEqual(["config.db"]);
    expect(ran).toContain("systemctl reload-or-restart ssh");
  });

  test("restores the database even on a full disk, and disarms without a report", async () => {
    await armGuard(writer, spec);
    await joinHalf();
    isFull = true;
    expect(await runGuard(host)).toMatchObject({ outcome: "restored" });
    expect(await local.text(DATABASE)).toBe("own database");
    expect(await local.text(ARMED_FILE)).toBeUndefined();
    expect(await readReport(local)).toBeUndefined();
  });

  test("does not reload an sshd that refuses its configuration, and says so", async () => {
    await armGuard(writer, spec);
    await joinHalf();
    sshdRefuses = true;
    expect(await runGuard(host)).toMatchObject({ trouble: expect.stringContaining("bad line 7") });
    expect(ran).not.toContain("systemctl reload-or-restart ssh");
  });

  test("reports the files outside /etc/pve that differ from the backup", async () => {
    await armGuard(writer, spec);
    await joinHalf();
    // Somebody's tool writes its own again, after they were put back.
    const meddling: Writer = {
      ...writer,
      run: async (argv, options) => {
        if (argv[1] === "start") await put(SSHD, "PermitRootLogin no\n");
        return writer.run(argv, options);
      },
    };
    const done = await runGuard(openHost(meddling, openGate(noJournal), noJournal));
    expect(done).toMatchObject({ outcome: "restored", differing: [SSHD] });
  });

  test("reverts pvecm's PermitRootLogin even if /etc/pve was not replaced", async () => {
    const copies = { copies: "/copies", ...(await makeBackups(writer, "/copies")) };
    await put(SSHD, "PermitRootLogin yes\n");
    await put("/root/.ssh/config", "Ciphers aes128-ctr\n");
    expect(await restoreOutside(writer, copies)).toEqual({ differing: [] });
    await expectOwnFiles();
    expect(ran.join("\n")).not.toContain("stop");
  });
});

test("the rollback is not armed without a complete backup", async () => {
  const damaging: Writer = {
    ...writer,
    run: async (argv, options) => {
      const result = await writer.run(argv, options);
      if (argv[0] === "cp" && argv.at(-2) === SSHD) await put(argv.at(-1) ?? "", "half of i");
      return result;
    },
  };
  await expect(armGuard(damaging, spec)).rejects.toMatchObject({ code: "E_GUARD" });
  await Bun.sleep(200);
  expect(await local.list("/var/lib/tailmox/guard")).toEqual([]);
  expect(await local.list("/var/lib/pve-cluster")).not.toContain(READY_DATABASE);
  const { absent } = await makeBackups(writer, "/copies");
  expect(absent).toEqual(["/root/.ssh/config", "/etc/ssh/ssh_known_hosts"]);
});

test("if /var is noexec, the rollback uses the installed binary, or the join does not start", async () => {
  const noexec: Writer = {
    ...writer,
    run: (argv, options) =>
      argv[0] === "/var/lib/tailmox/guard/tailmox"
        ? Promise.resolve({
            argv,
            exitCode: null,
            stdout: "",
            stderr: "EACCES",
            timedOut: false,
            durationMs: 1,
          })
        : writer.run(argv, options),
  };
  await put("/usr/bin/tailmox", "the program");
  await put("/root/tailmox", "the program");
  await chmod(join(root, "/root/tailmox"), 0o755);
  const unit = "/etc/systemd/system/tailmox-guard.service";
  await armGuard(noexec, { ...spec, program: ["/usr/bin/tailmox"] });
  expect(await local.text(unit)).toContain("ExecStart=/usr/bin/tailmox guard restore\n");
  const refused = armGuard(noexec, { ...spec, program: ["/root/tailmox"] });
  await expect(refused).rejects.toMatchObject({ code: "E_GUARD", likely: expect.stringContaining("noexec") });
  await refused.catch(() => undefined);
  expect(await local.text(unit)).toBeUndefined();
  expect(await local.text(ARMED_FILE)).toBeUndefined();
});
