import { expect, test } from "bun:test";
import type { InspectedNode } from "../../../src/cluster/inspection/inspected.ts";
import { countUnrest } from "../../../src/cluster/unrest.ts";
import { diagnose } from "../../../src/health/diagnose.ts";
import { FOUNDERS_SETTINGS, settingsEdit, type TotemSettings } from "../../../src/links/forecast/timers.ts";
import { editCorosyncConf } from "../../../src/pve/corosync/conf.ts";
import { clusterOf, confOf, tailnet, votes } from "./cluster-of.ts";

const find = (...args: Parameters<typeof clusterOf>) => diagnose(clusterOf(...args));

function echoes(
  ...pairs: [id: number, rttMs: number, answered: number, big: number][]
): InspectedNode["echoes"] {
  return new Map(
    pairs.map(([id, ms, answered, big]) => [id, { sent: 10, rttMs: Array(answered).fill(ms), big }]),
  );
}

test("packets that do not fit are told from a line that loses some", () => {
  expect(find({ pve1: { echoes: echoes([2, 20, 10, 0], [3, 20, 9, 2]) } })).toMatchObject([
    { id: "big-packets", members: ["pve1", "pve2"] },
  ]);
  // ssh begins with large packets, and gives up before a patient look does.
  const noShell = { pve1: { echoes: echoes([2, 20, 10, 0]) }, pve2: { silent: "refused" } } as const;
  expect(find(noShell)).toMatchObject([{ id: "big-packets" }]);
  expect(find({ pve1: { echoes: echoes([2, 20, 0, 0], [3, 20, 7, 1]) } })).toEqual([]);
});

test("links that come and go are one finding, a reboot is none", () => {
  const down = "[KNET  ] link: host: 3 link: 0 is down\n";
  const broken = "[TOTEM ] A processor failed, forming new configuration: token timed out (3000ms)\n";
  expect(countUnrest(down.repeat(5) + down.replace("3", "2") + broken)).toEqual({
    linksDown: new Map([
      [3, 5],
      [2, 1],
    ]),
    ringsBroken: 1,
  });
  expect(find({ pve1: { lastHour: countUnrest(down + broken) } })).toEqual([]);
  const [found] = find({ pve1: { lastHour: countUnrest(down.repeat(5)) } });
  expect(found).toMatchObject({ id: "restless", fix: expect.stringContaining("tailmox tune") });
  const withSpare = (log: string) =>
    find({ pve1: { lastHour: countUnrest(log), awayAddresses: ["100.64.0.3"] } });
  expect(withSpare((down + broken).repeat(5))).toEqual([]);
  expect(withSpare(down + broken.repeat(5))).toMatchObject([{ id: "restless" }]);
  expect(withSpare(down.replace("3", "2").repeat(4))).toMatchObject([{ id: "restless" }]);
});

test("an outage is no instability, even if its links come and go as it begins and ends", () => {
  const ids = (...downs: readonly (readonly [number, number, number?])[]) => {
    const lines = downs.flatMap(([fromS, toS, host = 3]) => [
      `${fromS}.000001 pve1 corosync[9]:   [KNET  ] link: host: ${host} link: 0 is down`,
      `${fromS + 2}.000001 pve1 corosync[9]:   [TOTEM ] A processor failed, forming new configuration`,
      `${toS}.000001 pve1 corosync[9]:   [KNET  ] rx: host: ${host} link: 0 is up`,
    ]);
    return find({ pve1: { lastHour: countUnrest(lines.reverse().join("\n"), 3_600_000) } }).map(
      ({ id }) => id,
    );
  };
  expect(ids([100, 110], [130, 900], [920, 930], [950, 960])).toEqual([]);
  expect(ids([100, 160], [110, 160, 2], [500, 560], [510, 560, 2])).toEqual([]);
  expect(ids([100, 110], [130, 140], [160, 170], [190, 200])).toEqual(["restless"]);
  expect(ids([100, 900], [1200, 1210], [1500, 1510], [1800, 1810], [2100, 2110])).toEqual(["restless"]);
});

test("many repeated messages count only once there were enough", () => {
  expect(find({ pve2: { messages: { sent: 100, repeated: 50 } } })).toEqual([]);
  expect(find({ pve2: { messages: { sent: 5_000, repeated: 100 } } })).toEqual([]);
  expect(find({ pve2: { messages: { sent: 5_000, repeated: 500 } } })).toMatchObject([{ id: "repeated" }]);
});

test("a link that is down between two members that are there, and one by a relay, are named once", () => {
  const links = (id: number) =>
    new Map([[id, { connected: false, rttMs: undefined, bestRttMs: undefined, downs: 1, dataMtu: 1173 }]]);
  expect(find({ pve1: { links: links(3) } })).toMatchObject([{ id: "link-down", members: ["pve1", "pve3"] }]);
  const peer = (id: number) => ({
    Peer: { a: { TailscaleIPs: [`100.64.0.${id}`], Active: true, Relay: "fra" } },
  });
  const [found] = find({
    pve1: { tailnet: tailnet(1, {}, peer(3)) },
    pve3: { tailnet: tailnet(3, {}, peer(1)) },
  });
  expect(found?.what).toBe("pve1 and pve3 reach each other only through a DERP relay");
});

