import { describe, expect, test } from "bun:test";
import { completeMemberships } from "../../../../src/links/discovery/claims.ts";
import { refusalError } from "../../../../src/membership/up/refusal-messages.ts";
import { decide } from "../../../../src/membership/up/rules.ts";
import { cluster, here, member, own, pair, peer, SILENT, unknown } from "../../pve/facts.ts";
import { OPTIONS } from "./options.ts";

describe("joining", () => {
  test("goes through the nearest node that this host can log in to", () => {
    const peers = [
      peer("pve1", "100.64.0.1", member(pair), { rttMs: 90 }),
      peer("pve2", "100.64.0.2", member(pair), { rttMs: 20 }),
    ];
    expect(decide(here, peers, {})).toMatchObject({ kind: "join", through: { name: "pve2" } });
  });

  test("accepts a silent node that another node lists", () => {
    const peers = completeMemberships([
      peer("pve1", "100.64.0.1", member(pair)),
      peer("pve2", "100.64.0.2", unknown, { answered: false, shell: false }),
    ]);
    expect(decide(here, peers, {})).toMatchObject({ kind: "join", through: { name: "pve1" } });
  });

  test("names the MTU, and no password, if that is why a peer cannot be queried", () => {
    const obstacles = [
      { check: "mtu", code: "E_MTU", what: "dropped", likely: "", fix: "raise it" } as const,
    ];
    const decision = decide(here, [peer("pve1", "100.64.0.1", unknown, { obstacles })], { join: "pve1" });
    const error = decision.kind === "refused" && refusalError(decision, OPTIONS);
    expect(error).toMatchObject({ code: "E_MTU", fix: "raise it" });
  });

  test("is not prevented by an unknown host outside the cluster", () => {
    const one = cluster("tailmox", [["pve1", "100.64.0.1"]]);
    const peers = [peer("pve1", "100.64.0.1", member(one)), peer("pve7", "100.64.0.7", unknown)];
    expect(decide(here, peers, {}).kind).toBe("join");
  });

  test.each([
    ["not quorate", { quorate: false }, "cluster not whole"],
    ["short of a vote", { presentVotes: 1 }, "cluster not whole"],
    ["whose QDevice is not voting", { qdevice: true, expectedVotes: 3 }, "qdevice"],
  ])("is refused to a cluster %s", (_, more, why) => {
    const peers = [
      peer("pve1", "100.64.0.1", member({ ...pair, ...more })),
      peer("pve2", "100.64.0.2", member({ ...pair, ...more })),
    ];
    expect(decide(here, peers, {})).toMatchObject({ kind: "refused", refusal: { why } });
  });

  test("is refused if the name is taken or a node is unreachable", () => {
    const peers = [peer("pve1", "100.64.0.1", member(pair)), peer("pve2", "100.64.0.2", member(pair))];
    expect(decide(own("pve3", "100.64.0.3", 1), peers, {}).kind).toBe("join");
    expect(decide(own("PVE1", "100.64.0.3"), peers, {})).toMatchObject({ refusal: { why: "name taken" } });
    const cut = [
      peer("pve1", "100.64.0.1", member(pair)),
      peer("pve2", "100.64.0.2", member(pair), { obstacles: [SILENT] }),
    ];
    expect(decide(here, cut, {})).toMatchObject({ refusal: { why: "peers unreachable" } });
  });

  test("first removes the entry that a rolled-back join left, whatever the votes are", () => {
    const left = cluster(
      "tailmox",
      [
        ["pve1", "100.64.0.1"],
        ["PVE3", "100.64.0.3"],
      ],
      { quorate: false, presentVotes: 1 },
    );
    const peers = [peer("pve1", "100.64.0.1", member(left))];
    expect(decide(here, peers, {})).toMatchObject({ kind: "own entry", through: { name: "pve1" } });
    // The same name at another address is another host.
    expect(decide(own("pve3", "100.64.0.9"), peers, {})).toMatchObject({ refusal: { why: "name taken" } });
    const nobody = [peer("pve1", "100.64.0.1", member(left), { shell: false })];
    expect(decide(here, nobody, {})).toMatchObject({ refusal: { why: "peers unknown" } });
  });

  test("of a reinstalled host names both steps, and advises no removal while the other host is online", () => {
    const yard = cluster("yard", [
      ["attic", "100.64.0.11"],
      ["barn", "100.64.0.12"],
      ["shed", "100.64.0.13"],
    ]);
    const refusal = (isThere: boolean) => {
      const members = yard.members.map((one) => (one.name === "barn" ? { ...one, online: isThere } : one));
      const seen = member({ ...yard, members, presentVotes: isThere ? 3 : 2 });
      const peers = [peer("attic", "100.64.0.11", seen), peer("shed", "100.64.0.13", seen)];
      const decision = decide(own("barn", "100.64.0.44"), peers, {});
      return decision.kind === "refused" ? refusalError(decision, { tag: "tag:tailmox" }) : undefined;
    };
    expect(refusal(false)?.message).toBe('"yard" still lists the old barn (100.64.0.12), which is offline');
    expect(refusal(false)?.fix).toMatch(
      /^1\. On attic, .*: tailmox remove barn .* 2\. On this host, run tailmox up again\./,
    );
    expect(refusal(true)?.fix).toContain("--rename");
  });

  test("is refused for a host with Ceph, which may still create a cluster", () => {
    const ceph = { ...here, ceph: true };
    expect(
      decide(ceph, [peer("pve1", "100.64.0.1", member(pair)), peer("pve2", "100.64.0.2", member(pair))], {}),
    ).toMatchObject({ refusal: { why: "ceph" } });
    expect(decide(ceph, [], {}).kind).toBe("create");
  });

  test("is refused to a cluster whose links run outside the tailnet", () => {
    const lan = cluster("home", [
      ["pve1", "192.168.1.11"],
      ["pve2", "192.168.1.12"],
    ]);
    const decision = decide(here, [peer("pve1", "100.64.0.1", member(lan))], {});
    expect(decision).toMatchObject({
      refusal: { why: "lan cluster", links: ["192.168.1.11", "192.168.1.12"] },
    });
  });

  test("is refused if a node is hidden, but not for a second link", () => {
    const seen = [peer("pve1", "100.64.0.1", member(pair))];
    expect(decide(here, seen, {})).toMatchObject({
      refusal: { why: "link0 elsewhere", links: ["100.64.0.2"] },
    });
    const two = member({ ...pair, links: 2 });
    const peers = [peer("pve1", "100.64.0.1", two), peer("pve2", "100.64.0.2", two)];
    expect(decide(here, peers, {})).toMatchObject({ kind: "join" });
  });

  test("is refused while the cluster is between its LAN and the tailnet", () => {
    const half = member({ ...pair, halfMoved: true });
    const peers = [peer("pve1", "100.64.0.1", half), peer("pve2", "100.64.0.2", half)];
    expect(decide(here, peers, {})).toMatchObject({ refusal: { why: "half moved" } });
  });

  test("is refused without SSH access to the node with the lowest ID", () => {
    const [lowest, other] = [
      peer("pve1", "100.64.0.1", member(pair), { shell: false, noShell: "ssh as root: Permission denied" }),
      peer("pve2", "100.64.0.2", member(pair)),
    ];
    expect(decide(here, [lowest, other], {})).toMatchObject({ refusal: { why: "no shell", peer: lowest } });
  });

  test("prefers a node with SSH access to a nearer one without", () => {
    const peers = [
      peer("pve1", "100.64.0.1", member(pair), { rttMs: 90 }),
      peer("pve2", "100.64.0.2", member(pair), { rttMs: 20, shell: false }),
    ];
    expect(decide(here, peers, {})).toMatchObject({ kind: "join", through: { name: "pve1" } });
  });

  test("is unconfirmed while only the node itself reports its cluster", () => {
    const one = cluster("tailmox", [["pve1", "100.64.0.1"]]);
    const alone = peer("pve1", "100.64.0.1", member(one));
    expect(decide(here, [alone], {})).toMatchObject({ kind: "join", confirmed: false });
    // Where nobody reads the plan it is refused, before anybody waits to be let in.
    const shut = { ...alone, shell: false };
    expect(decide(here, [shut], { unattended: true })).toMatchObject({ refusal: { why: "unconfirmed" } });
    expect(decide(here, [{ ...alone, named: true }], {})).toMatchObject({ kind: "join", confirmed: true });
    const both = [peer("pve1", "100.64.0.1", member(pair)), peer("pve2", "100.64.0.2", member(pair))];
    expect(decide(here, both, {})).toMatchObject({ kind: "join", confirmed: true });
    // What the first told of the second is not the second's own word.
    const told = both.map((one, index) => (index === 1 ? { ...one, answered: false } : one));
    expect(decide(here, told, {})).toMatchObject({ kind: "join", confirmed: false });
  });

  test("a confirmed cluster is not prevented by a host that claims another one", () => {
    const claim = cluster("tailmox", [["evil", "100.64.0.66"]]);
    const peers = [
      peer("evil", "100.64.0.66", member(claim), { rttMs: 1 }),
      peer("pve1", "100.64.0.1", member(pair)),
      peer("pve2", "100.64.0.2", member(pair)),
    ];
    expect(decide(here, peers, {})).toMatchObject({ kind: "join", cluster: pair, confirmed: true });
  });

  test("does not make a new founder give up its cluster for one that a single host claims", () => {
    const own = cluster("tailmox", [["pve3", "100.64.0.3"]], { provisional: true });
    const claim = cluster("tailmox", [["evil", "100.64.0.1"]]);
    const evil = peer("evil", "100.64.0.1", member(claim));
    const founder = { ...here, place: { kind: "member", cluster: own } } as const;
    expect(decide(founder, [evil], {}).kind).toBe("already member");
    expect(decide(founder, [{ ...evil, named: true }], {})).toMatchObject({ kind: "join", leaves: own });
  });
});
