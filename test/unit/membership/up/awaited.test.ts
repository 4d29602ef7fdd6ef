import { expect, test } from "bun:test";
import type { Peer, PeerMembership } from "../../../../src/cluster/peers.ts";
import { awaitedBy } from "../../../../src/membership/up/awaited.ts";
import type { Refusal } from "../../../../src/membership/up/rules.ts";
import type { ClusterStatus } from "../../../../src/pve/types.ts";

const peer = (verdict: PeerMembership): Peer => ({
  ...{ name: "pve1", address: "100.64.0.1", verdict, rttMs: 20, answered: true, named: false, shell: false },
  ...{ obstacles: [], unproven: [], warnings: [] },
});
const busy = peer({ kind: "unknown", tried: ["ssh: TCP 22 does not answer"] });
const wrong = peer({
  kind: "unknown",
  tried: ["ssh as root, by password: Permission denied"],
  lasting: true,
});
const cluster: ClusterStatus = {
  ...{ name: "tailmox", quorate: false, expectedVotes: 2, presentVotes: 1, qdevice: false },
  members: [{ name: "pve1", id: 1, link0: "100.64.0.1", votes: 1, published: undefined, online: true }],
};
const refused = (refusal: Refusal) => awaitedBy({ kind: "refused", refusal });

test("up waits for the founder, and for a join in progress", () => {
  const founder = { name: "pve1", address: "100.64.0.1" };
  expect(awaitedBy({ kind: "not founder", founder, why: "", dissent: [] })).toMatchObject({
    kind: "founder",
  });
  expect(refused({ why: "cluster not whole", cluster })).toMatchObject({
    kind: "join",
    addresses: ["100.64.0.1"],
  });
});

test("a cluster whose only node does not count its own vote is about to start", () => {
  const starting = { ...cluster, expectedVotes: 1, presentVotes: 0 };
  expect(refused({ why: "cluster not whole", cluster: starting })).toEqual({
    kind: "unsettled",
    names: ["pve1"],
    addresses: ["100.64.0.1"],
  });
});

test("up waits for authorization, after a retry if the password may still work", () => {
  const member = peer({ kind: "member", cluster });
  expect(refused({ why: "no shell", peer: member })).toEqual({
    kind: "admission",
    addresses: ["100.64.0.1"],
  });
  expect(refused({ why: "no shell", peer: { ...member, mayOpen: true } })).toMatchObject({
    kind: "admission",
    first: { kind: "unsettled", names: ["pve1"] },
  });
});

test("a peer that may be in the middle of a change is asked again, but not after a wrong password", () => {
  expect(refused({ why: "peers unknown", peers: [busy] })).toMatchObject({
    kind: "unsettled",
    names: ["pve1"],
  });
  expect(refused({ why: "peers unknown", peers: [wrong] })).toMatchObject({ kind: "admission" });
  expect(refused({ why: "peers unreachable", peers: [busy] })).toMatchObject({ kind: "unsettled" });
});

test("up does not wait for a peer that is powered off, and asks a silent one once more", () => {
  const online = { check: "online", code: "E_PEER_UNREACHABLE", what: "", likely: "", fix: "" } as const;
  const off = { ...wrong, obstacles: [online] };
  const silent = { ...busy, obstacles: [online] };
  expect(refused({ why: "peers unknown", peers: [off, busy] })).toBeUndefined();
  expect(refused({ why: "peers unknown", peers: [silent] })).toMatchObject({ kind: "unsettled", once: true });
});

test("up waits for nothing else", () => {
  expect(refused({ why: "ceph", cluster })).toBeUndefined();
  expect(refused({ why: "several clusters", clusters: [] })).toBeUndefined();
  expect(awaitedBy({ kind: "already member", cluster })).toBeUndefined();
});
