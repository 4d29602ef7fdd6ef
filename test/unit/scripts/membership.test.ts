import { describe, expect, test } from "bun:test";
import { recorded } from "../../recordings/recorded.ts";
import { runScript } from "./sandbox.ts";

describe("swap-database.sh", () => {
  const OLD = { "var/db": "old", "var/db-wal": "the latest changes", "var/db-shm": "" };
  const swap = (state: string, more: Record<string, string> = { "var/new": "new" }) =>
    runScript("membership/recover/swap-database.sh", ["/var/new", "/var/db"], {
      files: { ...OLD, ...more },
      programs: { systemctl: `[ "$1" != show ] || echo ActiveState=${state}`, sync: "" },
    });

  test.each(["inactive", "failed"])("replaces the database and its log once pmxcfs is %s", (state) => {
    const { status, files, calls } = swap(state);
    expect([status, files]).toEqual([0, { "var/db": "new" }]);
    expect(calls.toSpliced(1, 1)).toEqual([
      "systemctl stop pve-cluster",
      "sync /var/db /var",
      "systemctl start pve-cluster",
    ]);
  });

  test.each(["active", "deactivating", ""])("changes nothing while the state of pmxcfs is '%s'", (state) => {
    const result = swap(state);
    expect(result).toMatchObject({ status: 1, files: OLD });
    expect(result.calls.at(-1)).toBe("systemctl start pve-cluster");
  });

  test("keeps the old database's log if the new database is missing", () => {
    expect(swap("failed", {})).toMatchObject({ status: 1, files: OLD });
  });
});

describe("restore-qdevice-vote.sh", () => {
  const VOTE = "corosync-cmapctl -s quorum.device.votes u32 1";
  const RESTART = "systemctl restart corosync-qdevice";
  const changesAfter = (event: string, conf = "quorum {\n  device {\n") =>
    runScript("pve/corosync/restore-qdevice-vote.sh", ["responds"], {
      files: { votes: "0", nodes: "1", "etc/corosync/corosync.conf": conf },
      programs: {
        "corosync-cmapctl": 'echo "quorum.device.votes (u32) = $(cat votes)"',
        "corosync-quorumtool": 'echo "Nodes:      $(cat nodes)"',
        responds: "[ -e back ]",
        sleep: event,
        systemctl: "",
      },
    }).calls.filter((call) => ["sleep 2", VOTE, RESTART].includes(call));

  test.each([
    ["another node", "echo 2 >nodes"],
    ["the QDevice host", ": >back"],
  ])("counts the vote again when %s returns, and not before", (_, event) => {
    expect(changesAfter(event)).toEqual(["sleep 2", VOTE, RESTART]);
  });

  test("does not bring back a QDevice that has been removed", () => {
    expect(changesAfter(": >votes", "quorum {\n")).toEqual(["sleep 2"]);
  });
});

test("start-ha.sh waits until corosync sees a node of the kept side", () => {
  const answer = (state: string) => recorded(`pve9/${state}`, "corosync-cmapctl runtime.").stdout;
  const { calls } = runScript("membership/recover/start-ha.sh", ["2|10", "pve-ha-lrm", "pve-ha-crm"], {
    files: { now: answer("no-quorum"), later: answer("three-members") },
    programs: { "corosync-cmapctl": "cat now", sleep: "mv later now", systemctl: "" },
  });
  expect(calls.filter((call) => !call.startsWith("corosync"))).toEqual([
    "sleep 2",
    "systemctl start pve-ha-lrm pve-ha-crm",
  ]);
});

