import { expect, test } from "bun:test";
import { openGate } from "../../../../src/host/gate.ts";
import { openHost } from "../../../../src/host/host.ts";
import { noJournal } from "../../../../src/host/log.ts";
import { setInitialTimeouts } from "../../../../src/membership/steps/create-cluster.ts";
import type { ClusterStatus } from "../../../../src/pve/types.ts";
import { fakeHost } from "../../fake-host.ts";

const CONF = "totem {\n  cluster_name: tailmox\n  token_coefficient: 125\n}\n";
const cluster: ClusterStatus = {
  name: "tailmox",
  quorate: true,
  expectedVotes: 1,
  presentVotes: 1,
  qdevice: false,
  members: [{ name: "pve1", id: 10, link0: "100.64.0.1", votes: 1, published: "100.64.0.1", online: true }],
};
const made = JSON.stringify({ cluster: "tailmox", by: "tailmox up", at: "2026-01-01T00:00:00.000Z" });

const SELF = { name: "pve1", address: "100.64.0.1", waitMs: 0 };

async function lacks(files: Record<string, string>, among = cluster): Promise<boolean> {
  const host = openHost(fakeHost(files, {}).transport, openGate(noJournal), noJournal);
  return !(await setInitialTimeouts({ ...SELF, cluster: among }).check?.(host));
}

test("a single-node cluster that up created gets WAN timeouts if it still has the defaults", async () => {
  const files = { "/etc/pve/corosync.conf": CONF, "/var/lib/tailmox/created.json": made };
  expect(await lacks(files)).toBe(true);
  const tuned = { ...files, "/etc/pve/corosync.conf": CONF.replace("token_", "token: 10000\n  token_") };
  expect(await lacks(tuned)).toBe(false);
});

test("the timeouts of a cluster that was created manually, or that has other nodes, are left alone", async () => {
  expect(await lacks({ "/etc/pve/corosync.conf": CONF })).toBe(false);
  const other = made.replace('"tailmox"', '"other"');
  expect(await lacks({ "/etc/pve/corosync.conf": CONF, "/var/lib/tailmox/created.json": other })).toBe(false);
  const files = { "/etc/pve/corosync.conf": CONF, "/var/lib/tailmox/created.json": made };
  expect(await lacks(files, { ...cluster, members: [...cluster.members, ...cluster.members] })).toBe(false);
});

test("an error other than a held lock is retried only briefly, and is then reported", async () => {
  const { transport } = fakeHost({ "/etc/pve/corosync.conf": CONF }, {});
  const run: typeof transport.run = async (argv, options) =>
    argv[0] === "perl"
      ? { argv, exitCode: 1, stdout: "", stderr: "No space left on device", timedOut: false, durationMs: 1 }
      : transport.run(argv, options);
  const { do: setTimers } = setInitialTimeouts({ ...SELF, cluster }, { lockMs: 150_000, otherMs: 0 });
  const host = openHost({ ...transport, run }, openGate(noJournal), noJournal);
  expect(await setTimers(host, () => undefined).catch((error: unknown) => error)).toMatchObject({
    code: "E_TUNE_WRITE",
    likely: "No space left on device",
  });
});
