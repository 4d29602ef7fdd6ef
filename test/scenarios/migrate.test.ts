import { afterAll, beforeAll, expect, test } from "bun:test";
import { poll } from "../../src/host/run.ts";
import { MIGRATIONS_DIR } from "../../src/state/records/migration.ts";
import { describeLab } from "../lab-only.ts";
import { obeyShutdown, replicatedVm, runningOn, succeeds } from "./failovers.ts";
import type { Fixture } from "./fixture.ts";
import { twoSites } from "./replicas.ts";

/** Two nodes with real ZFS pools. Each test goes on where the one before ended. */
describeLab("a migration that goes wrong ends with the guest running", () => {
  let lab: Fixture;

  beforeAll(async () => {
    lab = await twoSites("proof-migrate", "pve9");
    await replicatedVm(lab, 100);
    await lab.sh("pve1", "qm start 100");
  });
  afterAll(() => lab.close());

  /** Puts a `qm` before the real one in PATH that runs `script` first. */
  const wrapQm = (host: string, script: string) =>
    lab.sh(
      host,
      `real=$(command -v qm); printf '#!/bin/sh\\n%s\\nexec %s "$@"\\n' '${script}' "$real" >/usr/local/sbin/qm
      chmod +x /usr/local/sbin/qm`,
    );
  const unwrapQm = (host: string) => lab.sh(host, "rm /usr/local/sbin/qm");
  const running = () => Promise.all(["pve1", "pve2"].map((host) => runningOn(lab, host)));

  /** Starts a move to pve2, and sends it a signal once the VM has been asked to shut down. */
  const signalDuringShutdown = (signal: string) =>
    lab.sh(
      "pve1",
      `tailmox migrate 100 pve2 --restart --yes >/tmp/move.out 2>&1 & move=$!
      until [ -e /tmp/asked ]; do sleep 0.2; done; rm /tmp/asked
      kill -${signal} $move; wait $move; cat /tmp/move.out`,
    );

  test("a VM that does not start on the target is moved back, and replication goes on", async () => {
    await wrapQm("pve2", '[ "$1" != start ] || { echo "start failed: no KVM" >&2; exit 255; }');
    await obeyShutdown(lab, "pve1", 100);
    const { exitCode, text } = await lab.tailmox("pve1", "migrate", "100", "pve2", "--restart", "--yes");
    await unwrapQm("pve2");
    expect(text).toContain("guest 100 was not migrated to pve2, and is running on pve1");
    expect(exitCode).toBe(5);
    expect(await running()).toEqual([[100], []]);
    await lab.sh("pve1", "sleep 1; pvesr run --id 100-0");
  });

  test("a VM that powers off after move has given up is started again by its node", async () => {
    await wrapQm(
      "pve1",
      '[ "$1" != shutdown ] || { touch /tmp/asked; sleep 3; echo "got timeout" >&2; exit 255; }',
    );
    const text = await signalDuringShutdown("TERM");
    console.log(text);
    expect(text).toContain("has not shut down");
    // After `qm stop`, which is the owner's decision, it would stay off.
    await lab.sh("pve1", "pkill -F /run/qemu-server/100.pid");
    const isDone = async () => (await lab.holds("pve1", `test ! -e ${MIGRATIONS_DIR}/100.json`)) || undefined;
    expect(await poll(120_000, 1_000, isDone)).toBe(true);
    expect(await running()).toEqual([[100], []]);
  });

  test("after a kill, doctor names the guest, and a run on the other node starts it", async () => {
    await signalDuringShutdown("KILL");
    await unwrapQm("pve1");
    await lab.sh("pve1", "qm stop 100");
    expect((await lab.tailmox("pve2", "doctor")).text).toContain(
      "the migration of guest 100 to pve2 has not finished",
    );
    expect(await succeeds(lab, "pve2", "migrate 100 pve2")).toContain("running on pve2");
    expect(await running()).toEqual([[], [100]]);
    expect((await lab.tailmox("pve2", "doctor")).exitCode).toBe(0);
  });

  test("doctor and status report HA on these two nodes, and a damaged state file", async () => {
    await lab.sh("pve1", "mkdir -p /etc/pve/ha; echo 'vm: 100' >/etc/pve/ha/resources.cfg");
    expect((await lab.tailmox("pve1", "doctor")).exitCode).toBe(1);
    await lab.sh("pve1", "echo '{' >/etc/pve/tailmox-lan.json");
    for (const command of ["doctor", "status"]) {
      const { text } = await lab.tailmox("pve1", command);
      expect(text).toContain("losing pve1 or pve2 reboots the remaining node");
      expect(text).toContain("/etc/pve/tailmox-lan.json is damaged");
    }
    expect((await lab.tailmox("pve1", "up", "--dry-run")).text).toContain("E_STATE_FILE");
    await lab.sh("pve1", "rm /etc/pve/tailmox-lan.json");
  });

  test("a host that is about to join a single node with HA is warned", async () => {
    await succeeds(lab, "pve1", "leave");
    expect((await lab.up("pve1", "--dry-run")).text).toContain(
      "HA is in use, and afterwards losing pve2 or pve1",
    );
  });
});
