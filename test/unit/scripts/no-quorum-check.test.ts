import { expect, test } from "bun:test";
import { chmodSync, readdirSync, rmSync } from "node:fs";
import { CHECK_NO_QUORUM } from "../../../src/host/programs.ts";
import { HOOK, PerlHost, PVE } from "./mock-perl.ts";

const check = (host: PerlHost) => host.perl(CHECK_NO_QUORUM.slice(1));

const CLUSTER = `${PVE}/Cluster.pm`;
const BASE = `${PVE}/AbstractConfig.pm`;
const CLASSES = [
  ["PVE::QemuConfig", `${PVE}/QemuConfig.pm`],
  ["PVE::LXC::Config", `${PVE}/LXC/Config.pm`],
] as const;
const OWN_LOAD = "sub load_config { PVE::Cluster::cfs_read_file($_[0]->cfs_config_path($_[1])) }";
const OWN_WRITE = "sub write_config { PVE::Cluster::cfs_write_file('written', $_[2]) }";

test("the self-check passes with and without quorum, and in both layouts of a configuration", () => {
  using host = new PerlHost();
  expect(check(host)).toBe("ok\n");
  host.gainQuorum();
  expect(check(host)).toBe("ok\n");
  host.useOlderLayout();
  expect(check(host)).toBe("ok\n");
});

test("it passes during a backup", () => {
  using host = new PerlHost();
  host.edit(CLUSTER, "\n1;", "open(LOCK, '>', 'run/vzdump.lock') && flock(LOCK, 2);");
  expect(check(host)).toBe("ok\n");
});

test("it passes if a class extends write_config, as that of qemu-server does", () => {
  using host = new PerlHost();
  host.edit(`${PVE}/QemuConfig.pm`, "\n1;", "sub write_config { shift->SUPER::write_config(@_) } 1;");
  expect(check(host)).toBe("ok\n");
});

type Update = [reason: string, file: string, old: string, replacement: string];

const UPDATES: Update[] = [
  ["PVE::Cluster::check_cfs_quorum no longer exists", CLUSTER, "sub check_cfs_quorum", "sub renamed"],
  ["check_cfs_quorum has changed", CLUSTER, "return 0 if $only_asks;", ""],
  ...["load_config", "write_config"].flatMap((name): Update[] => [
    [`PVE::AbstractConfig::${name} no longer exists`, BASE, `sub ${name}`, "sub renamed"],
    [`${PVE}/QemuServer.pm no longer uses ${name}`, `${PVE}/QemuServer.pm`, name, "renamed"],
    [`${PVE}/LXC.pm no longer uses ${name}`, `${PVE}/LXC.pm`, name, "renamed"],
  ]),
  ...[`${PVE}/API2/Qemu.pm`, `${PVE}/API2/LXC/Status.pm`, HOOK].map(
    (file): Update => [`${file} checks the quorum in another way`, file, "quorum()", "quorum(1) or die"],
  ),
  [
    `${PVE}/API2/Qemu.pm checks the quorum in another way`,
    `${PVE}/API2/Qemu.pm`,
    "sub vm_start",
    "sub vm_start {}\nsub clone",
  ],
  ...["/usr/sbin/qm", "/usr/bin/pvesh", HOOK].flatMap((file) =>
    ["#!/usr/bin/perl -wT", "#!/bin/sh"].map(
      (line): Update => [`${file} no longer loads modules from PERL5OPT`, file, "#!/usr/bin/perl", line],
    ),
  ),
  ["pct is no longer a Perl program", "/usr/sbin/pct", "#!/usr/bin/perl", "\x7fELF"],
  ...CLASSES.flatMap(([name, file]): Update[] => [
    [`load_config of ${name} has changed`, file, "\n1;", `${OWN_LOAD} 1;`],
    [`write_config of ${name} has changed`, file, "\n1;", `${OWN_WRITE} 1;`],
  ]),
];

test.each(UPDATES)("it notices that %s", (reason, file, old, replacement) => {
  using host = new PerlHost();
  host.edit(file, old, replacement);
  expect(check(host)).toBe(`${reason}\n`);
});

test.each([
  ["pending changes have another key", "$config->{pending} = {}", "$config->{queued}[0] = {}"],
  ["the parser no longer knows the pending section", "$config->{pending} = {}", "{}"],
  ["the cloud-init section has another key", "{'special-sections'}", "{extras}"],
  ["the lock has another key", "$section->{$1} = $2", "$section->{ucfirst $1} = $2"],
  ["configurations are read in another way", "cfs_read_file", "read_guest"],
])("it fails if %s", (_, old, replacement) => {
  using host = new PerlHost();
  host.edit(BASE, old, replacement);
  expect(check(host)).toMatch(/^load_config of \S+ has changed\n$/);
});

test.each([`${PVE}/QemuServer.pm`, `${PVE}/API2/Qemu.pm`, HOOK, "/usr/sbin/qm"])(
  "it fails without %s",
  (file) => {
    using host = new PerlHost();
    rmSync(host.root + file);
    expect(check(host)).toContain(file.replace(PVE, "PVE"));
  },
);

test("it writes nothing, even if Proxmox's write gets past the module", () => {
  using host = new PerlHost();
  host.edit(`${PVE}/QemuConfig.pm`, "\n1;", `${OWN_WRITE} 1;`);
  // Only root can write there now, as on a host.
  chmodSync(`${host.root}/etc/pve`, 0o555);
  check(host);
  chmodSync(`${host.root}/etc/pve`, 0o755);
  expect(readdirSync(`${host.root}/etc/pve`)).toEqual(["local"]);
});
