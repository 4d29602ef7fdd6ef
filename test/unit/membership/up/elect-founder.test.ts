import { describe, expect, test } from "bun:test";
import * as fc from "fast-check";
import { decide } from "../../../../src/membership/up/rules.ts";
import { here, own, peer, SILENT, standalone, unknown } from "../../pve/facts.ts";

describe("the founder of the cluster", () => {
  test("has the lowest tailnet address, compared as a number", () => {
    const host = own("pve9", "100.64.0.9");
    expect(decide(host, [peer("pve10", "100.64.0.10", standalone())], {}).kind).toBe("create");
    const other = decide(own("pve10", "100.64.0.10"), [peer("pve9", "100.64.0.9", standalone())], {});
    expect(other).toMatchObject({ kind: "not founder", founder: { name: "pve9" } });
  });

  test("is the only host with guests, whatever its address", () => {
    const decision = decide(own("pve3", "100.64.0.3", 2), [peer("pve1", "100.64.0.1", standalone())], {});
    expect(decision.kind).toBe("create");
  });

  test("has the most running guests, or else the most guests", () => {
    const host = own("pve3", "100.64.0.3", 2);
    expect(decide(host, [peer("pve1", "100.64.0.1", standalone(1))], {}).kind).toBe("create");
    const busy = { kind: "standalone", guests: 1, running: 1 } as const;
    expect(decide(host, [peer("pve4", "100.64.0.4", busy)], {})).toMatchObject({
      kind: "not founder",
      founder: { name: "pve4" },
      why: "it has the most running guests",
    });
  });

  test("is a host with --create, even if another would be elected", () => {
    const peers = [peer("pve1", "100.64.0.1", standalone())];
    expect(decide(here, peers, { create: true })).toMatchObject({ kind: "create", alone: false });
  });

  test("is nobody while a peer is unknown, even with --create", () => {
    const peers = [peer("pve9", "100.64.0.9", standalone()), peer("pve8", "100.64.0.8", unknown)];
    for (const create of [true, false]) {
      expect(decide(here, peers, { create })).toMatchObject({ refusal: { why: "peers unknown" } });
    }
  });

  test("ignores an unknown or unreachable peer only if --without names it", () => {
    const peers = [
      peer("pve1", "100.64.0.1", unknown),
      peer("pve2", "100.64.0.2", standalone(), { obstacles: [SILENT] }),
    ];
    expect(decide(here, peers, { without: ["PVE1"] })).toMatchObject({
      refusal: { why: "peers unreachable" },
    });
    expect(decide(here, peers, { without: ["pve2"] })).toMatchObject({ refusal: { why: "peers unknown" } });
    const decision = decide(here, peers, { without: ["pve1", "100.64.0.2"] });
    expect(decision).toMatchObject({ kind: "create", alone: false, without: peers });
  });

  test("does not ignore a peer that responds, because that peer elects too", () => {
    const peers = [peer("pve1", "100.64.0.1", standalone())];
    expect(decide(here, peers, { without: ["pve1"] }).kind).toBe("not founder");
    expect(decide(here, peers, { without: ["pve7"] })).toMatchObject({ refusal: { why: "peer not found" } });
  });

  test("is nobody while a peer would elect another host, except with --create", () => {
    const peers = [peer("pve4", "100.64.0.4", standalone(), { elects: "100.64.0.2" })];
    const refused = { why: "other founder", founder: { name: "pve3" }, dissent: peers };
    expect(decide(here, peers, {})).toMatchObject({ refusal: refused });
    expect(decide(here, peers, { create: true }).kind).toBe("create");
    const agreeing = [peer("pve4", "100.64.0.4", standalone(), { elects: "100.64.0.3" })];
    expect(decide(here, agreeing, {}).kind).toBe("create");
  });

  test("is told if it is alone", () => {
    expect(decide(here, [], {})).toMatchObject({ kind: "create", alone: true });
  });

  test("is the same for all hosts that see the same peers", async () => {
    const hosts = fc.uniqueArray(fc.tuple(fc.integer({ min: 1, max: 250 }), fc.integer({ min: 0, max: 2 })), {
      selector: ([number]) => number,
      minLength: 1,
      maxLength: 6,
    });
    await fc.assert(
      fc.property(hosts, (all) => {
        const named = all.map(([number, guests]) => ({
          name: `pve${number}`,
          address: `100.64.0.${number}`,
          guests,
        }));
        const decisions = named.map((host) =>
          decide(
            own(host.name, host.address, host.guests),
            named.filter((other) => other !== host).map((o) => peer(o.name, o.address, standalone(o.guests))),
            {},
          ),
        );
        expect(decisions.filter(({ kind }) => kind === "create")).toHaveLength(1);
      }),
    );
  });
});
