import { describe, expect, test } from "bun:test";
import { openCluster } from "../../../../src/cluster/cluster.ts";
import { factsOf } from "../../../../src/cluster/inspection/node-facts.ts";
import { probesFor } from "../../../../src/cluster/inspection/node-probes.ts";
import { readMembership } from "../../../../src/cluster/membership.ts";
import { statusLines } from "../../../../src/commands/status.ts";
import { diagnose } from "../../../../src/health/diagnose.ts";
import { openGate } from "../../../../src/host/gate.ts";
import { type Host, openHost } from "../../../../src/host/host.ts";
import { noJournal } from "../../../../src/host/log.ts";
import { readState } from "../../../../src/host/state-file.ts";
import { readLeaveFacts } from "../../../../src/membership/leave/facts.ts";
import { runGuard } from "../../../../src/membership/rollback/service.ts";
import { unfinishedDissolving } from "../../../../src/membership/steps/dissolve-cluster.ts";
import { readQueue } from "../../../../src/replication/queue.ts";
import { readUplinks } from "../../../../src/state/records/bandwidth.ts";
import { readRecords } from "../../../../src/state/records/imports.ts";
import {
  LAN_RECORD,
  LAN_STATE,
  readLanRecord,
  readLanState,
} from "../../../../src/state/records/lan-move.ts";
import { readLeftCluster } from "../../../../src/state/records/left-cluster.ts";
import { TUNE_STATE } from "../../../../src/state/records/tune.ts";
import { UPGRADE_STATE } from "../../../../src/state/records/upgrade.ts";
import { readStatus } from "../../../../src/status/overview.ts";
import { undoPolicy } from "../../../../src/tailnet/api/change-policy.ts";
import type { ControlPlane } from "../../../../src/tailnet/api/server.ts";
import { recordedHost } from "../../../recordings/recorded.ts";
import { fakeHost } from "../../fake-host.ts";
import { clusterOf, confOf } from "../cluster-of.ts";

function hostWith(files: Readonly<Record<string, string>>): Host {
  const answers = {
    pveversion: "pve-manager/9.1.2/9d436f37a0ac4172 (running kernel: 6.17.2-1-pve)\n",
    "uname -n": "pve1\n",
    "tailscale status": { exitCode: 1, stderr: "" },
  };
  const { transport } = fakeHost({ "/etc/os-release": "VERSION_CODENAME=trixie\n", ...files }, answers);
  return openHost(transport, openGate(noJournal), noJournal);
}

type Reading = readonly [path: string, read: (host: Host) => Promise<unknown>];

const PROBED: readonly Reading[] = [
  [LAN_RECORD, readLanRecord],
  ["/etc/pve/tailmox-tune.json", (host) => readState(host, TUNE_STATE)],
  ["/etc/pve/tailmox-bandwidth.json", readUplinks],
  ["/var/lib/tailmox/copies.json", readQueue],
  ["/etc/pve/tailmox-upgrade.json", (host) => readState(host, UPGRADE_STATE)],
];
const LOCAL: readonly Reading[] = [
  ["/var/lib/tailmox/guard/armed.json", runGuard],
  ["/var/lib/tailmox/created.json", unfinishedDissolving],
  ["/var/lib/tailmox/leaving.json", (host) => readLeaveFacts(openCluster(host), "/backup")],
  ["/var/lib/tailmox/left-cluster.json", (host) => readLeftCluster(host, host)],
  ["/var/lib/tailmox/brought-along.json", readRecords],
  ["/var/lib/tailmox/brought-along-17.json", readRecords],
];

describe.each([...PROBED, ...LOCAL])("%s", (path, read) => {
  test.each([
    ["", "is damaged", "it is empty"],
    ['{"moving": "tail', "is damaged", "it is not valid JSON"],
    ["{}", "is damaged", "is missing or invalid"],
    ['{"schemaVersion": 2}', "was written by a newer tailmox", "it has format 2"],
  ])("with the text '%s' is an error that names the file and the cause", async (text, what, cause) => {
    await expect(read(hostWith({ [path]: text }))).rejects.toMatchObject({
      message: expect.stringMatching(new RegExp(`^${path}( on pve1)? ${what}$`)),
      likely: expect.stringContaining(cause),
    });
  });
});

test.each([...PROBED])("doctor reports a damaged %s once, as a danger", (path) => {
  const probes = Object.entries(probesFor("pve2", [], false)).filter(([, { argv }]) => argv.at(-1) === path);
  const answers = new Map(probes.map(([name]) => [name, { exitCode: 0, stdout: "{" }]));
  const gathered = { answers, late: new Set<string>(), clockMs: 0, clock: { aheadMs: 0, accuracyMs: 1 } };
  const { unreadableFiles = [] } = factsOf({ name: "pve2", id: 2, address: "", here: false }, gathered);
  const pve3 = path.startsWith("/etc/pve/") ? { unreadableFiles } : {};
  expect(diagnose(clusterOf({ pve2: { unreadableFiles }, pve3 }))).toMatchObject([
    { id: "state-file", level: "danger", what: expect.stringContaining(path) },
  ]);
});

test.each([...LOCAL])("status reports a damaged %s instead of failing", async (path) => {
  const text = statusLines(await readStatus(openCluster(hostWith({ [path]: "{" })), 1_000)).join(" ");
  expect(text.replace(/\s+/g, " ")).toContain(`!! ${path} is damaged. Fix: `);
  expect(text).not.toContain("tailmox setup");
});

test("policy undo names a damaged record instead of saying that there is no backup", async () => {
  const plane = { url: "https://control.example", policy: async () => ({ text: "{}" }) } as ControlPlane;
  const host = hostWith({ "/backups/policy-1.json": "{", "/backups/policy-1.hujson": "{}" });
  const talk = { diff: () => undefined, note: () => undefined, agree: async () => undefined };
  await expect(undoPolicy(plane, host, { backupDir: "/backups", dryRun: true }, talk)).rejects.toMatchObject({
    message: "/backups/policy-1.json is damaged",
    fix: expect.stringContaining("/backups/policy-1.hujson"),
  });
});

describe("the LAN record", () => {
  test("is not used if a newer release wrote it, even if its fields look familiar", async () => {
    const host = hostWith({ [LAN_RECORD]: '{"schemaVersion": 2, "moving": null, "members": {}}' });
    await expect(readLanRecord(host)).rejects.toMatchObject({ code: "E_STATE_FILE" });
  });

  test("stops up and undo if it is damaged, because a move may be unfinished", async () => {
    const host = hostWith({ "/etc/corosync/corosync.conf": confOf(3), [LAN_RECORD]: "{" });
    await expect(readLanState(host, "pve1")).rejects.toMatchObject({ code: "E_STATE_FILE" });
  });

  test("blocks joins if it is damaged, but the cluster can still be read for recover and remove", async () => {
    const member = recordedHost("pve9/three-members");
    const place = await readMembership({
      ...member,
      text: async (path) => (path === LAN_RECORD ? "{" : member.text(path)),
      list: async (path) => [
        ...(await member.list(path)),
        ...(path === "/etc/pve" ? ["tailmox-lan.json"] : []),
      ],
    });
    expect(place).toMatchObject({ kind: "member", cluster: { halfMoved: true } });
  });

  test("can be read again after it is rewritten as the error advises", async () => {
    const text = /\{.*\}/.exec(LAN_STATE.fix)?.[0].replaceAll("LAN-ADDRESS", "192.168.1.10") ?? "";
    expect(await readLanRecord(hostWith({ [LAN_RECORD]: text }))).toMatchObject({ moving: null });
  });
});
