import { describe, expect, test } from "bun:test";
import { rmSync } from "node:fs";
import { join } from "node:path";
import { projectDir } from "../../../lab/paths.ts";
import { MODULE_DIR, withModule } from "../../../src/quorum/no-quorum/module.ts";
import { HOOK, PerlHost, PVE } from "./mock-perl.ts";

const LIST = `${MODULE_DIR}/guests`;
const VM = "/etc/pve/qemu-server/100.conf";
const CONTAINER = "/etc/pve/lxc/200.conf";
const CONFIG =
  "lock: backup\nname: current\n\n[PENDING]\ndelete: !scsi1\n\n[special:cloudinit]\nname: old\n" +
  "\n[special:fleecing]\nimages: fleece\n\n[first]\nvmstate: snapshot\n";
const FILES = {
  [LIST]: "100\n200\n",
  [VM]: CONFIG,
  "/etc/pve/qemu-server/1000.conf": CONFIG,
  [CONTAINER]: "lock: backup\n\n[pve:pending]\nmemory: 64\n",
};
const VARIABLE = { PERL5OPT: withModule({ id: "100", tool: "qm" }, "start")[1]?.split("=")[1] ?? "" };

const NO_QUORUM = "cluster not ready - no quorum?\n";
const NO_WRITE = "the configuration of guest 100 cannot be changed without quorum\n";
const ALL_VALUES = "!scsi1 backup current fleece old snapshot";
const REDUCED = "current fleece snapshot";

const REQUIRE_QUORUM = "PVE::Cluster::check_cfs_quorum(); print 'passed';";
const printValues = (id = 100) =>
  `sub leaves { map { ref ? leaves(values %$_) : $_ } @_ } print join ' ', sort(&leaves(PVE::QemuConfig->load_config(${id})));`;
const store = (id = 100) => `PVE::QemuConfig->write_config(${id}, { name => 'new' });`;

/** Runs the code in a program that has the modules of `qm` and these arguments. */
function inQm(host: PerlHost, words: string, code: string): string {
  return host.perl(["-e", `use PVE::QemuServer; ${code}`, "--", ...words.split(" ")], VARIABLE);
}

describe("the quorum check", () => {
  test.each(["start 100", "start 100 --timeout 5", "cleanup 100 1 1"])("passes for qm %s", (words) => {
    using host = new PerlHost(FILES);
    expect(inQm(host, words, REQUIRE_QUORUM)).toBe("passed");
  });

  test.each([
    "start 1000",
    "start 10",
    "start",
    "migrate 100 pve2",
    "clone 100 101",
    "guest exec 100 start 100",
    "",
  ])("still refuses qm %s", (words) => {
    using host = new PerlHost(FILES);
    expect(inQm(host, words, REQUIRE_QUORUM)).toBe(NO_QUORUM);
  });

  test("tells the truth to a caller that merely asks", () => {
    using host = new PerlHost(FILES);
    const ask = "print PVE::Cluster::check_cfs_quorum(1);";
    expect(inQm(host, "start 100", `${ask} chmod 0755, 'etc/pve/local'; ${ask}`)).toBe("01");
  });
});

