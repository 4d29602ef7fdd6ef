import { describe, expect, test } from "bun:test";
import type { Echo } from "../../../../src/links/discovery/beacon-client.ts";
import { type Applicant, type JoinEnd, watchJoin } from "../../../../src/membership/up/admit.ts";
import type { ClusterStatus } from "../../../../src/pve/types.ts";
import { clusterOf, ROOT_KEY } from "../../links/discovery/facts.ts";

const APPLICANT: Applicant = {
  name: "pve3",
  address: "100.64.0.3",
  node: "pve3",
  pve: "9.1.2",
  guests: 0,
  key: ROOT_KEY,
  fingerprint: "SHA256:x",
};

interface Moment {
  readonly cluster?: ClusterStatus;
  readonly echo: Echo;
  readonly isKeyPermanent?: boolean;
}

describe("an authorized join", () => {
  test("has succeeded when its vote is there and pvecm has written its key", async () => {
    const half = { ...clusterOf(3), quorate: false, presentVotes: 2 };
    const end = await watched([
      { cluster: clusterOf(2), echo: "echoed" },
      { echo: "echoed" },
      { cluster: half, echo: "echoed" },
      { cluster: clusterOf(3), echo: "echoed" },
      { cluster: clusterOf(3), echo: "echoed", isKeyPermanent: true },
    ]);
    expect(end).toEqual({ kind: "joined", cluster: clusterOf(3) });
  });

  test("has also succeeded when tailmox has exited there and its vote is present", async () => {
    const moment: Moment = { cluster: clusterOf(3), echo: "refused" };
    expect((await watched([moment, moment, moment])).kind).toBe("joined");
  });

  test("has failed after three refusals if the host is not a node, but not after one", async () => {
    const gone: Moment = { cluster: clusterOf(2), echo: "refused" };
    const there: Moment = { cluster: clusterOf(2), echo: "echoed" };
    expect(await watched([gone, gone, there, gone, gone, gone])).toEqual({ kind: "given up", listed: false });
  });

  test("is watched until the timeout while the host is silent, and a leftover entry is reported", async () => {
    const silent: Moment = {
      cluster: { ...clusterOf(3), quorate: false, presentVotes: 2 },
      echo: "silent",
    };
    expect(await watched([silent], 60)).toEqual({ kind: "time over", listed: true });
  });
});

/** One moment after the other, the last one for ever. */
async function watched(moments: readonly Moment[], untilMs = 60_000): Promise<JoinEnd> {
  let index = -1;
  const now = () => moments[Math.min(index, moments.length - 1)];
  return watchJoin(APPLICANT, {
    untilMs,
    everyMs: 5,
    inspect: async () => {
      index += 1;
      return now()?.cluster;
    },
    isKeyPermanent: async () => now()?.isKeyPermanent ?? false,
    ask: async () => ({ echoes: new Map([[5406, now()?.echo ?? "silent"]]) }),
    onProgress: () => undefined,
  });
}
