import { describe, expect, test } from "bun:test";
import { factsOf } from "../../../../src/cluster/inspection/node-facts.ts";
import { probesFor } from "../../../../src/cluster/inspection/node-probes.ts";
import { diagnose } from "../../../../src/health/diagnose.ts";
import type { Answer } from "../../../../src/host/gather.ts";
import { failedCopies, lateCopies } from "../../../../src/pve/replication/state.ts";
import { RELEASES, recordedHost, recordings } from "../../../recordings/recorded.ts";
import { clusterOf } from "../../health/cluster-of.ts";

/** What `status`, `doctor` and the monitor read of a member, from what it answered to each probe. */
async function factsIn(state: string) {
  const host = recordedHost(state);
  const said = recordings(state);
  const answers = new Map<string, Answer>();
  for (const [name, { argv }] of Object.entries(probesFor(host.name, [], false))) {
    if (argv[0] === "cat") {
      const stdout = await host.text(argv.at(-1) ?? "");
      answers.set(name, { exitCode: stdout === undefined ? 1 : 0, stdout: stdout ?? "" });
    } else {
      const { exitCode, stdout } = said.get(argv.join(" ")) ?? {};
      if (stdout !== undefined) answers.set(name, { exitCode: exitCode ?? 1, stdout });
    }
  }
  const member = { name: host.name, id: 10, address: "100.64.0.1", here: true };
  const clock = { aheadMs: 0, accuracyMs: 1 };
  return factsOf(member, { answers, late: new Set(), clockMs: Date.UTC(2026, 11, 22), clock });
}

const RUNNING = { "pve-cluster": "active", pveproxy: "active", pvescheduler: "active" };

/** What corosync says in each state: quorate, votes of all, members of the group of /etc/pve, links that are up. */
const AT_A_GLANCE = {
  standalone: "none",
  "standalone-guests": "none",
  "backed-up": "none",
  "one-member": "quorate 1/1 group 10 links -",
  "three-members": "quorate 3/3 group 10,20,30 links 20,30",
  "in-use": "quorate 3/3 group 10,20,30 links 20,30",
  "not-mounted": "quorate 3/3 group 10,30 links 10,30",
  removed: "quorate 2/2 group 10,20 links 20",
  "no-quorum": "blocked 1/2 group 20 links -",
  "third-vote": "quorate 3/3 group 10,20 links 20",
};

describe.each(RELEASES)("a member with %s", (release) => {
  test("in each state", async () => {
    const seen = Object.keys(AT_A_GLANCE).map(async (state) => {
      const { quorum, group, links } = await factsIn(`${release}/${state}`);
      const up = [...(links ?? [])].flatMap(([id, { connected }]) => (connected ? [id] : []));
      const words = quorum && [
        `${quorum.quorate ? "quorate" : "blocked"} ${quorum.totalVotes}/${quorum.expectedVotes}`,
        `group ${group?.toSorted().join() ?? "?"} links ${up.join() || "-"}`,
      ];
      return [state, words?.join(" ") ?? "none"];
    });
    expect(Object.fromEntries(await Promise.all(seen))).toEqual(AT_A_GLANCE);
  });

  test("that is well", async () => {
    const facts = await factsIn(`${release}/three-members`);
    expect(Object.fromEntries(facts.units)).toEqual({ corosync: "active", ...RUNNING });
    expect(facts.quorum).toMatchObject({ quorate: true, totalVotes: 3, presentIds: [10, 20, 30] });
    expect(facts.group?.toSorted()).toEqual([10, 20, 30]);
    expect(facts.waitsForMs).toBeUndefined();
    expect(facts.published).toEqual(
      new Map([1, 2, 3].map((number) => [`pve${number}`, `100.64.0.${number}`] as const)),
    );
    // Not itself: corosync counts a loopback, too.
    expect([...(facts.links ?? [])].map(([id, { connected, downs }]) => [id, connected, downs])).toEqual([
      [20, true, 0],
      [30, true, 0],
    ]);
    for (const { rttMs, bestRttMs, dataMtu } of facts.links?.values() ?? []) {
      expect(rttMs).toBeWithin(0.001, 1_000);
      expect(bestRttMs).toBeWithin(0.001, (rttMs ?? 0) + 0.001);
      expect(dataMtu).toBeWithin(469, 65_535);
    }
    expect(facts.messages?.sent).toBeGreaterThan(0);
    expect(facts.isLetIn).toBe(true);
    // Two years, less a day that has begun.
    expect(facts.certificateDays).toBeWithin(700, 731);
    expect(facts.lastHour).toEqual({ linksDown: new Map(), ringsBroken: 0 });
    expect(facts).toMatchObject({ usesHa: false, hasHaNote: false, failedCopies: [], lateCopies: [] });
    expect(facts.packages.get("pve-manager")).toStartWith(release === "pve8" ? "8.4." : "9.2.");
    expect(facts.packages.get("corosync")).toStartWith("3.1.");
  });

  test("with a firewall, HA, and a replication job that fails", async () => {
    const facts = await factsIn(`${release}/in-use`);
    expect(facts.firewall.cluster).toMatchObject({ enabled: false, policyIn: "DROP" });
    expect(facts.firewall.cluster.management).toHaveLength(1);
    expect(facts.usesHa).toBe(true);
    expect(facts.failedCopies).toMatchObject([{ guest: "105", target: "pve2", lastMs: 0 }]);
    expect(facts.failedCopies?.[0]?.error).toContain("rpool/data/vm-105-disk-0");
  });

  test("that has lost quorum", async () => {
    const facts = await factsIn(`${release}/no-quorum`);
    expect(facts.quorum).toMatchObject({ quorate: false, totalVotes: 1, expectedVotes: 2, presentIds: [20] });
    expect(facts.units.get("corosync")).toBe("active");
    expect(facts.group ?? []).not.toContain(10);
  });

  test("whose /etc/pve is not mounted", async () => {
    const facts = await factsIn(`${release}/not-mounted`);
    expect(facts.units.get("pve-cluster")).toBe("inactive");
    expect(facts.masterConf).toBeUndefined();
    expect(facts.conf).toContain("cluster_name: tailmox");
    expect(facts.published).toBeUndefined();
    // The others' pmxcfs is there.
    expect(facts.group?.toSorted()).toEqual([10, 30]);
    expect(facts.quorum?.quorate).toBe(true);
  });

  test("that stands alone", async () => {
    const facts = await factsIn(`${release}/standalone`);
    expect(Object.fromEntries(facts.units)).toEqual({ corosync: "inactive", ...RUNNING });
    expect(facts).toMatchObject({ conf: undefined, quorum: undefined, group: undefined, links: undefined });
    expect(facts.messages).toBeUndefined();
  });
});