describe("the module does nothing", () => {
  test("in a process that begins with quorum, even if that is lost later", () => {
    using host = new PerlHost(FILES);
    host.gainQuorum();
    const code = `${printValues()} ${store()} chmod 0555, 'etc/pve/local'; ${REQUIRE_QUORUM}`;
    expect(inQm(host, "start 100", code)).toBe(ALL_VALUES + NO_QUORUM);
    expect(host.read(VM)).toBe("name: new\n");
  });

  test("to the configuration of an unlisted guest", () => {
    using host = new PerlHost(FILES);
    expect(inQm(host, "start 100", printValues(1000) + store(1000))).toBe(ALL_VALUES);
    expect(host.read("/etc/pve/qemu-server/1000.conf")).toBe("name: new\n");
  });

  test.each(["empty", "missing"])("if the list is %s", (state) => {
    using host = new PerlHost({ ...FILES, [LIST]: "" });
    if (state === "missing") rmSync(host.root + LIST);
    expect(inQm(host, "start 100", printValues() + REQUIRE_QUORUM)).toBe(ALL_VALUES + NO_QUORUM);
  });

  test("in a hookscript that loads nothing of Proxmox", () => {
    using host = new PerlHost(FILES);
    expect(host.perl(["-we", "print qq(@ARGV)", "100", "pre-start"], VARIABLE)).toBe("100 pre-start");
  });

  test("if it could not prevent a write", () => {
    using host = new PerlHost(FILES);
    host.edit(`${PVE}/AbstractConfig.pm`, "sub write_config", "sub store_config");
    expect(inQm(host, "start 100", printValues() + REQUIRE_QUORUM)).toBe(ALL_VALUES + NO_QUORUM);
  });
});

describe("the configuration of a listed guest", () => {
  // A stop applies pending changes too.
  const COMMANDS = ["start 100", "stop 100", "--nooutput create /nodes/localhost/stopall"];

  test.each(COMMANDS)(
    "lacks only its pending changes, cloud-init section and backup lock in: %s",
    (words) => {
      using host = new PerlHost(FILES);
      expect(inQm(host, words, printValues())).toBe(REDUCED);
      host.useOlderLayout();
      expect(inQm(host, words, printValues())).toBe(REDUCED);
    },
  );

  test.each(COMMANDS)("is not written after quorum has returned during: %s", (words) => {
    using host = new PerlHost(FILES);
    expect(inQm(host, words, `chmod 0755, 'etc/pve/local'; ${printValues()} ${store()}`)).toBe(
      REDUCED + NO_WRITE,
    );
    expect(host.read(VM)).toBe(CONFIG);
  });

  test.each(["runningmachine", "runningcpu", "running-nets-host-mtu"])(
    "lacks a leftover %s, which a start would remove",
    (key) => {
      using host = new PerlHost({ ...FILES, [VM]: `name: current\n${key}: leftover\n` });
      expect(inQm(host, "start 100", printValues())).toBe("current");
    },
  );

  test.each(["migrate", "rollback"])("keeps the lock %s", (lock) => {
    using host = new PerlHost({ ...FILES, [VM]: `lock: ${lock}\n` });
    expect(inQm(host, "start 100", printValues())).toBe(lock);
  });

  test("keeps the lock of a backup only while that runs", () => {
    using host = new PerlHost({ ...FILES, "/run/vzdump.lock": "" });
    const backUp = "open(my $lock, '>>', 'run/vzdump.lock') or die; flock($lock, 2) or die;";
    expect(inQm(host, "start 100", backUp + printValues())).toBe(`backup ${REDUCED}`);
    expect(inQm(host, "start 100", printValues())).toBe(REDUCED);
  });

  test.each([
    ["lock", "suspended"],
    ["vmstate", "local:state"],
  ])("prevents a start with %s: %s, but not the shutdown of the other guests", (key, value) => {
    using host = new PerlHost({ ...FILES, [VM]: `${key}: ${value}\n` });
    expect(inQm(host, "start 100", printValues())).toBe("a hibernated VM cannot start without quorum\n");
    expect(inQm(host, "create /nodes/localhost/stopall", printValues())).toBe(value);
  });
});

