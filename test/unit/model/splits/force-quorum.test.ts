import { afterEach, expect, mock, spyOn, test } from "bun:test";
import { openGate } from "../../../../src/host/gate.ts";
import { openHost } from "../../../../src/host/host.ts";
import { noJournal } from "../../../../src/host/log.ts";
import type { Partition } from "../../../../src/model/inspection/partitions.ts";
import { forceQuorum } from "../../../../src/model/splits/force-quorum.ts";
import { fakeHost } from "../../fake-host.ts";
import { clusterOf } from "../../health/cluster-of.ts";

afterEach(() => mock.restore());

test.each([
  ["a QDevice of several votes", "device {\n votes: 3\n net {\n host: 100.64.0.9\n }\n }\n", "QDevice host"],
  ["no QDevice", "", "check pvecm status"],
])("the advice for a single node with %s that does not regain quorum", async (_, device, advice) => {
  let nowMs = 0;
  spyOn(performance, "now").mockImplementation(() => (nowMs += 61_000));
  const { transport } = fakeHost({}, { "corosync-quorumtool": "", stat: "555\n" });
  const shell = openHost(transport, openGate(noJournal), noJournal);
  const conf = `totem {\n cluster_name: lab\n config_version: 1\n}\nquorum {\n ${device}}\nnodelist {\n node {\n name: pve1\n nodeid: 1\n ring0_addr: 100.64.0.1\n }\n}\n`;
  const members = clusterOf({ pve1: { conf } }).members.map((facts) => ({
    ...{ facts, shell, quorum: undefined, running: [] },
  }));
  const side = { members, names: ["pve1"], votes: 1, quorate: false } as Partial<
    Omit<Partition, "members">
  > as Partition;

  await expect(forceQuorum(side).do(shell, () => undefined)).rejects.toMatchObject({
    code: "E_RECOVER",
    fix: expect.stringContaining(advice),
  });
});
