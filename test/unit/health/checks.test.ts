import { expect, test } from "bun:test";
import { diagnose } from "../../../src/health/diagnose.ts";
import { doctorLines } from "../../../src/health/report.ts";
import { FOUNDERS_SETTINGS, settingsEdit, type TotemSettings } from "../../../src/links/forecast/timers.ts";
import { editCorosyncConf } from "../../../src/pve/corosync/conf.ts";
import { countUnrest } from "../../../src/pve/corosync/unrest.ts";
import { parseFirewall } from "../../../src/pve/firewall.ts";
import { stuckServices } from "../../../src/pve/ha/stuck.ts";
import type { InspectedCluster, InspectedNode } from "../../../src/pve/node-facts.ts";
import { parsePvecmStatus } from "../../../src/pve/quorum.ts";
import { failedCopies, lateCopies } from "../../../src/pve/replication/state.ts";
import { parsePrefs, parseStatus, type TailnetStatus } from "../../../src/tailnet/cli/tailnet.ts";
import { clusterOf, confOf, OFF, votes } from "./cluster-of.ts";

const find = (...args: Parameters<typeof clusterOf>) => diagnose(clusterOf(...args));

/** Tailscale's status on a member, and what is different about it. */
function tailnet(id: number, self: object = {}, more: object = {}): TailnetStatus | undefined {
  const Self = { Online: true, TailscaleIPs: [`100.64.0.${id}`], Tags: ["tag:tailmox"], ...self };
  return parseStatus(JSON.stringify({ Version: "1.90.1-t1", BackendState: "Running", Self, ...more }));
}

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

test("HA that a broken-off run left disarmed is said, and can be armed where there is quorum", () => {
  const noted = { hasHaNote: true };
  expect(find({ pve1: noted, pve2: noted })).toMatchObject([{ id: "ha-disarmed", level: "danger" }]);
  expect(find({ pve1: { ...noted, quorum: undefined } })).toEqual([]);
});