describe("a container", () => {
  test("gets through pct in taint mode with tailmox's command, where the variable has no effect", () => {
    using host = new PerlHost(FILES);
    const start = (id: string) => host.perl(withModule({ id, tool: "pct" }, "start").slice(1));
    expect(start("200")).toBe("the mock runs no containers\n");
    expect(host.read(CONTAINER)).toBe(FILES[CONTAINER]);
    expect(start("201")).toBe(NO_QUORUM);
    expect(host.perl(["-T", "/usr/sbin/pct", "start", "200"], VARIABLE)).toBe(NO_QUORUM);
  });

  test.each([
    ["200", ""],
    ["201", NO_QUORUM],
  ])("passes its pre-start hook only if it is listed: %s", (id, output) => {
    using host = new PerlHost(FILES);
    expect(host.perl([HOOK], { ...VARIABLE, LXC_NAME: id })).toBe(output);
    expect(host.perl([HOOK, id, "lxc", "pre-start"], VARIABLE)).toBe(output);
  });

  test("does not pass that permission on to the commands of its hookscript", () => {
    using host = new PerlHost(FILES);
    const args = ["-e", `use PVE::LXC; ${REQUIRE_QUORUM}`, "start", "1000"];
    expect(host.perl(args, { ...VARIABLE, LXC_NAME: "200" })).toBe(NO_QUORUM);
  });
});

test("the mock's qm gets its answers from the module, and not from the presence of the variable", () => {
  const calls = `import { callPerl, hasPerl } from ${JSON.stringify(join(projectDir, "lab/pve/guests/perl.ts"))};
    for (const call of hasPerl ? ["quorum", "load", "write"] : [])
      try { console.log(callPerl(call, 100, "name: new").trim()) } catch (error) { console.log(error.message) }`;
  using host = new PerlHost({
    ...FILES,
    [VM]: "#A note\nlock: backup\n",
    "/usr/lib/lab-pve/lab-pve": `#!${process.execPath}\n${calls}`,
  });
  const start = ["/usr/sbin/qm", "start", "100"];
  expect(host.perl(start, VARIABLE)).toBe(`1\n#A note\n${NO_WRITE}`);
  expect(host.perl(start, { PERL5OPT: "-Mstrict" })).toStartWith(`${NO_QUORUM}#A note\nlock: backup\n`);
  expect(host.read(VM)).toBe("name: new\n");
});

describe("a stand-in for a configuration", () => {
  const STAND_IN = { ...FILES, [`${MODULE_DIR}/300.conf`]: CONFIG };
  const printFile = (id: number) => `print ' ', PVE::QemuConfig->config_file(${id});`;

  test.each([false, true])("lets its guest start, and is never written (quorum: %p)", (hasQuorum) => {
    using host = new PerlHost(STAND_IN);
    host.edit(`${PVE}/AbstractConfig.pm`, "\n1;", 'sub config_file { "/etc/pve/$_[1].conf" } 1;');
    if (hasQuorum) host.gainQuorum();
    const code = REQUIRE_QUORUM + printValues(300) + printFile(300) + printFile(1000) + store(300);
    expect(inQm(host, "start 300", code)).toBe(
      `passed${REDUCED} ${MODULE_DIR}/300.conf /etc/pve/1000.conf${NO_WRITE.replace("100", "300")}`,
    );
  });

  test("changes nothing for the other guests of a node with quorum", () => {
    using host = new PerlHost(STAND_IN);
    host.gainQuorum();
    expect(inQm(host, "start 100", printValues() + store())).toBe(ALL_VALUES);
  });

  test("is ignored once the node has the guest again", () => {
    using host = new PerlHost({ ...FILES, [`${MODULE_DIR}/100.conf`]: "name: outdated\n" });
    expect(inQm(host, "start 100", printValues())).toBe(REDUCED);
  });

  test("is not tainted in pct", () => {
    using host = new PerlHost({ ...FILES, [`${MODULE_DIR}/300.conf`]: "hostname: router\n" });
    const code = `use PVE::LXC; use PVE::LXC::Config; use Scalar::Util 'tainted';
      *PVE::LXC::Config::parse_pct_config = sub { print $_[1], tainted($_[1]); {} }; PVE::LXC::Config->load_config(300);`;
    expect(host.perl(["-T", `-I${MODULE_DIR}`, "-MTailmoxNoQuorum", "-e", code])).toBe("hostname: router\n0");
  });
});
