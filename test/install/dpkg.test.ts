/** The real dpkg runs the package's scripts on a temporary root directory, in which tailmox and systemctl are mocks. */

import { afterAll, beforeAll, beforeEach, expect, test } from "bun:test";
import { existsSync } from "node:fs";
import { mkdir, mkdtemp, readdir, readFile, rm, symlink, writeFile } from "node:fs/promises";
import { dirname, join } from "node:path";
import { makePackage } from "../../scripts/package.ts";
import { runOk } from "../../scripts/run-ok.ts";
import { run } from "../../src/host/run.ts";
import { formatState } from "../../src/host/state-file.ts";
import { MODULE_DIR } from "../../src/quorum/no-quorum/module.ts";
import { NEEDED_STATE, START_UNIT } from "../../src/state/records/no-quorum.ts";

const UNIT = `/etc/systemd/system/${START_UNIT}`;
const LINK = `/etc/systemd/system/multi-user.target.wants/${START_UNIT}`;
const LIST = `${MODULE_DIR}/guests`;
const UNTIL_BOOT = [`${MODULE_DIR}/TailmoxNoQuorum.pm`, "/run/systemd/system/tailmox-stop-guests.service"];
const RECORDER = '#!/bin/sh\necho "$(basename "$0") $*" >>"$DPKG_ROOT/calls"\n';

let folder: string;
let root: string;
let tailmox: string;
let proxmox: string;

beforeAll(async () => {
  folder = root = await mkdtemp("/tmp/tailmox-dpkg-");
  await put("bin/systemctl", RECORDER);
  await put("bin/tailmox", `${RECORDER}. "$DPKG_ROOT/answer"\n`);
  const executable = join(folder, "bin/tailmox");
  tailmox = await makePackage({
    arch: "amd64",
    executable,
    version: "1.2.3",
    date: new Date(0),
    into: folder,
  });
  await put("pve/usr/share/perl5/PVE/API2/Qemu.pm");
  // dpkg postpones the triggers of a package that lacks a dependency.
  const provides = (await runOk(["dpkg-deb", "--field", tailmox, "Depends"])).replaceAll(">=", "=");
  await put(
    "pve/DEBIAN/control",
    `Package: qemu-server\nVersion: 1\nArchitecture: all\nMaintainer: a\nDescription: a\nProvides: ${provides}`,
  );
  proxmox = join(folder, "pve.deb");
  await runOk(["dpkg-deb", "-Znone", "--build", join(folder, "pve"), proxmox]);
});
afterAll(() => rm(folder, { recursive: true }));

beforeEach(async () => {
  root = await mkdtemp(join(folder, "root-"));
  for (const path of ["/var/lib/dpkg/status", "/calls", "/answer"]) await put(path);
  expect(await dpkg("--install", proxmox, tailmox)).toMatchObject({ exitCode: 0 });
  for (const path of [UNIT, "/etc/corosync/corosync.conf", ...UNTIL_BOOT]) await put(path);
  await put(LIST, "100\n");
  await recordRouterOf("pve10");
  await symlink("nodes/pve1", join(root, "/etc/pve/local"));
  await mkdir(dirname(root + LINK));
  await symlink(`../${START_UNIT}`, root + LINK);
});

test("an update of Proxmox runs the check once, and only on a node that starts guests without quorum", async () => {
  expect((await dpkg("--install", proxmox)).text).not.toContain("WARNING");
  await rm(root + UNIT);
  await dpkg("--install", proxmox);
  expect(await read("/calls")).toBe("tailmox guest --check\n");
});

test.each([
  ["echo write_config has changed >&2; exit 1", /write_config has changed\nWARNING: .* Before you reboot/],
  ["exit 124", /did not finish.\nWARNING: .* Before you reboot/],
])(
  "a failed check warns without failing dpkg, also if tailmox is updated too: %s",
  async (answer, warning) => {
    await put("/answer", answer);
    for (const packages of [[proxmox], [tailmox, proxmox]])
      expect(await dpkg("--install", ...packages)).toEqual({
        exitCode: 0,
        text: expect.stringMatching(warning),
      });
    expect([existsSync(root + LINK), await read(LIST)]).toEqual([true, "100\n"]);
  },
);

test("a purge removes the unit and empties the list, but leaves what running guests need", async () => {
  await expectRemoval("--purge", "tailmox");
  expect(await read(LIST)).toBe("");
  expect(await read("/calls")).toBe(
    `systemctl stop tailmox-directories.service\nsystemctl stop ${START_UNIT}\nsystemctl daemon-reload\n`,
  );
});

test.each([
  ["the node needs its router", "needs guest 100 to reach", () => recordRouterOf("pve1")],
  ["/etc/pve is not mounted", "cannot be read", () => rm(join(root, "/etc/pve/local"))],
  ["the record is damaged", "cannot be read", () => put(NEEDED_STATE.path, '{"neededGuests":[')],
])("if %s, the removal is refused until the owner disables the unit", async (_, reason, prepare) => {
  await prepare();

  const refusal = await dpkg("--remove", "tailmox");

  expect(refusal).toEqual({ exitCode: 1, text: expect.stringContaining(reason) });
  expect([existsSync(root + LINK), await read(LIST), await read("/calls")]).toEqual([true, "100\n", ""]);
  expect(refusal.text).toContain(`systemctl disable ${START_UNIT} &&`);
  await rm(root + LINK);
  await expectRemoval("--remove", "tailmox");
});

test.each(["/etc/corosync/corosync.conf", NEEDED_STATE.path])(
  "the removal is not refused without %s",
  async (path) => {
    await recordRouterOf("pve1");
    await rm(root + path);
    await expectRemoval("--remove", "tailmox");
  },
);

async function expectRemoval(...args: string[]): Promise<void> {
  expect(await dpkg(...args)).toEqual({ exitCode: 0, text: expect.stringContaining("such as its router") });
  expect(await readdir(dirname(root + UNIT), { recursive: true })).toEqual(["multi-user.target.wants"]);
  expect(UNTIL_BOOT.filter((path) => existsSync(root + path))).toEqual(UNTIL_BOOT);
}

async function dpkg(...args: string[]) {
  const force = "--force-script-chrootless,not-root,architecture,bad-path,unsafe-io";
  const { exitCode, stdout, stderr } = await run(
    ["dpkg", `--root=${root}`, `--log=${root}/log`, force, ...args],
    {
      env: { PATH: `${folder}/bin:${process.env.PATH}` },
      timeoutMs: 120_000,
    },
  );
  return { exitCode, text: stdout + stderr };
}

function recordRouterOf(node: string): Promise<void> {
  const neededGuests = [
    { guest: "200", node: "pve2", reason: "guest 200 is named headscale", isRouter: false },
    { guest: "100", node, reason: "the gateway 192.168.1.1 is guest 100 of this host", isRouter: true },
  ];
  return put(NEEDED_STATE.path, formatState(NEEDED_STATE, { neededGuests }));
}

async function put(path: string, text = ""): Promise<void> {
  await mkdir(dirname(join(root, path)), { recursive: true, mode: 0o755 });
  await writeFile(join(root, path), text, { mode: 0o755 });
}

function read(path: string): Promise<string> {
  return readFile(root + path, "utf8");
}
