import { expect, test } from "bun:test";
import { runScript, type Setup } from "./sandbox.ts";

const TIMER = {
  "etc/systemd/system/tailmox-config.timer": "",
  "etc/systemd/system/tailmox-config.service": "",
};

const runInRoot = (script: string, action: string, setup: Setup) =>
  runScript(`../packaging/${script}`, [action], { ...setup, prelude: "DPKG_ROOT=$PWD\n" });

test.each(["configure", "abort-remove"])("postinst %s succeeds even if tailmox hangs", (action) => {
  const setup = { files: { "run/systemd/system/unit": "" }, programs: { timeout: "exit 124" } };
  expect(runScript("../packaging/postinst", [action], setup)).toMatchObject({
    status: 0,
    stdout: expect.stringContaining("run: tailmox config apply"),
    calls: [expect.stringContaining("config apply --updated")],
  });
});

test("prerm stops the timer and its service before it removes the protection", () => {
  const { calls, files } = runInRoot("prerm", "remove", {
    files: { ...TIMER, "var/lib/tailmox/protect.sh": "" },
    programs: { systemctl: "", sh: "" },
  });
  expect(calls.join()).toMatch(/--now tailmox-config.timer.*stop tailmox-config.service.*protect.sh remove/);
  expect(Object.keys(files).join()).not.toContain("tailmox-config");
});

test("postrm leaves the units in place during an update", () => {
  const result = runInRoot("postrm", "upgrade", { files: TIMER });
  expect([result.status, result.files]).toEqual([0, TIMER]);
});

test.each([
  "var/lib/tailmox/protect.sh",
  "var/lib/tailmox/copies.json",
  "etc/systemd/system/tailmox-takeover.service",
])("a removal that %s refuses lists what tailmox keeps, or says how to", (file) => {
  const remove = (timeout: string) =>
    runInRoot("prerm", "remove", { files: { [file]: "" }, programs: { sh: "exit 1", timeout } });
  expect(remove('echo "output of $*"')).toMatchObject({
    status: 1,
    stderr: expect.stringMatching(/^Cannot remove.*\noutput of .* tailmox doctor --space\n$/),
  });
  expect(remove("exit 124")).toMatchObject({
    status: 1,
    stderr: expect.stringContaining("run: tailmox doctor --space"),
  });
});

test("a removal advises tailmox undo only if that has something to revert", () => {
  const backup = { "var/lib/tailmox/backups/hosts": "" };
  const said = (files: Record<string, string>) => runInRoot("postrm", "remove", { files }).stdout;
  expect(said(backup)).toBe("");
  expect(said({ ...backup, "etc/systemd/system/corosync.service.d/tailmox.conf": "" })).toMatch(
    /tailmox\.conf\n.*var\/lib\/tailmox\n.*tailmox undo/,
  );
});

test("a removal names a command that deletes the restore points, and no other snapshot", () => {
  const point = "my pool/vm-100-disk-0@__replicate_tailmox-point-20261228-2347";
  const others = "rpool/vm-100-disk-0@mine rpool/vm-100-disk-0@__replicate_100-0_5__";
  const list = `printf '%s\\n' ${others} '${point}'`;
  const remove = (timeout: string) => runInRoot("prerm", "remove", { programs: { timeout } }).stdout;
  expect(remove(`echo ${others}`)).toBe("");
  const { stdout } = runScript("../packaging/prerm", ["upgrade"], {
    prelude: remove(list).split("permanently: ")[1] ?? "",
    programs: { zfs: `if [ "$1" = list ]; then ${list}; else echo "$1: $2"; fi` },
  });
  expect(stdout).toBe(`destroy: ${point}\n`);
});

test("prerm keeps the owner's masks", () => {
  const masks = ["config.timer", "start-guests.service", "takeover.service"].map(
    (name) => `etc/systemd/system/tailmox-${name}`,
  );
  const links = masks.map((path) => `ln -sf /dev/null ${path}\n`).join("");
  const { status, stdout } = runScript("../packaging/prerm", ["remove"], {
    files: TIMER,
    programs: { systemctl: "", timeout: "echo E_USAGE" },
    prelude: `DPKG_ROOT=$PWD\n${links}trap 'echo left: etc/systemd/system/*' EXIT\n`,
  });
  expect([status, stdout.split("left: ")[1]]).toEqual([0, `${masks.join(" ")}\n`]);
});

test.each([
  ["exit 0", ""],
  ["exit 1", "Take this node's guests out of the jobs"],
])(
  "prerm ends the backups of this node even without quorum, and keeps the archives: %s",
  (timeout, advice) => {
    const archive = { "var/lib/vz/tailmox-backups/dump/vzdump-lxc-100-2026_01_04-01_30_02.tar.gz": "data" };
    const result = runInRoot("prerm", "remove", {
      files: { ...archive, "etc/tailmox/backup-hook": "" },
      programs: { systemctl: "", timeout },
    });
    expect(result).toMatchObject({
      status: 0,
      stdout: expect.stringContaining("The archives stay"),
      stderr: expect.stringContaining(advice),
    });
    expect(result.calls.join()).toMatch(/copy --backups --uninstall.*stop tailmox-backup-copies/);
    expect(result.files).toEqual(archive);
  },
);

test("prerm ends the mirroring, names the mirrors, and leaves the clones on which guests run mounted", () => {
  const [thin, live] = [
    "pve/tailmox-dir-0123456789",
    "my pool/tailmox-dir-abcdef0123.live-v7-20270108-140500",
  ];
  const files = { "etc/fstab": "/dev/x /mnt/tailmox-directories/abcdef0123.live-v7-20270108-140500 ext4\n" };
  const timeout = `case $* in *lvs*) echo '  ${thin}  '; echo '  pve/root' ;; *'-H -o name') echo '${live}' ;; esac`;
  const result = runInRoot("prerm", "remove", { files, programs: { systemctl: "", timeout } });
  expect(result).toMatchObject({ status: 0, files });
  expect(result.stdout).toContain(`no longer updated:\n  ${thin}\n  ${live}\nGuests keep working`);
  expect(result.calls).toContain("systemctl stop tailmox-directories.service");
});