// Interruptions and failed renames are in membership/steps/renumber-cut-short.test.ts.
describe.each([
  ["qm", "etc/pve/qemu-server"],
  ["pct", "etc/pve/lxc"],
])("move-disks.pl for %s", (tool, directory) => {
  const [OLD, NEW] = ["thin:vm-105-disk-0", "thin:vm-110-disk-0"];
  const lock = 'sub lock_config { system "lock", $_[1]; $_[2]->() }';
  const modules = Object.entries({
    LXC: 'sub check_running { -e "pct runs $_[0]" }',
    QemuServer: 'sub check_running { -e "qm runs $_[0]" }',
    "LXC/Config": lock,
    QemuConfig: lock,
    Tools: `sub file_get_contents { open my $file, "<", shift or die; scalar <$file> }
      sub file_set_contents { system "write", $_[1]; open my $file, ">", shift or die; print $file shift }`,
    Storage: `sub config { +{ ids => { thin => { type => "lvmthin", vgname => "vg" } } } }
      sub volume_size_info { -s $_[1] or die }
      sub rename_volume { system "rename"; -e "no effect" or rename $_[1], "thin:$_[3]" or die }
      sub PVE::Storage::LVMPlugin::lvm_list_volumes { +{ vg => { map { ($_, 1) } glob "snap_*" } } }`,
  }).map(([name, code]) => [`perl/PVE/${name}.pm`, `package PVE::${name.replace("/", "::")}; ${code} 1;`]);
  const move = (more: Record<string, string>, sync = "", old = ["read", "marked", "free"]) =>
    runScript("membership/import/move-disks.pl", [tool, "105", "110", OLD, NEW], {
      files: { ...Object.fromEntries(modules), [`${directory}/105.conf`]: "read", [OLD]: "data", ...more },
      programs: { sync, lock: "", write: "", rename: "" },
      input: [...old, "renumbered", "reserved"].join("\0"),
    });

  test("renames under both locks, after the marks have reached the disk", () => {
    expect(move({})).toMatchObject({
      status: 0,
      files: { [NEW]: "data" },
      calls: [
        "lock 105",
        "lock 110",
        "write marked",
        "write reserved",
        "sync",
        "rename",
        "sync",
        "write renumbered",
      ],
    });
  });

  test.each<[string, Record<string, string>]>([
    ["it is running", { [`${tool} runs 105`]: "" }],
    ["its configuration was changed in the meantime", { [`${directory}/105.conf`]: "edited" }],
    ["VMID 110 is already in use", { [`${directory}/110.conf`]: "another guest" }],
    [`the disk ${NEW} already exists`, { [NEW]: "foreign", [OLD]: "" }],
    [`the disk ${NEW} already exists`, { [NEW]: "foreign", [`${directory}/110.conf`]: "reserved" }],
    [`a snapshot of a disk ${NEW} already exists`, { "snap_vm-110-disk-0_one": "" }],
    [`its disk ${OLD} cannot be found`, { [OLD]: "" }],
  ])("changes nothing if %s", (reason, files) => {
    expect(move(files)).toMatchObject({ stderr: `${reason}\n`, calls: ["lock 105", "lock 110"] });
  });

  test("leaves the files of the old VMID alone if they belong to another guest", () => {
    const rules = { "etc/pve/firewall/105.fw": "rules" };
    const files = { ...rules, [`${directory}/105.conf`]: "read" };
    expect(move(rules, "", ["", "", ""])).toMatchObject({ status: 0, files: { ...files, [NEW]: "data" } });
    expect(move({ ...rules, "no effect": "" }, "", ["", "", ""])).toMatchObject({ files });
  });

  test("renames nothing if the marks cannot be synced", () => {
    expect(move({}, "exit 1")).toMatchObject({ stderr: "sync failed\n", files: { [OLD]: "data" } });
  });

  test("does not trust a rename that has had no effect", () => {
    const { stderr, calls } = move({ "no effect": "" });
    expect([stderr, calls.at(-1)]).toEqual([`${OLD} was renamed, but ${NEW} does not exist\n`, "write free"]);
  });
});

describe.each([
  ["qm", "monitor 105 system_powerdown"],
  ["pct", "lxc-stop -n 105 --nokill --nowait"],
])("shut-down-unlisted.pl for %s", (tool, request) => {
  const shutDown = (state: string, reaction: string) =>
    runScript("membership/recover/shut-down-unlisted.pl", [tool, "105", "0"], {
      files: {
        state,
        "perl/PVE/LXC.pm": 'sub PVE::LXC::check_running { -s "state" } 1;',
        "perl/PVE/QemuServer.pm": `sub PVE::QemuServer::check_running { $_[1] or die; -s "state" }
          sub PVE::QemuServer::Monitor::mon_cmd { system "monitor", @_ } 1;`,
      },
      programs: { monitor: reaction, "lxc-stop": reaction },
    });

  test("asks a running guest to shut down, and fails instead of forcing it", () => {
    expect(shutDown("", "")).toMatchObject({ status: 0, calls: [] });
    expect(shutDown("running", ": > state")).toMatchObject({ status: 0, calls: [request] });
    expect(shutDown("running", "")).toMatchObject({
      stderr: "it is still running after 0 s\n",
      calls: [request],
    });
  });
});
