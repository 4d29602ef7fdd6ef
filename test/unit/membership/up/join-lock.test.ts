import { afterEach, beforeEach, describe, expect, test } from "bun:test";
import { lockHolder } from "../../../../src/cluster/lock.ts";
import { openGate } from "../../../../src/host/gate.ts";
import { openHost } from "../../../../src/host/host.ts";
import { noJournal } from "../../../../src/host/log.ts";
import { joinLockOn } from "../../../../src/membership/up/join-lock.ts";
import type { ClusterStatus } from "../../../../src/pve/types.ts";
import { fakeSystemd } from "../../pve/fake-systemd.ts";

const still = () => undefined;
const pair: ClusterStatus = {
  ...{ name: "tailmox", quorate: true, expectedVotes: 2, presentVotes: 2, qdevice: false },
  members: [1, 2].map((id) => ({
    ...{ name: `pve${id}`, id, votes: 1, online: true },
    ...{ link0: `100.64.0.${id}`, published: `100.64.0.${id}` },
  })),
};
const self = { name: "pve3", address: "100.64.0.3" };

let systemd: ReturnType<typeof fakeSystemd>;
const lockNode = () => openHost(systemd.transport, openGate(noJournal), noJournal);

beforeEach(() => {
  systemd = fakeSystemd();
});
afterEach(() => systemd.end());

function lockOn(asked: ClusterStatus | undefined) {
  const ask = async () => asked;
  const known = [
    { name: "pve2", address: "100.64.0.2", ask },
    { name: "pve1", address: "100.64.0.1", shell: lockNode(), ask },
  ];
  return joinLockOn(self, pair, known, { waitMs: 0, settleMs: 0 });
}

describe("one join at a time", () => {
  test("takes the lock on the node with the lowest ID, and releases it", async () => {
    const lock = lockOn(pair);
    await lock.take(still);
    expect(lock.members()).toHaveLength(2);
    expect(await lockHolder(lockNode())).toBe("pve3 (100.64.0.3) is joining");
    await lock.release();
    expect(await lockHolder(lockNode())).toBeUndefined();
    await lock.release();
  });

  test("without root SSH access to that node, the join is refused before any node is asked", async () => {
    const ask = () => Promise.reject(new Error("asked"));
    const lock = joinLockOn(self, pair, [{ name: "pve1", address: "100.64.0.1", ask }], { waitMs: 0 });
    await expect(lock.take(still)).rejects.toMatchObject({ code: "E_NO_SHELL" });
  });

  const listing = (link0: string): ClusterStatus => {
    const members = pair.members.map((one) => (one.id === 2 ? { ...one, name: "PVE3", link0 } : one));
    return { ...pair, members };
  };
  test.each([
    ["has lost a member", { ...pair, expectedVotes: 3 }, "E_CLUSTER_NOT_WHOLE"],
    ["is gone", undefined, "E_CLUSTER_CHANGED"],
    ["is another one now", { ...pair, name: "other" }, "E_CLUSTER_CHANGED"],
    ["has a member of this host's name since the plan was made", listing("100.64.0.2"), "E_NAME_TAKEN"],
    ["lists this host already", listing("100.64.0.3"), "E_CLUSTER_CHANGED"],
  ])("a cluster that %s is not joined, and the lock is released", async (_, asked, code) => {
    await expect(lockOn(asked).take(still)).rejects.toMatchObject({ code });
    expect(await lockHolder(lockNode())).toBeUndefined();
  });
});
