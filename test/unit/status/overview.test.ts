import { expect, test } from "bun:test";
import { openCluster } from "../../../src/cluster/cluster.ts";
import { statusLines } from "../../../src/commands/status.ts";
import { openGate } from "../../../src/host/gate.ts";
import { openHost } from "../../../src/host/host.ts";
import { noJournal } from "../../../src/host/log.ts";
import { ARMED_FILE, JOINING_FILE, REPORT_FILE } from "../../../src/state/records/join-guard.ts";
import { readStatus, withVersions } from "../../../src/status/overview.ts";
import { healthy } from "../../contract/monitor-page/views.ts";
import { fakeHost } from "../fake-host.ts";

const armed = JSON.stringify({
  ...{ node: "pve3", cluster: "tailmox", unit: "tailmox-join-1", copies: "/c", saved: [], absent: [] },
  ...{ armedAt: "2020-11-23T07:00:00Z", firesAt: "2020-11-23T07:03:00Z", boot: "5d1c" },
});

async function status(files: Record<string, string>): Promise<string> {
  const fake = fakeHost(
    { "/etc/os-release": "VERSION_CODENAME=trixie\n", [ARMED_FILE]: armed, ...files },
    {
      pveversion: "pve-manager/9.1.2/9d436f37a0ac4172 (running kernel: 6.17.2-1-pve)\n",
      "uname -n": "pve3\n",
      "tailscale status": { exitCode: 1, stderr: "" },
    },
  );
  const report = await readStatus(
    openCluster(openHost(fake.transport, openGate(noJournal), noJournal)),
    1_000,
  );
  return statusLines(report).join(" ").replace(/\s+/g, " ");
}

test("after a power cut in the middle of a join the guard is named, with its time, also without /etc/pve", async () => {
  for (const pve of [{ "/etc/pve/.members": '{"nodename": "pve3", "version": 1}' }, {}]) {
    const text = await status({ ...pve, [JOINING_FILE]: "" });
    expect(text).toContain(
      'The join to "tailmox" has not finished. The automatic rollback restores this host 120 s after boot',
    );
    expect(text).toContain("Fix: wait, or roll back now: systemctl start tailmox-guard");
    expect(text).not.toContain("tailmox setup");
  }
});

test("a guard that failed says why", async () => {
  const report = { outcome: "failed", node: "pve3", cluster: "tailmox", at: "2026-11-23T07:03:02Z" };
  const more = { files: 0, differing: [], copies: "/c", trouble: "corosync does not end" };
  const text = await status({ [JOINING_FILE]: "", [REPORT_FILE]: JSON.stringify({ ...report, ...more }) });
  expect(text).toContain("is retried every 20 s: corosync does not end.");
});

test("versions that did not come in time are those that the monitor has read", () => {
  const member = (id: number, version: string | null) => ({
    ...{
      id,
      name: `pve${id}`,
      here: id === 1,
      online: true,
      offOnPurpose: false,
      address: `100.64.0.${id}`,
      published: null,
    },
    ...{ path: { kind: "unknown" } as const, rttMs: null, loss: null, link: null, version },
    tailscale: version === null ? null : { version: "1.90.1", newer: null },
  });
  const cluster = {
    ...{ name: "home", quorate: true, presentVotes: 3, expectedVotes: 3, mayLose: 1, mayFail: 1 },
    ...{ mayNotFail: [], qdevice: null, late: [] },
    ...{ members: [member(1, "9.2.11"), member(2, null), member(3, null)], findings: [] },
  };
  const tailnet = { state: "Running", address: "100.64.0.1", version: "1.90.1" };
  const seen = { node: "pve1", pve: "9.2.11", tailnet, guard: null, cluster };
  const { members } = healthy(2);
  const known = members.map((one, place) => ({
    ...one,
    name: `pve${place + 1}`,
    pve: "8.4.21",
    tailscale: "1.88.0",
  }));
  const rows = withVersions(seen, { members: known }).cluster?.members;
  expect(rows?.map(({ version, tailscale }) => [version, tailscale?.version])).toEqual([
    ["9.2.11", "1.90.1"],
    ["8.4.21", "1.88.0"],
    [null, undefined],
  ]);
});
