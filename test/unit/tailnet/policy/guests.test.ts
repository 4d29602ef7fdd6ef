import { describe, expect, test } from "bun:test";
import * as fc from "fast-check";
import { featureFlags, guestAccessOf } from "../../../../src/cli/tailnet-flags.ts";
import { NETWORK_FILE } from "../../../../src/state/records/network.ts";
import { editPolicy } from "../../../../src/tailnet/policy/edit.ts";
import { checkGuestPolicy } from "../../../../src/tailnet/policy/on-nodes.ts";
import { printPolicy } from "../../../../src/tailnet/policy/print.ts";
import { readPolicy } from "../../../../src/tailnet/policy/read-policy.ts";
import { reportOn } from "../../../../src/tailnet/policy/report.ts";
import { newlyOpened, type SubnetRoute } from "../../../../src/tailnet/policy/subnet-routers.ts";
import { type Dialect, parsePolicyText } from "../../../../src/tailnet/policy/text.ts";
import { FEATURES, policyTexts } from "./policies.ts";

const HOME = "192.168.1.0/24";
const WITH_GUESTS = { ...FEATURES, guests: { subnets: [HOME, "10.0.20.0/24"], users: ["autogroup:member"] } };
const read = (text: string, dialect: Dialect = "hosted") => readPolicy(parsePolicyText(text), dialect);
const edit = (text: string) =>
  editPolicy(text, { features: WITH_GUESTS, dialect: "hosted", style: undefined, tests: true });

describe("the rules for guests", () => {
  test.each(["grants", "acls"] as const)("the printed %s pass the check on both control servers", (style) => {
    const headscale = { ...WITH_GUESTS, admins: ["autogroup:member"], service: undefined };
    for (const [features, dialect] of [
      [WITH_GUESTS, "hosted"],
      [headscale, "headscale"],
    ] as const) {
      const report = reportOn(read(printPolicy(features, style, dialect), dialect), features);
      expect(report).toMatchObject({ verdict: "works", problems: [], unapprovedSubnets: [] });
      expect(report.needs.filter(({ answer }) => answer !== "yes")).toEqual([]);
    }
  });

  test("a policy for a plain cluster lacks exactly the tunnel, the grants and the approvers", () => {
    const plain = printPolicy(FEATURES, "grants", "hosted");
    expect(reportOn(read(plain), WITH_GUESTS).verdict).toBe("incomplete");
    expect(reportOn(read(plain), FEATURES)).not.toHaveProperty("unapprovedSubnets");
    expect(edit(plain).added.filter((one) => !one.includes("10.0.20"))).toEqual([
      "members -> members: udp 8473",
      `users -> ${HOME}: tcp 1-65535`,
      `users -> ${HOME}: udp 1-65535`,
      `members -> ${HOME}: icmp`,
      `routes in ${HOME} approved for tag:tailmox`,
      "2 policy tests",
    ]);
  });

  test("an edit only inserts, makes any policy pass, and is not repeated", async () => {
    await fc.assert(
      fc.property(policyTexts(), (before) => {
        const { text } = edit(before);
        let kept = 0;
        for (let at = 0; at < text.length; at++) if (text[at] === before[kept]) kept++;
        expect(kept).toBe(before.length);
        const report = reportOn(read(text), WITH_GUESTS);
        expect(report).toMatchObject({ unapprovedSubnets: [], serviceApproved: true });
        expect(report.needs.filter(({ answer }) => answer !== "yes")).toEqual([]);
        expect(edit(text)).toEqual({ text, added: [], shown: [] });
      }),
      { numRuns: 60 },
    );
  });

  test("the tag joins the user's own approvers, and a wider approver is enough", () => {
    const { text } = edit(
      `{ "autoApprovers": { "routes": { "${HOME}": ["tag:nas"], "10.0.0.0/8": ["tag:tailmox"] } } }`,
    );
    expect([...read(text).routeApprovers]).toEqual([
      [HOME, ["tag:nas", "tag:tailmox"]],
      ["10.0.0.0/8", ["tag:tailmox"]],
    ]);
    expect(() => edit(`{ "autoApprovers": { "routes": { "${HOME}": null } } }`)).toThrow("is not a list");
  });

  test.each([
    ["*", "*", "yes", []],
    ["192.168.0.0/16", "*", "yes", []],
    ["192.168.1.0/25", "*", "no", [{ first: 1, last: 65_535 }]],
    ["autogroup:member", "*", "no", [{ first: 1, last: 65_535 }]],
    ["autogroup:self", "*", "no", [{ first: 1, last: 65_535 }]],
    [
      HOME,
      "tcp:443",
      "no",
      [
        { first: 1, last: 442 },
        { first: 444, last: 65_535 },
      ],
    ],
  ] as const)("a grant to %s for %s: %s", (dst, ip, answer, missing) => {
    const policy = read(JSON.stringify({ grants: [{ src: ["autogroup:member"], dst: [dst], ip: [ip] }] }));
    const found = reportOn(policy, WITH_GUESTS).needs.find(({ need }) => need.from === "users");
    expect(found).toMatchObject({ answer, missing });
  });
});

