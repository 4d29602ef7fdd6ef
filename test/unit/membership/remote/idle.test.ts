import { afterEach, beforeEach, expect, test } from "bun:test";
import { existsSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { openGate } from "../../../../src/host/gate.ts";
import { openHost } from "../../../../src/host/host.ts";
import { localTransport } from "../../../../src/host/local.ts";
import { noJournal } from "../../../../src/host/log.ts";
import { packageSteps } from "../../../../src/host/packages.ts";
import { waitFor } from "../../../../src/host/run.ts";
import { SILENT_PHASE, type Ui } from "../../../../src/host/ui.ts";
import { logInOverSsh, makeConnections, parseTarget } from "../../../../src/membership/remote/ssh.ts";

/** A host that needs a password, and so refuses every command once the shared connection is lost. */
const SSH = `#!/bin/sh
cd "$(dirname "$0")"
[ -e lost ] && { echo "root@witness: Permission denied (publickey,password)." >&2; exit 255; }
for arg; do case "$arg" in ControlPath=*) touch "$(echo "$arg" | cut -d= -f2)" ;; esac; done
case "$*" in "-O check "*) touch checked ;; *"uname -m") exit 255 ;; esac
echo 0
`;
const TARGET = parseTarget("root@witness.invalid");
const { PATH } = process.env;
let folder = "";

beforeEach(() => {
  folder = mkdtempSync("/tmp/tailmox-idle-");
  writeFileSync(`${folder}/ssh`, SSH, { mode: 0o755 });
  process.env.PATH = `${folder}:${PATH}`;
});
afterEach(() => {
  process.env.PATH = PATH;
  rmSync(folder, { recursive: true });
});

test("an idle connection is checked before ssh would close it", async () => {
  await makeConnections(8).open(TARGET);
  expect(await waitFor(8_000, 50, async () => existsSync(`${folder}/checked`))).toBeTrue();
}, 300_000);

test("a lost connection is not blamed on apt, and a failing command is not blamed on the connection", async () => {
  const ignore = () => undefined;
  const progress = {
    phase: () => SILENT_PHASE,
    step: () => SILENT_PHASE,
    note: ignore,
    visit: ignore,
    plan: ignore,
  };
  const ui: Ui = { progress, journal: noJournal, ask: undefined };
  const here = openHost(localTransport("pve1"), openGate(noJournal), noJournal);
  const there = await logInOverSsh(here, TARGET, ui);
  expect((await there.run(["uname", "-m"])).exitCode).toBe(255);
  const [install] = await packageSteps(new Map([[there, ["corosync-qnetd"]]]), "E_COMMAND_FAILED");
  writeFileSync(`${folder}/lost`, "");
  const lost = { code: "E_SEAT_LOST", likely: expect.stringContaining("a new login needs your password") };
  await expect(install?.do(here, ignore)).rejects.toMatchObject(lost);
  await expect(there.text("/etc/hosts")).rejects.toMatchObject(lost);
});
