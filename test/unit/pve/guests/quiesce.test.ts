/* Runs the real script in a temporary directory, with a guest whose state is in files. */

import { afterEach, beforeEach, expect, test } from "bun:test";
import { mkdirSync, mkdtempSync, readFileSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { projectDir } from "../../../../lab/paths.ts";
import { FIND_FUSE_SERVER } from "../../../../src/host/programs.ts";

const MODULE = String.raw`
sub get { open my $f, '<', $_[0] or return ''; join '', <$f> }
sub set { open my $f, '>', $_[0]; print $f $_[1]; open my $log, '>>', 'log'; print $log "$_[1]\n"; 1 }
sub PVE::Cluster::cfs_update { }
sub PVE::QemuConfig::load_config { {} }
sub PVE::QemuConfig::__snapshot_check_freeze_needed { (1, get('agent')) }
sub PVE::QemuConfig::__snapshot_freeze { set(agent => 'frozen') if !get('refuses') }
sub PVE::QemuServer::Monitor::mon_cmd {
    (undef, local $_, my %options) = @_;
    die "got timeout\n" if /^guest/ && !get('agent') || /thaw/ && $options{timeout} < (get('thaw-seconds') || 0);
    return {} if /ping/;
    return { error => {} } if /fsinfo/ && (get('agent') eq 'frozen' || !get('mounts')) || /thaw/ && get('agent') eq 'thawed';
    my $controller = { domain => 0, bus => 0, slot => 5, function => 0 };
    my $on = sub { [map { { 'pci-controller' => $controller, 'bus-type' => 'scsi', bus => 0, target => 0, unit => $_ } } @_] };
    return [map { my ($type, @units) = split /:/; { type => $type, disk => $on->(@units) } } split ' ', get('mounts')] if /fsinfo/;
    /^query/ ? { status => get('vm') } : /status/ ? get('agent') : /thaw/ ? set(agent => 'thawed') : set(vm => /stop/ ? 'paused' : 'running');
}
1;`;
const LOCK = "run/lock/qemu-server/lock-100.conf";
const FILES = {
  ...{ log: "", vm: "running", agent: "thawed", ct: "RUNNING", config: "name: a\n", [LOCK]: "" },
  mounts: "ext4:0 xfs:1",
  "PVE/QemuServer.pm": "1;",
  "PVE/QemuServer/Monitor.pm": MODULE,
  "run/tailmox/other": "",
  "var/log/pve/tasks/active": "",
  "run/qemu-server/100.pid": "7\n",
  "proc/7/cmdline": "kvm\0-pidfile\0/var/run/qemu-server/100.pid\0",
  "lxc-info": '#!/bin/sh\nif [ "$3" = -p ]; then echo 7; else cat ct; fi',
  "lxc-freeze": "#!/bin/sh\necho FROZEN | tee ct >>log",
  "lxc-unfreeze": "#!/bin/sh\necho RUNNING | tee ct >>log",
};

let root = "";
beforeEach(() => {
  root = mkdtempSync(join(tmpdir(), "quiesce-"));
  put(FILES);
});
afterEach(() => rmSync(root, { recursive: true }));

function put(files: Readonly<Record<string, string>>): void {
  for (const [path, text] of Object.entries(files)) {
    mkdirSync(dirname(join(root, path)), { recursive: true });
    writeFileSync(join(root, path), text, { mode: 0o700 });
  }
}

/** Returns what has happened to the guest so far, followed by the script's answer. */
function quiesce(args: string, script = "", options: object = {}, wrapper: string[] = []): string {
  const command = ["sh", "-c", `echo snapshot >>log; ${script}`];
  const request = {
    path: "/config",
    sha1: Bun.SHA1.hash(FILES.config, "hex"),
    disks: 2,
    attached: 2,
    agent: true,
    seconds: 30,
    command,
  };
  const argv = [
    ...wrapper,
    "perl",
    `-I${root}`,
    join(projectDir, "src/pve/guests/quiesce.pl"),
    ...args.split(" "),
    "100",
  ];
  const { stdout, success } = Bun.spawnSync(argv, {
    cwd: root,
    env: { PATH: `${root}:${process.env.PATH}`, TAILMOX_ROOT: root },
    stdin: Buffer.from(JSON.stringify({ ...request, ...options })),
  });
  return `${readFileSync(join(root, "log"), "utf8")}${success ? stdout : "failed"}`
    .trim()
    .replace(/\s+/g, " ");
}

const WHOLE = "frozen paused snapshot running thawed";
const FROZEN = "frozen snapshot thawed";

test.each<[string, number, Record<string, string>, string]>([
  ["qm", 2, {}, `${FROZEN} done`],
  ["qm", 3, { mounts: "ext4:0:1:2" }, `${FROZEN} done`],
  ["qm", 2, { mounts: "ext4:0" }, `${FROZEN} done`],
  ["qm", 3, { mounts: "ext4:0 xfs:0 vfat:1 iso9660:5" }, `${WHOLE} done`],
  ["qm", 2, { mounts: "" }, `${WHOLE} done`],
  ["qm", 2, { refuses: "1" }, "paused snapshot running done"],
  ["qm", 1, { "thaw-seconds": "180" }, `${FROZEN} done`],
  ["qm", 1, { agent: "" }, "snapshot done"],
  ["qm", 1, {}, "frozen snapshot thawed done"],
  ["qm", 2, { agent: "" }, "paused snapshot running done"],
  ["qm", 2, { agent: "frozen" }, "paused snapshot running done"],
  ["qm", 1, { agent: "", "run/tailmox/quiesce-100.frozen": "7\n" }, "snapshot done"],
  ["qm", 2, { vm: "paused" }, "snapshot done"],
  ["qm", 2, { "proc/7/cmdline": "bash" }, "snapshot done"],
  ["qm", 2, { config: "lock: backup\n" }, "changed"],
  ["pct", 2, {}, "FROZEN snapshot RUNNING done"],
  ["pct", 1, {}, "snapshot done"],
  ["pct", 2, { ct: "FROZEN" }, "snapshot done"],
])("a guest of %s with %i disks and %j goes through: %s", (tool, disks, files, expected) => {
  put(files);
  expect(quiesce(`run ${tool}`, "", { disks, attached: disks })).toBe(expected);
});

test.each([
  ["/lxc/100/ns/system.slice/docker.service", "/dev/fuse", "snapshot done"],
  ["/lxc/100/ns", "/dev/null", "FROZEN snapshot RUNNING done"],
  ["/lxc/1000/ns", "/dev/fuse", "FROZEN snapshot RUNNING done"],
])("with the feature FUSE, a process in %s that has opened %s leads to: %s", (cgroup, file, expected) => {
  put({ "proc/7/cgroup": "0::/lxc/100/ns\n", "proc/8/cgroup": `0::${cgroup}\n`, "proc/8/fd/0": "" });
  symlinkSync(file, join(root, "proc/8/fd/3"));
  expect(quiesce("run pct", "", { fuse: FIND_FUSE_SERVER })).toBe(expected);
});

test("with the feature FUSE, a container is not frozen if its processes cannot be seen, or the search fails", () => {
  for (const fuse of [FIND_FUSE_SERVER, ["false"]]) {
    put({ log: "" });
    expect(quiesce("run pct", "", { fuse })).toBe("snapshot done");
  }
});

test("a VM without an agent needs only the monitor's module", () => {
  put({ "PVE/QemuServer.pm": "die;" });
  expect(quiesce("run qm", "", { agent: false })).toBe("paused snapshot running done");
});

test("a freeze of ours is undone when the agent answers again, however many runs later", () => {
  put({ agent: "", "run/tailmox/quiesce-100.frozen": "7\n" });
  for (const args of ["run qm", "release qm", "run qm"])
    expect(quiesce(args, "", { disks: 1 })).not.toContain("failed");
  put({ agent: "frozen", log: "" });
  expect(quiesce("run qm")).toBe(`thawed ${FROZEN} done`);
  put({ agent: "frozen", log: "" });
  expect(quiesce("run qm", "", { disks: 1 })).toBe("snapshot done");
}, 300_000);

test("a VM that ends its freeze before the last snapshot, as Windows does, is paused from then on", () => {
  expect(quiesce("run qm", "printf thawed >agent")).toBe("frozen snapshot changed");
  put({ log: "" });
  expect(quiesce("run qm", "printf thawed >agent")).toBe("frozen paused snapshot running done");
});

test.each([
  ["qm", WHOLE],
  ["pct", "FROZEN snapshot RUNNING"],
])("the unit's last command releases a guest of %s after SIGKILL", (tool, expected) => {
  put({ mounts: "" });
  expect(quiesce(`run ${tool}`, "kill -KILL $PPID")).toEndWith("snapshot failed");
  expect(quiesce(`release ${tool}`)).toBe(expected);
});

test("the guest continues if the snapshot fails", () => {
  expect(quiesce("run qm", "false")).toBe(`${FROZEN} failed`);
});

test("the guest continues before a late command, which is not killed", () => {
  const late = "until grep -q thawed log; do sleep 0.05; done; echo ended >>log";
  expect(quiesce("run qm", late, { seconds: 1 })).toBe(`${FROZEN} ended failed`);
});

test.each(["echo lock >config", "printf running >vm"])("the snapshots do not count after: %s", (script) => {
  put({ mounts: "" });
  expect(quiesce("run qm", script)).toEndWith("thawed changed");
});

test("nothing happens while Proxmox has the guest's lock", () => {
  expect(quiesce("run qm", "", {}, ["flock", "-o", LOCK])).toBe("busy");
}, 300_000);

test("a slow snapshot lets the owner pause the VM, which then stays paused", () => {
  put({ agent: "" });
  const pause = `flock -w 10 ${LOCK} echo UPID:a:1:2:3:qmpause:100:root@pam: 1 4 OK >var/log/pve/tasks/active`;
  expect(quiesce("run qm", `! flock -n ${LOCK} true && ${pause}`)).toBe("paused snapshot done");
}, 300_000);
