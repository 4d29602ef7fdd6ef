import { afterEach, expect, test } from "bun:test";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { openGate } from "../../../../src/host/gate.ts";
import { openHost, type Writer } from "../../../../src/host/host.ts";
import { noJournal } from "../../../../src/host/log.ts";
import { armGuardStep, type JoinLock, joinCluster } from "../../../../src/membership/steps/join-cluster.ts";
import type { ClusterNode } from "../../../../src/pve/types.ts";
import { ARMED_FILE } from "../../../../src/state/records/join-guard.ts";
import { fakeHost } from "../../fake-host.ts";
import { memberWithKeys } from "../member-with-keys.ts";

const open = (transport: Writer) => openHost(transport, openGate(noJournal), noJournal);
const ignore = () => undefined;
const node = (id: number): ClusterNode => {
  const link0 = `100.64.0.${id}`;
  return { name: `pve${id}`, id, link0, votes: 1, published: link0, online: true };
};
const cluster = {
  ...{ name: "tailmox", quorate: true, expectedVotes: 1, presentVotes: 1, qdevice: false },
  members: [node(1)],
};
const STANDALONE = {
  "/etc/pve/.members": '{"nodename": "pve3", "version": 1}',
  "/root/.ssh/id_rsa.pub": "ssh-rsa AAAAmine root@pve3\n",
};
const GUARD = {
  ...{ node: "pve3", cluster: "tailmox", unit: "tailmox-join-1", joinTimeoutMs: 1_000 },
  program: ["/usr/bin/tailmox"],
} as const;

/** A lock that records its use among the host's changes. */
function lockIn(changes: string[], members: readonly ClusterNode[] = []): JoinLock {
  return {
    take: async () => void changes.push("take"),
    release: async () => void changes.push("release"),
    members: () => members,
  };
}

test("the lock is taken before the backup, and is still held when the rollback is armed", async () => {
  const { transport, changes } = fakeHost(STANDALONE, {});
  await armGuardStep(GUARD, lockIn(changes)).do(open(transport), ignore);
  expect(changes[0]).toBe("take");
  expect(changes).not.toContain("release");
  expect(await transport.text(ARMED_FILE)).toBeDefined();
});

test("nothing is changed if the lock cannot be taken", async () => {
  const { transport, changes } = fakeHost(STANDALONE, {});
  const lock = { ...lockIn(changes), take: () => Promise.reject(new Error("locked")) };
  await expect(armGuardStep(GUARD, lock).do(open(transport), ignore)).rejects.toThrow("locked");
  expect(changes).toEqual([]);
});

test("if the rollback's timer does not start, it is disarmed and the lock is released", async () => {
  const { transport, changes } = fakeHost(STANDALONE, { "systemctl restart": { exitCode: 1, stderr: "no" } });
  const arming = armGuardStep(GUARD, lockIn(changes)).do(open(transport), ignore);
  await expect(arming).rejects.toMatchObject({ code: "E_GUARD" });
  expect(await transport.text(ARMED_FILE)).toBeUndefined();
  expect(changes.at(-1)).toBe("release");
});

const roots: string[] = [];
afterEach(() => Promise.all(roots.splice(0).map((root) => rm(root, { recursive: true }))));

/** Joins with the planned node ID 2, while pvecm prints `output`. Returns the host's changes. */
async function runJoin(output: string, members: readonly ClusterNode[]): Promise<string[]> {
  const root = await mkdtemp(join(tmpdir(), "tailmox-"));
  roots.push(root);
  const answers = { "pvesh get": "{}", "systemctl show": "ActiveState=inactive\n" };
  const { transport, changes } = fakeHost(STANDALONE, answers, (line, files) => {
    if (line.startsWith("systemd-run"))
      files.set(`/run/tailmox/${/--unit=(\S+)/.exec(line)?.[1]}.out`, output);
    return undefined;
  });
  const step = joinCluster({
    ...{ cluster, node: "pve3", address: "100.64.0.3", timeoutMs: 900 },
    through: { name: "pve1", address: "100.64.0.1" },
    member: open(await memberWithKeys(root, "ssh-rsa AAAAother root@pve1\n")),
    hostKey: { type: "ssh-ed25519", key: "NEW" },
    ringPosition: { nodeid: 2 },
    readCluster: async () => cluster,
    removeFromCluster: async () => undefined,
    lock: lockIn(changes, members),
  });
  await step.do(open(transport), ignore).catch(() => changes.push("failed"));
  return changes;
}

const ADDED = "successfully added node 'pve3' to cluster.\n";

test("pvecm runs while the firewall is frozen, and the lock stays held for the names", async () => {
  const changes = await runJoin(ADDED, [node(1)]);
  expect(
    changes.filter((line) => /^run system(ctl \w+ pve-firewall|d-run)|^release|^failed/.test(line)),
  ).toEqual([
    "run systemctl freeze pve-firewall.service",
    expect.stringContaining("pvecm add 100.64.0.1 --link0 address=100.64.0.3 --nodeid 2 --use_ssh 1"),
    "run systemctl thaw pve-firewall.service",
  ]);
});

test("a node ID that another host has taken since the plan is not used", async () => {
  const pvecm = (await runJoin(ADDED, [node(1), node(2)])).find((line) => line.includes("pvecm add"));
  expect(pvecm).toMatch(/--nodeid (?!2 )\d+ /);
});

test("a failed join releases the lock only after its rollback", async () => {
  const changes = await runJoin("cluster not ready - no quorum?\n", [node(1)]);
  expect(changes.slice(-2)).toEqual(["release", "failed"]);
  expect(changes).toContain(`remove ${ARMED_FILE}`);
});
