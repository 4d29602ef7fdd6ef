import { expect, test } from "bun:test";
import { openGate } from "../../../../src/host/gate.ts";
import { openHost } from "../../../../src/host/host.ts";
import { noJournal } from "../../../../src/host/log.ts";
import { repairCorosyncKey } from "../../../../src/membership/steps/create-cluster.ts";
import type { ClusterStatus } from "../../../../src/pve/types.ts";
import { fakeHost } from "../../fake-host.ts";

const cluster: ClusterStatus = {
  name: "tailmox",
  quorate: false,
  expectedVotes: 1,
  presentVotes: 0,
  qdevice: false,
  members: [{ name: "pve1", id: 10, link0: "100.64.0.1", votes: 1, published: undefined, online: true }],
};
const made = JSON.stringify({ cluster: "tailmox", by: "tailmox up", at: "2026-01-01T00:00:00.000Z" });

function host(size: string, files: Record<string, string> = { "/var/lib/tailmox/created.json": made }) {
  const fake = fakeHost(files, { stat: size });
  return { fake, host: openHost(fake.transport, openGate(noJournal), noJournal) };
}

const holds = (size: string, files?: Record<string, string>, among = cluster) =>
  repairCorosyncKey(among).check?.(host(size, files).host);

test("an empty corosync key is replaced only in a single-node cluster that up created", async () => {
  expect(await holds("0\n")).toBe(false);
  expect(await holds("256\n")).toBe(true);
  expect(await holds("")).toBe(true);
  expect(await holds("0\n", {})).toBe(true);
  expect(
    await holds("0\n", undefined, { ...cluster, members: [...cluster.members, ...cluster.members] }),
  ).toBe(true);
});
