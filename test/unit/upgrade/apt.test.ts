import { afterEach, beforeEach, expect, test } from "bun:test";
import { spawnSync } from "node:child_process";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { closing } from "../../../src/commands/upgrade.ts";
import { LIST_UPDATES } from "../../../src/host/programs.ts";
import { offerKernel } from "../../sim/programs/upgrade.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import { APT, failure, on, upgrade } from "./simulated.ts";

// The real apt and dpkg-query answer for pve2, from a database and a repository in a temporary folder.

let dir: string;

beforeEach(() => {
  dir = mkdtempSync(join(tmpdir(), "tailmox-apt-test-"));
});
afterEach(() => rmSync(dir, { recursive: true }));

const stanza = (name: string, version: string, more: string) =>
  `Package: ${name}\nVersion: ${version}\nArchitecture: all\nMaintainer: test\nDescription: test\n${more}\n`;
const installed = (name: string, version: string, status = "install ok installed", more = "") =>
  stanza(name, version, `Status: ${status}\n${more}`);
const offered = (name: string, version: string, more = "") =>
  stanza(name, version, `Filename: ./${name}.deb\nSize: 1\nSHA256: ${"0".repeat(64)}\n${more}`);
const PVE = offered("pve-manager", "9.2.11");

function givePackages(sim: Simulator, status: string, repository: string): void {
  for (const folder of ["lists/partial", "dpkg/updates", "repo", "none"])
    mkdirSync(join(dir, folder), { recursive: true });
  const settings = {
    "Dir::State::Lists": "lists",
    "Dir::State::status": "dpkg/status",
    "Dir::State::extended_states": "extended",
    "Dir::Etc::sourcelist": "sources.list",
    ...Object.fromEntries(
      ["sourceparts", "parts", "preferencesparts"].map((key) => [`Dir::Etc::${key}`, "none"]),
    ),
  };
  const lines = Object.entries(settings).map(([key, path]) => `${key} "${dir}/${path}";\n`);
  writeFileSync(join(dir, "apt.conf"), lines.join(""));
  writeFileSync(join(dir, "sources.list"), `deb [trusted=yes] file:${dir}/repo ./\n`);
  writeFileSync(join(dir, "dpkg/status"), installed("pve-manager", "9.2.11") + status);
  writeFileSync(join(dir, "repo/Packages"), repository);
  const env = { PATH: process.env.PATH, APT_CONFIG: join(dir, "apt.conf"), DPKG_ADMINDIR: join(dir, "dpkg") };
  const {
    status: exitCode,
    stdout,
    stderr,
  } = spawnSync("sh", LIST_UPDATES.slice(1), { env, encoding: "utf8" });
  on(sim, /^pve2: list-updates/, () =>
    sim.logged(APT).length > 0 ? undefined : { exitCode: exitCode ?? 1, stdout, stderr },
  );
}

test("a node with everything installed is up to date", () =>
  simulate({}, async (sim) => {
    givePackages(sim, installed("gone", "1", "deinstall ok config-files"), PVE);
    expect(closing(await upgrade(sim))).toEqual(["Nothing to do: all nodes are up to date."]);
  }));

test("a node with a held package is not called up to date", () =>
  simulate({}, async (sim) => {
    givePackages(sim, installed("corosync", "1", "hold ok installed"), PVE + offered("corosync", "2"));
    expect(closing(await upgrade(sim))).toEqual([
      "!! pve2 is not up to date: apt keeps back corosync (see apt-mark showhold).",
      "No update can be installed.",
    ]);
  }));

test.each(["unpacked", "half-configured"])("a package that is only %s is finished", (state) =>
  simulate({}, async (sim) => {
    givePackages(
      sim,
      installed("qemu-server", "2", `install ok ${state}`),
      PVE + offered("qemu-server", "2"),
    );
    expect((await upgrade(sim)).hosts).toMatchObject([{ name: "pve2", outcome: "updated" }]);
    expect(sim.output).toContain("pve2: finishes installing 1 package");
  }),
);

test("unmet dependencies after a power failure during unpacking are repaired", () =>
  simulate({}, async (sim) => {
    const needs = "Depends: library (= 2)\n";
    givePackages(
      sim,
      installed("tool", "2", "install ok unpacked", needs) + installed("library", "1"),
      PVE + offered("tool", "2", needs) + offered("library", "2"),
    );
    expect((await upgrade(sim)).hosts[0]?.packages).toEqual([{ name: "library", from: "1", to: "2" }]);
    expect(sim.logged(/dist-upgrade/)).toEqual([expect.stringMatching(/dist-upgrade --fix-broken$/)]);
  }));

test.each([
  ["without Proxmox", offered("libssl3", "3")],
  ["for an older Debian", offered("pve-manager", "8.4.1")],
])("repositories %s are refused", (_, repository) =>
  simulate({}, async (sim) => {
    givePackages(sim, "", repository);
    expect(await failure(sim)).toMatchObject({
      exitCode: 4,
      message: "pve2 has no repository for its release of Proxmox VE",
      fix: expect.stringContaining("pve-no-subscription"),
    });
  }),
);

test("the size that apt reports is compared with the free space", () =>
  simulate({}, async (sim) => {
    givePackages(sim, installed("big", "1"), PVE + offered("big", "2", "Installed-Size: 60000000\n"));
    expect(await failure(sim)).toMatchObject({
      exitCode: 4,
      likely: "50 GB is free, and the upgrade needs 62 GB",
    });
  }));

test("a new kernel needs space in /boot", () =>
  simulate({}, async (sim) => {
    offerKernel(sim.node("pve2"));
    on(sim, /^pve2: df .*\/boot/, { stdout: "90000000\n" });
    expect((await failure(sim)).message).toBe("pve2 has too little free space in /boot");
  }));

const LOCKED = {
  exitCode: 100,
  stderr:
    "E: Could not get lock /var/lib/apt/lists/lock. It is held by process 7 (apt-get)\n" +
    "E: Unable to lock directory /var/lib/apt/lists/\n",
};

test("the upgrade waits while the daily timer holds the lock on the package lists", () =>
  simulate({}, async (sim) => {
    offerKernel(sim.node("pve2"));
    on(sim, /apt-get .*update/, () => (sim.clock.monotonic() < 200_000 ? LOCKED : undefined));
    expect((await upgrade(sim)).outcome).toBe("upgraded");
  }));

test.each([
  ["stay locked", LOCKED, "process 7"],
  ["cannot be fetched", { exitCode: 100, stderr: "E: Failed to fetch" }, "Failed to fetch"],
])("nothing is installed from lists that %s, and a later run resumes", (_, reply, reason) =>
  simulate({}, async (sim) => {
    offerKernel(sim.node("pve2"));
    on(sim, /apt-get .*update/, reply);
    expect((await failure(sim)).likely).toContain(reason);
    expect(sim.logged(APT)).toEqual([]);
    sim.interceptors.shift();
    expect((await upgrade(sim)).outcome).toBe("upgraded");
  }),
);
