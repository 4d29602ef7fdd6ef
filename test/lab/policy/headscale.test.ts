import { afterAll, beforeAll, expect, test } from "bun:test";
import { takeDown } from "../../../lab/down.ts";
import { setPolicy } from "../../../lab/tailnet/policy.ts";
import { poll } from "../../../src/host/run.ts";
import { parseStatus } from "../../../src/tailnet/cli/tailnet.ts";
import { accessOf, type Traffic } from "../../../src/tailnet/policy/access.ts";
import type { GuestAccess } from "../../../src/tailnet/policy/needs.ts";
import { checkGuestPolicy } from "../../../src/tailnet/policy/on-nodes.ts";
import { printPolicy } from "../../../src/tailnet/policy/print.ts";
import { readPolicy } from "../../../src/tailnet/policy/read-policy.ts";
import { reportOn } from "../../../src/tailnet/policy/report.ts";
import { parsePolicyText } from "../../../src/tailnet/policy/text.ts";
import { describeLab } from "../../lab-only.ts";
import { policyCases, REFUSED } from "./cases.ts";
import { deviceOf, enforce, type Peer, policyLab, probeFrom, startPolicyLab, tailscale } from "./tailnet.ts";

/** Ports of a cluster, with both ends and the neighbours of each range. */
const TRAFFIC: readonly Traffic[] = [
  ...[22, 443, 3128, 5405, 5900, 5999, 8006, 8016, 9999, 60_000, 60_050].map((port) => ({
    protocol: "tcp" as const,
    port,
  })),
  ...[22, 5404, 5405, 5408, 5409, 5412, 5413, 8473].map((port) => ({ protocol: "udp" as const, port })),
  { protocol: "icmp", port: 0 },
];

describeLab("policy check and a real tailnet", () => {
  const plan = policyLab("test-policy");
  let peers: readonly Peer[] = [];
  beforeAll(async () => {
    peers = await startPolicyLab(plan);
  });
  afterAll(() => takeDown(plan));

  test("for every policy headscale and tailscaled let pass what policy check says, and nothing else", async () => {
    const [pve1, pve2, laptop, nas] = peers;
    if (!pve1 || !pve2 || !laptop || !nas) throw new Error("four devices");
    const pairs = [
      [pve1, pve2],
      [pve2, pve1],
      [laptop, pve1],
      [laptop, pve2],
      [nas, pve1],
    ] as const;
    const addresses = { pve1: pve1.address, pve2: pve2.address, laptop: laptop.address, nas: nas.address };
    const cases = policyCases(addresses);
    expect(cases.size).toBeGreaterThanOrEqual(40);
    const different: string[] = [];
    let asked = 0;
    let passed = 0;
    let again = 0;
    const started = performance.now();
    for (const [index, [name, text]] of [...cases].entries()) {
      await enforce(plan, peers, text, `lab-${index}`);
      const policy = readPolicy(parsePolicyText(text), "headscale");
      const look = () =>
        Promise.all(
          pairs.map(([from, to]) =>
            probeFrom(
              from,
              TRAFFIC.map((traffic) => ({ ...traffic, address: to.address })),
            ),
          ),
        );
      const said = pairs.map(([from, to]) =>
        TRAFFIC.map((traffic) => accessOf(policy, deviceOf(from), deviceOf(to), traffic).answer === "yes"),
      );
      let seen = await look();
      // A busy machine loses probes, and the first pass through a new pair can take its time: what stays is real.
      for (let round = 0; round < 3 && !Bun.deepEquals(seen, said); round++) {
        again += 1;
        seen = await look();
      }
      const flat = seen.flat();
      asked += flat.length;
      passed += flat.filter(Boolean).length;
      for (const [pair, [from, to]] of pairs.entries()) {
        for (const [port, traffic] of TRAFFIC.entries()) {
          if (seen[pair]?.[port] === said[pair]?.[port]) continue;
          different.push(
            `${name}: ${from.name} -> ${to.name} ${traffic.protocol} ${traffic.port}: really ${seen[pair]?.[port]}`,
          );
        }
      }
      expect(policy.problems.filter(({ severity }) => severity === "refused")).toEqual([]);
      different.push(...reportDifferences(name, text, seen, [pve1, pve2]));
    }
    const seconds = ((performance.now() - started) / 1000).toFixed(0);
    console.log(
      `${cases.size} policies, ${asked} probes, ${passed} passed, ${again} looks repeated, ${seconds} s`,
    );
    expect(different).toEqual([]);
    expect(passed).toBeGreaterThan(asked / 8);
    expect(passed).toBeLessThan(asked / 2);
  });

  test("what headscale refuses, policy check says would be refused", async () => {
    for (const [name, text] of REFUSED) {
      await expect(setPolicy(plan, text), name).rejects.toMatchObject({ code: "E_COMMAND_FAILED" });
      expect({ name, problems: refusals(text) }).not.toEqual({ name, problems: [] });
    }
  });

  test("the printed rules for guests approve a route, show it to the other node, and open the tunnel", async () => {
    const [pve1, pve2] = peers;
    if (!pve1 || !pve2) throw new Error("two members");
    const subnets = ["192.168.1.0/24"];
    const features = {
      tag: "tag:tailmox",
      admins: [],
      migration: false,
      console: false,
      qdevice: undefined,
      service: undefined,
    };
    const nodes = [pve1, pve2].map((peer) => ({
      ...peer,
      reader: { run: (argv: readonly string[]) => tailscale(plan, peer.plan, argv.slice(1)) },
    }));
    const print = (guests?: GuestAccess) =>
      printPolicy({ ...features, guests }, "grants", "headscale").replace(
        '"tagOwners": {',
        '$& "tag:other": [],',
      );
    const seenBy2 = async () => {
      const status = parseStatus((await tailscale(plan, pve2.plan, ["status", "--json"])).stdout);
      return status?.peers.find(({ address }) => address === pve1.address)?.routes ?? [];
    };
    await enforce(plan, peers, print(), "no-guests");
    expect((await checkGuestPolicy(nodes, subnets)).blocked).toHaveLength(2);
    await tailscale(plan, pve1.plan, ["set", "--advertise-routes=192.168.1.50/32"]);
    expect(await poll(2_000, 200, async () => (await seenBy2())[0])).toBeUndefined();

    await enforce(plan, peers, print({ subnets, users: ["autogroup:member"] }), "guests");
    expect(await checkGuestPolicy(nodes, subnets)).toMatchObject({ blocked: [], warnings: [] });
    expect(await poll(10_000, 200, async () => (await seenBy2())[0])).toBe("192.168.1.50/32");

    // The route stays approved, but without the nodes' rule for the subnet they no longer see it.
    await enforce(plan, peers, print(), "no-guests-again");
    expect(await poll(10_000, 200, async () => (await seenBy2()).length === 0 || undefined)).toBe(true);
    await tailscale(plan, pve1.plan, ["set", "--advertise-routes="]);
  });

  test("a path that a policy closes is silent within seconds, without any restart", async () => {
    const [pve1, pve2] = peers;
    if (!pve1 || !pve2) throw new Error("two members");
    const probe = [{ address: pve2.address, protocol: "tcp", port: 22 }] as const;
    const owners = '"tagOwners": { "tag:tailmox": [] }';
    await setPolicy(plan, `{ ${owners}, "grants": [{ "src": ["*"], "dst": ["*"], "ip": ["*"] }] }`);
    expect(await poll(10_000, 100, async () => (await probeFrom(pve1, probe))[0] || undefined)).toBe(true);
    await setPolicy(plan, `{ ${owners}, "grants": [] }`);
    expect(await poll(10_000, 100, async () => !(await probeFrom(pve1, probe))[0] || undefined)).toBe(true);
  });
});