test("a port that is silent while pings pass is named with the member that all miss", () => {
  const ports = (id: number, port: number) => new Map([[id, new Map([[port, "silent" as const]])]]);
  const near = echoes([2, 10, 10, 3], [3, 10, 10, 3]);
  const [one] = find({
    pve1: { ports: ports(3, 8006), echoes: near },
    pve2: { ports: ports(3, 8006), echoes: echoes([3, 10, 10, 3]) },
  });
  expect(one).toMatchObject({ id: "blocked-port", members: ["pve3"] });
  expect(one?.what).toBe("TCP 8006 is blocked between pve3 and pve1, pve2, although pings get through");
  expect(find({ pve1: { ports: ports(3, 22), echoes: near } })).toMatchObject([
    { id: "blocked-port", members: ["pve1", "pve3"] },
  ]);
  expect(find({ pve1: { ports: ports(3, 22), echoes: echoes([3, 10, 0, 0]) } })).toEqual([]);
});

test("corosync's port that is blocked hides that the member is away", () => {
  const link = { rttMs: undefined, bestRttMs: undefined, downs: 1, dataMtu: 1173 };
  const down = (...ids: number[]) => new Map(ids.map((id) => [id, { ...link, connected: false }]));
  const without3 = { quorum: votes([1, 2]), group: [1, 2], links: down(3), echoes: echoes([3, 10, 10, 3]) };
  const alone = { quorum: votes([3]), group: [3], links: down(1, 2) };
  const found = find({ pve1: without3, pve2: without3, pve3: alone });
  expect(found).toMatchObject([{ id: "blocked-port", members: ["pve3"] }]);
  expect(found[0]?.what).toContain("UDP 5405");
  // From its new address pings come through, too.
  const moved = { ...alone, tailnet: tailnet(9), echoes: echoes([1, 10, 10, 3], [2, 10, 10, 3]) };
  expect(find({ pve1: without3, pve2: without3, pve3: moved })).toMatchObject([
    { id: "moved-address", members: ["pve3"] },
  ]);
});

test("a line that loses packets is named with what it does to the cluster, and what helps", () => {
  const lossyEchoes = (answered: number) => ({
    pve1: { echoes: echoes([2, 30, 10, 3], [3, 30, answered, 3]) },
    pve2: { echoes: echoes([1, 30, 10, 3], [3, 30, 10, 3]) },
    pve3: { echoes: echoes([1, 30, answered, 3], [2, 30, 10, 3]) },
  });
  const of = (answered: number, text: string) => {
    const members = Object.entries(lossyEchoes(answered));
    return find(
      Object.fromEntries(members.map(([name, seen]) => [name, { ...seen, conf: text, masterConf: text }])),
    );
  };
  const tuned = settingsText(FOUNDERS_SETTINGS);
  expect(of(7, confOf(5))).toMatchObject([
    { id: "lossy", level: "danger", members: ["pve1", "pve3"], fix: expect.stringContaining("tailmox tune") },
  ]);
  expect(of(9, confOf(5))).toEqual([]);
  const [borne] = of(7, tuned);
  expect(borne).toMatchObject({ id: "lossy", level: "advice", members: ["pve1", "pve3"] });
  expect(borne?.what).toBe("packet loss is 30 % between pve1 and pve3");
  expect(borne?.fix).not.toContain("tailmox tune");
});

test("a monitor's count of corosync's own pings goes before a few echoes; an outage is no loss", () => {
  const counted = (lost: number): Partial<InspectedNode> => ({
    echoes: echoes([2, 30, 10, 3], [3, 30, 10, 3]),
    pings: new Map([[2, { sent: 600, lost }]]),
  });
  const seen = (lost: number) => find({ pve1: counted(lost), pve2: { echoes: echoes([3, 30, 10, 3]) } });
  expect(seen(5)).toEqual([]);
  expect(seen(114)[0]?.what).toContain("packet loss is 19 % between pve1 and pve2");
  expect(seen(590)).toEqual([]);
});

/** The corosync.conf with these timers. */
function settingsText(settings: TotemSettings): string {
  return editCorosyncConf(confOf(5), settingsEdit(settings));
}

const withToken = (token: number) =>
  `${confOf(5)}`.replace("totem {", `totem {\n  token: ${token}\n  token_coefficient: 0`);

test("timers that stop writes for longer than HA waits are reported once HA is used", () => {
  const near = echoes([2, 10, 10, 3], [3, 10, 10, 3]);
  const [found] = find(withHa(20_000, near));
  expect(found?.what).toContain("for more than 44 s");
  expect(found?.why).toContain("HA needs this to be less than 40 s");
  const [unused] = find({ ...withHa(20_000, near), pve1: { masterConf: withToken(20_000), echoes: near } });
  expect(unused?.id).not.toBe("ha-timers");
  expect(find(withHa(10_000, near))).toEqual([]);
});

test("the turns of the new ring count, too; where the round trips do not decide it, both limits are given", () => {
  expect(find(withHa(16_000, echoes([2, 400, 10, 3], [3, 100, 10, 3])))[0]?.what).toContain("more than 41 s");
  expect(find(withHa(16_000, new Map()))).toEqual([]);
  const far = echoes([2, 300, 10, 3], [3, 550, 10, 3]);
  expect(find(withHa(14_000, far))[0]?.what).toContain("for 39 s to 44 s");
});

function withHa(token: number, seen: InspectedNode["echoes"]): Parameters<typeof clusterOf>[0] {
  const same = { conf: withToken(token), masterConf: withToken(token) };
  return { pve1: { ...same, usesHa: true, echoes: seen }, pve2: same, pve3: same };
}
