import { expect, test } from "bun:test";
import { openGate } from "../../../../src/host/gate.ts";
import { openHost } from "../../../../src/host/host.ts";
import { noJournal } from "../../../../src/host/log.ts";
import { createCluster } from "../../../../src/membership/steps/create-cluster.ts";
import { readGivenUp } from "../../../../src/pve/pmxcfs.ts";
import { type Answers, fakeHost } from "../../fake-host.ts";

const CONF =
  "nodelist {\n  node {\n    name: pve1\n    nodeid: 10\n    ring0_addr: 100.64.0.1\n    quorum_votes: 1\n  }\n}\n" +
  "totem {\n  cluster_name: tailmox\n  config_version: 1\n}\n";
const STATUS = "Quorate:          Yes\nExpected votes:   1\nTotal votes:      1\n";
const group = (name: string) => `${name}\\x00\n\t\t      2849\t        10 (100.64.0.1)\n`;
const BOTH_GROUPS = group("pve_dcdb_v1") + group("pve_kvstore_v1");

/** `works`: whether `pvecm create` makes a cluster. */
function create(works: boolean, answers: Answers = {}) {
  const fake = fakeHost(
    { "/etc/pve/.members": '{"nodename": "pve1", "version": 1}' },
    { "corosync-quorumtool -siH": STATUS, "corosync-cpgtool": BOTH_GROUPS, ...answers },
    (line, files) => {
      if (works && line.includes("pvecm create")) files.set("/etc/pve/corosync.conf", CONF);
      return undefined;
    },
  );
  const spec = { node: "pve1", clusterName: "tailmox", address: "100.64.0.1" };
  const step = createCluster({ ...spec, assertStillFirst: async () => undefined });
  return { fake, done: step.do(openHost(fake.transport, openGate(noJournal), noJournal), () => undefined) };
}

test("creating a cluster keeps corosync's key, and a failure removes it", async () => {
  const [good, bad] = [create(true), create(false)];
  await expect(bad.done).rejects.toThrow('the cluster "tailmox" was not created, or has no quorum');
  expect(await good.done).toBe('"tailmox" is quorate, 1 of 1 votes');
  expect([good, bad].map(({ fake }) => fake.changes.includes("remove /etc/corosync/authkey"))).toEqual([
    false,
    true,
  ]);
});

test("a quorate cluster counts as failed if pmxcfs has run into a full disk", async () => {
  const journalctl = "[database] crit: commit transaction failed: database or disk is full#010\n";
  await expect(create(true, { journalctl }).done).rejects.toMatchObject({
    code: "E_CREATE_FAILED",
    fix: expect.stringContaining("systemctl restart pve-cluster"),
  });
});

test("if the journal shows that pmxcfs has given up, tailmox does not wait for it", async () => {
  const journalctl = "[database] crit: commit transaction failed: database or disk is full#010\n";
  const { transport } = fakeHost({}, { journalctl, "corosync-cpgtool": group("pve_kvstore_v1") });
  const asked: string[] = [];
  const run: typeof transport.run = (argv) => {
    asked.push(argv[0]);
    return transport.run(argv);
  };
  expect([await readGivenUp({ ...transport, run }, 10), asked]).toEqual([true, ["journalctl"]]);
});

test("without a journal entry, pmxcfs has given up if it stays out of its corosync group", async () => {
  const givenUp = (...looks: string[]) => {
    const { transport } = fakeHost({}, {});
    const run: typeof transport.run = async (argv) => ({
      ...(await transport.run(argv)),
      ...(argv[0] === "corosync-cpgtool" && { stdout: looks.shift() ?? group("pve_kvstore_v1") }),
    });
    return readGivenUp({ ...transport, run }, 10, 500);
  };
  expect(await Promise.all([givenUp(), givenUp(group("pve_kvstore_v1"), BOTH_GROUPS)])).toEqual([
    true,
    false,
  ]);
});