/**
 * What the report says of the needs between members, against what passed in both directions; and what got in from
 * elsewhere, against what the report says gets in. `seen`: the two directions between members, then the others.
 */
function reportDifferences(
  name: string,
  text: string,
  seen: readonly (readonly boolean[])[],
  members: readonly Peer[],
): string[] {
  const features = {
    tag: "tag:tailmox",
    admins: ["lab@"],
    migration: true,
    console: true,
    qdevice: undefined,
    service: undefined,
  };
  const policy = readPolicy(parsePolicyText(text), "headscale");
  const known = reportOn(policy, features, members.map(deviceOf));
  const offline = reportOn(policy, features);
  const fromLaptop = passed(seen, [2, 3]).filter(
    ({ protocol, port }) => !(protocol === "tcp" && [443, 8006, 8016].includes(port)),
  );
  const fromElsewhere = [...fromLaptop, ...passed(seen, [4])];
  const unseen = fromElsewhere.length > 0 && known.excess.every(({ level }) => level === "spare");
  const needs = known.needs.flatMap(({ need, answer }, index) => {
    if (need.from !== "members" || need.to !== "members") return [];
    const ports = TRAFFIC.map((traffic, at) => ({ traffic, at })).filter(
      ({ traffic: { protocol, port } }) =>
        protocol === need.protocol &&
        (protocol === "icmp" || (need.ports.first <= port && port <= need.ports.last)),
    );
    const really = ports.every(({ at }) => seen[0]?.[at] && seen[1]?.[at]);
    const words = `${name}: report on ${need.protocol} ${need.ports.first}`;
    const alone = offline.needs[index]?.answer;
    return [
      ...((answer === "yes") === really ? [] : [`${words}: ${answer}, really ${really}`]),
      // Without addresses it may say that it cannot tell, and never the opposite.
      ...(alone === "maybe" || alone === answer
        ? []
        : [`${words}: offline ${alone}, with addresses ${answer}`]),
    ];
  });
  return unseen ? [...needs, `${name}: others get in, and the report does not say so`] : needs;
}

/** What passed of TCP and UDP in these directions. Ping comes with any rule. */
function passed(seen: readonly (readonly boolean[])[], directions: readonly number[]): Traffic[] {
  return TRAFFIC.filter(
    ({ protocol }, at) => protocol !== "icmp" && directions.some((direction) => seen[direction]?.[at]),
  );
}

function refusals(text: string): string[] {
  try {
    return readPolicy(parsePolicyText(text), "headscale")
      .problems.filter(({ severity }) => severity === "refused")
      .map(({ line, words }) => `line ${line}: ${words}`);
  } catch (error) {
    return [String(error)];
  }
}