test("a second address in the network that migrations are bound to is found, whenever it comes", () => {
  const find = (datacenter: string, ...locals: readonly string[]) => {
    const devices = locals.map((local) => ({ ifname: "eth0", addr_info: [{ local, prefixlen: 22 }] }));
    const said = { datacenter, addresses: JSON.stringify(devices) };
    const answers = new Map(Object.entries(said).map(([name, stdout]) => [name, { exitCode: 0, stdout }]));
    const gathered = { answers, late: new Set<string>(), clockMs: 0, clock: { aheadMs: 0, accuracyMs: 1 } };
    const own = factsOf({ name: "pve1", id: 1, address: "100.64.0.1", here: true }, gathered);
    const { unfitForGuests } = own;
    return diagnose(clusterOf({ pve1: { unfitForGuests } })).map(({ id, what }) => `${id}: ${what}`);
  };
  const bound = "keyboard: de\nmigration: insecure,network=100.64.0.0/10\n";
  expect(find(bound, "100.64.0.1", "10.0.0.1")).toEqual([]);
  expect(find("keyboard: de\nmigration: secure\n", "100.64.0.1", "100.72.10.5")).toEqual([]);
  expect(find(bound, "100.64.0.1", "100.72.10.5")).toEqual([
    "migration-address: no guest can migrate to pve1: it has 2 addresses in 100.64.0.0/10: 100.64.0.1 and 100.72.10.5",
  ]);
  expect(find("replication: network=10.9.0.0/24\n", "100.64.0.1")).toHaveLength(1);
});

test("replicas are late by the schedule of their job", async () => {
  const host = recordedHost("pve9/replicated");
  const state = (await host.text("/var/lib/pve-manager/pve-replication-state.json")) ?? "";
  const jobs = (await host.text("/etc/pve/replication.cfg")) ?? "";
  expect(failedCopies(state)).toEqual([]);
  const after = (hours: number) =>
    lateCopies(state, jobs, Date.UTC(2026, 11, 22, 1, 31) + hours * 3_600_000).map(({ job }) => job);
  expect(after(1)).toEqual([]);
  // Every quarter of an hour to pve2, at 21:00 from Monday to Friday to pve3.
  expect(after(3)).toEqual(["105-0"]);
  expect(after(100)).toEqual(["105-0", "105-1"]);
});

test("a pmxcfs that has given up after a full disk is found by the one group that it is still in", () => {
  // As 9.2.11 printed it.
  const stdout =
    "Group Name\t       PID\t   Node ID\npve_kvstore_v1\\x00\n\t\t      2849\t        10 (100.64.0.1)\n";
  const answers = new Map([["group", { exitCode: 0, stdout }]]);
  const gathered = { answers, late: new Set<string>(), clockMs: 0, clock: { aheadMs: 0, accuracyMs: 1 } };
  const { hasGivenUp = false } = factsOf(
    { name: "pve1", id: 10, address: "100.64.0.1", here: true },
    gathered,
  );
  expect(diagnose(clusterOf({ pve1: { hasGivenUp } }))).toMatchObject([
    { id: "pve-gave-up", members: ["pve1"] },
  ]);
  const withLog = (stdout: string) => {
    answers.set("pmxcfs", { exitCode: 0, stdout });
    return factsOf({ name: "pve1", id: 10, address: "100.64.0.1", here: true }, gathered).hasGivenUp;
  };
  const lostQuorum = "[dcdb] crit: received write while not quorate - trigger resync\n";
  expect(withLog(lostQuorum)).toBe(false);
  expect(withLog(`${lostQuorum}[dcdb] notice: members: 10/2849\n`)).toBe(true);
});

test.each([...RELEASES])("no recorded member of %s has given up", async (release) => {
  for (const state of Object.keys(AT_A_GLANCE))
    expect([state, (await factsIn(`${release}/${state}`)).hasGivenUp]).toEqual([state, false]);
});