test("HA that fails at a guest of a removed host is said, with the guest", () => {
  const conf = confOf(1);
  const memory = (node: string) => `{"service_status":{"vm:310":{"state":"fence","node":"${node}"}}}`;
  const guests = (node: string) => `{"version":4,"ids":{"310":{"node":"${node}","type":"qemu"}}}`;
  expect(stuckServices(memory("pve9"), guests("pve1"), conf)).toEqual(["vm:310"]);
  expect(stuckServices(memory("pve1"), guests("pve1"), conf)).toEqual([]);
  // HA is still about to fetch it from there.
  expect(stuckServices(memory("pve9"), guests("pve9"), conf)).toEqual([]);
  expect(find({ pve2: { haStuck: ["vm:310"] } })).toMatchObject([
    { id: "ha-stuck", level: "broken", what: expect.stringContaining("vm:310") },
  ]);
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

test("what Tailscale will do to a member is said before", () => {
  expect(find({ pve2: { tailnet: tailnet(2, { KeyExpiry: "2027-05-01T10:00:00Z" }) } })).toMatchObject([
    { id: "key-expires", what: "the Tailscale node key of pve2 expires on 2027-05-01" },
  ]);
  const tagged = { pve1: { tailnet: tailnet(1) }, pve3: { tailnet: tailnet(3) } };
  expect(find({ ...tagged, pve2: { tailnet: tailnet(2, { Tags: [] }) } })).toMatchObject([
    { id: "lost-tag", members: ["pve2"] },
  ]);
  expect(find({ pve1: { tailnet: tailnet(1, {}, { BackendState: "Stopped" }) } })).toMatchObject([
    { id: "tailscale-down" },
  ]);
  expect(find({ pve3: { tailnet: tailnet(9) } })).toMatchObject([{ id: "moved-address", members: ["pve3"] }]);
});

test("old versions of Tailscale are one finding, which says if they lack a security update", () => {
  const old = (id: number, urgent: boolean) => {
    const ClientVersion = { LatestVersion: "1.104.0", UrgentSecurityUpdate: urgent };
    return { tailnet: tailnet(id, {}, { ClientVersion }) };
  };
  const [found] = find({ pve1: old(1, true), pve3: old(3, false) });
  expect(found).toMatchObject({ id: "old-tailscale", level: "danger", members: ["pve1", "pve3"] });
  expect(found?.what).toContain(
    "pve1 1.90.1, pve3 1.90.1; 1.104.0 is available and fixes a security problem",
  );
  expect(find({ pve1: old(1, false) })).toMatchObject([{ id: "old-tailscale", level: "advice" }]);
});

test("a route over the own network counts only where routes are accepted", () => {
  const routes = { Peer: { a: { TailscaleIPs: ["100.64.0.9"], PrimaryRoutes: ["192.168.0.0/16"] } } };
  const member = { tailnet: tailnet(1, {}, routes), lans: ["192.168.1.0/24"] };
  const prefs = (RouteAll: boolean) => parsePrefs(JSON.stringify({ RouteAll }));
  expect(find({ pve1: { ...member, prefs: prefs(false) } })).toEqual([]);
  expect(find({ pve1: { ...member, prefs: prefs(true) } })).toMatchObject([{ id: "covered-lan" }]);
  expect(find({ pve1: { ...member, prefs: prefs(true), lans: ["10.0.0.0/8"] } })).toEqual([]);
});

test("a guest's route does not cover a node's LAN, unless it hides the gateway there", () => {
  const mac = "bc:24:11:00:01:00";
  const idsWith = (via: string, gateway: string) => {
    const table = {
      schemaVersion: 1 as const,
      nodes: { pve2: "100.64.0.9" },
      lans: [{ id: 1, subnet: "192.168.1.0/24", gateway, gatewayMac: mac, bridges: { pve1: "vmbr0" } }],
      cards: [{ guest: "100", key: "net0", mac, lan: 2, address: "192.168.1.50" }],
    };
    const pve1 = {
      tailnet: tailnet(1, {}, { Peer: { a: { TailscaleIPs: [via], PrimaryRoutes: ["192.168.1.50/32"] } } }),
      lans: ["192.168.1.0/24"],
      prefs: parsePrefs('{"RouteAll":true}'),
      network: { table, service: undefined },
    };
    return find({ pve1 }).map(({ id }) => id);
  };
  expect(idsWith("100.64.0.9", "192.168.1.1")).toEqual([]);
  expect(idsWith("100.64.0.8", "192.168.1.1")).toEqual(["covered-lan"]);
  expect(idsWith("100.64.0.9", "192.168.1.50")).toEqual(["covered-lan"]);
});

test("a failed SSH login points to the firewall if that is enabled", () => {
  const fixWith = (cluster: string) => {
    const firewall = { cluster: parseFirewall(cluster), host: parseFirewall("") };
    return find({ pve1: { firewall }, pve2: { silent: "refused" } }).find(({ id }) => id === "no-shell")?.fix;
  };
  expect(fixWith("[OPTIONS]\nenable: 1\n")).toMatch(/tailmox up on pve1.*pvecm updatecerts/);
  expect(fixWith("")).toStartWith("on pve2: tailmox doctor");
});

test("settings that can cut the cluster off are named with the command that ends them", () => {
  const prefs = parsePrefs('{"ShieldsUp": true, "CorpDNS": true, "AutoUpdate": {"Apply": true}}');
  expect(find({ pve2: { prefs } }).map(({ fix }) => fix)).toEqual([
    "on pve2: tailscale set --shields-up=false",
    "on pve2: tailscale set --auto-update=false",
  ]);
});

test("the clock that differs from the others' is the wrong one, also when it is this host's", () => {
  const clock = (aheadMs: number) => ({ clock: { aheadMs, accuracyMs: 100 } });
  expect(find({ pve2: clock(900), pve3: clock(-900) })).toEqual([]);
  expect(find({ pve2: clock(0), pve3: clock(-60_000) })[0]?.what).toBe("the clock of pve3 is 60 s behind");
  expect(find({ pve2: clock(60_000), pve3: clock(60_100) })[0]?.what).toBe(
    "the clock of pve1 is 60 s behind",
  );
  expect(find({ pve2: { clock: { aheadMs: 9_000, accuracyMs: 5_000 } } })).toEqual([]);
});

test("certificates are named in the last week, for Proxmox renews them before", () => {
  expect(find({ pve2: { certificateDays: 12 } })).toEqual([]);
  expect(find({ pve2: { certificateDays: 3 } })).toMatchObject([{ id: "certificate", level: "danger" }]);
  expect(find({ pve2: { certificateDays: -1 } })).toMatchObject([{ id: "certificate", level: "broken" }]);
});

test.each([
  ["9.2.11", "3.1.9-2+deb13u1", "3.1.10-pve3"],
  ["9.2.11", "3.1.10-pve2", "3.1.10-pve3"],
  ["9.2.11", "3.1.10-pve3", undefined],
  ["9.2.11", "3.1.11-pve1", undefined],
  ["9.2.11", "3.2.0", undefined],
  ["9.2.11", "4.0.1-pve1", undefined],
  ["9.2.11", "?", undefined],
  ["8.4.21", "3.1.9-pve1", "3.1.10-pve2"],
  // The newest that there is for Proxmox VE 8.
  ["8.4.21", "3.1.10-pve2~bpo12+1", undefined],
])("on Proxmox VE %s with corosync %s doctor asks for %p", (pve, corosync, wanted) => {
  const packages = new Map([
    ["pve-manager", pve],
    ["corosync", corosync],
  ]);
  const found = find({ pve2: { packages } }).map(({ what }) => what);
  expect(found).toEqual(wanted === undefined ? [] : [`corosync on pve2 is older than ${wanted}`]);
});

test("versions of Proxmox apart are advice, and only by their first number", () => {
  const of = (version: string) => ({ packages: new Map([["pve-manager", version]]) });
  expect(find({ pve1: of("9.1.2"), pve2: of("9.2.11") })).toEqual([]);
  expect(find({ pve1: of("9.1.2"), pve2: of("8.4.1") })).toMatchObject([
    { id: "versions-apart", level: "advice" },
  ]);
});

test("replication that fails says since when there is no new copy", () => {
  const text = JSON.stringify({
    "100": {
      "local/pve2": { fail_count: 3, last_sync: 1_700_000_000, error: "no route\nto host" },
      "local/pve3": { fail_count: 0, last_sync: 1_700_000_000 },
    },
  });
  const [found] = find({ pve1: { failedCopies: failedCopies(text) } });
  expect(found?.what).toBe("replication of guest 100 from pve1 to pve2 has failed 3 times in a row");
  expect(found?.why).toBe("The last successful sync was on 2023-11-14 22:13 UTC. Error: no route to host");
  expect(failedCopies("nonsense")).toEqual([]);
});

test("a copy is late when its schedule, a long run and an hour have passed, and it did not fail", () => {
  const job = "local: 100-0\n\ttarget pve2\n\tschedule 22:30\n\tsource pve1\n";
  const [last, hour] = [1_700_000_000, 3_600];
  const state = (copy: object) => JSON.stringify({ "100": { "local/pve2": { last_sync: last, ...copy } } });
  const late = (hours: number, jobs = job, copy = {}) =>
    lateCopies(state(copy), jobs, (last + hours * hour) * 1000);
  expect(late(24.9)).toEqual([]);
  expect(late(26, job, { duration: 2 * hour })).toEqual([]);
  expect(late(25.1)).toMatchObject([{ guest: "100", target: "pve2", job: "100-0", schedule: "22:30" }]);
  expect(late(25.1, `${job}\tdisable 1\n`)).toEqual([]);
  expect(late(25.1, `${job}\tdisable\n`)).toEqual([]);
  expect(late(25.1, job, { fail_count: 2 })).toEqual([]);
  expect(late(25.1, "")).toEqual([]);
  const [found] = find({ pve1: { lateCopies: late(48) } });
  expect(found?.what).toBe(
    "replication of guest 100 from pve1 to pve2 is overdue: the last sync was on 2023-11-14 22:13 UTC, and the schedule is 22:30",
  );
});

test("a job with a keyword as its schedule can be late, and so can one whose schedule has ended", () => {
  const state = JSON.stringify({ "100": { "local/pve2": { last_sync: 1_700_000_000 } } });
  const late = (schedule: string, hours: number) =>
    lateCopies(
      state,
      `local: 100-0\n\ttarget pve2\n\tschedule ${schedule}\n`,
      (1_700_000_000 + hours * 3_600) * 1000,
    );
  expect(late("hourly", 1.9)).toEqual([]);
  expect(late("hourly", 2.1)).toHaveLength(1);
  expect(late("monthly", 20 * 24)).toEqual([]);
  expect(late("monthly", 32 * 24)).toHaveLength(1);
  expect(find({ pve1: { lateCopies: late("2022-*-* 3:00", 2) } })[0]?.fix).toStartWith(
    "tailmox replicate 100 pve2 --schedule hourly",
  );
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

test("another cluster of the same name beside this one is told from a host that was removed", () => {
  const others = (conf: string) => ({
    ...clusterOf(),
    others: [{ name: "pve9", address: "100.64.0.9", conf }],
  });
  const elsewhere = confOf(1).replaceAll("100.64.0.", "100.64.1.");
  expect(diagnose(others(elsewhere))).toMatchObject([{ id: "same-name" }]);
  expect(diagnose(others(elsewhere.replace("tailmox", "office")))).toEqual([]);
  expect(diagnose(others(confOf(4)))).toMatchObject([{ id: "removed", members: ["pve9"] }]);
});

test("a member whose key the others do not let in is named; an unknown one is not", () => {
  expect(find({ pve2: { isLetIn: false } })).toMatchObject([{ id: "no-key", members: ["pve2"] }]);
  expect(find({ pve2: { isLetIn: undefined } })).toEqual([]);
});

test("versions of Tailscale apart are advice from the minor one on", () => {
  const of = (id: number, Version: string) => ({ tailnet: tailnet(id, {}, { Version }) });
  expect(find({ pve1: of(1, "1.90.1-t1"), pve2: of(2, "1.90.4-t1") })).toEqual([]);
  expect(find({ pve1: of(1, "1.90.1-t1"), pve2: of(2, "1.88.1-t1") })).toMatchObject([
    { id: "tailscale-apart" },
  ]);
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

test("a third vote that does not arrive is a danger, on all members or on one", () => {
  const conf = confOf(5).concat("quorum {\n  device {\n    net {\n      host: 100.64.0.9\n    }\n  }\n}\n");
  const member = (id: number, device: string): Partial<InspectedNode> => {
    const quorum = clusterOf().members[id - 1]?.quorum;
    return { conf, masterConf: conf, quorum: quorum && { ...quorum, devices: new Map([[id, device]]) } };
  };
  const cluster = (...flags: readonly [string, string, string]) =>
    find(Object.fromEntries(flags.map((device, index) => [`pve${index + 1}`, member(index + 1, device)])));
  expect(cluster("A,NV,NMW", "A,NV,NMW", "A,NV,NMW")).toMatchObject([{ id: "vote-silent", members: [] }]);
  expect(cluster("A,V,NMW", "A,V,NMW", "NR")).toMatchObject([{ id: "vote-silent", members: ["pve3"] }]);
  expect(cluster("A,V,NMW", "A,V,NMW", "A,V,NMW")).toMatchObject([{ id: "vote-odd", level: "advice" }]);
});

test("votes decide, and not how many nodes are there: three of four with the third vote are enough", () => {
  const quorum = parsePvecmStatus(`Ring ID:          1.8d4
Quorate:          Yes
Expected votes:   4
Total votes:      3
Quorum:           3
0x00000001          1    A,V,NMW 100.64.0.1
0x00000002          1    A,V,NMW 100.64.0.2 (local)
0x00000000          1            Qdevice
`);
  const facts = clusterOf({ pve1: { quorum, group: [1, 2] }, pve2: { quorum, group: [1, 2] }, pve3: OFF });
  expect(doctorLines(facts, [])[0]).toBe("tailmox  nothing to fix  3 of 4 votes, none may fail");
  expect(diagnose(facts)).toMatchObject([
    { id: "member-away", why: "The remaining nodes have quorum. No further node may fail." },
  ]);
});

test("a third vote that has given up one of two members is a danger while both are up", () => {
  const conf = confOf(5)
    .replace(/ {2}node \{\n {4}name: pve3[^}]*\}\n/, "")
    .concat("quorum {\n  device {\n    net {\n      host: 100.64.0.9\n    }\n  }\n}\n");
  // As corosync-quorumtool -siH shows it: the vote counts on pve1 alone.
  const seenBy = (local: 1 | 2) =>
    parsePvecmStatus(`Ring ID:          1.3a
Quorate:          Yes
Expected votes:   3
Total votes:      ${local === 1 ? 3 : 2}
Quorum:           2
0x00000001          1    A,V,NMW 100.64.0.1${local === 1 ? " (local)" : ""}
0x00000002          1         NR 100.64.0.2${local === 2 ? " (local)" : ""}
0x00000000          ${local === 1 ? "1            Qdevice" : "0            Qdevice (votes 1)"}
`);
  const own = { conf, masterConf: conf };
  const pair = (second: Partial<InspectedNode>): InspectedCluster => {
    const { name, members } = clusterOf({ pve1: { ...own, quorum: seenBy(1) }, pve2: second });
    return { name, members: members.slice(0, 2) };
  };
  const answering = pair({ ...own, quorum: seenBy(2) });
  expect(diagnose(answering)).toMatchObject([
    {
      id: "vote-silent",
      level: "danger",
      members: ["pve2"],
      why: expect.stringContaining("pve2 may lose quorum"),
    },
  ]);
  // Whoever switches pve1 off stops the cluster.
  expect(doctorLines(answering, [])[0]).toContain("2 of 3 votes, none may fail");
  // The other member knows it, too.
  expect(diagnose(pair({ ...OFF, silent: "no monitor" }))).toMatchObject([
    { id: "vote-silent", members: ["pve2"] },
  ]);
});

test("nodes with one id are named, and a file with them is given to nobody", () => {
  const conf = confOf(6).replace(/nodeid: \d/g, "nodeid: 1");
  const own = { conf, masterConf: conf };
  // On pve3 the file is still the one from before.
  const running = find({ pve1: own, pve2: own, pve3: { masterConf: conf } });
  const what = "in corosync.conf, pve1 and pve2 and pve3 have the same nodeid 1";
  expect(running).toMatchObject([{ id: "same-nodeid", level: "danger", what }]);
  const down = { ...own, quorum: undefined, group: undefined, units: new Map([["corosync", "failed"]]) };
  expect(find({ pve1: down, pve2: down, pve3: down })).toMatchObject([
    { id: "same-nodeid", level: "broken" },
  ]);
});

test("two_node lets both sides write, and is a danger before it happens; in the wrong section it does nothing", () => {
  const having = (text: string) => ({ conf: text, masterConf: text });
  const all = (text: string) => find({ pve1: having(text), pve2: having(text), pve3: having(text) });
  expect(all(`${confOf(5)}quorum {\n  two_node: 1\n  wait_for_all: 0\n}\n`)).toMatchObject([
    { id: "two-node", level: "danger", fix: expect.stringContaining("tailmox qdevice add") },
  ]);
  const expecting = (votes: number) => all(`${confOf(5)}quorum {\n  expected_votes: ${votes}\n}\n`);
  expect(expecting(1)).toMatchObject([
    { id: "two-node", what: expect.stringContaining("expected_votes: 1") },
  ]);
  expect(expecting(3)).toEqual([]);
  const misplaced = confOf(5).replace("totem {\n", "totem {\n  two_node: 1\n  wait_for_all: 0\n");
  expect(all(misplaced)).toMatchObject([
    {
      ...{ id: "stray-key", level: "advice", why: expect.stringContaining("needs both votes") },
      what: "corosync ignores two_node and wait_for_all in the totem section of corosync.conf",
    },
  ]);
  const others = confOf(5).concat("quorum {\n  token: 10000\n  provider: corosync_votequorum\n}\n");
  expect(all(others)).toMatchObject([{ id: "stray-key", fix: expect.stringContaining("the totem section") }]);
});
