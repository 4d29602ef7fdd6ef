import { expect, test } from "bun:test";
import { diagnose } from "../../../src/health/diagnose.ts";
import { parseSections } from "../../../src/pve/files/section-file.ts";
import { parseFirewall } from "../../../src/pve/firewall.ts";
import { stuckServices } from "../../../src/pve/ha/stuck.ts";
import { jobsOf } from "../../../src/pve/replication/jobs.ts";
import { failedCopies, lateCopies } from "../../../src/pve/replication/state.ts";
import { parsePrefs } from "../../../src/tailnet/cli/tailnet.ts";
import { clusterOf, confOf, tailnet } from "./cluster-of.ts";

const find = (...args: Parameters<typeof clusterOf>) => diagnose(clusterOf(...args));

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

test("the key of the QDevice host is checked, and that of other devices is not", () => {
  const peer = (DNSName: string, address: string) => ({
    DNSName,
    TailscaleIPs: [address],
    KeyExpiry: "2027-05-01T10:00:00Z",
  });
  const Peer = { a: peer("laptop.", "100.64.0.8"), b: peer("pi.", "100.64.0.9") };
  const conf = `${confOf(99)}quorum {\n  device {\n    model: net\n    net {\n      host: 100.64.0.9\n    }\n  }\n}\n`;
  const found = find({ pve1: { masterConf: conf, tailnet: tailnet(1, {}, { Peer }) } });
  expect(found.filter(({ id }) => id === "key-expires")).toMatchObject([
    { what: "the Tailscale node key of the QDevice host pi expires on 2027-05-01" },
  ]);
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
  expect(fixWith("[OPTIONS]\nenable: 1\n")).toMatch(/tailmox up on pve1.*on pve2: tailmox doctor/);
  expect(fixWith("")).not.toContain("tailmox up");
});

test("a node that corosync still counts after a power failure gets no advice about its keys", () => {
  const fixWith = (silent: "refused" | "shut out", ...rttMs: number[]) =>
    find({ pve1: { echoes: new Map([[2, { sent: 1, rttMs, big: rttMs.length }]]) }, pve2: { silent } }).find(
      ({ id }) => id === "no-shell",
    )?.fix;
  expect(fixWith("refused")).toMatch(/^run tailmox status again.*: tailmox check pve2$/);
  expect(fixWith("refused", 20)).toMatch(/^run tailmox status again.*on pve2: tailmox doctor$/);
  expect(fixWith("shut out")).toContain("pvecm updatecerts");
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

test("a failed run is left to its retry, unless it has failed three times or its replica is late", () => {
  const jobs = jobsOf({
    jobs: parseSections("local: 100-0\n\ttarget pve2\n\tschedule */15\n"),
    homes: new Map([["100", "pve1"]]),
  });
  const isRetried = (times: number, minutes: number) => {
    const state = JSON.stringify({ 100: { "local/pve2": { last_sync: 1_700_000_000, fail_count: times } } });
    const failed = failedCopies(state, jobs, "", 1_700_000_000_000 + minutes * 60_000);
    return find({ pve1: { failedCopies: failed } }).map((one) => one.isRetried === true);
  };
  expect([isRetried(2, 20), isRetried(3, 30), isRetried(1, 80), isRetried(1, -60)].flat()).toEqual([
    true,
    false,
    false,
    false,
  ]);
});

test("a job with a keyword as its schedule can be late, and so can one whose schedule has ended", () => {
  const state = JSON.stringify({ "100": { "local/pve2": { last_sync: 1_700_000_000 } } });
  const late = (schedule: string, hours: number) =>
    lateCopies(
      state,
      `local: 100-0\n\ttarget pve2\n\tschedule ${schedule}\n`,
      (1_700_000_000 + hours * 3_600) * 1000,
    );
  expect([late("*/5", 0.4), late("*/5", 0.5), late("*/15", 1.2)].map(({ length }) => length)).toEqual([
    0, 1, 0,
  ]);
  expect(late("hourly", 1.9)).toEqual([]);
  expect(late("hourly", 2.1)).toHaveLength(1);
  expect(late("monthly", 20 * 24)).toEqual([]);
  expect(late("monthly", 32 * 24)).toHaveLength(1);
  expect(find({ pve1: { lateCopies: late("2022-*-* 3:00", 2) } })[0]?.fix).toStartWith(
    "tailmox replicate 100 pve2 --schedule hourly",
  );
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