describe("subnet routers", () => {
  const route = (route: string, over: Partial<SubnetRoute> = {}) => ({
    device: "nas",
    tags: [],
    route,
    isApproved: true,
    ...over,
  });
  const node = { tags: ["tag:tailmox"] };
  const closed = read('{ "grants": [] }');
  const open = read('{ "grants": [{ "src": ["*"], "dst": ["*"], "ip": ["*"] }] }');

  test("a new grant opens every route that overlaps the subnet, except guests and exit nodes", () => {
    const served = [route(HOME), route("192.168.0.0/16"), route("192.168.1.7/32"), route(HOME, node)];
    const harmless = [
      route("0.0.0.0/0"),
      route("192.168.2.0/24"),
      route("192.168.1.50/32", node),
      route("::/0"),
    ];
    expect(newlyOpened(closed, WITH_GUESTS, [...served, ...harmless])).toEqual(served);
    expect(newlyOpened(open, WITH_GUESTS, served)).toEqual([]);
  });

  test("a new approver opens a LAN that a node advertises without approval", () => {
    const waiting = route(HOME, { ...node, isApproved: false });
    expect(newlyOpened(open, WITH_GUESTS, [waiting, route(HOME, { isApproved: false })])).toEqual([waiting]);
  });
});

describe("the subnets of the policy commands", () => {
  const lan = { id: 1, subnet: HOME, gateway: "192.168.1.1", gatewayMac: "02:00:00:00:00:01", bridges: {} };
  const table = { schemaVersion: 1, nodes: {}, lans: [lan, { ...lan, id: 2 }], cards: [] };
  const host = (text?: string) => ({
    text: async (path: string) => (path === NETWORK_FILE ? text : undefined),
  });
  const unset = { guestSubnet: undefined, guestUsers: undefined };

  test("come from the table on a node, and from the flag anywhere", async () => {
    const users = ["autogroup:member"];
    expect(await guestAccessOf(unset, host())).toBeUndefined();
    expect(await guestAccessOf(unset, host(JSON.stringify(table)))).toEqual({ subnets: [HOME], users });
    expect(await guestAccessOf(unset, host(JSON.stringify({ ...table, disabled: true })))).toBeUndefined();
    const given = { guestSubnet: ["10.1.2.3/24", "10.9.9.9"], guestUsers: ["none"] };
    expect(await guestAccessOf(given, host())).toEqual({
      subnets: ["10.1.2.0/24", "10.9.9.9/32"],
      users: [],
    });
  });

  test("a damaged table is an error, from which the flag is the way out", async () => {
    await expect(guestAccessOf(unset, host("{"))).rejects.toMatchObject({ code: "E_STATE_FILE" });
    expect(await guestAccessOf({ ...unset, guestSubnet: ["none"] }, host("{"))).toBeUndefined();
  });

  test.each(["0.0.0.0/0", "100.64.0.0/24", "100.0.0.0/8", "fd00::/64", 'x"', "none 10.0.0.0/24"])(
    "%s is refused",
    (given) => {
      expect(featureFlags.guestSubnet[2].safeParse(given.split(" ")).success).toBe(false);
    },
  );
});

describe("the check without credentials", () => {
  const rule = (SrcIPs: string[], First: number, IPProto?: number[]) => ({
    SrcIPs,
    IPProto,
    DstPorts: [{ IP: "100.64.0.0/24", Ports: { First, Last: 9000 } }],
  });
  const node = (id: number, netmap: unknown, peerRoutes: string[] = []) => {
    const Peer = { a: { DNSName: "nas.example.", PrimaryRoutes: peerRoutes } };
    const status = { Version: "1", BackendState: "Running", Self: {}, Peer };
    const run = async (argv: readonly string[]) => {
      const stdout = JSON.stringify(argv[1] === "debug" ? netmap : status);
      return { argv, stdout, stderr: "", exitCode: 0, timedOut: false, durationMs: 1 };
    };
    return { name: `pve${id}`, address: `100.64.0.${id}`, reader: { run } };
  };
  const open = { PacketFilterRules: [rule(["*"], 0)] };

  test.each([
    [[rule(["100.64.0.1-100.64.0.3"], 8473, [17])], false],
    [[rule(["100.64.0.2"], 8473)], false],
    [[rule(["100.64.0.2/32"], 8473, [6])], true],
    [[rule(["100.64.0.3-100.64.0.9"], 8473)], true],
    [[rule(["*"], 8474)], true],
    [null, true],
  ])("the filter %j blocks the tunnel: %p", async (PacketFilterRules, isBlocked) => {
    const check = await checkGuestPolicy([node(1, { PacketFilterRules }), node(2, open)], [HOME]);
    expect(check.blocked).toEqual(isBlocked ? [{ from: "pve2", to: "pve1" }] : []);
    expect(check.warnings).toHaveLength(Number(isBlocked));
    expect(check.lines.join()).toContain("cannot see whether the policy approves");
  });

  test("a filter in an unknown format is neither open nor closed, and a subnet router is named", async () => {
    const check = await checkGuestPolicy([node(1, {}), node(2, open, [HOME])], [HOME]);
    expect(check.blocked).toEqual([]);
    expect(check.lines.join()).not.toContain("allows");
    expect(check.warnings).toEqual([
      expect.stringContaining("filter of pve1 could not be read"),
      expect.stringContaining("behind the subnet router nas"),
    ]);
  });
});
