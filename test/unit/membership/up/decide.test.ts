import { describe, expect, test } from "bun:test";
import * as fc from "fast-check";
import { decide, type LocalHost } from "../../../../src/membership/up/rules.ts";
import { cluster, here, member, own, pair, peer, standalone } from "../../pve/facts.ts";

test("two clusters prevent a join until one is named", () => {
  const other = cluster("tailmox", [["pve7", "100.64.0.7"]]);
  const peers = [
    peer("pve1", "100.64.0.1", member(pair)),
    peer("pve2", "100.64.0.2", member(pair)),
    peer("pve7", "100.64.0.7", member(other), { named: true }),
  ];
  expect(decide(here, peers, {})).toMatchObject({ refusal: { why: "several clusters" } });
  expect(decide(here, peers, { join: "pve7" })).toMatchObject({ kind: "join", through: { name: "pve7" } });
  expect(decide(here, peers, { join: "pve5" })).toMatchObject({ refusal: { why: "peer not found" } });
});

test("an existing node has nothing to do, and is not moved to another cluster", () => {
  const settled: LocalHost = {
    node: "pve2",
    address: "100.64.0.2",
    place: { kind: "member", cluster: pair },
  };
  expect(decide(settled, [], {}).kind).toBe("already member");
  const other = cluster("else", [["pve7", "100.64.0.7"]]);
  const decision = decide(settled, [peer("pve7", "100.64.0.7", member(other))], { join: "pve7" });
  expect(decision).toMatchObject({ refusal: { why: "other cluster" } });
});

test.each([
  ["enrolled again", "100.64.0.9", "address changed"],
  ["of a cluster on a LAN", "192.168.1.12", "own lan cluster"],
])("a node %s is told so before anything else", (_, listed, why) => {
  const other = cluster("tailmox", [["PVE2", listed]]);
  const settled: LocalHost = { ...own("pve2", "100.64.0.2"), place: { kind: "member", cluster: other } };
  expect(decide(settled, [], {})).toMatchObject({ refusal: { why } });
});

describe("a provisional single-node cluster", () => {
  const lone = (name: string, address: string, provisional = true) =>
    cluster("tailmox", [[name, address]], { provisional });
  const at = (address: string, provisional = true): LocalHost => ({
    ...own("pve5", address),
    place: { kind: "member", cluster: lone("pve5", address, provisional) },
  });
  const firm = peer("pve9", "100.64.0.9", member(lone("pve9", "100.64.0.9", false)), { named: true });

  test("yields to any established cluster", () => {
    const decision = decide(at("100.64.0.5"), [firm], {});
    expect(decision).toMatchObject({ kind: "join", through: { name: "pve9" }, leaves: { name: "tailmox" } });
    expect(decide(at("100.64.0.5", false), [firm], {}).kind).toBe("already member");
  });

  test("yields if it has the higher address of two, and joining hosts choose the other", () => {
    const [low, high] = ["100.64.0.4", "100.64.0.10"].map((address, index) =>
      peer(`pve${index}`, address, member(lone(`pve${index}`, address)), { named: true }),
    );
    if (!low || !high) throw new Error("two peers");
    expect(decide(at("100.64.0.5"), [high], {}).kind).toBe("already member");
    expect(decide(at("100.64.0.5"), [low], {})).toMatchObject({ kind: "join", through: low });
    expect(decide(here, [high, low], {})).toMatchObject({ kind: "join", through: low });
  });

  test("stays if there is no other cluster, or if the other cannot be joined", () => {
    expect(decide(at("100.64.0.5"), [peer("pve9", "100.64.0.9", standalone())], {}).kind).toBe(
      "already member",
    );
    const [one] = [
      peer("pve9", "100.64.0.9", member(lone("pve9", "100.64.0.9", false)), { named: true, shell: false }),
    ];
    expect(decide(at("100.64.0.5"), [one], {})).toMatchObject({ refusal: { why: "no shell" } });
  });

  test("follows --join, which an established cluster does not", () => {
    const high = peer("pve9", "100.64.0.9", member(lone("pve9", "100.64.0.9")));
    expect(decide(at("100.64.0.5"), [high], { join: "pve9" })).toMatchObject({ kind: "join", through: high });
    const refused = decide(at("100.64.0.5", false), [high], { join: "pve9" });
    expect(refused).toMatchObject({ refusal: { why: "other cluster" } });
  });

  test("among any number of them, all but one yield, and all to the same", async () => {
    const numbers = fc.uniqueArray(fc.integer({ min: 1, max: 250 }), { minLength: 2, maxLength: 6 });
    await fc.assert(
      fc.property(numbers, (all) => {
        const hosts = all.map((number) => ({ name: `pve${number}`, address: `100.64.0.${number}` }));
        const targets = hosts.map((host) => {
          const place = member(lone(host.name, host.address));
          if (place.kind === "unknown") throw new Error("a member");
          const others = hosts.filter((other) => other !== host);
          const peers = others.map((o) =>
            peer(o.name, o.address, member(lone(o.name, o.address)), { named: true }),
          );
          const decision = decide({ node: host.name, address: host.address, place }, peers, {});
          return decision.kind === "join" ? decision.through.name : "stays";
        });
        const lowest = `pve${Math.min(...all)}`;
        expect(targets.filter((target) => target === "stays")).toHaveLength(1);
        expect(targets.filter((target) => target === lowest)).toHaveLength(all.length - 1);
      }),
    );
  });
});
